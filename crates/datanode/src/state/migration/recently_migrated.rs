//! The slots that this node has migrated recently.
//!
//! A cluster client scans the nodes one after another. It would miss a slot that moves meanwhile from a node that it
//! has yet to scan to one that it has scanned. So the cluster port of a node also scans slots that the node has migrated
//! away within the last hour (docs/internals/requests.md#scan).

use std::sync::atomic::{AtomicU32, Ordering};

use annulet_ring::{SLOT_COUNT, Slot};

/// How long a slot can still be scanned at the node that has migrated it, in milliseconds.
pub(crate) const RETENTION_MS: u64 = 60 * 60 * 1000;

/// The time at which each slot was migrated away.
pub(crate) struct RecentlyMigrated {
    /// Seconds since the boot, plus one; 0: never.
    at: Box<[AtomicU32]>,
}

impl Default for RecentlyMigrated {
    fn default() -> Self {
        Self { at: (0..SLOT_COUNT).map(|_| AtomicU32::new(0)).collect() }
    }
}

impl RecentlyMigrated {
    /// Notes that another node owns the slot from now on. Call it under the slot's lock, so that the time is there once
    /// another command sees the change.
    pub(crate) fn note(&self, slot: Slot, now_ms: u64) {
        let seconds = u32::try_from(now_ms / 1000 + 1).unwrap_or(u32::MAX);
        self.at[slot.index()].store(seconds, Ordering::Relaxed);
    }

    /// Whether the slot, if another node owns it, belonged to this one within the last hour.
    pub(crate) fn contains(&self, slot: Slot, now_ms: u64) -> bool {
        self.has_left_within(slot, RETENTION_MS, now_ms)
    }

    /// Returns whether the slot has left this node within the last `period_ms`, or up to a second before.
    pub(crate) fn has_left_within(&self, slot: Slot, period_ms: u64, now_ms: u64) -> bool {
        let at = u64::from(self.at[slot.index()].load(Ordering::Relaxed));
        at > 0 && now_ms < at * 1000 + period_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_remembered_for_an_hour_after_it_has_migrated() {
        let recent = RecentlyMigrated::default();
        let slot = Slot::FIRST;
        assert!(!recent.contains(slot, 0) && !recent.contains(slot, 5_000));
        recent.note(slot, 5_000);
        assert!(recent.contains(slot, 5_000) && recent.contains(slot, 5_000 + RETENTION_MS - 1));
        assert!(!recent.contains(slot, 6_000 + RETENTION_MS));
        assert!(!recent.contains(Slot::LAST, 5_000));
        recent.note(slot, 9_000_000);
        assert!(recent.contains(slot, 9_000_000), "it may come back and migrate again");
    }
}
