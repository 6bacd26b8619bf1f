//! Counters of one node, and statistics of its commands. Each connection counts for itself and adds its counts to the
//! line of its worker once per wake-up, so that no two threads write the same cache line for every request. Reading
//! sums the lines up.

mod calls;
mod delays;
mod errors;
mod group_samples;
mod hot_keys;
mod hot_slots;
mod latency_spikes;
pub(crate) mod monitored_calls;
mod report;
mod slot_loads;
mod slow_log;

use std::cmp::Ordering;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::activity::LargestKeys;
use annulet_cluster::key_groups::GroupLoad;
use annulet_cluster::message::{DatabaseLoad, Traffic, Workload};
use annulet_ring::Slot;
use annulet_store::Db;
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::calls::{CommandCounters, CommandStats, set_worker};
pub(crate) use self::delays::{Cause, CauseKind, Delays, EXPLAINED_MS_MIN};
pub(crate) use self::errors::ErrorCounts;
use self::group_samples::GroupSampler;
pub(crate) use self::group_samples::STEP_KEYS_MAX;
use self::hot_keys::HotKeys;
pub(crate) use self::hot_slots::HotSlots;
pub(crate) use self::latency_spikes::LatencySpikes;
pub(crate) use self::report::{
    CallCount, CallReport, Completion, Lookups, NestedCalls, ReadKeys, Timing,
};
use self::slot_loads::SlotLoads;
pub(crate) use self::slow_log::{LoggedCause, SlowCall, SlowLog, password_predicate};
use super::stall::Stall;
use crate::state::buffer_budget::{BufferBudget, BufferClass};
use crate::util::histogram::Histogram;

/// A command that is always short exceeds this only when its thread had to wait for a processor.
const SHORT_COMMAND_MICROS_MAX: u64 = 1000;
/// The fewest calls that a sample of a key stands for. Some commands are always timed, and their calls are thinned out to this.
const SAMPLE_WEIGHT_MIN: u64 = 32;

/// The values of the counters at the last CONFIG RESETSTAT, by the names of their lines.
pub(crate) type CounterBaseline = HashMap<&'static str, u64>;

/// Everything that a node has counted since its start.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    workers: Box<[WorkerCounters]>,
    pub(crate) calls: CommandCounters,
    /// Error replies.
    pub(crate) errors: ErrorCounts,
    /// For each [`Stall`], the number of attempts to run a command that it has delayed.
    pub(crate) stalls: [AtomicU64; Stall::ALL.len()],
    pub(crate) hot_slots: HotSlots,
    pub(crate) hot_keys: HotKeys,
    pub(crate) group_samples: GroupSampler,
    /// The sizes of the key groups whose slots this node has, for heartbeats.
    pub(crate) group_loads: Mutex<Vec<GroupLoad>>,
    /// The boot time in milliseconds until which the node scans for its largest keys.
    pub(crate) largest_keys_wanted_until_ms: AtomicU64,
    pub(crate) largest_keys: Mutex<LargestKeys>,
    /// The hot keys and the rates of the last complete window, for heartbeats and metrics.
    pub(crate) traffic: Mutex<Traffic>,
    /// The bytes that were sent and received on the connections which this node has opened to nodes in other zones.
    pub(crate) cross_zone_bytes: Arc<AtomicU64>,
    pub(crate) slot_loads: SlotLoads,
    /// The time that commands have run on this node, extrapolated from the timed ones.
    pub(crate) execution_nanos: AtomicU64,
    /// The result of the last complete window of `slot_loads`, for heartbeats.
    pub(crate) workload: Mutex<Workload>,
    /// The served slots that are far larger than the others, for heartbeats.
    pub(crate) oversized_slots: Mutex<Vec<Slot>>,
    pub(crate) slow_log: SlowLog,
    pub(crate) spikes: LatencySpikes,
    pub(crate) delays: Arc<Delays>,
    /// The lower one of the thresholds of the slow log and of the latency monitor, in microseconds.
    slow_micros_min: AtomicU64,
    /// The values of the counters at the last CONFIG RESETSTAT. The counters themselves only rise.
    baseline: Mutex<CounterBaseline>,
    pub(crate) connections_received: AtomicU64,
    pub(crate) rejected_connections: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    pub(crate) forwarded: AtomicU64,
    /// The number of forwarded reads that have got a copy of the reply to an identical read.
    pub(crate) coalesced_reads: AtomicU64,
    /// The number of read leases that this node has recalled.
    pub(crate) lease_recalls: AtomicU64,
    /// The number of recalled leases whose holder has not answered, so that they had to end by themselves.
    pub(crate) lease_recall_timeouts: AtomicU64,
    pub(crate) peer_commands_received: AtomicU64,
    /// Number of commands that wait for a slot or for another node.
    pub(crate) waiting: AtomicU64,
    /// Bytes of the waiting commands of this node's clients.
    pub(crate) client_waiting_bytes: AtomicU64,
    /// Bytes of the waiting commands that other nodes have forwarded.
    pub(crate) peer_waiting_bytes: AtomicU64,
    /// Number of clients that have subscriptions.
    pub(crate) subscribed_clients: AtomicU64,
    /// Number of clients that watch keys.
    pub(crate) watching_clients: AtomicU64,
    /// Number of keys that clients watch. A key counts once for each client.
    pub(crate) watched_keys: AtomicU64,
    /// The boot time in milliseconds at which a client last got an OOM error; 0: never.
    pub(crate) oom_reply_at_ms: AtomicU64,
    /// The commands that this node has refused as the owner of their keys. Only `-OOM` is counted.
    pub(crate) refusals: ErrorCounts,
    /// Number of members that have left the cluster or died, as far as this node has seen them.
    pub(crate) departed_members: AtomicU64,
    pub(crate) slots_sent: AtomicU64,
    pub(crate) slots_received: AtomicU64,
    pub(crate) keys_sent: AtomicU64,
    pub(crate) keys_received: AtomicU64,
    pub(crate) migrations_aborted: AtomicU64,
    /// Slots that this node came to own without the copy it should have had; always 0 unless a rule is broken.
    pub(crate) migration_slots_lost: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
    pub(crate) bytes_received: AtomicU64,
    /// How long slots were closed while they were migrated, in microseconds.
    pub(crate) freezes: Histogram,
    /// The longest CPU time for which a slot was locked, in microseconds: see `lock_time`.
    pub(crate) lock_micros_max: AtomicU64,
    pub(crate) sent_keys_per_second: AtomicU64,
    pub(crate) sent_bytes_per_second: AtomicU64,
    pub(crate) received_keys_per_second: AtomicU64,
    pub(crate) received_bytes_per_second: AtomicU64,
    pub(crate) commands_per_second: AtomicU64,
    /// Bytes received from clients and sent to them, per second.
    pub(crate) input_bytes_per_second: AtomicU64,
    pub(crate) output_bytes_per_second: AtomicU64,
    /// Commands per second, including those that other nodes forward.
    pub(crate) pace: AtomicU64,
    pub(crate) used_bytes: AtomicU64,
    /// `used_bytes`, and the memory that the spilled values of those slots would take.
    pub(crate) content_bytes: AtomicU64,
    pub(crate) used_bytes_peak: AtomicU64,
    pub(crate) served: Mutex<ServedKeys>,
    /// The databases that had keys in their other mode at the last measurement, although no switch has hidden them.
    pub(crate) hidden_databases: Mutex<Vec<u8>>,
    /// The unsharded databases of this node at the last measurement. Heartbeats read this, since they wait for no slot.
    pub(crate) databases: Mutex<Vec<DatabaseLoad>>,
}

/// The number of keys that the node served at the last measurement, and the slots in which they were counted.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ServedKeys {
    pub(crate) keys: u64,
    pub(crate) slots: u64,
    pub(crate) slots_checksum: u32,
}

/// The counters that one worker writes and other threads read. Two cache lines, since processors fetch lines in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
struct WorkerCounters {
    commands: AtomicU64,
    input_bytes: AtomicU64,
    output_bytes: AtomicU64,
    reads: AtomicU64,
    writes: AtomicU64,
    hits: AtomicU64,
    misses: AtomicU64,
    near_cache_hits: AtomicU64,
}

/// Counts of connections: of one since it last added them up, or of all.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ConnectionCounters {
    pub(crate) commands: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
}

impl Stats {
    /// Creates counters for a node with this many workers.
    pub(crate) fn new(workers: usize) -> Self {
        let stats = Self {
            workers: (0..workers).map(|_| WorkerCounters::default()).collect(),
            calls: CommandCounters::new(workers),
            delays: Arc::new(Delays::new(workers)),
            ..Self::default()
        };
        stats.update_threshold();
        stats
    }

    /// Adds the counts of a connection and resets them. Must be called on the worker's own thread: only that thread
    /// writes the line, so that no addition has to be atomic.
    pub(crate) fn add(&self, worker: usize, tally: &mut ConnectionCounters) {
        let Some(line) = self.workers.get(worker) else { return };
        let counted = std::mem::take(tally);
        for (counter, count) in line.counters().into_iter().zip(counted.counts()) {
            counter.store(counter.load(Relaxed) + count, Relaxed);
        }
    }

    /// Counts the lookups of a read.
    #[inline]
    pub(crate) fn count_lookups(&self, hits: u32, misses: u32) {
        let Some(line) = self.workers.get(calls::worker()) else {
            add(&self.hits, hits.into());
            return add(&self.misses, misses.into());
        };
        // Only this thread writes its line.
        line.hits.store(get(&line.hits) + u64::from(hits), Relaxed);
        line.misses.store(get(&line.misses) + u64::from(misses), Relaxed);
    }

    /// Counts `weight` calls on a key towards the hot keys and the hot slots. `now_nanos` is the monotonic time.
    pub(crate) fn sample_key(&self, slot: Slot, db: Db, key: &[u8], weight: u64, now_nanos: u64) {
        // The Fibonacci hash of the clock serves as a random number.
        if (now_nanos.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) % SAMPLE_WEIGHT_MIN >= weight {
            return;
        }
        self.count_key(slot, db, key, weight.max(SAMPLE_WEIGHT_MIN), now_nanos);
    }

    /// Counts `calls` calls on a key like [`sample_key`](Self::sample_key), but drops none. That is too slow for fast commands.
    pub(crate) fn count_key(&self, slot: Slot, db: Db, key: &[u8], calls: u64, now_nanos: u64) {
        self.hot_keys.add(slot, db, key, calls);
        if self.hot_slots.is_sampling(now_nanos) {
            self.hot_slots.add(slot, key, calls);
        }
    }

    /// Returns an estimate of the time that this node has spent on commands, including their requests and replies.
    pub(crate) fn work_micros(&self) -> u64 {
        (get(&self.execution_nanos) + self.commands() * slot_loads::REQUEST_NANOS) / 1000
    }

    /// Counts a read that the near cache has answered on this worker, with the hits and misses of its key.
    pub(crate) fn count_near_cache_hit(&self, (hits, misses): (u32, u32)) {
        self.count_lookups(hits, misses);
        if let Some(line) = self.workers.get(calls::worker()).or(self.workers.first()) {
            add(&line.near_cache_hits, 1);
        }
    }

    /// Returns the number of reads that the near cache has answered.
    pub(crate) fn near_cache_hits(&self) -> u64 {
        self.workers.iter().map(|line| get(&line.near_cache_hits)).sum()
    }

    /// Returns the sums over all connections since the start.
    pub(crate) fn tally(&self) -> ConnectionCounters {
        let mut sums = [0; 7];
        for line in &self.workers {
            for (sum, counter) in sums.iter_mut().zip(line.counters()) {
                *sum += counter.load(Relaxed);
            }
        }
        let [commands, input_bytes, output_bytes, reads, writes, hits, misses] = sums;
        let hits = hits + self.hits.load(Relaxed);
        let misses = misses + self.misses.load(Relaxed);
        ConnectionCounters { commands, input_bytes, output_bytes, reads, writes, hits, misses }
    }

    /// Returns the values of the counters at the last CONFIG RESETSTAT.
    pub(crate) fn baseline(&self) -> MutexGuard<'_, CounterBaseline> {
        self.baseline.lock()
    }

    /// Resets the figures: counters to `counted`, the longest lock to zero.
    pub(crate) fn reset(&self, counted: CounterBaseline) {
        *self.baseline() = counted;
        self.calls.reset();
        self.errors.reset();
        self.delays.reset();
        self.refusals.reset();
        self.stalls.iter().for_each(|count| count.store(0, Relaxed));
        self.lock_micros_max.store(0, Relaxed);
    }
}

impl WorkerCounters {
    const fn counters(&self) -> [&AtomicU64; 7] {
        let Self { commands, input_bytes, output_bytes, reads, writes, hits, misses, .. } = self;
        [commands, input_bytes, output_bytes, reads, writes, hits, misses]
    }
}

impl ConnectionCounters {
    const fn counts(self) -> [u64; 7] {
        let Self { commands, input_bytes, output_bytes, reads, writes, hits, misses } = self;
        [commands, input_bytes, output_bytes, reads, writes, hits, misses]
    }
}

impl Stats {
    /// Returns the bytes of all commands that wait on this node for a slot or for another node.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        get(&self.client_waiting_bytes) + get(&self.peer_waiting_bytes)
    }

    /// Returns whether more commands of this node's clients may wait.
    pub(crate) fn has_room_to_wait(&self, budget: &BufferBudget) -> bool {
        self.waiting_bytes() < budget.limit(BufferClass::WaitingCommands)
    }

    /// Returns whether more commands that other nodes have forwarded may wait.
    ///
    /// The commands of this node's clients do not count. They may be waiting for the node that asks, so two nodes that counted them
    /// could refuse each other's commands for ever.
    pub(crate) fn has_room_for_peers(&self, budget: &BufferBudget) -> bool {
        get(&self.peer_waiting_bytes) < budget.limit(BufferClass::WaitingCommands)
    }

    /// The number of commands from clients and from other nodes.
    pub(crate) fn commands(&self) -> u64 {
        self.tally().commands + get(&self.peer_commands_received)
    }

    /// Computes the rates of commands and slots from the counts `before`, which are `elapsed_ms` old.
    pub(crate) fn measure(&self, before: &mut RateBaseline, elapsed_ms: u64) {
        let tally = self.tally();
        let counts = [
            (tally.commands, &self.commands_per_second),
            (tally.input_bytes, &self.input_bytes_per_second),
            (tally.output_bytes, &self.output_bytes_per_second),
            (get(&self.keys_sent), &self.sent_keys_per_second),
            (get(&self.bytes_sent), &self.sent_bytes_per_second),
            (get(&self.keys_received), &self.received_keys_per_second),
            (get(&self.bytes_received), &self.received_bytes_per_second),
        ];
        for ((count, rate), before) in counts.into_iter().zip(&mut before.0) {
            rate.store((count - *before).saturating_mul(1000) / elapsed_ms.max(1), Relaxed);
            *before = count;
        }
    }
}

impl Stats {
    /// Sets `slowlog-log-slower-than`. Short commands are measured only if one could be logged.
    pub(crate) fn set_slow_log_micros(&self, micros_min: u64) {
        self.slow_log.micros_min.store(micros_min, Relaxed);
        self.calls.measure_all(micros_min < SHORT_COMMAND_MICROS_MAX);
        self.update_threshold();
    }

    /// Sets `latency-monitor-threshold`.
    pub(crate) fn set_spike_millis(&self, millis_min: u64) {
        self.spikes.millis_min.store(millis_min, Relaxed);
        self.update_threshold();
    }

    fn update_threshold(&self) {
        let spike_micros = match get(&self.spikes.millis_min) {
            0 => u64::MAX,
            millis => millis.saturating_mul(1000),
        };
        let micros = get(&self.slow_log.micros_min).min(spike_micros);
        self.slow_micros_min.store(micros, Relaxed);
        self.delays.set_threshold(micros);
    }

    /// Returns the latency in microseconds from which the slow log or the latency monitor reports a request.
    #[inline]
    pub(crate) fn slow_micros_min(&self) -> u64 {
        get(&self.slow_micros_min)
    }
}

/// The counts at the last call of [`Stats::measure`].
#[derive(Debug, Default)]
pub(crate) struct RateBaseline([u64; 7]);

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Relaxed);
}

/// Changes a sum when one of its parts has changed from `before` to `now`.
pub(crate) fn adjust(sum: &AtomicU64, before: usize, now: usize) {
    match now.cmp(&before) {
        Ordering::Greater => drop(sum.fetch_add((now - before) as u64, Relaxed)),
        Ordering::Less => drop(sum.fetch_sub((before - now) as u64, Relaxed)),
        Ordering::Equal => {}
    }
}

/// Reads a counter.
pub(crate) fn get(counter: &AtomicU64) -> u64 {
    counter.load(Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_workers_count_is_added_up_when_it_is_read() {
        let stats = Stats::new(2);
        for worker in [0, 1, 1] {
            let mut tally =
                ConnectionCounters { commands: 2, misses: 1, ..ConnectionCounters::default() };
            stats.add(worker, &mut tally);
            assert_eq!(tally, ConnectionCounters::default());
        }
        let expected =
            ConnectionCounters { commands: 6, misses: 3, ..ConnectionCounters::default() };
        assert_eq!(stats.tally(), expected);
    }

    #[test]
    fn what_comes_and_what_goes_have_rates_of_their_own() {
        let stats = Stats::new(1);
        let mut before = RateBaseline::default();
        add(&stats.keys_sent, 10);
        stats.measure(&mut before, 1000);
        add(&stats.keys_sent, 50);
        add(&stats.bytes_sent, 3000);
        add(&stats.keys_received, 7);
        let mut traffic = ConnectionCounters {
            commands: 3,
            input_bytes: 512,
            output_bytes: 40,
            ..ConnectionCounters::default()
        };
        stats.add(0, &mut traffic);
        stats.measure(&mut before, 500);
        let rates = [
            &stats.sent_keys_per_second,
            &stats.sent_bytes_per_second,
            &stats.received_keys_per_second,
            &stats.received_bytes_per_second,
            &stats.commands_per_second,
            &stats.input_bytes_per_second,
            &stats.output_bytes_per_second,
        ];
        assert_eq!(rates.map(get), [100, 6000, 14, 0, 6, 1024, 80]);
        stats.measure(&mut before, 500);
        assert_eq!(rates.map(get), [0; 7], "nothing has come since");
    }
}
