//! Defragmentation: moves entries and the pages of collections together so that memory pages become free.
//!
//! Entries of all slots are mixed in memory. When a node gives half of its slots away, half of every page is free but
//! no whole page is, so the system gets nothing back. jemalloc reuses the lowest free address first (as configured in
//! `.cargo/config.toml`), so allocating every entry again empties the upper pages.
//!
//! A slot's metadata and its small table share pages with the entries of their size, so they move too. Otherwise they would keep
//! those pages resident, and defragmentation would make holes instead of closing them.

use crate::entry::{Entry, Value};
use crate::slot::Entries;
use crate::table::tables::{index_of, parts_of};
use crate::table::{DetachedEntries, bucket};
use crate::value::{MOVED_BYTES_MAX, take_copied_bytes};

/// One call ends when it has moved this many bytes.
const STEP_BYTES_MAX: u64 = 256 * 1024;

/// A place in the entries of a slot. The default is their beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DefragCursor {
    bucket: usize,
    /// The position in the large collection of that bucket.
    position: usize,
}

/// What one call of [`Entries::defrag`] has done.
#[derive(Default)]
pub struct DefragStep {
    /// The old entries, to be dropped while the slot is unlocked.
    pub old: DetachedEntries,
    /// The bytes that dropping `old` frees.
    pub bytes: u64,
    /// Where to continue; `None` at the end of the slot.
    pub next: Option<DefragCursor>,
}

impl Entries<'_> {
    /// Reallocates what is small in up to `buckets_max` buckets.
    ///
    /// Drop the old entries of many slots together, a few thousand at a time. If they are freed one by one, the
    /// thread's allocation cache reuses them at once. Nothing is logged. Entries that change their buckets between two
    /// calls may be skipped.
    pub fn defrag(&mut self, from: DefragCursor, buckets_max: usize) -> DefragStep {
        let mut old = DetachedEntries::default();
        if from == DefragCursor::default() {
            old.metadata = self.metadata.reallocate_cold();
            if (1..=MOVED_BYTES_MAX as u64).contains(&bucket::allocated_bytes(self.tables.own)) {
                let rehash = |entry: &Entry| self.hash.of(self.slot, entry.db(), entry.key());
                old.rows = bucket::reallocate(self.tables.own, rehash);
                self.metadata.generation = self.metadata.generation.wrapping_add(1);
                self.table_address.set(&self.tables);
            }
        }
        let (number, mut bucket) = parts_of(from.bucket);
        let buckets = self.tables.table(number).map_or(0, |table| table.rows.buckets());
        let end = bucket.saturating_add(buckets_max).min(buckets);
        let mut position = from.position;
        let mut bytes = 0;
        while bucket < end && bytes < STEP_BYTES_MAX {
            let entry = self.tables.get_mut(index_of(number, bucket));
            let moved = entry.and_then(|it| Some((moved(it, position, &mut bytes)?, it)));
            position = 0;
            if let Some(((fresh, next), entry)) = moved {
                // A value that has grown gives back its spare capacity.
                self.metadata.subtract_bytes(entry.db(), entry.allocated_bytes());
                self.metadata.add_bytes(entry.db(), fresh.allocated_bytes());
                old.entries.push(std::mem::replace(entry, fresh));
                position = next.unwrap_or(0);
            }
            bucket += usize::from(position == 0);
        }
        let next = self.tables.resume_at(number, bucket);
        DefragStep { old, bytes, next: next.map(|bucket| DefragCursor { bucket, position }) }
    }
}

/// Returns an entry in new allocations, and adds their size to `bytes`. Of a large collection, some pages from `position` on are new, and
/// the position of the next page is returned too.
fn moved(entry: &Entry, position: usize, bytes: &mut u64) -> Option<(Entry, Option<usize>)> {
    let small = match entry.value() {
        Value::String(value) if value.len() <= MOVED_BYTES_MAX => {
            Some(Entry::new(entry.header(), value))
        }
        _ => entry.reallocated(entry.expires_at()),
    };
    if let Some(fresh) = small {
        *bytes += fresh.allocated_bytes();
        return Some((fresh, None));
    }
    // The pages that a snapshot shares would take their memory twice. Later steps share pages with the old entries of earlier ones.
    if position == 0 && entry.is_shared() {
        return None;
    }
    // The old entry keeps the old pages, because each page of its clone is copied before a change.
    let mut fresh = entry.clone();
    let collection = fresh.large_collection_mut()?;
    let mut next = Some(position);
    take_copied_bytes();
    while let Some(position) = next {
        next = collection.reallocate(position);
        *bytes += take_copied_bytes();
        if *bytes >= STEP_BYTES_MAX {
            break;
        }
    }
    Some((fresh, next))
}
