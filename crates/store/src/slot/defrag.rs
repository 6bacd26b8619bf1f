//! Defragmentation: moves small entries together so that memory pages become free.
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

/// Larger values and tables have their own pages.
const PACKED_BYTES_MAX: usize = 16 * 1024;

impl Entries<'_> {
    /// Reallocates the small entries in up to `buckets_max` buckets, starting at bucket `from`, which is 0 in the first
    /// call. Returns the old entries, to be dropped while the slot is unlocked, and the bucket to continue with.
    ///
    /// Drop the old entries of many slots together, a few thousand at a time. If they are freed one by one, the
    /// thread's allocation cache reuses them at once. Nothing is logged. Entries that change their buckets between two
    /// calls may be skipped.
    pub fn defrag(&mut self, from: usize, buckets_max: usize) -> (DetachedEntries, Option<usize>) {
        let mut old = DetachedEntries::default();
        if from == 0 {
            old.metadata = self.metadata.reallocate_cold();
            if (1..=PACKED_BYTES_MAX as u64).contains(&bucket::allocated_bytes(self.tables.own)) {
                let slot = self.slot;
                let hash = self.hash;
                let rehash = |entry: &Entry| hash.of(slot, entry.db(), entry.key());
                old.rows = bucket::reallocate(self.tables.own, rehash);
                self.metadata.generation = self.metadata.generation.wrapping_add(1);
                self.table_address.set(&self.tables);
            }
        }
        let (number, first) = parts_of(from);
        let buckets = self.tables.table(number).map_or(0, |table| table.rows.buckets());
        let end = first.saturating_add(buckets_max).min(buckets);
        for bucket in first..end {
            let Some(entry) = self.tables.get_mut(index_of(number, bucket)) else { continue };
            let fresh = match entry.value() {
                Value::String(value) if value.len() <= PACKED_BYTES_MAX => {
                    Some(Entry::new(entry.header(), value))
                }
                _ => entry.reallocated(entry.expires_at()),
            };
            if let Some(fresh) = fresh {
                // A value that has grown by APPEND gives back its spare capacity.
                self.metadata.subtract_bytes(entry.db(), entry.allocated_bytes());
                self.metadata.add_bytes(entry.db(), fresh.allocated_bytes());
                old.entries.push(std::mem::replace(entry, fresh));
            }
        }
        let next = match end < buckets {
            true => Some(index_of(number, end)),
            false => (number + 1 < self.tables.count()).then(|| index_of(number + 1, 0)),
        };
        (old, next)
    }
}
