//! I4: a commit requires a receipt of the new owner's process for exactly what the source has sent.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_cluster::message::AttemptId;
use annulet_cluster::migration::ImportReceipt;
use annulet_datanode::sim_hooks::MigrationReport;
use annulet_ring::{NodeRef, Slot};

use super::Violations;
use crate::disk::Commit;
use crate::world::SimCluster;

/// The reports of both sides of each attempt.
#[derive(Debug, Default)]
pub(super) struct CommitChecker {
    sent: BTreeMap<AttemptId, u64>,
    ready: BTreeMap<AttemptId, ReadyTarget>,
    /// Number of missing copies in each process at the last check.
    missing: BTreeMap<(u32, u32), u64>,
}

#[derive(Debug)]
struct ReadyTarget {
    promise: ImportReceipt,
    process: (u32, u32),
    slots: Vec<Slot>,
}

impl CommitChecker {
    pub(super) fn record(&mut self, said: MigrationReport) {
        match said {
            MigrationReport::Sent { attempt, digest } => drop(self.sent.insert(attempt, digest)),
            MigrationReport::Ready { promise, process, slots } => {
                self.ready.insert(promise.attempt, ReadyTarget { promise, process, slots });
            }
        }
    }

    /// Checks the commits since the last call, and the missing copies.
    pub(super) fn observe(
        &mut self,
        world: &SimCluster,
        now: Duration,
        violations: &mut Violations,
    ) {
        let commits = std::mem::take(&mut world.disk.content().commits);
        for commit in commits {
            if let Err(fault) = self.check(world, &commit) {
                let Commit { slot, attempt, owner } = commit;
                let owner = owner.map_or_else(String::new, |owner| owner.to_string());
                violations.add(format!(
                    "I4: at {now:?} slot {slot} is {owner}'s by attempt {attempt}, but {fault}"
                ));
            }
        }
        for (&host, process) in world.processes.borrow().iter() {
            let Some(inspector) = &process.inspector else { continue };
            let missing = inspector.migration_slots_lost();
            let process = (host, process.boot);
            if missing > self.missing.insert(process, missing).unwrap_or(0) {
                violations.add(format!(
                    "I4: at {now:?} process {process:?} owns slots whose copies it does not hold"
                ));
            }
        }
    }

    fn check(&self, world: &SimCluster, commit: &Commit) -> Result<(), String> {
        let ready = self.ready.get(&commit.attempt).ok_or("no target was ready")?;
        let ImportReceipt { target, digest, .. } = &ready.promise;
        if commit.owner.as_ref() != Some(target) {
            return Err(format!("{target} was ready"));
        }
        if !ready.slots.contains(&commit.slot) {
            return Err("the slot was not among those that were ready".to_owned());
        }
        if self.sent.get(&commit.attempt) != Some(digest) {
            return Err("what was sent is not what was ready".to_owned());
        }
        let process = process_of(world, target);
        if process.is_some_and(|process| process != ready.process) {
            return Err(format!("the process that was ready ({:?}) is gone", ready.process));
        }
        Ok(())
    }
}

/// Returns the process of a node.
fn process_of(world: &SimCluster, node: &NodeRef) -> Option<(u32, u32)> {
    let processes = world.processes.borrow();
    let is_it = |process: &crate::world::Process| {
        process.inspector.as_ref().and_then(|inspector| inspector.me()).as_ref() == Some(node)
    };
    processes.iter().find_map(|(&host, process)| is_it(process).then_some((host, process.boot)))
}
