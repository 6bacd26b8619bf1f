//! I5: a slot becomes empty only when a fault has affected its owner. Joins and drains lose nothing.
//!
//! This is the one place that decides which data loss is excused; all other checkers ask [`ExcusedLosses`].

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_ring::{Epoch, Slot};

use super::Checkers;
use crate::disk::SlotReset;
use crate::world::SimCluster;

/// Whether a slot was allowed to become empty: it was, if a fault has affected its owner.
fn is_excused(world: &SimCluster, reset: &SlotReset) -> bool {
    let id = reset.from.id.to_string();
    world.hit.borrow().contains(id.split(':').next().unwrap_or_default())
}

/// The slots that became empty with an excuse. Checkers expect every other slot to keep all its data.
#[derive(Debug)]
pub(crate) struct ExcusedLosses(BTreeMap<Slot, Duration>);

impl ExcusedLosses {
    /// Collects the excused losses of the run so far.
    pub(crate) fn new(world: &SimCluster) -> Self {
        let mut first = BTreeMap::new();
        for reset in world.disk.content().resets.iter().filter(|it| is_excused(world, it)) {
            first.entry(reset.slot).or_insert(reset.at);
        }
        Self(first)
    }

    /// Returns the time of the first excused loss of a slot.
    pub(crate) fn since(&self, slot: Slot) -> Option<Duration> {
        self.0.get(&slot).copied()
    }

    /// Whether a slot had an excused loss.
    pub(crate) fn covers(&self, slot: Slot) -> bool {
        self.0.contains_key(&slot)
    }

    /// Whether a write that ran at an epoch of a slot was removed by an excused loss.
    pub(crate) fn covers_write(&self, world: &SimCluster, slot: Slot, epoch: Epoch) -> bool {
        let content = world.disk.content();
        self.covers(slot) && content.life(slot, epoch) != content.present(slot).map(|it| it.began)
    }
}

/// Reports the slots that became empty without an excuse.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster) {
    for reset in world.disk.content().resets.iter().filter(|it| !is_excused(world, it)) {
        checks.violated(format!(
            "I5: at {:?} slot {} of {} is reset to empty, and no fault excuses that",
            reset.at, reset.slot, reset.from
        ));
    }
}
