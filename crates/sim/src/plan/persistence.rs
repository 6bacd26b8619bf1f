//! The part of a plan that concerns data directories: their settings, outages, and faults of disks.

use std::time::Duration;

use annulet_net::fs::sim::Breakpoint;
use annulet_net::sim::Random;

use super::{ClusterChange, RunOptions, RunPlan, pick};
use crate::faults::{Fault, FaultKind, FaultTarget, MigrationStage};

/// The stream of random numbers for this part of the plan.
const PERSISTENCE_STREAM: u64 = 0xd1_5c02;
/// Percentage of seeds with data directories.
const PERSISTENCE_PERCENT: u64 = 40;
/// The largest number of outages and faults of disks in a run, without those that follow another one.
const FAULTS_MAX: u64 = 4;
/// The largest number of planned restarts in a run.
const RESTARTS_MAX: u64 = 3;
/// Percentage of outages and faults of disks that are followed by an outage of the same node.
const FOLLOWED_PERCENT: u64 = 45;
/// Percentage of outages that last longer than every timeout.
const LONG_OUTAGE_PERCENT: u64 = 3;
const LONG_OUTAGE: Duration = Duration::from_secs(15);
/// The shortest time for which a disk is slow: after it, replies have to wait even with `everysec`.
const SLOW_DISK_MIN: Duration = Duration::from_secs(3);
/// How long clients work after the last planned outage has ended, at least.
const WORK_AFTER_OUTAGE: Duration = Duration::from_millis(1_000);
/// The largest filler of a slot in bytes, since each snapshot copies it.
const FILLER_BYTES_MAX: u64 = 20_000;

/// The kinds of outages; the frequent ones are repeated.
const OUTAGES: [FaultKind; 6] = [
    FaultKind::Crash,
    FaultKind::PowerLoss,
    FaultKind::PowerLoss,
    FaultKind::ClusterCrash,
    FaultKind::ClusterPowerLoss,
    FaultKind::ClusterPowerLoss,
];
/// The other kinds of faults of a run with data directories.
const DISK_FAULTS: [FaultKind; 8] = [
    FaultKind::DataDiskFull,
    FaultKind::DataDiskFull,
    FaultKind::DiskError,
    FaultKind::DiskError,
    FaultKind::SlowDisk,
    FaultKind::SlowDisk,
    FaultKind::StaleStore,
    FaultKind::LostStore,
];

/// How the DataNodes of a run use their data directories.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PersistencePlan {
    /// Whether `fsync` is `always`; else it is `everysec`.
    pub(crate) syncs_always: bool,
    /// The setting `compaction_min_size`.
    pub(crate) compaction_min_size: u64,
    /// The number of slots that are too large for one chunk of a snapshot.
    pub(crate) large_slots: u64,
    /// The longest pause between two BGSAVEs in milliseconds; `None`: there are none.
    pub(crate) save_pause_ms_max: Option<u64>,
}

impl RunPlan {
    /// Adds data directories and their faults, if the seed or the options call for them.
    pub(super) fn add_persistence(&mut self, seed: u64, options: &RunOptions) {
        let mut random = Random::new(seed, PERSISTENCE_STREAM);
        if !options.data_dirs.unwrap_or(random.percent(PERSISTENCE_PERCENT)) {
            return;
        }
        self.persistence = Some(PersistencePlan {
            syncs_always: random.percent(50),
            compaction_min_size: pick(&mut random, &[1_000, 1_000, 30_000, 1 << 26]),
            large_slots: pick(&mut random, &[0, 6]),
            save_pause_ms_max: pick(&mut random, &[None, Some(500), Some(3_000)]),
        });
        self.filler_bytes = self.filler_bytes.min(FILLER_BYTES_MAX);
        // `FORGET` gives data up, so it would excuse the losses that these runs look for.
        self.changes.retain(|(_, change)| *change != ClusterChange::ForgetFailedNodes);
        if self.single_fault.is_some() {
            return;
        }
        let work_ms = self.work.as_millis() as u64;
        let is_allowed = |it: &Fault| options.faults.contains(&it.kind);
        for _ in 0..1 + random.below(FAULTS_MAX) {
            let at = Duration::from_millis(random.below(work_ms));
            let mut fault = match random.percent(60) {
                true => outage(&mut random, at),
                false => Fault::new(at, pick(&mut random, &DISK_FAULTS)),
            };
            let lasts = match fault.kind.is_outage() && random.percent(LONG_OUTAGE_PERCENT) {
                true => LONG_OUTAGE,
                false => {
                    let ms_max = pick(&mut random, &[300, 3_000]);
                    Duration::from_millis(1 + random.below(ms_max))
                }
            };
            let lasts =
                if fault.kind == FaultKind::SlowDisk { lasts + SLOW_DISK_MIN } else { lasts };
            fault.lasts = Some(lasts);
            if random.percent(FOLLOWED_PERCENT) {
                let next = following_outage(&mut random, fault.kind, lasts);
                fault.then = Some(next).filter(is_allowed).map(Box::new);
            }
            if is_allowed(&fault) {
                self.work = self.work.max(at + lasts + WORK_AFTER_OUTAGE);
                self.faults.push(fault);
            }
        }
        if options.faults.contains(&FaultKind::Restart) {
            self.add_restarts(&mut random, options);
        }
    }

    /// Adds planned restarts, each of which may be followed by an outage of the same node while it gets its slots back.
    fn add_restarts(&mut self, random: &mut Random, options: &RunOptions) {
        let work_ms = self.work.as_millis() as u64;
        for _ in 0..random.below(RESTARTS_MAX + 1) {
            let at = Duration::from_millis(random.below(work_ms));
            let lasts = Duration::from_millis(1 + random.below(1_500));
            let crash = Fault {
                stage: pick(random, &[MigrationStage::Exporting, MigrationStage::Sealed]),
                victim: FaultTarget::Previous,
                ..Fault::new(lasts, pick(random, &OUTAGES))
            };
            let is_followed =
                random.percent(FOLLOWED_PERCENT / 2) && options.faults.contains(&crash.kind);
            let then = is_followed.then(|| Box::new(crash));
            self.work = self.work.max(at + lasts + 2 * WORK_AFTER_OUTAGE);
            self.faults.push(Fault {
                lasts: Some(lasts),
                then,
                ..Fault::new(at, FaultKind::Restart)
            });
        }
    }
}

/// Returns an outage at a stage of a migration, or between two operations on the disk.
fn outage(random: &mut Random, at: Duration) -> Fault {
    let fault = Fault::new(at, pick(random, &OUTAGES));
    if random.percent(50) {
        // The commit of a snapshot file, a rotation or the removal of a log file, or any write.
        let suffix = pick(random, &[Some(".snapshot"), Some(".log"), Some("snapshot.tmp"), None]);
        let operations_max = pick(random, &[4, 16]);
        let breakpoint = Some(Breakpoint { suffix, operations: random.below(operations_max) });
        return Fault { breakpoint, ..fault };
    }
    let stages = [
        MigrationStage::Any,
        MigrationStage::Exporting,
        MigrationStage::Sealed,
        MigrationStage::InDoubt,
        MigrationStage::InDoubt,
    ];
    let victims = [FaultTarget::Source, FaultTarget::Target, FaultTarget::Target];
    Fault { stage: pick(random, &stages), victim: pick(random, &victims), ..fault }
}

/// Returns an outage during a fault of a disk, or during the recovery from an outage. That fault takes the time `lasts`.
fn following_outage(random: &mut Random, first: FaultKind, lasts: Duration) -> Fault {
    let fault =
        Fault { victim: FaultTarget::Previous, ..Fault::new(lasts, pick(random, &OUTAGES)) };
    if !first.is_outage() {
        let at =
            lasts / 2 + Duration::from_millis(random.below(lasts.as_millis() as u64 / 2 + 300));
        return Fault { at, ..fault };
    }
    match random.below(3) {
        // The start writes the identity file, and then opens the log.
        0 => {
            let breakpoint =
                Breakpoint { suffix: Some("identity.tmp"), operations: random.below(14) };
            Fault { breakpoint: Some(breakpoint), ..fault }
        }
        1 => Fault { stage: MigrationStage::Promoting, victim: FaultTarget::Target, ..fault },
        _ => Fault { at: lasts + Duration::from_millis(random.below(800)), ..fault },
    }
}
