//! Checkout: a slow command takes the entries of a slot out of the keyspace and runs on them without the slot's lock.
//!
//! The slot keeps its companion, and its counters as they were: so the node's used memory does not change before the check-in.

use std::mem::swap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use annulet_ring::Slot;

use crate::primitives::key_hash::KeyHasher;
use crate::slot::entries::WriteOutput;
use crate::slot::expiry::NO_EXPIRY;
use crate::slot::metadata::{Checkout, SlotMetadata};
use crate::slot::shared::SharedState;
use crate::slot::{Entries, SlotGuard};
use crate::table::DetachedEntries;
use crate::table::bucket::EntryTable;
use crate::table::directory::TableDirectory;
use crate::table::prefetch::TableAddress;
use crate::table::tables::Tables;

/// The expiry hint of a checked-out slot with deadlines: no scan is due, but eviction sees that there are volatile keys.
const NEVER_DUE: u64 = NO_EXPIRY - 1;

/// Entries of one slot outside the keyspace, for any thread: all of them from [`SlotGuard::check_out`], or copies of a few from
/// [`SlotGuard::snapshot`].
pub struct OwnedEntries<'k> {
    slot: Slot,
    /// `None` for a snapshot.
    checkout_id: Option<u64>,
    hash: &'k KeyHasher,
    shared: &'k SharedState,
    rows: EntryTable,
    directory: Option<Box<TableDirectory>>,
    metadata: SlotMetadata,
    table_address: TableAddress,
    next_expiry: AtomicU64,
    output: WriteOutput,
}

impl<'k> OwnedEntries<'k> {
    pub(super) fn empty<S>(guard: &SlotGuard<'k, S>) -> Self {
        let (hash, shared) = guard.shared();
        Self::new(guard.slot(), hash, shared)
    }

    fn new(slot: Slot, hash: &'k KeyHasher, shared: &'k SharedState) -> Self {
        OwnedEntries {
            slot,
            checkout_id: None,
            hash,
            shared,
            rows: EntryTable::new(),
            directory: None,
            metadata: SlotMetadata::of_copy(),
            table_address: TableAddress::default(),
            next_expiry: AtomicU64::new(NO_EXPIRY),
            output: WriteOutput::default(),
        }
    }

    /// Returns the slot to which the entries belong.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the entries, to be read and written like those of a locked slot.
    pub fn entries(&mut self) -> Entries<'_> {
        Entries {
            slot: self.slot,
            hash: self.hash,
            tables: Tables { own: &mut self.rows, directory: &mut self.directory },
            metadata: &mut self.metadata,
            table_address: &self.table_address,
            next_expiry: &self.next_expiry,
            shared: self.shared,
            output: &mut self.output,
        }
    }

    fn swap_with(&mut self, slot: &mut Entries<'_>) {
        swap(&mut self.rows, slot.tables.own);
        swap(&mut self.directory, slot.tables.directory);
        swap(&mut self.metadata, slot.metadata);
    }
}

impl<'k> Entries<'k> {
    /// Returns an empty table for keys of `slot`. It is no part of the keyspace, and its changes are recorded nowhere.
    pub fn temporary(&self, slot: Slot) -> OwnedEntries<'k> {
        OwnedEntries::new(slot, self.hash, self.shared)
    }
}

impl Drop for OwnedEntries<'_> {
    /// Returns the backlog of an export that was not checked in to the node's budget.
    fn drop(&mut self) {
        self.entries().stop_export();
    }
}

impl<'k, S> SlotGuard<'k, S> {
    /// Takes the entries out of the keyspace in constant time, with their watchers, collected changes and export. The slot must
    /// not be checked out already, and stays so until [`check_in`](Self::check_in) or [`detach`](Self::detach).
    #[must_use = "the entries are lost unless they are checked in"]
    pub fn check_out(&mut self) -> OwnedEntries<'k> {
        self.seal(&[]);
        self.publish_memory();
        self.publish_counts();
        let mut owned = OwnedEntries::empty(self);
        let mut slot = self.entries();
        let id = slot.shared.ids.fetch_add(1, Relaxed);
        owned.checkout_id = Some(id);
        owned.metadata = slot.metadata.placeholder(Checkout { id, stops_export: false });
        // The table's address stays published: it tells eviction that the slot has keys, and a prefetch never faults.
        owned.swap_with(&mut slot);
        if slot.next_expiry.load(Relaxed) != NO_EXPIRY {
            owned.next_expiry = slot.next_expiry.swap(NEVER_DUE, Relaxed).into();
        }
        owned
    }

    /// Puts checked-out entries back. The large values that were removed from them become this guard's garbage, and
    /// their changes its change record.
    ///
    /// # Errors
    /// Returns the entries, to be freed, if [`detach`](Self::detach) has revoked their checkout. The slot does not change then.
    pub fn check_in(&mut self, mut owned: OwnedEntries<'_>) -> Result<(), DetachedEntries> {
        let (mut slot, _) = self.parts();
        let checkout = slot.metadata.checkout_mut().copied();
        let result = match checkout.filter(|checkout| Some(checkout.id) == owned.checkout_id) {
            None => Err(owned.entries().detach()),
            Some(checkout) => {
                owned.metadata.set_replicated(slot.metadata.is_replicated());
                owned.swap_with(&mut slot);
                // The placeholder may have had this mark.
                slot.metadata.note_companion_change();
                *slot.output.record = owned.output.record.take();
                if let Some(record) = slot.output.record.as_mut() {
                    record.is_offloaded = true;
                }
                slot.table_address.set(&slot.tables);
                // `Keyspace::expire_promptly` may have asked for a scan meanwhile.
                let hint = owned.next_expiry.load(Relaxed);
                let _ =
                    slot.next_expiry.try_update(Relaxed, Relaxed, |old| (old != 0).then_some(hint));
                if checkout.stops_export {
                    slot.stop_export();
                }
                Ok(())
            }
        };
        for detached in owned.output.garbage.take().into_iter().flat_map(|garbage| garbage.detached)
        {
            slot.discard_all(detached);
        }
        result
    }

    /// Removes everything because the node no longer owns the slot. Ends an export, revokes a checkout and resets the sequence
    /// number.
    pub fn detach(&mut self) -> DetachedEntries {
        self.parts().0.metadata.revoke_checkout();
        self.entries().detach()
    }

    /// Ends the export and drops what was not sent: now, or at the check-in if the slot is checked out.
    pub fn stop_export(&mut self) {
        match self.parts().0.metadata.checkout_mut() {
            Some(checkout) => checkout.stops_export = true,
            None => self.entries().stop_export(),
        }
    }
}
