//! The figures that follow from all slots of a topology. They are computed once for each version, and not for each request.

use std::collections::BTreeMap;

use annulet_cluster::view::View;
use annulet_ring::{Epoch, NodeRef, Slot, SlotSet};

/// The slots of each node in one topology version, and sums over all slots.
#[derive(Debug, Default)]
pub(crate) struct TopologySummary {
    /// The nodes that own slots, in the order of their first slots.
    pub(crate) owners: Vec<OwnerSummary>,
    /// For each node, the number of slots of which it is an in-sync replica.
    replica_slots: BTreeMap<NodeRef, usize>,
    /// The smallest number of in-sync replicas that any slot has.
    pub(crate) replicas_min: usize,
    /// The highest epoch of any slot.
    pub(crate) epoch_max: Epoch,
    /// The sum of the epochs at which the slots have last begun empty.
    pub(crate) reset_epoch_sum: u64,
}

/// The slots that one node owns.
#[derive(Debug)]
pub(crate) struct OwnerSummary {
    pub(crate) node: NodeRef,
    pub(crate) slots: SlotSet,
    /// The highest epoch of these slots.
    pub(crate) epoch_max: Epoch,
    /// The number of these slots that have too few in-sync replicas.
    pub(crate) under_replicated_slots: usize,
}

impl TopologySummary {
    pub(super) fn of(view: &View) -> Self {
        let mut summary = Self { replicas_min: usize::MAX, ..Self::default() };
        let mut owner_positions = BTreeMap::new();
        let mut replica_slots = BTreeMap::<&NodeRef, usize>::new();
        for slot in Slot::all() {
            let replicas = view.replicas(slot);
            replicas.iter().for_each(|node| *replica_slots.entry(node).or_default() += 1);
            summary.replicas_min = summary.replicas_min.min(replicas.len());
            summary.epoch_max = summary.epoch_max.max(view.epoch(slot));
            summary.reset_epoch_sum = summary.reset_epoch_sum.wrapping_add(view.began(slot).0);
            let Some(node) = view.owner(slot) else { continue };
            let position = *owner_positions.entry(view.owner_index(slot)).or_insert_with(|| {
                summary.owners.push(OwnerSummary {
                    node: node.clone(),
                    slots: SlotSet::new(),
                    epoch_max: Epoch::default(),
                    under_replicated_slots: 0,
                });
                summary.owners.len() - 1
            });
            let owner = &mut summary.owners[position];
            owner.slots.insert(slot);
            owner.epoch_max = owner.epoch_max.max(view.epoch(slot));
            owner.under_replicated_slots += usize::from(replicas.len() < view.policy().replicas);
        }
        summary.replica_slots = replica_slots.into_iter().map(|(it, n)| (it.clone(), n)).collect();
        summary
    }

    /// Returns the slots that a node owns, or `None` if it owns no slot.
    pub(crate) fn owner(&self, node: &NodeRef) -> Option<&OwnerSummary> {
        self.owners.iter().find(|it| it.node == *node)
    }

    /// Returns the number of slots of which a node is an in-sync replica.
    pub(crate) fn replica_slots(&self, node: &NodeRef) -> usize {
        self.replica_slots.get(node).copied().unwrap_or(0)
    }
}
