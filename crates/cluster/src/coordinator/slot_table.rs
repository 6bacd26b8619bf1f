//! The slot table: the owner and the epoch of each slot.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotMap, SlotSet};

use super::SlotRecord;
use crate::message::SlotsConfig;

/// The slot table. Only `Coordinator::decide` changes it, which also stores the decision.
#[derive(Debug, Clone, Hash)]
pub(super) struct SlotTable {
    records: SlotMap<SlotRecord>,
    /// Number of slots of each owner; never 0.
    owned: BTreeMap<NodeId, usize>,
}

impl SlotTable {
    pub(super) fn new(records: SlotMap<SlotRecord>) -> Self {
        let mut owned = BTreeMap::new();
        for owner in records.iter().filter_map(|record| record.owner.as_ref()) {
            *owned.entry(owner.id.clone()).or_default() += 1;
        }
        Self { records, owned }
    }

    pub(super) fn get(&self, slot: Slot) -> &SlotRecord {
        &self.records[slot]
    }

    pub(super) fn set(&mut self, slot: Slot, record: SlotRecord) {
        let before = std::mem::replace(&mut self.records[slot], record);
        if let Some(owner) = before.owner {
            let left = self.owned.get(&owner.id).map_or(0, |count| count - 1);
            match left {
                0 => self.owned.remove(&owner.id),
                left => self.owned.insert(owner.id, left),
            };
        }
        if let Some(owner) = &self.records[slot].owner {
            *self.owned.entry(owner.id.clone()).or_default() += 1;
        }
    }

    /// Returns the number of slots that a node owns.
    pub(super) fn owned(&self, id: &NodeId) -> usize {
        self.owned.get(id).copied().unwrap_or(0)
    }

    /// Returns the number of slots with an owner.
    pub(super) fn assigned(&self) -> usize {
        self.owned.values().sum()
    }

    /// Returns the slots of a node, or with `None` those without an owner.
    pub(super) fn slots_of(&self, owner: Option<&NodeRef>) -> SlotSet {
        Slot::all().filter(|&slot| self.get(slot).owner.as_ref() == owner).collect()
    }

    /// Returns the highest epoch of all slots.
    pub(super) fn epoch_max(&self) -> Epoch {
        self.records.iter().map(|record| record.epoch).max().unwrap_or_default()
    }

    /// Returns these slots for a configuration, grouped by their properties.
    pub(super) fn config(&self, slots: impl Iterator<Item = Slot>) -> Vec<SlotsConfig> {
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
        };
        groups.into_iter().map(config).collect()
    }
}
