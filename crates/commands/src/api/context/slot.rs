//! What a command that runs on every slot of the cluster sees of one slot.

use annulet_ring::{Slot, SlotSet};
use annulet_store::{Db, Entries, EntryRef, UnixMillis};

/// One slot, for a command that runs on every slot of the cluster.
pub struct SlotContext<'a> {
    /// The moment at which the command runs.
    pub now: UnixMillis,
    /// The client's database.
    pub db: Db,
    /// Random bits, the same for some or all slots.
    pub random: u64,
    /// 0 at first, then what the last call on this slot returned: see [`SlotRun`](crate::api::spec::SlotRun).
    pub position: u64,
    /// If this slot was [chosen at random](crate::SlotSelection::Random), the number of keys in all slots that could have been chosen.
    /// Otherwise 0.
    pub represented_keys: u64,
    /// Whether the slot may store keys of the database that belong into another slot, so that its count is too high.
    pub may_have_hidden_keys: bool,
    /// If set, KEYS and DBSIZE cover only the keys of these hash slots. The slot of a key group has keys of any hash slot.
    pub hash_slots: Option<&'a SlotSet>,
    /// The slot, locked by the caller.
    pub entries: Entries<'a>,
}

/// Entries that one call on a slot looks at, at most.
const ENTRIES_PER_CALL: usize = 512;

impl SlotContext<'_> {
    /// Returns whether a key belongs to [`hash_slots`](Self::hash_slots).
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.hash_slots.is_none_or(|it| it.contains(Slot::of_key(key)))
    }

    /// Passes entries of the database to `visit`, from `position` on, as many as one call may look at. Returns where to continue.
    pub(crate) fn walk(&self, visit: impl FnMut(&[u8], EntryRef<'_>)) -> Option<u64> {
        self.entries
            .scan_many(self.now, self.db, self.position, ENTRIES_PER_CALL, |_| true, visit)
            .next
    }
}
