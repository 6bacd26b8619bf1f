//! Periodic work of a node: removing expired keys, reporting accesses, measuring the load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::{Traffic, WORKLOAD_WINDOW_MS};
use annulet_commands::EventClass;
use annulet_net::{clock, task};
use annulet_ring::Slot;
use annulet_store::UnixMillis;

use crate::memory::access_reports::AccessReporter;
use crate::memory::analysis::AnalysisDriver;
use crate::memory::database_sizes;
use crate::memory::largest_keys::LargestKeyScanner;
use crate::memory::totals::OwnedSlotTotals;
use crate::node::Node;
use crate::pubsub::broker::tracking::TrackingLimits;
use crate::reconfiguration::stale_replicas;
use crate::state::lifecycle::DrainState;
use crate::state::stats;
use crate::state::stats::{RateBaseline, ServedKeys};

/// How often expired keys are removed.
const INTERVAL: Duration = Duration::from_millis(100);
/// How long the search for expired keys may take in one interval, in milliseconds.
const EXPIRY_MS_MAX: u64 = 25;
/// Slots that are examined between two pauses for other work.
const SLOTS_PER_TURN_MAX: usize = 256;
/// Entries are defragmented when at least one was migrated for every ten that are left.
const DEFRAG_RATIO: u64 = 10;
/// Rounds of expiry between two counts of the keys on an idle node. Each count locks all slots.
const IDLE_ROUNDS_PER_MEASUREMENT: u32 = 50;
/// Rounds of expiry between two measurements.
const ROUNDS_PER_MEASUREMENT: u32 = 10;
/// Rounds of expiry between two searches for old deduplication records.
const ROUNDS_PER_DEDUP_EXPIRY: u32 = 10 * ROUNDS_PER_MEASUREMENT;
/// The sizes are measured early if the keys have grown or shrunk by 1/32 of `maxmemory`.
const RESIZE_SHARE: u64 = 32;
/// How long the watchers (WATCH) of a node stay after it has left, in milliseconds: a drained node still finishes the
/// transactions of its clients.
const ORPHANED_WATCHERS_MS: u64 = 60_000;

/// Runs from when the node has joined a cluster until it stops. On a thread of its own, since it waits for slot locks.
pub(crate) async fn run(node: Arc<Node>) {
    if !node.slots.joined(&node.lifecycle).await {
        return;
    }
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut round = 0;
    let mut counted = RateBaseline::default();
    let mut measured_at = clock::boot_millis();
    let mut last_activity = None;
    let mut expire_next = Slot::FIRST;
    let mut version = node.topology.view().version();
    let mut measured_bytes = 0;
    let mut last_seen_ms = BTreeMap::new();
    let mut has_dumps = false;
    let mut access_reporter = AccessReporter::default();
    let mut largest_keys = LargestKeyScanner::default();
    let mut analysis = AnalysisDriver::default();
    let mut workload_window = WorkloadWindow::begin(&node);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = node.lifecycle.stopped() => return,
        }
        let peers = node.topology.view().members().len().saturating_sub(1);
        node.memory.update_budget(|inputs| inputs.peers = peers as u64);
        node.pubsub.broker.limit_tracking(TrackingLimits {
            keys_max: node.settings.tracked_keys_max.load(Relaxed) as usize,
            bytes_max: node.clients.buffer_bytes_max() / 2,
        });
        node.slots.keyspace().expire_promptly(
            node.pubsub.broker.has_trackers()
                || node.pubsub.key_events.classes().publishes_class(EventClass::Expired),
        );
        node.clients.pause.end_if_overdue(&node.clients);
        let now_ms = clock::unix_millis();
        if !node.clients.pause.is_on(now_ms)
            && node.slots.keyspace().due(UnixMillis(now_ms), Slot::FIRST).is_some()
        {
            expire_next = expire(&node, expire_next).await;
            last_activity = None;
        }
        // A writer may wait for a backup. One more wake-up follows the end of the last dump.
        let had_dumps = std::mem::replace(&mut has_dumps, node.slots.keyspace().has_dumps());
        if had_dumps || has_dumps {
            node.slots.wake_waiting();
        }
        stale_replicas::drop_unneeded(&node);
        access_reporter.step(&node.memory);
        largest_keys.step(&node.memory, clock::boot_millis());
        analysis.step(&node.memory);
        workload_window.end_if_due(&node);
        round += 1;
        // While slots migrate, the numbers of keys change fast, and `annulet status` and the drain port show them.
        let is_leaving =
            !matches!(*node.lifecycle.drain.borrow(), DrainState::Staying | DrainState::Refused(_));
        let latest = node.topology.view().version();
        // The NameNode places slots by these sizes, so it has to hear of a large change at once.
        let used_bytes = node.slots.keyspace().used_bytes();
        let has_resized = node.memory.max() > 0
            && used_bytes.abs_diff(measured_bytes) > node.memory.max() / RESIZE_SHARE;
        if latest != version {
            node.memory.share_with_neighbours();
        }
        if is_leaving || latest != version || has_resized {
            version = latest;
            measured_bytes = used_bytes;
            measure(&node);
        }
        if round % ROUNDS_PER_MEASUREMENT == 0 {
            let now = clock::boot_millis();
            node.stats.measure(&mut counted, now.saturating_sub(measured_at));
            measured_at = now;
            let activity = activity(&node);
            if last_activity.replace(activity) != Some(activity)
                || node.durability.protection.may_shrink()
                || round % IDLE_ROUNDS_PER_MEASUREMENT == 0
            {
                measure(&node);
            }
            node.clients.keep_to_limit();
            node.clients.park_idle(clock::unix_micros());
            node.durability.resync_backlogs.remove_expired(now);
            node.slots.keyspace().stop_idle_dumps(UnixMillis(clock::unix_millis()));
            check_sparseness(&node);
            remove_orphaned_watchers(&node, &mut last_seen_ms, now);
            if round % ROUNDS_PER_DEDUP_EXPIRY == 0 {
                let view = node.topology.view();
                let is_member =
                    |origin| view.members().iter().any(|it| it.node.inc.0 as u64 == origin);
                node.durability.dedup.expire(now, view.version(), is_member);
            }
        }
    }
}

/// The beginning of the window over which the node measures its workload and its traffic for the NameNode.
struct WorkloadWindow {
    began_ms: u64,
    /// For each worker, the microseconds for which it had not been idle.
    busy_micros: Vec<u64>,
    reads: u64,
    coalesced_reads: u64,
    near_cache_hits: u64,
    cross_zone_bytes: u64,
}

impl WorkloadWindow {
    fn begin(node: &Node) -> Self {
        let tally = node.stats.tally();
        Self {
            began_ms: clock::boot_millis(),
            busy_micros: node.workers.busy_micros(),
            reads: tally.hits + tally.misses,
            coalesced_reads: stats::get(&node.stats.coalesced_reads),
            near_cache_hits: node.stats.near_cache_hits(),
            cross_zone_bytes: stats::get(&node.stats.cross_zone_bytes),
        }
    }

    /// Publishes the workload and the traffic, and begins the next window, if this window is over.
    fn end_if_due(&mut self, node: &Node) {
        let window_ms = clock::boot_millis().saturating_sub(self.began_ms);
        if window_ms < WORKLOAD_WINDOW_MS {
            return;
        }
        let ended = std::mem::replace(self, Self::begin(node));
        let rate =
            |count: fn(&Self) -> u64| count(self).saturating_sub(count(&ended)) * 1000 / window_ms;
        let mut traffic = Traffic {
            reads_per_second: rate(|it| it.reads),
            coalesced_reads_per_second: rate(|it| it.coalesced_reads),
            near_cache_hits_per_second: rate(|it| it.near_cache_hits),
            cross_zone_bytes_per_second: rate(|it| it.cross_zone_bytes),
            hot_keys: Vec::new(),
        };
        traffic.add_hot_keys(node.stats.hot_keys.take(&node.topology.me().id, window_ms));
        *node.stats.traffic.lock() = traffic;

        let mut workload =
            node.stats.slot_loads.take(window_ms, |slot| node.slots.stats(slot).content_bytes);
        let workers = self.busy_micros.iter().zip(ended.busy_micros);
        let busy_micros =
            workers.map(|(now, before)| now.saturating_sub(before)).max().unwrap_or(0);
        // Slow commands run on other threads, while the workers are idle. They count as if the workers had shared them.
        let load_per_worker = u64::from(workload.load) / node.workers.count() as u64;
        let micros_per_second = (busy_micros * 1000 / window_ms).max(load_per_worker);
        workload.busy_percent = (micros_per_second / 10_000).min(100) as u8;
        *node.stats.workload.lock() = workload;
    }
}

/// Returns counters that stay the same while the node is idle.
fn activity(node: &Node) -> [u64; 4] {
    let forwarded = stats::get(&node.stats.peer_commands_received);
    [
        node.stats.commands(),
        forwarded,
        *node.slots.changes().borrow(),
        node.slots.keyspace().used_bytes(),
    ]
}

/// Removes expired entries from the slots that this node owns, beginning at `first`, until there are none or the time
/// limit is reached. Returns the slot to begin with next time.
async fn expire(node: &Node, first: Slot) -> Slot {
    let now = UnixMillis(clock::unix_millis());
    let started = clock::boot_millis();
    let mut rounds = ExpiryCursor { from: Some(first), found: true };
    let mut looked_at = 0;
    while let Some(slot) = rounds.next(|from| node.slots.keyspace().due(now, from)) {
        rounds.found |= node.memory.expire_due(slot, now);
        looked_at += 1;
        task::pace();
        if looked_at % SLOTS_PER_TURN_MAX == 0 {
            if clock::boot_millis() - started >= EXPIRY_MS_MAX {
                return rounds.from.unwrap_or(Slot::FIRST);
            }
            tokio::task::yield_now().await;
        }
    }
    Slot::FIRST
}

/// Iterates over the slots with expired entries, in rounds, until one round has found none that may be changed.
struct ExpiryCursor {
    /// The slot to continue from; `None` after the last one.
    from: Option<Slot>,
    /// Whether this round has found a slot.
    found: bool,
}

impl ExpiryCursor {
    fn next(&mut self, due: impl Fn(Slot) -> Option<Slot>) -> Option<Slot> {
        let mut next = self.from.and_then(&due);
        if next.is_none() && std::mem::take(&mut self.found) {
            next = due(Slot::FIRST);
        }
        self.from = Slot::new(next?.get() + 1);
        next
    }
}

/// Removes the watchers of nodes that have left the cluster. `last_seen_ms` has the boot time at which each node was
/// last a member.
fn remove_orphaned_watchers(node: &Node, last_seen_ms: &mut BTreeMap<u64, u64>, now_ms: u64) {
    last_seen_ms
        .extend(node.topology.view().members().iter().map(|it| (it.node.inc.0 as u64, now_ms)));
    last_seen_ms.retain(|gone, seen_ms| {
        let unwatch =
            |slot| node.slots.lock(slot).map(|mut guard| guard.entries().unwatch_node(*gone));
        // Kept for the next round if a slot is busy.
        now_ms <= *seen_ms + ORPHANED_WATCHERS_MS
            || Slot::all().map(unwatch).filter(Option::is_none).count() > 0
    });
}

fn measure(node: &Node) {
    let mut served = OwnedSlotTotals::default();
    node.durability.protection.scan(node.topology.view().version(), || {
        served = node.memory.served();
        served.protected
    });
    node.stats.used_bytes.store(served.bytes, Relaxed);
    node.stats.content_bytes.store(served.content_bytes, Relaxed);
    let databases = database_sizes::database_loads(&node.memory);
    *node.stats.databases.lock() = databases;
    *node.stats.hidden_databases.lock() = Vec::from_iter(served.hidden_databases);
    *node.stats.served.lock() = ServedKeys {
        keys: served.keys,
        slots: served.slots,
        slots_checksum: served.slots_checksum,
    };
    *node.stats.oversized_slots.lock() = served.oversized_slots;
    *node.durability.replica.bytes_by_owner.lock() = served.replica_bytes;
    *node.memory.analysis.sharded_bytes.lock() = served.sharded;
    *node.memory.unevictable.lock() = served.unevictable;
    node.stats.used_bytes_peak.fetch_max(node.memory.used_bytes(), Relaxed);
}

/// Asks for a defragmentation after migrations have taken many keys away, when no more slots are moving.
fn check_sparseness(node: &Node) {
    let dropped = stats::get(&node.migration.entries_dropped);
    if dropped > 0
        && dropped * DEFRAG_RATIO >= node.stats.served.lock().keys
        && stats::get(&node.migration.slots_leaving) == 0
    {
        node.migration.entries_dropped.store(0, Relaxed);
        node.memory.is_sparse.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The slots that are examined when these stay due, as in a slot that another node owns.
    fn looks(due: &[u16], first: u16) -> Vec<u16> {
        let mut rounds = ExpiryCursor { from: Slot::new(first), found: true };
        let due = |from: Slot| due.iter().copied().filter_map(Slot::new).find(|&slot| slot >= from);
        std::iter::from_fn(|| rounds.next(due)).map(Slot::get).take(10).collect()
    }

    #[test]
    fn one_round_is_enough_where_nothing_may_be_removed_and_the_last_slot_is_no_exception() {
        let last = Slot::all().last().unwrap().get();
        assert!(looks(&[], 0).is_empty());
        assert_eq!(looks(&[3, 7], 0), [3, 7, 3, 7]);
        assert_eq!(looks(&[3, last], 5), [last, 3, last]);
    }
}
