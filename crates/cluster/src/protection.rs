//! Which slots of a node hold keys that the eviction policy keeps, so that the cluster never gives them up by itself (R33).
//!
//! A slot without a replica or a data directory has one copy. When its owner falls silent, the NameNode may start the slot again empty
//! on another node only if the slot is not *protected*. It cannot ask the silent owner. So an owner reports a slot as protected
//! before it acknowledges the first write that leaves such a key there, and withdraws the report when those keys are gone.

use annulet_ring::Slot;
use serde::{Deserialize, Serialize};

/// The slots of a node that may hold keys which the eviction policy keeps.
///
/// The set is coarse, so that it changes rarely: it names the slots of some unsharded databases, or all slots. The default is
/// [`ALL`](Self::ALL), which is the safe assumption about a node that has reported nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProtectedSlots(u32);

impl Default for ProtectedSlots {
    fn default() -> Self {
        Self::ALL
    }
}

impl ProtectedSlots {
    /// No slot: the node is a pure cache.
    pub const NONE: Self = Self(0);
    /// Every slot. A single key in a sharded database that cannot be evicted causes this.
    pub const ALL: Self = Self(u32::MAX);

    /// Returns the set with the slot of one unsharded database.
    pub const fn of_database(number: u8) -> Self {
        Self(1 << number)
    }

    /// Returns the set as a number, for an atomic variable.
    pub const fn to_bits(self) -> u32 {
        self.0
    }

    /// Returns the set for a result of [`to_bits`](Self::to_bits).
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Returns the slots that are in either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns the slots that are in both sets.
    #[must_use]
    pub const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Returns whether every slot of `other` is in this set.
    pub const fn includes(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether a slot is in the set.
    pub fn contains(self, slot: Slot) -> bool {
        self.includes(slot.database().map_or(Self::ALL, Self::of_database))
    }

    /// Returns what another node has to protect when it gets `slot` from the node that has this set.
    #[must_use]
    pub fn passed_on_with(self, slot: Slot) -> Self {
        match slot.database() {
            _ if self == Self::ALL => self,
            Some(number) => self.intersection(Self::of_database(number)),
            None => Self::NONE,
        }
    }
}

/// A node's statement about its protected slots. It travels in heartbeats, and through other nodes while no NameNode answers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProtectionReport {
    /// Rises with each change of `slots`, so that a delayed report cannot undo a later one.
    pub number: u64,
    /// The protected slots.
    pub slots: ProtectedSlots,
    /// The topology version whose slots and eviction policies the node has examined.
    pub version: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_protects_its_own_slot_and_takes_the_protection_along() {
        let [queue, other] = [1, 2].map(|number| Slot::of_database(number).unwrap());
        let plain = Slot::all().find(|it| it.database().is_none()).unwrap();
        let set = ProtectedSlots::of_database(1);
        assert_eq!([queue, other, plain].map(|it| set.contains(it)), [true, false, false]);
        assert_eq!(
            [queue, other, plain].map(|it| set.passed_on_with(it)),
            [set, ProtectedSlots::NONE, ProtectedSlots::NONE]
        );
        for slot in [queue, plain] {
            assert!(ProtectedSlots::ALL.contains(slot) && !ProtectedSlots::NONE.contains(slot));
            assert_eq!(ProtectedSlots::ALL.passed_on_with(slot), ProtectedSlots::ALL);
        }
    }
}
