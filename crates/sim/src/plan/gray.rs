//! The part of a plan that concerns gray failures: partitions, stuttering nodes, stuck threads and disks that hang.

use std::ops::Range;
use std::time::Duration;

use annulet_net::sim::Random;

use super::{RunOptions, RunPlan, pick};
use crate::check;
use crate::faults::{Fault, FaultKind};

/// The stream of random numbers for this part of the plan.
const GRAY_STREAM: u64 = 0x64_a702;
/// Percentage of seeds whose only event is one gray failure.
const SINGLE_FAULT_PERCENT: u64 = 12;
/// Percentage of the other seeds that have gray failures besides their other events. If no other kinds are allowed, all have.
const GRAY_PERCENT: u64 = 40;
/// Percentage of the other seeds with synchronous replicas in which a node is isolated, fails over and gets slots again, all before
/// the requests that were sent to it arrive.
const LATE_REQUESTS_PERCENT: u64 = 25;
/// The stream of random numbers that chooses the seeds with a short outage.
const SHORT_OUTAGE_STREAM: u64 = 0x64_a703;
/// Percentage of seeds with synchronous replicas whose only event is a short partition. If no other kind is allowed, half have one.
const SHORT_OUTAGE_PERCENT: u64 = 5;
/// The duration of that partition in milliseconds. It is long enough to break links, and ends before commands time out.
const SHORT_OUTAGE_MS: Range<u64> = 1_500..3_800;
/// The largest number of gray failures of a run.
const FAULTS_MAX: u64 = 3;
/// Durations in milliseconds. The second and third range begin just after a retransmission, so the next one comes late.
const DURATIONS_MS: [Range<u64>; 3] = [200..3_000, 3_100..3_800, 6_300..7_500];
/// The duration of a disk's hang or of a stutter in milliseconds.
const HANG_MS: Range<u64> = 5_000..8_000;
/// Percentage of gray failures that outlast nearly every timeout, and their duration in milliseconds.
const LONG_PERCENT: u64 = 5;
const LONG_MS: Range<u64> = 13_000..40_000;
/// The shortest duration of the only fault of a run. It is long enough for a wrong failover to happen.
const SINGLE_FAULT_MIN: Duration = Duration::from_secs(5);
/// How long clients work after a gray failure has ended, at least.
const WORK_AFTER_FAULT: Duration = Duration::from_millis(500);

/// The kinds of gray failures; the frequent ones are repeated.
const KINDS: [FaultKind; 12] = [
    FaultKind::Isolation,
    FaultKind::Isolation,
    FaultKind::PeerIsolation,
    FaultKind::Partition,
    FaultKind::OneWayIsolation,
    FaultKind::OneWayPartition,
    FaultKind::BlackHole,
    FaultKind::Stutter,
    FaultKind::StuckWorkers,
    FaultKind::StuckNameNode,
    FaultKind::HungDisk,
    FaultKind::HungDisk,
];

impl RunPlan {
    /// Adds gray failures, or replaces all changes and faults by one of them.
    pub(super) fn add_gray_failures(&mut self, seed: u64, options: &RunOptions) {
        let mut random = Random::new(seed, GRAY_STREAM);
        let mut kinds = KINDS.to_vec();
        kinds.retain(|it| options.faults.contains(it));
        kinds.retain(|it| self.persistence.is_some() || !it.needs_data_dir());
        if self.single_fault.is_some() || kinds.is_empty() {
            return;
        }
        let is_short_outage = self.replication.is_sync()
            && kinds.contains(&FaultKind::Partition)
            && Random::new(seed, SHORT_OUTAGE_STREAM).percent(if kinds.len() == 1 {
                50
            } else {
                SHORT_OUTAGE_PERCENT
            });
        let count = if random.percent(SINGLE_FAULT_PERCENT) || is_short_outage {
            kinds = vec![if is_short_outage {
                FaultKind::Partition
            } else {
                pick(&mut random, &kinds)
            }];
            self.single_fault = Some(kinds[0]);
            self.initial_nodes = 3 + random.below(2) as usize;
            (self.changes, self.faults) = (Vec::new(), Vec::new());
            self.work = Duration::from_secs(1);
            1
        } else if random.percent(GRAY_PERCENT) || options.faults.iter().all(|it| it.is_gray()) {
            1 + random.below(FAULTS_MAX)
        } else {
            0
        };
        let work_ms = self.work.as_millis() as u64;
        for _ in 0..count {
            let kind = pick(&mut random, &kinds);
            let mut lasts = duration(&mut random, kind);
            if is_short_outage {
                lasts = between(&mut random, SHORT_OUTAGE_MS);
            } else if self.single_fault.is_some() {
                lasts = lasts.max(self.takeover_limit().unwrap_or(SINGLE_FAULT_MIN));
            }
            self.add_fault(kind, between(&mut random, 0..work_ms / 2), lasts);
        }
        if random.percent(LATE_REQUESTS_PERCENT)
            && self.replication.is_sync()
            && self.single_fault.is_none()
            && kinds.contains(&FaultKind::Isolation)
        {
            let range = pick(&mut random, &DURATIONS_MS[1..]);
            let lasts = between(&mut random, range);
            self.add_fault(FaultKind::Isolation, between(&mut random, 0..work_ms), lasts);
        }
    }

    /// Adds a fault, and lets the clients work until after its end.
    fn add_fault(&mut self, kind: FaultKind, at: Duration, lasts: Duration) {
        self.work = self.work.max(at + lasts + WORK_AFTER_FAULT);
        self.faults.push(Fault { lasts: Some(lasts), ..Fault::new(at, kind) });
    }

    /// Returns whether the only event is a partition that is too short to excuse an error.
    pub(crate) fn is_short_outage(&self) -> bool {
        let is_short = |it: &Fault| it.lasts.is_some_and(|lasts| lasts < SINGLE_FAULT_MIN);
        self.single_fault == Some(FaultKind::Partition) && self.faults.iter().all(is_short)
    }

    /// Returns the time within which other nodes have to take over from the victim of the only fault; `None` if they need not.
    pub(crate) fn takeover_limit(&self) -> Option<Duration> {
        self.single_fault.filter(|_| self.replication.is_sync()).and_then(check::takeover_limit)
    }
}

/// Returns a random duration for a gray failure.
fn duration(random: &mut Random, kind: FaultKind) -> Duration {
    let range = if random.percent(LONG_PERCENT) {
        LONG_MS
    } else if matches!(kind, FaultKind::HungDisk | FaultKind::Stutter) {
        HANG_MS
    } else {
        pick(random, &DURATIONS_MS)
    };
    between(random, range)
}

/// Returns a random time within a range of milliseconds.
fn between(random: &mut Random, range_ms: Range<u64>) -> Duration {
    Duration::from_millis(range_ms.start + random.below(range_ms.end - range_ms.start))
}
