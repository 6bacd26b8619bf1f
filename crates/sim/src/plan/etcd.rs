//! The part of a plan that concerns etcd: whether there are two NameNodes on it, and their faults.

use std::time::Duration;

use annulet_net::sim::Random;

use super::{RunOptions, RunPlan};
use crate::faults::{Fault, FaultKind, MigrationStage};

/// The stream of random numbers for this part of the plan.
const ETCD_STREAM: u64 = 0xe7_cd02;
/// Percentage of seeds with etcd.
const ETCD_PERCENT: u64 = 25;
/// The largest number of faults of etcd and of the leader in a run.
const FAULTS_MAX: u64 = 4;
/// Percentage of those faults that outlast the leader's lease.
const LONG_PERCENT: u64 = 60;
const LONG_MS_MIN: u64 = 2_000;
const LONG_MS_MORE: u64 = 3_000;
/// How long clients work after the last of those faults has begun, at least.
const WORK_AFTER_FAULT: Duration = Duration::from_secs(4);

const KINDS: [FaultKind; 5] = [
    FaultKind::NameNodeCrash,
    FaultKind::NameNodePause,
    FaultKind::EtcdCut,
    FaultKind::EtcdOutage,
    FaultKind::EtcdTimeouts,
];

impl RunPlan {
    /// Decides whether the store is in etcd, and adds the faults for that.
    pub(super) fn add_etcd(&mut self, seed: u64, options: &RunOptions) {
        let mut random = Random::new(seed, ETCD_STREAM);
        self.has_etcd = options.etcd.unwrap_or(random.percent(ETCD_PERCENT));
        let kinds: Vec<FaultKind> =
            KINDS.into_iter().filter(|it| options.faults.contains(it)).collect();
        if !self.has_etcd || self.single_fault.is_some() || kinds.is_empty() {
            return;
        }
        let last_change = self.changes.iter().map(|(at, _)| *at).max().unwrap_or_default();
        let stages = [MigrationStage::Any, MigrationStage::Sealed, MigrationStage::InDoubt];
        for _ in 0..1 + random.below(FAULTS_MAX) {
            let at = Duration::from_millis(random.below(1 + last_change.as_millis() as u64));
            let long = Duration::from_millis(LONG_MS_MIN + random.below(LONG_MS_MORE));
            self.work = self.work.max(at + WORK_AFTER_FAULT);
            self.faults.push(Fault {
                stage: stages[random.below(stages.len() as u64) as usize],
                lasts: random.percent(LONG_PERCENT).then_some(long),
                ..Fault::new(at, kinds[random.below(kinds.len() as u64) as usize])
            });
        }
    }
}
