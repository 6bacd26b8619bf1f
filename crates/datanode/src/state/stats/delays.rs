//! Finds out why a request was slow.
//!
//! Code that has waited for some milliseconds [notes](Delays::note) what it waited for, such as a replica or another node. Each worker
//! keeps its latest notes. A slow request ends on the same worker, right after its last wait, and takes the latest note that
//! [explains](Delays::explain) at least half of its time. So requests carry no state for this, and a fast request pays nothing.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;
use annulet_ring::NodeId;
use parking_lot::Mutex;

/// The cause of a shorter wait is not known, because delays are measured in whole milliseconds.
pub(crate) const EXPLAINED_MS_MIN: u64 = 4;
/// Each worker keeps the latest delay of this many different causes.
const RECENT_MAX: usize = 8;
/// The number of causes that have counters. The cause that was seen longest ago makes room for a new one.
const TOTALS_MAX: usize = 256;

/// What a slow request has waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CauseKind {
    /// The command itself was slow, or it waited for a slow command.
    Execution,
    /// A node was busy, paused or unreachable.
    Node,
    /// A replica was slow to acknowledge a write.
    Replica,
    /// The log was slow to write, or a spilled value was slow to read.
    Disk,
    /// The slot was migrating, or the mode of its database was being switched.
    Migration,
    /// The slot was waiting for a new owner.
    Failover,
    /// The node had to make room, for a value or for the reply.
    Memory,
    /// Published messages were waiting for delivery.
    Subscribers,
    /// The near caches of other nodes had to drop the key.
    NearCache,
    /// CLIENT PAUSE held the request back.
    ClientPause,
    /// A transaction across slots had locked the key.
    KeyLock,
}

impl CauseKind {
    /// Each kind with its name in INFO, the metrics and the protocol, and with its event in LATENCY.
    const NAMES: [(Self, &str, &str); 11] = [
        (Self::Execution, "execution", "wait-execution"),
        (Self::Node, "node", "wait-node"),
        (Self::Replica, "replica", "wait-replica"),
        (Self::Disk, "disk", "wait-disk"),
        (Self::Migration, "migration", "wait-migration"),
        (Self::Failover, "failover", "wait-failover"),
        (Self::Memory, "memory", "wait-memory"),
        (Self::Subscribers, "subscribers", "wait-subscribers"),
        (Self::NearCache, "near_cache", "wait-near-cache"),
        (Self::ClientPause, "client_pause", "wait-client-pause"),
        (Self::KeyLock, "key_lock", "wait-key-lock"),
    ];

    /// Returns the kind with this [name](Self::name).
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        Self::NAMES.iter().find(|it| it.1.as_bytes() == name).map(|it| it.0)
    }

    /// Returns the name of the kind in INFO, in the metrics and in the protocol between nodes.
    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }

    /// Returns the name of the event under which LATENCY lists the spikes with this cause.
    pub(crate) fn event(self) -> &'static str {
        Self::NAMES[self as usize].2
    }
}

/// What a slow request has waited for, and on which node. For [`CauseKind::Replica`] that node is the replica.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cause {
    pub(crate) kind: CauseKind,
    pub(crate) node: NodeId,
}

impl fmt::Display for Cause {
    /// Writes, for example, `node n2`, `replica n3` or `disk on n1`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            CauseKind::Node | CauseKind::Replica => write!(f, "{} {}", self.kind.name(), self.node),
            kind => write!(f, "{} on {}", kind.name().replace('_', " "), self.node),
        }
    }
}

/// The slow requests with one cause.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlowRequests {
    pub(crate) count: u64,
    /// The total time that their clients have waited.
    pub(crate) micros: u64,
    latest_ms: u64,
}

/// The latest wait for one cause. All times are in milliseconds since boot.
#[derive(Debug)]
struct Delay {
    kind: CauseKind,
    /// The node that the cause names, or `None` for this node.
    node: Option<NodeId>,
    wait: Range<u64>,
    /// When the series of waits began that has led up to this one without a gap.
    series_began_ms: u64,
}

/// The recent delays of a node, and the number of slow requests by cause.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    /// The delays of each worker, the latest first. Only that worker takes the lock.
    recent: Box<[Mutex<VecDeque<Delay>>]>,
    /// A shorter wait is not noted, because it cannot be half of a slow request.
    noted_ms_min: AtomicU64,
    /// When the watchdog's next tick is due, or 0 before its first tick.
    tick_due_ms: AtomicU64,
    /// The beginning and the end of the latest time in which a tick was overdue, so that the whole process was probably not running.
    pause: [AtomicU64; 2],
    totals: Mutex<BTreeMap<Cause, SlowRequests>>,
}

impl Delays {
    pub(super) fn new(workers: usize) -> Self {
        Self { recent: (0..workers).map(|_| Mutex::default()).collect(), ..Self::default() }
    }

    /// Sets the time in microseconds from which a request is slow.
    pub(super) fn set_threshold(&self, micros: u64) {
        self.noted_ms_min.store((micros / 1000).max(EXPLAINED_MS_MIN) / 2, Relaxed);
    }

    /// Returns whether a wait is long enough to be noted. Both times are in milliseconds since boot.
    #[inline]
    pub(crate) fn is_long(&self, since_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(since_ms) >= self.noted_ms_min.load(Relaxed)
    }

    /// Notes that this worker has waited from `since_ms` until now. `node` is `None` if the cause is on this node.
    #[inline(never)]
    pub(crate) fn note(&self, kind: CauseKind, node: Option<NodeId>, since_ms: u64) {
        self.note_wait(kind, node, since_ms..clock::boot_millis());
    }

    /// Awaits `work`, and notes the time as a delay on this node.
    pub(crate) async fn during<T>(&self, kind: CauseKind, work: impl Future<Output = T>) -> T {
        let since_ms = clock::boot_millis();
        let output = work.await;
        self.note(kind, None, since_ms);
        output
    }

    fn note_wait(&self, kind: CauseKind, node: Option<NodeId>, wait: Range<u64>) {
        let recent = self.recent.get(super::calls::worker());
        let Some(recent) = recent.filter(|_| self.is_long(wait.start, wait.end)) else { return };
        let mut recent = recent.lock();
        let earlier = recent.iter().position(|it| it.kind == kind && it.node == node);
        let series_began_ms = earlier
            .and_then(|index| recent.remove(index))
            .filter(|it| self.is_adjacent(it.wait.end, wait.start))
            .map_or(wait.start, |it| it.series_began_ms.min(wait.start));
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Delay { kind, node, wait, series_began_ms });
    }

    fn is_adjacent(&self, ended_ms: u64, began_ms: u64) -> bool {
        !self.is_long(ended_ms, began_ms)
    }

    /// Records a tick of the watchdog, and when the next one is due. Takes no lock.
    pub(crate) fn note_tick(&self, now_ms: u64, next_ms: u64) {
        let due_ms = self.tick_due_ms.load(Relaxed);
        if due_ms > 0 && self.is_long(due_ms, now_ms) {
            self.pause[0].store(due_ms, Relaxed);
            self.pause[1].store(now_ms, Relaxed);
        }
        self.tick_due_ms.store(next_ms, Relaxed);
    }

    /// Returns the cause of a `wait` that ends now on this worker, or `None` if no delay covers half of it. `me` is this node.
    pub(crate) fn explain(&self, me: &NodeId, wait: Range<u64>) -> Option<Cause> {
        let covers_half = |delay: Range<u64>| {
            let overlap = delay.end.min(wait.end).saturating_sub(delay.start.max(wait.start));
            overlap > 0 && 2 * overlap >= wait.end.saturating_sub(wait.start)
        };
        // After a pause of this process, every other node seems to have been slow. The watchdog may not have run again yet.
        let due_ms = self.tick_due_ms.load(Relaxed);
        if due_ms > 0 && covers_half(due_ms..wait.end)
            || covers_half(self.pause[0].load(Relaxed)..self.pause[1].load(Relaxed))
        {
            return Some(Cause { kind: CauseKind::Node, node: me.clone() });
        }
        let recent = self.recent.get(super::calls::worker())?.lock();
        // A request that was queued behind others has sat through a series of waits.
        let delay = recent
            .iter()
            .find(|it| covers_half(it.wait.clone()))
            .or_else(|| recent.iter().find(|it| covers_half(it.series_began_ms..it.wait.end)))?;
        Some(Cause { kind: delay.kind, node: delay.node.as_ref().unwrap_or(me).clone() })
    }

    /// Counts slow requests, each of which has taken `micros`.
    pub(crate) fn count(&self, cause: &Cause, count: u64, micros: u64, now_ms: u64) {
        let mut totals = self.totals.lock();
        if totals.len() >= TOTALS_MAX && !totals.contains_key(cause) {
            let oldest_ms = totals.values().map(|it| it.latest_ms).min();
            totals.retain(|_, it| Some(it.latest_ms) != oldest_ms);
        }
        let total = totals.entry(cause.clone()).or_default();
        total.count += count;
        total.micros += count * micros;
        total.latest_ms = now_ms;
    }

    /// Returns the slow requests of each cause since the last reset.
    pub(crate) fn totals(&self) -> BTreeMap<Cause, SlowRequests> {
        self.totals.lock().clone()
    }

    pub(super) fn reset(&self) {
        self.totals.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::CauseKind::{Disk, Migration, Node, Replica};
    use super::*;
    use crate::tests::recorded_frames::assert_recorded;

    #[test]
    fn the_causes_are_those_that_the_first_release_understands() {
        assert_recorded("causes of DELAY", CauseKind::NAMES.map(|it| it.1).join(" ").as_bytes());
    }

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn delays() -> Delays {
        crate::state::stats::set_worker(0);
        let delays = Delays::new(1);
        delays.set_threshold(10_000);
        delays
    }

    fn explain(delays: &Delays, wait: Range<u64>) -> String {
        delays.explain(&id("me"), wait).map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn every_kind_has_its_own_name() {
        for (kind, name, _) in CauseKind::NAMES {
            assert_eq!((kind.name(), CauseKind::named(name.as_bytes())), (name, Some(kind)));
        }
    }

    #[test]
    fn the_latest_delay_that_covers_half_of_a_wait_explains_it() {
        let delays = delays();
        delays.note_wait(Migration, None, 1000..1300);
        delays.note_wait(Node, Some(id("b")), 1300..1310);
        delays.note_wait(Replica, Some(id("c")), 1308..1310);
        assert_eq!(explain(&delays, 1000..1310), "migration on me");
        assert_eq!(explain(&delays, 1296..1310), "node b");
        assert_eq!(explain(&delays, 1305..1400), "");
    }

    #[test]
    fn a_series_of_waits_explains_only_what_no_single_wait_explains() {
        let delays = delays();
        (0..10).for_each(|step| delays.note_wait(Disk, None, step * 20..step * 20 + 19));
        assert_eq!(explain(&delays, 0..200), "disk on me");
        delays.note_wait(Migration, None, 0..200);
        delays.note_wait(Disk, None, 200..220);
        assert_eq!(explain(&delays, 0..220), "migration on me");
    }

    #[test]
    fn a_node_that_was_paused_does_not_blame_the_others() {
        let delays = delays();
        delays.note_tick(1000, 1100);
        delays.note_wait(Node, Some(id("b")), 1050..1350);
        assert_eq!(explain(&delays, 1050..1350), "node me", "before the watchdog has run");
        delays.note_tick(1351, 1451);
        assert_eq!(explain(&delays, 1050..1352), "node me");
        delays.note_wait(Node, Some(id("b")), 1360..1440);
        assert_eq!(explain(&delays, 1360..1440), "node b");
    }

    #[test]
    fn only_the_recent_causes_keep_their_counters() {
        let delays = delays();
        let cause = |number: u64| Cause { kind: Node, node: id(&number.to_string()) };
        (0..1000).for_each(|number| delays.count(&cause(number), 2, 10, number));
        let totals = delays.totals();
        assert_eq!((totals.len(), totals[&cause(999)].micros), (TOTALS_MAX, 20));
    }
}
