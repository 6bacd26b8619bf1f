//! Change records: everything that one command, script or transaction has changed in one slot.

use std::fmt::Debug;
use std::sync::Arc;

use annulet_ring::Slot;

use super::Effect;

/// The changes of one slot between two unlocks. A replica applies them under one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeRecord<'a> {
    /// The slot.
    pub slot: Slot,
    /// The slot's sequence number after the changes.
    pub sequence: u64,
    /// The encoded [effects](crate::Effect).
    pub effects: &'a [u8],
    /// The buffer of `effects` if they may be too long to copy, or too slow to apply, under a lock. That is so if they are large,
    /// or if a slow command has made them while the slot was [checked out](crate::SlotGuard::check_out).
    pub offloaded: Option<&'a Arc<Vec<u8>>>,
    /// The bytes that were given to [`SlotGuard::seal`](crate::SlotGuard::seal), in parts. The store does not read them.
    pub annotation: &'a [&'a [u8]],
}

impl ChangeRecord<'_> {
    /// Returns whether the record only [tells which keys are in use](crate::Entries::record_accesses). No reply depends on such a record.
    #[inline]
    pub fn is_access_report(&self) -> bool {
        Effect::is_access_report(self.effects)
    }
}

/// Receives the change records of replicated and of persistent slots.
pub trait ChangeSink: Debug + Send + Sync {
    /// Takes the next record of a slot. The slot is locked, which keeps its records in order: this must not lock a slot or wait.
    fn append(&self, record: ChangeRecord<'_>, is_replicated: bool);
}
