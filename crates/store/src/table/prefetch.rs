//! Loads buckets and entries into the processor's cache ahead of their use.

use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};

use crate::primitives::cpu_cache::{CACHE_LINE_BYTES, prefetch};
use crate::table::bucket::{self, EntryTable, TableElement};
use crate::table::tables::Tables;

/// The address of a slot's table, readable without the slot's lock.
///
/// Written under the lock whenever the table moves. A concurrent reader may see an old address or a mix of old and new,
/// so the address is only used for prefetching, which never faults.
pub(crate) struct TableAddress {
    pub(crate) control: AtomicPtr<u8>,
    pub(crate) bucket_mask: AtomicUsize,
}

/// The mask of a slot that has a directory of tables.
pub(crate) const DIRECTORY: usize = usize::MAX;

impl Default for TableAddress {
    fn default() -> TableAddress {
        let control = AtomicPtr::new(control(&EntryTable::new()));
        TableAddress { control, bucket_mask: AtomicUsize::new(0) }
    }
}

impl TableAddress {
    pub(crate) fn set(&self, tables: &Tables<'_>) {
        let mask = if tables.directory.is_some() { DIRECTORY } else { tables.own.buckets() - 1 };
        self.control.store(control(tables.own), Ordering::Relaxed);
        self.bucket_mask.store(mask, Ordering::Relaxed);
    }

    /// Returns whether the slot has no table, and so no entries.
    pub(crate) fn is_null(&self) -> bool {
        self.bucket_mask.load(Ordering::Relaxed) == 0
    }
}

pub(crate) fn control(rows: &EntryTable) -> *mut u8 {
    // The buckets lie before the control bytes, in descending order.
    rows.data_end().as_ptr().cast()
}

pub(crate) fn prefetch_bucket(control: *mut u8, index: usize) {
    prefetch(control.wrapping_add(index));
    prefetch(control.cast::<TableElement>().wrapping_sub(index + 1));
}

pub(crate) fn prefetch_candidate(rows: &EntryTable, hash: u64) {
    if let Some(entry) = bucket::candidate(rows, hash) {
        let start = entry.address();
        prefetch(start);
        prefetch(start.wrapping_add(CACHE_LINE_BYTES));
    }
}

/// How many buckets ahead an iteration over a table prefetches: about as many as the processor loads at a time.
pub(crate) const AHEAD_BUCKETS: usize = 12;

/// Prefetches the entry some buckets after `index`, in an iteration over all buckets of a table.
pub(crate) fn ahead_of(rows: &EntryTable, index: usize) {
    if let Some(entry) = bucket::get(rows, index + AHEAD_BUCKETS) {
        let start = entry.address();
        prefetch(start);
        prefetch(start.wrapping_add(CACHE_LINE_BYTES));
    }
}

/// Prefetches the first bytes of the entry some buckets after `index`, in an iteration over all buckets of a table.
#[inline]
pub(crate) fn head_ahead_of(rows: &EntryTable, index: usize) {
    head_of(rows, index + AHEAD_BUCKETS);
}

/// Prefetches the first bytes of the next entries, before an iteration that starts at bucket `index`.
pub(crate) fn first_heads(rows: &EntryTable, index: usize) {
    (index..index + AHEAD_BUCKETS).for_each(|index| head_of(rows, index));
}

#[inline]
fn head_of(rows: &EntryTable, index: usize) {
    if let Some(entry) = bucket::get(rows, index) {
        prefetch(entry.address());
    }
}
