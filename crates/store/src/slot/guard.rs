//! The lock guard of one slot.

use std::cell::UnsafeCell;
use std::marker::PhantomData;
use std::sync::atomic::AtomicU64;

use annulet_ring::Slot;
use dashmap::RwLockWriteGuard;

use crate::primitives::key_hash::KeyHasher;
use crate::slot::Entries;
use crate::slot::entries::WriteOutput;
use crate::slot::key_counters::SlotOwnership;
use crate::slot::metadata::SlotMetadata;
use crate::slot::shared::SharedState;
use crate::table::DetachedEntries;
use crate::table::bucket::EntryTable;
use crate::table::directory::TableDirectory;
use crate::table::prefetch::TableAddress;
use crate::table::tables::Tables;

/// Data of one slot outside DashMap, protected by the lock of the slot's shard.
///
/// Takes two cache lines, with a companion of up to 40 bytes. Aligned to 128 bytes, since some processors fetch lines in pairs.
#[repr(C, align(128))]
pub(crate) struct SlotData<S> {
    /// Readable without the lock.
    pub(crate) table_address: TableAddress,
    parts: UnsafeCell<LockedData<S>>,
}

#[repr(C)]
struct LockedData<S> {
    companion: S,
    metadata: SlotMetadata,
    /// The tables of a slot with many keys.
    directory: Option<Box<TableDirectory>>,
    /// Bytes of the slot's tables that are included in the keyspace's total.
    counted_table_bytes: u64,
}

const _: () = assert!(size_of::<SlotData<[u64; 5]>>() == 128);

// SAFETY: `parts` is reached only by `SlotGuard`, which holds the exclusive lock of the slot: one thread at a
// time, as with a `Mutex`, which asks for `Send` too. `SlotGuard` is neither `Send` nor `Sync`: its marker says so.
unsafe impl<S: Send> Sync for SlotData<S> {}

impl<S> SlotData<S> {
    pub(crate) fn new(companion: S) -> SlotData<S> {
        let parts = LockedData {
            companion,
            metadata: SlotMetadata::default(),
            directory: None,
            counted_table_bytes: 0,
        };
        SlotData { table_address: TableAddress::default(), parts: UnsafeCell::new(parts) }
    }

    /// Returns the table directory of the slot.
    ///
    /// # Safety
    /// The slot's lock must be held, shared or exclusively, for as long as the reference lives, and then not by a
    /// `SlotGuard`.
    pub(crate) unsafe fn directory(&self) -> Option<&TableDirectory> {
        // SAFETY: the caller promises that no `SlotGuard` reaches the cell meanwhile, and nothing else writes to it. Only
        // this field is borrowed: the companion need not be `Sync`, and a directory is.
        unsafe { &(*self.parts.get()).directory }.as_deref()
    }
}

/// The exclusive lock of one slot, held until it is dropped.
///
/// It stays on one thread, which [`Keyspace`](crate::Keyspace) relies on:
///
/// ```compile_fail
/// fn is_sync<T: Sync>() {}
/// is_sync::<annulet_store::SlotGuard<'static, std::cell::Cell<u64>>>();
/// ```
///
/// Invariant: `slot_data` belongs to the shard that `rows` has locked; `Keyspace::guard` is the only maker.
pub struct SlotGuard<'a, S> {
    slot: Slot,
    rows: RwLockWriteGuard<'a, EntryTable>,
    slot_data: &'a SlotData<S>,
    hash: &'a KeyHasher,
    next_expiry: &'a AtomicU64,
    shared: &'a SharedState,
    ownership: fn(&S) -> SlotOwnership,
    /// Bytes of the entries that the keyspace's total includes, and the generation of the tables that it includes.
    before: (u64, u32),
    /// Declared after `rows`, so it is dropped after the slot is unlocked.
    output: WriteOutput,
    /// Makes the guard neither `Send` nor `Sync`.
    one_thread: PhantomData<*const ()>,
}

impl<'a, S> SlotGuard<'a, S> {
    pub(crate) fn new(
        slot: Slot,
        rows: RwLockWriteGuard<'a, EntryTable>,
        slot_data: &'a SlotData<S>,
        hash: &'a KeyHasher,
        next_expiry: &'a AtomicU64,
        shared: &'a SharedState,
        ownership: fn(&S) -> SlotOwnership,
    ) -> SlotGuard<'a, S> {
        // SAFETY: the slot's lock is held by `rows`, and no other reference to the cell is there yet.
        let metadata = &unsafe { &*slot_data.parts.get() }.metadata;
        let before = (metadata.entry_bytes, metadata.generation);
        SlotGuard {
            slot,
            rows,
            slot_data,
            hash,
            next_expiry,
            shared,
            ownership,
            before,
            output: WriteOutput::default(),
            one_thread: PhantomData,
        }
    }

    /// Returns the locked slot.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the caller's data for this slot.
    pub fn companion(&self) -> &S {
        // SAFETY: the slot's lock is held by `rows`, so this guard alone reaches the cell; `&self` lets only shared
        // references out until the next `&mut self`.
        &unsafe { &*self.slot_data.parts.get() }.companion
    }

    /// Returns the caller's data for this slot, mutably.
    pub fn companion_mut(&mut self) -> &mut S {
        let (entries, companion) = self.parts();
        entries.metadata.note_companion_change();
        companion
    }

    /// Takes out large entries that were removed. Without this call they are freed when this slot is unlocked. A caller
    /// that holds several locks drops them after the last lock.
    pub fn take_garbage(&mut self) -> Vec<DetachedEntries> {
        self.output.garbage.take().map_or_else(Vec::new, |garbage| garbage.detached)
    }

    /// Returns whether there is something to [take out](Self::take_garbage).
    #[inline]
    pub fn has_garbage(&self) -> bool {
        self.output.garbage.is_some()
    }

    /// Returns the hash function and the counters of the keyspace.
    pub(crate) fn shared(&self) -> (&'a KeyHasher, &'a SharedState) {
        (self.hash, self.shared)
    }

    /// Returns the slot's metadata, which is a placeholder while the slot is checked out.
    #[inline]
    pub(super) fn metadata(&self) -> &SlotMetadata {
        // SAFETY: the slot's lock is held by `rows`, and `&self` excludes mutable references to the cell.
        &unsafe { &*self.slot_data.parts.get() }.metadata
    }

    /// Counts all keys as changed for the readers of [write stamps](crate::WriteStamps). Another node may have written them.
    pub fn stamp_all(&mut self) {
        // A slot is never checked out when this node begins to serve it.
        if !self.is_checked_out() {
            self.entries().stamp(None);
        }
    }

    /// Returns whether the entries are [checked out](Self::check_out).
    #[inline]
    pub fn is_checked_out(&self) -> bool {
        self.metadata().is_checked_out()
    }

    /// Returns whether the slot is [replicated](Self::set_replicated).
    #[inline]
    pub fn is_replicated(&self) -> bool {
        self.metadata().is_replicated()
    }

    /// Returns whether the slot is [replicated](Self::set_replicated) or [persistent](Self::set_persistent).
    #[inline]
    pub fn has_change_records(&self) -> bool {
        self.metadata().has_change_records()
    }

    /// Returns the entries of the slot, which must not be checked out.
    pub fn entries(&mut self) -> Entries<'_> {
        debug_assert!(!self.is_checked_out(), "the entries of {:?} are checked out", self.slot);
        self.parts().0
    }

    /// Returns the entries and the caller's data for this slot, also while it is checked out.
    pub(super) fn parts(&mut self) -> (Entries<'_>, &mut S) {
        // SAFETY: the slot's lock is held by `rows`, so this guard alone reaches the cell; `&mut self` lets no other
        // reference live as long as these.
        let LockedData { companion, metadata, directory, .. } =
            unsafe { &mut *self.slot_data.parts.get() };
        let entries = Entries {
            slot: self.slot,
            hash: self.hash,
            tables: Tables { own: &mut self.rows, directory },
            metadata,
            table_address: &self.slot_data.table_address,
            next_expiry: self.next_expiry,
            shared: self.shared,
            output: &mut self.output,
        };
        (entries, companion)
    }

    /// Makes the slot's changes visible in the [counts of the keyspace](crate::Keyspace::served_counts) now, instead of when the
    /// slot is unlocked. Seals the open change record first, so that a reader of the counts can wait for that record.
    #[inline]
    pub fn publish_counts(&mut self) {
        if self.output.record.is_some() {
            self.seal(&[]);
        }
        // SAFETY: the slot's lock is held by `rows`, and `&mut self` excludes other references to the cell.
        if unsafe { &*self.slot_data.parts.get() }.metadata.has_unpublished() {
            self.publish_changed_counts();
        }
    }

    #[inline(never)]
    fn publish_changed_counts(&mut self) {
        let ownership = (self.ownership)(self.companion());
        let (entries, _) = self.parts();
        entries.shared.key_counters.publish(entries.slot, entries.metadata, ownership);
    }

    /// Takes the slot's keys out of the [counts of the keyspace](crate::Keyspace::served_counts) now, because the node is losing the
    /// slot. The slot is [in transition](SlotOwnership::InTransition) until it is unlocked. Waits for the readers of the counts.
    pub fn withdraw_counts(&mut self) {
        let (Entries { slot, shared, metadata, .. }, _) = self.parts();
        shared.key_counters.set_ownership(slot, metadata, SlotOwnership::InTransition);
        metadata.note_companion_change();
    }

    /// Returns whether the keyspace's counters agree with the slot's own counts.
    fn has_published_counts(&mut self) -> bool {
        let ownership = (self.ownership)(self.companion());
        let (entries, _) = self.parts();
        entries.shared.key_counters.agree(entries.slot, entries.metadata, ownership)
    }

    /// Adds the change of the slot's memory to the keyspace's total.
    #[inline]
    pub(super) fn publish_memory(&mut self) {
        // SAFETY: the slot's lock is held by `rows`, and the exclusive borrow of the guard ends all others.
        let parts = unsafe { &mut *self.slot_data.parts.get() };
        let (entry_bytes, generation) = self.before;
        self.before = (parts.metadata.entry_bytes, parts.metadata.generation);
        let mut change = parts.metadata.entry_bytes as i64 - entry_bytes as i64;
        if parts.metadata.generation != generation {
            let tables = Tables { own: &mut self.rows, directory: &mut parts.directory };
            let table_bytes = tables.allocated_bytes();
            change += table_bytes as i64 - parts.counted_table_bytes as i64;
            parts.counted_table_bytes = table_bytes;
        }
        if change != 0 {
            self.shared.used.add(change);
            let unsharded = parts.metadata.take_unsharded_change(parts.counted_table_bytes);
            if unsharded != 0 {
                self.shared.unsharded_used.add(unsharded);
            }
        }
    }
}

impl<S> Drop for SlotGuard<'_, S> {
    fn drop(&mut self) {
        self.publish_counts();
        self.publish_memory();
        debug_assert!(self.has_published_counts(), "the counters miss a change of {:?}", self.slot);
    }
}
