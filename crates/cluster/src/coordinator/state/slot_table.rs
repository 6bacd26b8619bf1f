//! The slot table: the owner, the replicas and the epoch of each slot.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotMap, SlotSet};

use crate::coordinator::api::SlotRecord;
use crate::message::SlotsConfig;

/// The slot table. Only a [`Leader`](super::Leader) changes it, and also stores each change.
#[derive(Debug, Clone, Hash)]
pub(crate) struct SlotTable {
    records: SlotMap<SlotRecord>,
    /// Number of slots of each owner; never 0.
    owned: BTreeMap<NodeId, usize>,
    /// Number of slots of each replica; never 0.
    replicated: BTreeMap<NodeId, usize>,
}

impl SlotTable {
    pub(crate) fn new(records: SlotMap<SlotRecord>) -> Self {
        let mut owned = BTreeMap::new();
        let mut replicated = BTreeMap::new();
        for record in records.iter() {
            count(&mut owned, record.owner.as_slice());
            count(&mut replicated, &record.replicas);
        }
        Self { records, owned, replicated }
    }

    pub(crate) fn get(&self, slot: Slot) -> &SlotRecord {
        &self.records[slot]
    }

    pub(super) fn set(&mut self, slot: Slot, record: SlotRecord) {
        count(&mut self.owned, record.owner.as_slice());
        count(&mut self.replicated, &record.replicas);
        let before = std::mem::replace(&mut self.records[slot], record);
        discount(&mut self.owned, before.owner.as_slice());
        discount(&mut self.replicated, &before.replicas);
    }

    /// Returns the number of slots of which a node is an in-sync replica.
    pub(crate) fn replicated(&self, id: &NodeId) -> usize {
        self.replicated.get(id).copied().unwrap_or(0)
    }

    /// Returns whether any slot has a replica.
    pub(crate) fn has_replicas(&self) -> bool {
        !self.replicated.is_empty()
    }

    /// Returns the slots whose records meet a condition.
    pub(crate) fn slots_where(&self, is_meant: impl Fn(&SlotRecord) -> bool) -> SlotSet {
        Slot::all().filter(|&slot| is_meant(self.get(slot))).collect()
    }

    /// Returns the number of slots that a node owns.
    pub(crate) fn owned(&self, id: &NodeId) -> usize {
        self.owned.get(id).copied().unwrap_or(0)
    }

    /// Returns the number of slots with an owner.
    pub(crate) fn assigned(&self) -> usize {
        self.owned.values().sum()
    }

    /// Returns the highest epoch of all slots.
    pub(crate) fn epoch_max(&self) -> Epoch {
        self.records.iter().map(|record| record.epoch).max().unwrap_or_default()
    }

    /// Returns these slots for a configuration, grouped by their properties.
    pub(crate) fn config(&self, slots: impl Iterator<Item = Slot>) -> Vec<SlotsConfig> {
        let mut groups: BTreeMap<&SlotRecord, SlotSet> = BTreeMap::new();
        for slot in slots {
            groups.entry(self.get(slot)).or_default().insert(slot);
        }
        let config = |(record, slots): (&SlotRecord, SlotSet)| SlotsConfig {
            slots,
            epoch: record.epoch,
            owner: record.owner.clone(),
            attempt: record.attempt,
            began: record.began,
            replicas: record.replicas.clone(),
            failover: record.failover,
            waiting_since: record.waiting_since,
        };
        groups.into_iter().map(config).collect()
    }
}

fn count(counts: &mut BTreeMap<NodeId, usize>, nodes: &[NodeRef]) {
    nodes.iter().for_each(|node| *counts.entry(node.id.clone()).or_default() += 1);
}

fn discount(counts: &mut BTreeMap<NodeId, usize>, nodes: &[NodeRef]) {
    for node in nodes {
        match counts.get_mut(&node.id) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => _ = counts.remove(&node.id),
        }
    }
}
