//! Access to the buckets of a hash table by index. Every function is safe to call: an empty bucket is `None`.

use dashmap::SharedValue;
use hashbrown::raw::RawTable;

use crate::entry::Entry;
use crate::primitives::{Db, heap};

/// A table shrinks when it has this many buckets for each entry.
const SPARSE_BUCKETS_PER_ENTRY: usize = 8;
/// A table with at most this many buckets never shrinks.
const SPARSE_BUCKETS_MIN: usize = 64;

/// An element of DashMap's table: the entry is the key, the value is empty.
pub(crate) type TableElement = (Entry, SharedValue<()>);

/// The hash table of one slot.
pub(crate) type EntryTable = RawTable<TableElement>;

/// Returns the bucket index of `key` in `db`.
pub(crate) fn find(rows: &EntryTable, hash: u64, db: Db, key: &[u8]) -> Option<usize> {
    let bucket = rows.find(hash, |(entry, _)| entry.is(db, key))?;
    // SAFETY: the bucket came from this table just now.
    Some(unsafe { rows.bucket_index(&bucket) })
}

/// Returns the first entry that a search for this hash compares. It may belong to another key.
pub(crate) fn candidate(rows: &EntryTable, hash: u64) -> Option<&Entry> {
    let bucket = rows.find(hash, |_| true)?;
    // SAFETY: the bucket is full, and `rows` is borrowed for as long as the reference lives.
    Some(&unsafe { bucket.as_ref() }.0)
}

/// Returns the entry in bucket `index`.
#[inline]
pub(crate) fn get(rows: &EntryTable, index: usize) -> Option<&Entry> {
    if !is_full(rows, index) {
        return None;
    }
    // SAFETY: the bucket is full, and `rows` is borrowed for as long as the reference lives.
    Some(&unsafe { rows.bucket(index).as_ref() }.0)
}

/// Returns all entries, in the order of their buckets.
#[inline]
pub(crate) fn entries(rows: &EntryTable) -> impl Iterator<Item = &Entry> {
    // SAFETY: `rows` is borrowed for as long as the iterator and its references live, and the iterator yields only full buckets.
    unsafe { rows.iter().map(|bucket| &bucket.as_ref().0) }
}

/// Returns the entry in bucket `index`, mutably. Its database and key must not change.
pub(crate) fn get_mut(rows: &mut EntryTable, index: usize) -> Option<&mut Entry> {
    if !is_full(rows, index) {
        return None;
    }
    // SAFETY: the bucket is full, and `rows` is borrowed exclusively for as long as the reference lives.
    Some(&mut unsafe { rows.bucket(index).as_mut() }.0)
}

/// Removes the entry in bucket `index`. No other entry moves.
pub(crate) fn take(rows: &mut EntryTable, index: usize) -> Option<Entry> {
    if !is_full(rows, index) {
        return None;
    }
    // SAFETY: the bucket is full. `remove` marks it as empty, so the entry cannot be taken twice.
    let ((entry, _), _) = unsafe { rows.remove(rows.bucket(index)) };
    Some(entry)
}

/// Inserts an entry whose key is not in the table. Other entries move only if the table was full
/// (`capacity() == len()`).
pub(crate) fn insert(
    rows: &mut EntryTable,
    hash: u64,
    entry: Entry,
    rehash: impl Fn(&Entry) -> u64,
) {
    rows.insert_entry(hash, (entry, SharedValue::new(())), |(entry, _)| rehash(entry));
}

/// Shrinks a table that is almost empty after deletions. Returns whether it did: all bucket indices are invalid then.
pub(crate) fn shrink_if_sparse(rows: &mut EntryTable, rehash: impl Fn(&Entry) -> u64) -> bool {
    let buckets = rows.buckets();
    let is_sparse =
        buckets > SPARSE_BUCKETS_MIN && rows.len() * SPARSE_BUCKETS_PER_ENTRY <= buckets;
    if is_sparse {
        // Keep room for twice as many entries, so that the next insertions do not grow it again.
        rows.shrink_to(rows.len() * 2, |(entry, _)| rehash(entry));
    }
    is_sparse
}

/// Moves the entries into a new table of the same size, which makes all bucket indices invalid. Returns the empty old table.
pub(crate) fn reallocate(rows: &mut EntryTable, rehash: impl Fn(&Entry) -> u64) -> EntryTable {
    // hashbrown fills seven eighths of the buckets, and all but one in a small table.
    let capacity = rows.buckets() - rows.buckets().div_ceil(8);
    let mut old = std::mem::replace(rows, EntryTable::with_capacity(capacity));
    for (entry, _) in old.drain() {
        insert(rows, rehash(&entry), entry, &rehash);
    }
    old
}

/// Returns the bytes that the table's allocation takes.
pub(crate) fn allocated_bytes(rows: &EntryTable) -> u64 {
    let (_, layout) = rows.allocation_info();
    heap::allocated_bytes(layout) as u64
}

/// The control byte of a bucket that was never used, at which a search ends. A deleted entry may leave another value.
pub(crate) const EMPTY: u8 = 0xff;

/// Returns the control bytes: one per bucket, then a copy of the first ones, as hashbrown lays them out.
pub(crate) fn controls(rows: &EntryTable) -> &[u8] {
    let (allocation, layout) = rows.allocation_info();
    if layout.size() == 0 {
        // Nothing is allocated.
        return &[];
    }
    let start = rows.data_end().cast::<u8>();
    let before = start.as_ptr() as usize - allocation.as_ptr() as usize;
    // SAFETY: the table's allocation ends with its control bytes, which begin where its buckets end. All of them are
    // written when it is made, and change only while `rows` is borrowed exclusively.
    unsafe { std::slice::from_raw_parts(start.as_ptr(), layout.size() - before) }
}

#[inline]
fn is_full(rows: &EntryTable, index: usize) -> bool {
    // SAFETY: the index is checked first.
    index < rows.buckets() && unsafe { rows.is_bucket_full(index) }
}
