//! The state of the whole cluster at one moment, for the dashboard.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Slot, SlotSet};
use serde::{Deserialize, Serialize};

use super::{Coordinator, NodeRow, Status};

/// The cluster as `OVERVIEW` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The status, as far as it is known without probes.
    pub status: Status,
    /// Every member, by id.
    pub nodes: Vec<NodeRow>,
    /// The slots of each owner.
    pub owners: BTreeMap<NodeId, SlotSet>,
    /// The migrations that are planned or under way, full syncs of replicas included.
    pub migrations: Vec<PendingMigration>,
    /// Number of members that were declared dead in this generation. The latest ones are in `status.losses`.
    pub dead_nodes: u64,
}

/// The slots that one node still has to send to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingMigration {
    /// The owner of the slots.
    pub source: NodeId,
    /// Their new owner or replica.
    pub target: NodeId,
    /// The slots.
    pub slots: SlotSet,
}

impl Coordinator {
    /// Returns the state of the cluster. Unlike a status request, it sends no probes.
    pub fn overview(&self, now_ms: u64) -> Overview {
        let mut owners: BTreeMap<&NodeId, SlotSet> = BTreeMap::new();
        for slot in Slot::all() {
            if let Some(owner) = &self.slots.get(slot).owner {
                owners.entry(&owner.id).or_default().insert(slot);
            }
        }
        let mut pending = self.plan.waiting.clone();
        for batch in self.plan.under_way.values() {
            pending.entry(batch.pair()).or_default().union_with(&batch.slots);
        }
        let migration = |((source, target), slots)| PendingMigration { source, target, slots };
        Overview {
            status: self.status_with(self.unsettled_reasons()),
            nodes: self.nodes(now_ms),
            owners: owners.into_iter().map(|(id, slots)| (id.clone(), slots)).collect(),
            migrations: pending.into_iter().map(migration).collect(),
            dead_nodes: self.loss_totals().dead_nodes,
        }
    }
}
