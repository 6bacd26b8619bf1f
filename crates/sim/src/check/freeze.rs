//! I15: a frozen slot thaws, changes its owner or goes into doubt in time, and one batch at a time is frozen on a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulet_cluster::migration::FREEZE_MS_MAX;
use annulet_cluster::slot::SlotState;
use annulet_net::sim;
use annulet_ring::Slot;

use super::Violations;
use crate::faults::DRIFT_PPM_MAX;
use crate::world::SimCluster;

/// States are read after each step: changes may be seen one step late.
const SLACK: Duration = Duration::from_millis(3);

/// The time since when each slot is frozen.
#[derive(Debug, Default)]
pub(super) struct FreezeChecker(BTreeMap<(u32, Slot), Duration>);

impl FreezeChecker {
    pub(super) fn observe(
        &mut self,
        world: &SimCluster,
        now: Duration,
        violations: &mut Violations,
    ) {
        let limit = Duration::from_millis(FREEZE_MS_MAX);
        let budget = limit + limit * DRIFT_PPM_MAX / 1_000_000 + SLACK;
        for (&host, process) in world.processes.borrow().iter() {
            let Some(inspector) = &process.inspector else { continue };
            if sim::is_paused(host) {
                // A paused process cannot thaw its slots: their time begins again when it resumes.
                self.0.retain(|(other, _), _| *other != host);
                continue;
            }
            // Slots are frozen only for a batch with the freeze permit; it is followed until they are open again.
            let is_open = self.0.range((host, Slot::FIRST)..=(host, Slot::LAST)).next().is_none();
            if inspector.slots_in_doubt() == 0 && is_open {
                continue;
            }
            let mut batches = BTreeSet::new();
            inspector.slots(|slot, role, _| match role.state() {
                SlotState::Frozen { attempt, .. } => {
                    batches.insert(*attempt);
                    let since = *self.0.entry((host, slot)).or_insert(now);
                    if now - since > budget {
                        self.0.insert((host, slot), now);
                        violations.add(format!(
                            "I15: at {now:?} slot {slot} is frozen on host {host} since {since:?}"
                        ));
                    }
                }
                state => {
                    if let SlotState::InDoubt { attempt, .. } = state {
                        batches.insert(*attempt);
                    }
                    self.0.remove(&(host, slot));
                }
            });
            if batches.len() > 1 {
                violations.add(format!("I15: at {now:?} {batches:?} are closed on host {host}"));
            }
        }
    }
}
