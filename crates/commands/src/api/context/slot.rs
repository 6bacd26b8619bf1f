//! What a command that runs on every slot of the cluster sees of one slot.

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
    /// The slot, locked by the caller.
    pub entries: Entries<'a>,
}

/// Entries that one call on a slot looks at, at most.
const ENTRIES_PER_CALL: usize = 512;

impl SlotContext<'_> {
    /// Passes entries of the database to `visit`, from `position` on, as many as one call may look at. Returns where to continue.
    pub(crate) fn walk(&self, visit: impl FnMut(&[u8], EntryRef<'_>)) -> Option<u64> {
        self.entries
            .scan_many(self.now, self.db, self.position, ENTRIES_PER_CALL, |_| true, visit)
            .next
    }
}
