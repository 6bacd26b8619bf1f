//! Forecasts the hits of a node from its [`Simulation`], and decides whether there is enough data for that.
//!
//! The node does not evict by plain LRU, and a sample by hash lacks most hot keys. So the simulation only says how the misses change
//! with the size, and that change is applied to the measured hits. The forecaster reads no clock and takes no lock.

use annulet_cluster::analysis::{
    ForecastGap, MissReason, NodeForecast, Observation, PRESENT_SIZE, SIZES,
};
use annulet_store::{EvictableKeys, KeyEvent};

use super::key_sample;
use super::reservoir::Reservoir;
use super::simulation::Simulation;

/// All counts lose half of their weight in this time.
const HALF_LIFE_MS: u64 = 3_600_000;
/// How often the counts fade.
const FADE_INTERVAL_MS: u64 = 10_000;
/// The number of sampled reads between two checks for warm caches. A forecast needs this many after its cache became warm.
const WINDOW_READS: f64 = 1000.0;
/// A cache that never fills is warm when this multiple of its size has been written.
const TURNOVERS: f64 = 3.0;
/// A cache is also warm if less than this share of the reads is for keys that the simulation has not seen before.
const FIRST_READS_SHARE_MAX: f64 = 0.005;
/// Such a cache stays warm up to this share.
const FIRST_READS_SHARE_WARM_MAX: f64 = 0.05;
/// A forecast needs this many sampled keys, unless all keys fit.
const KEYS_MIN: usize = 128;
/// There is no forecast if the real cache misses more than this many times as many evicted keys as the simulation.
const DISCREPANCY_MAX: f64 = 2.0;
/// Misses below this share of all reads are ignored.
const NEGLIGIBLE_SHARE: f64 = 0.01;

/// What the node has measured and sampled in one round.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) now_ms: u64,
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) evictions: u64,
    pub(super) events: Vec<KeyEvent>,
    /// One bit for the code of each database that was flushed.
    pub(super) flushed: u32,
    pub(super) room: CacheRoom,
}

/// The memory for the sharded keys that a node owns.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CacheRoom {
    /// Which of the keys may be evicted.
    pub(super) evictable: EvictableKeys,
    /// For each of the [`SIZES`], how many bytes of evictable keys fit, before compression.
    pub(super) capacities: [f64; SIZES.len()],
    /// The bytes of the evictable keys now, before compression.
    pub(super) used_bytes: f64,
}

/// The counts that begin anew when the cache of the present size has become warm.
#[derive(Debug, Default)]
struct RecentCounts {
    hits: f64,
    reads: f64,
    /// Estimated misses on evicted keys, by [`DbKind`](annulet_store::DbKind).
    evicted_misses: [f64; 2],
    misses: Reservoir,
}

/// The state of the forecast of one node.
#[derive(Debug)]
pub(super) struct Forecaster {
    simulation: Simulation,
    /// Why the caches have begun to warm up.
    cause: ForecastGap,
    began_ms: u64,
    faded_ms: u64,
    room: CacheRoom,
    recent: RecentCounts,
    /// The keys that the node has evicted. This count fades too.
    evictions: f64,
    /// For each size, the reads since its cache has become warm.
    warm_reads: [Option<f64>; SIZES.len()],
    /// The reads since it was judged which caches are warm.
    window_reads: f64,
    /// The sampled keys in the caches at that time.
    cached_keys: usize,
}

impl Forecaster {
    /// Creates a forecaster without any history. `cause` is its answer until it has enough data.
    pub(super) fn new(cause: ForecastGap, now_ms: u64) -> Self {
        Self {
            simulation: Simulation::default(),
            cause,
            began_ms: now_ms,
            faded_ms: now_ms,
            room: CacheRoom::default(),
            recent: RecentCounts::default(),
            evictions: 0.0,
            warm_reads: [None; SIZES.len()],
            window_reads: 0.0,
            cached_keys: 0,
        }
    }

    /// Returns the rank below which keys have to be sampled.
    pub(super) fn rank_limit(&self) -> u32 {
        self.simulation.rank_limit()
    }

    /// Returns the sample of the recent misses.
    pub(super) fn misses(&self) -> &Reservoir {
        &self.recent.misses
    }

    /// Returns whether the node has evicted keys recently.
    pub(super) fn has_evicted(&self) -> bool {
        self.evictions >= 1.0
    }

    /// Takes one round. Returns the factor by which the earlier counts have faded, which is 0 if they were discarded.
    pub(super) fn step(&mut self, round: Round) -> f64 {
        let factor = self.fade(round.now_ms);
        let reads = (round.hits + round.misses) as f64;
        self.recent.hits += round.hits as f64;
        self.recent.reads += reads;
        self.evictions += round.evictions as f64;
        self.window_reads += reads;
        self.warm_reads.iter_mut().flatten().for_each(|it| *it += reads);
        self.room = round.room;
        self.simulation.evictable = round.room.evictable;
        for (cache, bytes) in self.simulation.caches.iter_mut().zip(round.room.capacities) {
            cache.capacity_bytes = bytes;
        }
        for event in &round.events {
            self.apply(event);
            annulet_net::task::pace();
        }

        let was_warm = self.warm_reads[PRESENT_SIZE].is_some();
        if round.flushed != 0 && self.simulation.flush(round.flushed) {
            // The records stay, so that the misses which follow count as deleted.
            let mut simulation = std::mem::take(&mut self.simulation);
            simulation.written_bytes = 0.0;
            simulation.caches.iter_mut().for_each(|cache| cache.has_evicted = false);
            *self = Self { simulation, ..Self::new(ForecastGap::Flushed, round.now_ms) };
            return 0.0;
        }
        if self.window_reads >= WINDOW_READS * self.simulation.weight() {
            self.end_window(round.now_ms);
            if was_warm && self.simulation.is_too_sparse() {
                *self = Self::new(ForecastGap::FewKeys, round.now_ms);
                return 0.0;
            }
        }
        if !was_warm && self.warm_reads[PRESENT_SIZE].is_some() {
            self.recent = RecentCounts::default();
            self.simulation.evicted_misses = 0.0;
            return 0.0;
        }
        factor
    }

    fn apply(&mut self, event: &KeyEvent) {
        let weight = self.simulation.weight();
        let reason = match self.simulation.apply(event) {
            None => return,
            // The key has gone in a way that the sample does not show.
            Some(MissReason::Evicted) if !self.has_evicted() => MissReason::Unknown,
            Some(reason) => reason,
        };
        if reason == MissReason::Evicted {
            self.recent.evicted_misses[event.db.kind() as usize] += weight;
        }
        let sample =
            |weight| key_sample(event.db, &event.missed_key, weight, Observation::Miss(reason));
        self.recent.misses.make_room();
        self.recent.misses.offer(weight, sample);
    }

    fn fade(&mut self, now_ms: u64) -> f64 {
        let elapsed_ms = now_ms.abs_diff(self.faded_ms);
        if elapsed_ms < FADE_INTERVAL_MS {
            return 1.0;
        }
        self.faded_ms = now_ms;
        let factor = 0.5_f64.powf(elapsed_ms as f64 / HALF_LIFE_MS as f64);
        let RecentCounts { hits, reads, evicted_misses, misses } = &mut self.recent;
        misses.fade(factor);
        [hits, reads, &mut self.evictions, &mut self.simulation.evicted_misses]
            .into_iter()
            .chain(evicted_misses)
            .chain(self.warm_reads.iter_mut().flatten())
            .chain(self.simulation.caches.iter_mut().map(|cache| &mut cache.extra_misses))
            .for_each(|count| *count *= factor);
        factor
    }

    /// Judges which caches are warm. A warm cache holds what it would hold if the simulation had always been running.
    fn end_window(&mut self, now_ms: u64) {
        let (first_hits, first_misses) = std::mem::take(&mut self.simulation.first_reads);
        // If a node has not evicted for a long time, no cache would have had the keys that it misses.
        let is_roomy = !self.has_evicted() && now_ms.abs_diff(self.began_ms) >= HALF_LIFE_MS;
        let first_reads = first_hits + if is_roomy { 0.0 } else { first_misses };
        let first_share = first_reads / std::mem::take(&mut self.window_reads);
        let is_warm = |size: usize| {
            let cache = &self.simulation.caches[size];
            let share_max = match self.warm_reads[size] {
                Some(_) => FIRST_READS_SHARE_WARM_MAX,
                None => FIRST_READS_SHARE_MAX,
            };
            cache.has_evicted
                || self.simulation.written_bytes >= TURNOVERS * cache.capacity_bytes
                // After a flush the simulation knows the keys, but the real cache still has to fill.
                || first_share < share_max && (self.cause != ForecastGap::Flushed || is_roomy)
        };
        let are_warm: [bool; SIZES.len()] =
            std::array::from_fn(|size| is_warm(size) && is_warm(PRESENT_SIZE));
        for (size, is_warm) in are_warm.into_iter().enumerate() {
            if !is_warm || self.warm_reads[size].is_none() {
                self.warm_reads[size] = is_warm.then_some(0.0);
                self.simulation.caches[size].extra_misses = 0.0;
            }
        }
        self.cached_keys = self.simulation.cached_keys();
    }

    /// Returns the measured reads, and the hits at each size for which there is enough data.
    pub(super) fn forecast(&self) -> NodeForecast {
        let RecentCounts { hits, reads, evicted_misses, .. } = self.recent;
        let evicted = evicted_misses[0].min(reads - hits);
        let simulated = self.simulation.evicted_misses;
        let hits_at = |size: usize| {
            let capacity = self.room.capacities[size];
            let all_fit = !self.has_evicted() && self.room.used_bytes <= capacity;
            let warm_reads = self.warm_reads[size].unwrap_or(0.0);
            if warm_reads < WINDOW_READS * self.simulation.weight() {
                return Err(self.cause);
            } else if capacity <= 0.0 {
                return Err(ForecastGap::Unevictable);
            } else if all_fit {
                return Ok(hits);
            } else if self.cached_keys < KEYS_MIN {
                return Err(ForecastGap::FewKeys);
            } else if evicted > DISCREPANCY_MAX * simulated + NEGLIGIBLE_SHARE * reads {
                return Err(ForecastGap::Unexplained);
            }
            let extra_misses = self.simulation.caches[size].extra_misses / warm_reads * reads;
            if size < PRESENT_SIZE {
                return Ok((hits - extra_misses).clamp(0.0, hits));
            }
            // More memory cures the same share of all misses as in the simulation, but only misses on evicted keys.
            let factor = (reads - hits) / (reads - hits - evicted + simulated).max(1.0);
            Ok(hits + (-extra_misses * factor).min(evicted).max(0.0))
        };
        let points: [_; SIZES.len()] = std::array::from_fn(hits_at);
        let mut curve = points.map(Result::ok);
        // The sizes have become warm at different times, so chance could let the curve fall.
        for size in PRESENT_SIZE + 1..SIZES.len() {
            curve[size] = curve[size].zip(curve[size - 1]).map(|(it, smaller)| it.max(smaller));
        }
        for size in (0..PRESENT_SIZE).rev() {
            curve[size] = curve[size].zip(curve[size + 1]).map(|(it, larger)| it.min(larger));
        }
        let gap = points.iter().filter_map(|point| point.err()).min();
        let has_unsharded_evictions = evicted_misses[1] > NEGLIGIBLE_SHARE * reads;
        NodeForecast { reads, hits, curve, gap, has_unsharded_evictions, ..NodeForecast::default() }
    }
}
