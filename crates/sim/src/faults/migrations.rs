//! The state of migrations at one moment, and their nodes.

use std::collections::BTreeSet;
use std::fmt;

use annulet_cluster::slot::SlotState;

use crate::world::{SimCluster, node_host};

/// The progress of migrations, by the states of their slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MigrationStage {
    /// Nothing moves, or the state does not matter.
    Any,
    /// Some slot is being copied.
    Exporting,
    /// Some slot is frozen.
    Frozen,
    /// Some target holds all of a slot.
    Sealed,
    /// Some slot is in doubt.
    InDoubt,
    /// Some replica is promoted, and waits for the end of a lease. It counts as a target.
    Promoting,
}

impl fmt::Display for MigrationStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Any => "any",
            Self::Exporting => "copying",
            Self::Frozen => "frozen",
            Self::Sealed => "sealed",
            Self::InDoubt => "in doubt",
            Self::Promoting => "promoting",
        })
    }
}

/// The migrations in progress.
#[derive(Debug, Default)]
pub(super) struct ActiveMigrations {
    pub(super) stages: BTreeSet<MigrationStage>,
    pub(super) sources: Vec<usize>,
    pub(super) targets: Vec<usize>,
}

impl ActiveMigrations {
    pub(super) fn observe(world: &SimCluster, nodes: &[usize]) -> Self {
        let mut migrations =
            Self { stages: BTreeSet::from([MigrationStage::Any]), ..Self::default() };
        let processes = world.processes.borrow();
        for &index in nodes {
            let process = processes.get(&node_host(index));
            let Some(node) = process.and_then(|it| it.inspector.as_ref()) else { continue };
            let mut gives = false;
            let mut takes = false;
            node.slots(|_, role, _| {
                let stage = match role.state() {
                    SlotState::Exporting { .. } => MigrationStage::Exporting,
                    SlotState::Frozen { .. } => MigrationStage::Frozen,
                    SlotState::InDoubt { .. } => MigrationStage::InDoubt,
                    SlotState::Importing { sealed, .. } => {
                        takes = true;
                        if *sealed { MigrationStage::Sealed } else { MigrationStage::Any }
                    }
                    SlotState::Promoting { .. } => {
                        migrations.stages.insert(MigrationStage::Promoting);
                        takes = true;
                        return;
                    }
                    SlotState::Owner
                    | SlotState::None
                    | SlotState::Replica { .. }
                    | SlotState::Restored { .. } => return,
                };
                gives |= !matches!(role.state(), SlotState::Importing { .. });
                migrations.stages.insert(stage);
            });
            if gives {
                migrations.sources.push(index);
            }
            if takes {
                migrations.targets.push(index);
            }
        }
        migrations
    }
}
