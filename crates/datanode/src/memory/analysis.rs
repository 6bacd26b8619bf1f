//! This node's part of `annulet analyze`. It rests on three samples, each of which has a limited size (docs/internals/observability.md).
//!
//! - The store reports all uses of a few keys. The housekeeping thread feeds them to the [`Forecaster`], which finds the reason for
//!   each miss and forecasts the hit ratio.
//! - The reads that are timed anyway give the hit ratio of each prefix, and all timed commands its CPU time. Unlike the first sample, they include the hot keys.
//! - For each report, some [stored keys](stored_keys) are drawn. They give the memory of each prefix.
//!
//! Keys are grouped into prefixes only for a report, so nothing is stored for each prefix.

mod forecaster;
mod reservoir;
mod simulation;
mod stored_keys;
#[cfg(test)]
mod tests;

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::analysis::{
    ForecastGap, KeySample, NodeAnalysis, NodeForecast, Observation, SIZES, group_by_prefix,
};
use annulet_net::clock;
use annulet_ring::{ShardedDatabases, SlotSet};
use annulet_store::{Db, DbKind, EvictableKeys, SAMPLED_KEY_BYTES_MAX};
use foldhash::fast::FixedState;
use parking_lot::Mutex;

use self::forecaster::{CacheRoom, Forecaster, Round};
use self::reservoir::Reservoir;
use self::stored_keys::StoredKeys;
use super::totals::ShardedBytes;
use super::{EvictionPolicy, Memory};
use crate::state::stats::Timing;

/// The forecast begins anew when the node has gained or lost 1/16 of its slots. Load balancing moves fewer.
const CHANGED_SLOTS_SHARE: usize = 16;
/// At most one in this many reads is kept as a sample, because that allocates memory on a worker.
const READS_PER_SAMPLE_MIN: f64 = 256.0;

/// A sample of a command stands for at least this many microseconds, for the same reason.
const MICROS_PER_SAMPLE_MIN: f64 = 200.0;
/// A command counts for at least this many microseconds, because a clock may be too coarse for it.
const COMMAND_MICROS_MIN: f64 = 0.02;
/// The rates of reads and commands are averages in which each loses half of its weight in this many seconds.
const RATE_HALF_LIFE_S: f64 = 30.0;

/// The samples and the latest forecast of a node.
pub(crate) struct CacheAnalysis {
    forecaster: Mutex<Forecaster>,
    reads: Mutex<Reservoir>,
    /// The timed commands by their microseconds, and the seconds that they cover. Both fade.
    commands: Mutex<(Reservoir, f64)>,
    /// The result of the latest round. It has its own lock, so that the metrics do not wait for a round.
    pub(crate) forecast: Mutex<NodeForecast>,
    /// The latest measurement of the node's own sharded keys.
    pub(crate) sharded_bytes: Mutex<ShardedBytes>,
    /// Locked while a [`report`] is made.
    pub(crate) reporting: Arc<tokio::sync::Mutex<()>>,
}

impl Default for CacheAnalysis {
    fn default() -> Self {
        Self {
            forecaster: Mutex::new(Forecaster::new(ForecastGap::Started, clock::unix_millis())),
            reads: Mutex::new(Reservoir::with_threshold(READS_PER_SAMPLE_MIN)),
            commands: Mutex::new((Reservoir::with_threshold(MICROS_PER_SAMPLE_MIN), 0.0)),
            forecast: Mutex::default(),
            sharded_bytes: Mutex::default(),
            reporting: Arc::default(),
        }
    }
}

impl CacheAnalysis {
    /// Counts `calls` reads of a key, each with these hits and misses. The sample is dropped if another thread holds the lock.
    pub(crate) fn sample_read(&self, db: Db, key: &[u8], (hits, misses): (u32, u32), calls: u64) {
        let lookups = f64::from(hits) + f64::from(misses);
        if lookups > 0.0
            && let Some(mut reads) = self.reads.try_lock()
        {
            let read = || Observation::Read { hit_ratio: (f64::from(hits) / lookups) as f32 };
            reads.offer(lookups * calls as f64, |weight| key_sample(db, key, weight, read()));
        }
    }

    /// Counts a timed command on a key. The sample is dropped if another thread holds the lock.
    pub(crate) fn sample_command(&self, db: Db, key: &[u8], Timing { nanos, weight }: Timing) {
        let micros = (nanos as f64 / 1000.0 / weight.max(1) as f64).max(COMMAND_MICROS_MIN);
        if let Some(mut commands) = self.commands.try_lock() {
            let command = Observation::Command { micros: micros as f32 };
            commands.0.offer(micros * weight as f64, |weight| key_sample(db, key, weight, command));
        }
    }

    /// Lets the samples of commands grow older by some seconds.
    fn age_commands(&self, seconds: f64) {
        let (commands, covered) = &mut *self.commands.lock();
        let factor = 0.5_f64.powf(seconds / RATE_HALF_LIFE_S);
        commands.fade(factor);
        commands.make_room();
        // The time before the first command does not count, so that a new load shows at its full rate.
        *covered = if commands.samples.is_empty() { 0.0 } else { *covered * factor + seconds };
    }
}

fn key_sample(db: Db, key: &[u8], weight: f64, observation: Observation) -> KeySample {
    let (kept, rest) = key.split_at(key.len().min(SAMPLED_KEY_BYTES_MAX));
    let cut: &[u8] = if rest.is_empty() { b"" } else { b"\xff" };
    let hash = FixedState::default().hash_one(kept);
    KeySample { db: db.number(), hash, key: [kept, cut].concat().into(), weight, observation }
}

/// Returns this node's answer to `ANALYSIS`. Locks slots and takes some dozen milliseconds, so it needs a thread that may block.
pub(crate) fn report(memory: &Memory) -> NodeAnalysis {
    let analysis = &memory.analysis;
    let StoredKeys { mut samples, key_bytes, busy_bytes } = stored_keys::draw(memory);
    let stored = samples.len();
    samples.extend_from_slice(&analysis.reads.lock().samples);
    let forecaster = analysis.forecaster.lock();
    samples.extend_from_slice(&forecaster.misses().samples);
    let report = NodeAnalysis {
        forecast: analysis.forecast.lock().clone(),
        memory_bytes_max: memory.configured_max(),
        key_bytes,
        busy_bytes,
        has_compressed: memory.compression.state.values() > 0,
        has_evicted: forecaster.has_evicted(),
        prefixes: Vec::new(),
    };
    drop(forecaster);
    let scale = report.forecast.reads / report.forecast.evidence.max(1.0);
    samples[stored..].iter_mut().for_each(|sample| sample.weight *= scale);
    let commands = analysis.commands.lock();
    let per_second =
        |it: &KeySample| KeySample { weight: it.weight / commands.1.max(1.0), ..it.clone() };
    samples.extend(commands.0.samples.iter().map(per_second));
    drop(commands);
    NodeAnalysis { prefixes: group_by_prefix(&samples), ..report }
}

/// The settings whose change restarts the forecast: `maxmemory`, the policy, the replicas and the sharding.
type CacheSettings = (u64, EvictionPolicy, usize, ShardedDatabases);

/// Feeds the forecaster in each round of the housekeeping, and lets it begin anew when the node has changed.
#[derive(Default)]
pub(crate) struct AnalysisDriver {
    /// The node's hits, misses and evictions at the previous round.
    counted: [u64; 3],
    /// The settings since the forecaster began; `None` before the first round.
    settings: Option<CacheSettings>,
    /// The node's slots when the forecaster began.
    slots: SlotSet,
    /// The sum of the epochs at which the slots had last begun empty.
    reset_epoch_sum: u64,
    /// Whether the node has had any read.
    has_reads: bool,
    rate: ReadRate,
    /// The time of the previous round, in milliseconds since boot.
    stepped_ms: Option<u64>,
}

/// The present reads per second of a node.
#[derive(Default)]
struct ReadRate {
    /// The reads and the seconds since the rate began, both of which fade.
    reads: f64,
    seconds: f64,
    updated_ms: Option<u64>,
}

impl ReadRate {
    /// Adds the `reads` since the previous call, and returns the rate. `now_ms` is the time since boot.
    fn add(&mut self, reads: u64, now_ms: u64) -> f64 {
        let Some(before_ms) = self.updated_ms.replace(now_ms) else { return 0.0 };
        let seconds = now_ms.saturating_sub(before_ms).max(1) as f64 / 1000.0;
        let factor = 0.5_f64.powf(seconds / RATE_HALF_LIFE_S);
        self.reads = self.reads * factor + reads as f64;
        self.seconds = self.seconds * factor + seconds;
        self.reads / self.seconds
    }
}

impl AnalysisDriver {
    /// Takes the events and counts since the previous round, and publishes a new forecast.
    pub(crate) fn step(&mut self, memory: &Memory) {
        let boot_ms = clock::boot_millis();
        let since_ms = boot_ms - self.stepped_ms.replace(boot_ms).unwrap_or(boot_ms);
        memory.analysis.age_commands(since_ms as f64 / 1000.0);
        let now_ms = clock::unix_millis();
        let view = memory.topology.view();
        let summary = memory.topology.summary(&view);
        let me = memory.topology.me();
        let slots = summary.owner(&me).map(|it| it.slots.clone()).unwrap_or_default();
        let replicas = view.policy().replicas;
        let policy = memory.policy(DbKind::Sharded);
        let settings =
            (memory.configured_max(), policy, replicas, memory.commands.databases.sharded());

        let mut forecaster = memory.analysis.forecaster.lock();
        let (events, flushed) =
            memory.slots.keyspace().sampler().end_round(forecaster.rank_limit());
        let tally = memory.stats.tally();
        let counted = [tally.hits, tally.misses, memory.evicted.load(Relaxed)];
        let before = std::mem::replace(&mut self.counted, counted);
        let [hits, misses, evictions] = [0, 1, 2].map(|it| counted[it].saturating_sub(before[it]));
        let factor = if let Some(cause) = self.change(settings, &slots, summary.reset_epoch_sum) {
            *forecaster = Forecaster::new(cause, now_ms);
            self.rate = ReadRate::default();
            0.0
        } else {
            let own_share =
                slots.len() as f64 / (slots.len() + summary.replica_slots(&me)).max(1) as f64;
            let room = room(memory, own_share);
            forecaster.step(Round { now_ms, hits, misses, evictions, events, flushed, room })
        };
        self.has_reads = tally.hits + tally.misses > 0;

        let mut reads = memory.analysis.reads.lock();
        if factor < 1.0 {
            reads.fade(factor);
        }
        reads.make_room();
        drop(reads);
        let nodes = summary.owners.len();
        let mut forecast = NodeForecast { nodes, replicas, ..forecaster.forecast() };
        if let Some(gap) = obstacle(memory) {
            (forecast.curve, forecast.gap) = (Default::default(), Some(gap));
        } else if slots.is_empty() {
            // The hits of a node without slots come from its near cache, and do not depend on its memory.
            (forecast.curve, forecast.gap) = ([Some(forecast.hits); SIZES.len()], None);
        }
        forecast.evidence = forecast.reads;
        let rate = self.rate.add(hits + misses, boot_ms);
        forecast.scale(rate / forecast.evidence.max(1.0));
        *memory.analysis.forecast.lock() = forecast;
    }

    /// Returns the reason to restart the forecaster, or `None` if it can continue.
    fn change(
        &mut self,
        settings: CacheSettings,
        slots: &SlotSet,
        reset_epoch_sum: u64,
    ) -> Option<ForecastGap> {
        let words = self.slots.words().iter().zip(slots.words());
        let changed_slots: u32 = words.map(|(old, new)| (old ^ new).count_ones()).sum();
        let cause = if self.settings != Some(settings) {
            ForecastGap::SettingsChanged
        } else if changed_slots as usize * CHANGED_SLOTS_SHARE > slots.len()
            || reset_epoch_sum != self.reset_epoch_sum
        {
            ForecastGap::SlotsChanged
        } else {
            return None;
        };
        (self.settings, self.reset_epoch_sum) = (Some(settings), reset_epoch_sum);
        self.slots = slots.clone();
        Some(if self.has_reads { cause } else { ForecastGap::Started })
    }
}

/// Returns the reason why the settings of the node allow no forecast, or `None` if they allow one.
fn obstacle(memory: &Memory) -> Option<ForecastGap> {
    if memory.configured_max() == 0 {
        Some(ForecastGap::NoLimit)
    } else if memory.policy(DbKind::Sharded) == EvictionPolicy::NoEviction {
        Some(ForecastGap::NoEviction)
    } else {
        memory.spill.as_ref().map(|_| ForecastGap::Spilling)
    }
}

/// Returns the room for the node's own sharded keys. They get `own_share` of the memory for sharded keys, and replicas get the rest.
fn room(memory: &Memory, own_share: f64) -> CacheRoom {
    let ShardedBytes { used, saved, unevictable } = *memory.analysis.sharded_bytes.lock();
    let taken = memory.slots.keyspace().used_bytes_of(DbKind::Unsharded);
    let bytes = memory.configured_max().saturating_sub(taken) as f64 * own_share;
    let evictable = used.saturating_sub(unevictable) as f64;
    let compression = 1.0 + saved as f64 / evictable.max(1.0);
    let rule = memory.policy(DbKind::Sharded).rule().filter(|_| obstacle(memory).is_none());
    CacheRoom {
        evictable: EvictableKeys::of(rule),
        capacities: SIZES.map(|size| (size * bytes - unevictable as f64).max(0.0) * compression),
        used_bytes: evictable + saved as f64,
    }
}
