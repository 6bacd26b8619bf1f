//! The slots of which this node keeps an [outdated copy](crate::reconfiguration::stale_replicas).

use std::collections::BTreeMap;

use annulet_ring::{Epoch, Slot, SlotSet};
use parking_lot::Mutex;

/// The slots with stale replicas, by the terms of these copies. Heartbeats read them, so no method waits for a slot.
#[derive(Debug, Default)]
pub(crate) struct StaleReplicas(Mutex<BTreeMap<Epoch, SlotSet>>);

impl StaleReplicas {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn insert(&self, term: Epoch, slot: Slot) {
        self.0.lock().entry(term).or_default().insert(slot);
    }

    pub(crate) fn remove(&self, term: Epoch, slots: &SlotSet) {
        let mut terms = self.0.lock();
        terms.entry(term).or_default().difference_with(slots);
        terms.retain(|_, slots| !slots.is_empty());
    }

    pub(crate) fn by_term(&self) -> Vec<(Epoch, SlotSet)> {
        self.0.lock().iter().map(|(term, slots)| (*term, slots.clone())).collect()
    }
}
