//! The read leases that this node has granted to the near caches of other nodes. The rules are in [`annulet_cluster::read_lease`].
//!
//! This file adds a mutex, and atomic summaries with which most commands avoid that mutex. A lease is granted under its slot's lock,
//! and the summaries are updated before the unlock. So a thread that has locked a slot sees summaries that cover all leases of that slot.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_cluster::read_lease::{LeasedKey, ReadLeaseId, ReadLeaseTable};
use annulet_net::clock;
use annulet_ring::{SLOT_COUNT, Slot};
use annulet_store::UnixMillis;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// No further lease is granted when the table has this many bytes.
const TABLE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The read leases on the keys of this node.
pub(crate) struct ReadLeases {
    table: Mutex<ReadLeaseTable>,
    /// Whether the table has any lease or reservation.
    is_used: AtomicBool,
    /// One bit for each slot that has a lease or a reservation.
    used_slots: Box<[AtomicU64]>,
    /// No leased key expires before this Unix time in milliseconds.
    first_expiry: AtomicU64,
    /// The holders of the recalls that are overdue and still unanswered, once for each such recall.
    pub(crate) overdue_holders: Mutex<Vec<u64>>,
    /// Wakes the task that sends the recalls.
    pub(crate) recalled: Notify,
}

impl Default for ReadLeases {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            is_used: AtomicBool::new(false),
            used_slots: (0..SLOT_COUNT.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            first_expiry: AtomicU64::new(u64::MAX),
            overdue_holders: Mutex::default(),
            recalled: Notify::new(),
        }
    }
}

impl ReadLeases {
    /// Returns whether any key may have a lease or a reservation.
    #[inline(always)]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Returns whether a key of this slot may have a lease or a reservation.
    #[inline]
    pub(crate) fn covers(&self, slot: Slot) -> bool {
        self.used_slots[slot.index() / 64].load(Relaxed) >> (slot.index() % 64) & 1 == 1
    }

    /// Locks the table, and calls `work` with it and with the time since boot. Use [`Self::grant`] for new leases.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut ReadLeaseTable, u64) -> T) -> T {
        let mut table = self.table.lock();
        // The clock is read under the mutex. So a lease that one thread has found ended cannot be renewed by another.
        let result = work(&mut table, clock::boot_millis());
        if table.has_recalls() {
            self.recalled.notify_one();
        }
        result
    }

    /// Registers a lease on a key whose slot is locked. Returns false if the key is reserved for a write, or if the table has
    /// reached `bytes_max`.
    pub(crate) fn grant(&self, id: ReadLeaseId, key: LeasedKey, bytes_max: usize) -> bool {
        self.with(|table, now_ms| {
            let LeasedKey { slot, expires_at, .. } = key;
            let is_granted = table.memory_bytes() < bytes_max.min(TABLE_BYTES_MAX)
                && table.grant(now_ms, id, key);
            if is_granted {
                self.is_used.store(true, Relaxed);
                self.used_slots[slot.index() / 64].fetch_or(1 << (slot.index() % 64), Relaxed);
                self.first_expiry.fetch_min(expires_at, Relaxed);
            }
            is_granted
        })
    }

    /// Returns whether a key of a locked slot has a lease.
    #[inline]
    pub(crate) fn is_leased(&self, slot: Slot, key: &[u8]) -> bool {
        self.covers(slot) && self.with(|table, now_ms| table.is_leased(now_ms, slot, key))
    }

    /// Recalls all leases of these slots. Returns whether some of them have not ended yet.
    pub(crate) fn recall_slots(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let covered = slots.filter(|slot| self.covers(*slot));
        covered.fold(false, |waits, slot| {
            waits | self.with(|table, now_ms| table.recall_slot(now_ms, slot))
        })
    }

    /// Recalls the leases on the keys of a locked slot that have expired by `now`. Returns whether there are any.
    #[inline]
    pub(crate) fn recall_expired(&self, slot: Slot, now: UnixMillis) -> bool {
        now.0 >= self.first_expiry.load(Relaxed)
            && self.with(|table, now_ms| table.recall_expired(now_ms, slot, now.0))
    }

    /// Forgets the leases and reservations that have ended.
    pub(crate) fn sweep(&self) {
        self.with(|table, now_ms| {
            table.sweep(now_ms, |slot| {
                self.used_slots[slot.index() / 64].fetch_and(!(1 << (slot.index() % 64)), Relaxed);
            });
            self.first_expiry
                .store(table.keys().map(|it| it.expires_at).min().unwrap_or(u64::MAX), Relaxed);
            self.is_used.store(table.slots().next().is_some(), Relaxed);
        });
    }
}
