//! Finds the slots that hold keys which the eviction policies keep.

use annulet_cluster::protection::ProtectedSlots;
use annulet_store::{Db, Entries};

use super::Memory;

impl Memory {
    /// Returns the slots that have to be protected because of the entries of one slot.
    #[inline]
    pub(crate) fn protection_for(&self, entries: &Entries<'_>) -> ProtectedSlots {
        let mut slots = ProtectedSlots::NONE;
        let mut left = entries.total_len();
        // Usually all keys are in the first database.
        for db in Db::all() {
            if left == 0 {
                break;
            }
            let keys = entries.len(db);
            left -= keys;
            slots = slots.union(self.protection_of(db, keys as u64, entries.expires(db) as u64));
        }
        slots
    }

    /// Returns the slots that have to be protected because a slot has `keys` keys of a database, of which `expires` have a deadline.
    #[inline]
    pub(super) fn protection_of(&self, db: Db, keys: u64, expires: u64) -> ProtectedSlots {
        let evictable = match self.policy(db.kind()).rule() {
            None => 0,
            Some(rule) if rule.volatile_only => expires,
            Some(_) => keys,
        };
        match db.is_unsharded() {
            _ if evictable == keys => ProtectedSlots::NONE,
            true => ProtectedSlots::of_database(db.number()),
            false => ProtectedSlots::ALL,
        }
    }
}
