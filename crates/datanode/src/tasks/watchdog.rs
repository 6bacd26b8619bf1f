//! Measures for how long the disk, the workers and the whole process stand still. Heartbeats carry the result to the NameNode.
//!
//! The watchdog runs on the control thread, which waits for no disk and no slot. It counts stalls in its own ticks, so that a pause of
//! the whole process is not held against the disk or the workers.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::HealthReport;
use annulet_net::clock;

use crate::durability::log_queue::LogQueue;
use crate::node::Node;
use crate::state::stats;

/// The time between two measurements, in milliseconds.
const TICK_MS: u64 = 100;
/// A tick that is late by this many milliseconds shows that the process has stood still.
const PAUSE_MS_MIN: u64 = 100;
/// A disk that writes this many bytes per millisecond, which is 20 MB/s, is slow and does not hang.
const DISK_BYTES_PER_MS_MIN: u64 = 20_000;
/// Failures of the disk add up until it has worked for this many milliseconds.
const RECOVERY_MS: u64 = 2_000;

/// Measures for how long a disk has been failing. A disk that works for a moment between its failures has not recovered.
#[derive(Debug, Default)]
struct FailureTimer {
    /// The time since the first failure, up to the latest one.
    failing_ms: u64,
    /// The time since the latest failure.
    working_ms: u64,
}

impl FailureTimer {
    /// Returns the length of the present series of failures in milliseconds.
    fn tick(&mut self, has_failed: bool, elapsed_ms: u64) -> u64 {
        self.working_ms += elapsed_ms;
        if has_failed {
            self.failing_ms += if self.failing_ms > 0 { self.working_ms } else { elapsed_ms };
            self.working_ms = 0;
        } else if self.working_ms >= RECOVERY_MS {
            self.failing_ms = 0;
        }
        self.failing_ms
    }
}

/// Measures for how long some work has made no progress.
#[derive(Debug, Default)]
struct StallTimer {
    progress: Option<u64>,
    stalled_ms: u64,
}

impl StallTimer {
    /// Returns the length of the present stall in milliseconds. `progress` is a number that changes with each step of the work, and
    /// `None` while there is no work.
    fn tick(&mut self, progress: Option<u64>, elapsed_ms: u64) -> u64 {
        let is_stalled = progress.is_some() && progress == self.progress;
        self.stalled_ms = if is_stalled { self.stalled_ms + elapsed_ms } else { 0 };
        self.progress = progress;
        self.stalled_ms
    }
}

#[derive(Debug, Default)]
struct Watchdog {
    log: StallTimer,
    disk_failures: FailureTimer,
    spill_read_errors: u64,
    spill_reads: StallTimer,
    spill_writes: StallTimer,
    workers: StallTimer,
    paused_ms: u64,
}

/// Measures the node's stalls until it stops. Must be called inside the control runtime.
pub(crate) async fn run(node: Arc<Node>) {
    let mut watchdog = Watchdog::default();
    let mut measured_ms = clock::boot_millis();
    while !node.lifecycle.is_stopped() {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let now_ms = clock::boot_millis();
        let report = watchdog.measure(&node, now_ms.saturating_sub(measured_ms));
        *node.lifecycle.health.report.lock() = report;
        node.stats.delays.note_tick(now_ms, now_ms + TICK_MS);
        measured_ms = now_ms;
    }
}

impl Watchdog {
    fn measure(&mut self, node: &Node, since_last_ms: u64) -> HealthReport {
        let elapsed_ms = since_last_ms.min(TICK_MS);
        let late_ms = since_last_ms - elapsed_ms;
        if late_ms >= PAUSE_MS_MIN {
            self.paused_ms += late_ms;
        }
        let beyond =
            |stall_ms: u64, bytes: u64| stall_ms.saturating_sub(bytes / DISK_BYTES_PER_MS_MIN);

        let log = node.durability.log();
        let log_ms = self.log.tick(log.and_then(LogQueue::busy_since_ms), elapsed_ms);
        let mut disk_stall_ms = beyond(log_ms, log.map_or(0, LogQueue::unsynced_bytes));
        // Any fault of the log refuses writes. An unwritable spill file does not count, since the eviction policy then applies.
        let mut has_disk_failed = log.and_then(LogQueue::fault).is_some();
        if let Some(spill) = &node.memory.spill {
            let read_errors = stats::get(&spill.store.counters.read_errors);
            has_disk_failed |=
                std::mem::replace(&mut self.spill_read_errors, read_errors) < read_errors;
            let reads = &spill.store.pending_reads;
            let writes = &spill.store.pending_writes;
            let read_ms = self.spill_reads.tick(reads.progress(), elapsed_ms);
            let write_ms = self.spill_writes.tick(writes.progress(), elapsed_ms);
            disk_stall_ms = disk_stall_ms.max(read_ms).max(beyond(write_ms, writes.bytes()));
        }
        HealthReport {
            disk_stall_ms,
            disk_failure_ms: self.disk_failures.tick(has_disk_failed, elapsed_ms),
            worker_stall_ms: self.workers.tick(node.workers.ping(), elapsed_ms),
            paused_ms: self.paused_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::tests::member::{Member, until};

    #[test]
    fn a_disk_that_fails_again_and_again_has_not_recovered_in_between() {
        let mut timer = FailureTimer::default();
        let series =
            [true, false, true, false, false, true].map(|has_failed| timer.tick(has_failed, 1000));
        assert_eq!(series, [1000, 1000, 3000, 3000, 0, 1000]);
    }

    #[tokio::test]
    async fn a_stuck_worker_is_measured_and_a_pause_of_the_process_is_not_held_against_it() {
        let (member, _peer) = Member::new(1, Config::default());
        let node = &member.node;
        let mut watchdog = Watchdog::default();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (started, start) = tokio::sync::oneshot::channel();
        let stuck = async move |_| {
            let _ = started.send(());
            let _ = released.recv();
        };
        node.workers.spawn(stuck).await;
        start.await.expect("a worker");

        let stalls: Vec<u64> =
            (0..4).map(|_| watchdog.measure(node, TICK_MS).worker_stall_ms).collect();
        assert_eq!(stalls, [0, 0, 100, 200]);
        let report = watchdog.measure(node, 5000);
        assert_eq!((report.worker_stall_ms, report.paused_ms), (300, 4900));

        drop(release);
        until("the stall ends", || watchdog.measure(node, TICK_MS).worker_stall_ms == 0).await;
    }
}
