//! Feeds the forecaster from a model of a cache, whose hit ratio at other sizes can be measured.

use std::collections::{BTreeMap, VecDeque};

use annulet_cluster::analysis::{MissReason, PRESENT_SIZE};
use annulet_store::{KeyEvent, KeySampler, KeyState, UnixMillis};

use super::*;

const KEY_BYTES: u64 = 100;
/// There is one read in each millisecond.
const ROUND_READS: u64 = 1000;

/// A cache that evicts its oldest key. Its client reads random keys, and writes each key that it misses.
struct ModelCache {
    capacity: usize,
    deadlines: BTreeMap<u64, u64>,
    queue: VecDeque<(u64, u64)>,
    now_ms: u64,
    forecaster: Forecaster,
}

impl ModelCache {
    fn new(capacity: usize) -> Self {
        let forecaster = Forecaster::new(ForecastGap::Started, 0);
        Self { capacity, deadlines: BTreeMap::new(), queue: VecDeque::new(), now_ms: 0, forecaster }
    }

    fn run(&mut self, rounds: u64, keys: u64, ttl_ms: u64) -> NodeForecast {
        for _ in 0..rounds {
            let bytes = (self.capacity as u64 * KEY_BYTES) as f64;
            let capacities = SIZES.map(|size| size * bytes);
            let room = CacheRoom { evictable: EvictableKeys::All, capacities, used_bytes: bytes };
            let mut round = Round { now_ms: self.now_ms, room, ..Round::default() };
            (0..ROUND_READS).for_each(|_| self.read(keys, ttl_ms, &mut round));
            self.forecaster.step(round);
        }
        self.forecaster.forecast()
    }

    fn read(&mut self, keys: u64, ttl_ms: u64, round: &mut Round) {
        self.now_ms += 1;
        let hasher = foldhash::quality::FixedState::default();
        let hash = hasher.hash_one(hasher.hash_one(self.now_ms) % keys);
        let at = UnixMillis(self.now_ms);
        let mut report = |is_read, deadline: Option<u64>| {
            if KeySampler::rank(hash) < self.forecaster.rank_limit() {
                let state = deadline
                    .map(|it| KeyState { bytes: KEY_BYTES, expires_at: Some(UnixMillis(it)) });
                let missed_key = format!("{hash}:key").into_bytes().into();
                let db = Db::default();
                round.events.push(KeyEvent { hash, db, at, is_read, state, missed_key });
            }
        };
        let deadline = self.deadlines.get(&hash).copied().filter(|it| *it > at.0);
        report(true, deadline);
        if deadline.is_some() {
            round.hits += 1;
            return;
        }
        round.misses += 1;
        report(false, Some(at.0 + ttl_ms));
        while let Some(&(oldest, deadline)) = self.queue.front()
            && (deadline <= at.0 || self.queue.len() >= self.capacity)
        {
            round.evictions += u64::from(deadline > at.0);
            self.deadlines.remove(&oldest);
            self.queue.pop_front();
        }
        self.deadlines.insert(hash, at.0 + ttl_ms);
        self.queue.push_back((hash, at.0 + ttl_ms));
    }

    fn share_of(&self, reason: MissReason) -> f64 {
        let samples = &self.forecaster.misses().samples;
        let has_reason =
            |it: &&KeySample| matches!(it.observation, Observation::Miss(it) if it == reason);
        samples.iter().filter(has_reason).count() as f64 / samples.len() as f64
    }
}

#[test]
fn more_memory_cures_only_the_misses_on_keys_that_would_not_have_expired() {
    let forecast = ModelCache::new(10_000).run(600, 60_000, 30_000);
    // All keys that have not expired fit into twice the memory, and so three times the memory gains nothing more.
    for size in [0.5, 2.0, 3.0] {
        let reached = ModelCache::new((size * 10_000.0) as usize).run(300, 60_000, 30_000);
        let expected = forecast.hits_at(size).unwrap() / forecast.reads;
        let reached = reached.hits / reached.reads;
        assert!((expected - reached).abs() < 0.03, "{size}: {expected} against {reached}");
    }
}

#[test]
fn misses_from_expiry_forecast_no_gain() {
    let mut cache = ModelCache::new(10_000);
    let forecast = cache.run(200, 10_000, 2000);
    assert_eq!(forecast.curve[PRESENT_SIZE..], [Some(forecast.hits); 7]);
    assert!(cache.share_of(MissReason::Expired) > 0.95);
}

#[test]
fn there_is_no_forecast_until_the_cache_is_warm_and_none_after_a_flush() {
    let mut cache = ModelCache::new(50_000);
    let filling = cache.run(40, 100_000, 1 << 40);
    assert_eq!((filling.hits_at(1.0), filling.gap), (None, Some(ForecastGap::Started)));
    assert!(cache.run(100, 100_000, 1 << 40).hits_at(1.0).is_some());

    cache.deadlines.clear();
    cache.queue.clear();
    cache.forecaster.step(Round { now_ms: cache.now_ms, flushed: 1, ..Round::default() });
    let flushed = cache.run(40, 100_000, 1 << 40);
    assert_eq!((flushed.hits_at(1.0), flushed.gap), (None, Some(ForecastGap::Flushed)));
    assert!(cache.share_of(MissReason::Deleted) > 0.5);
    assert_eq!(cache.share_of(MissReason::Evicted), 0.0);
}

#[test]
fn ten_million_prefixes_take_no_more_memory_than_ten() {
    let mut simulation = simulation::Simulation::default();
    simulation.evictable = EvictableKeys::All;
    simulation.caches.iter_mut().for_each(|cache| cache.capacity_bytes = 1e12);
    let mut reads = Reservoir::default();
    let db = Db::default();
    let at = UnixMillis(0);
    for number in 0..10_000_000_u64 {
        let hash = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(43);
        let state = Some(KeyState { bytes: KEY_BYTES, expires_at: None });
        simulation.apply(&KeyEvent {
            hash,
            db,
            at,
            is_read: true,
            state,
            missed_key: Box::default(),
        });
        let read = Observation::Read { hit_ratio: 1.0 };
        reads.make_room();
        reads.offer(1.0, |weight| key_sample(db, format!("{number}:key").as_bytes(), weight, read));
    }
    assert!(simulation.has_bounded_records() && reads.samples.len() < 4096);
    let keys = simulation.cached_keys() as f64 * simulation.weight();
    for estimate in [keys, reads.samples.iter().map(|it| it.weight).sum()] {
        assert!((9e6..11e6).contains(&estimate), "{estimate}");
    }
    assert_eq!(group_by_prefix(&reads.samples).len(), 1);
}
