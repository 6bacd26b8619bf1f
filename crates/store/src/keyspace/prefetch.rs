//! Prefetching: loads the memory that a batch of commands needs, so that their cache misses overlap.
//!
//! There are three stages, each run for the whole batch: the slot, the bucket, the entry. Each stage needs what the
//! previous one loaded. Prefetching never changes a result; without it a batch is only slower.

use std::sync::atomic::Ordering;

use annulet_ring::Slot;

use crate::keyspace::Keyspace;
use crate::primitives::Db;
use crate::primitives::cpu_cache::{CACHE_LINE_BYTES, prefetch};
use crate::table::bucket::{self, EntryTable, TableElement};
use crate::table::directory::table_hash;
use crate::table::prefetch::{DIRECTORY, control, prefetch_bucket, prefetch_candidate};
use crate::table::scan_position::position_of;
use crate::table::tables::table_at;

/// At most this many buckets of a table are prefetched before a visit of all its entries.
const PREFETCHED_BUCKETS_MAX: usize = 64;

/// The hash of a key in a database. Valid for the keyspace that made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyHash(pub(crate) u64);

impl<S> Keyspace<S> {
    /// Returns the hash of `key` in `db`. `slot` must be the slot of `key`.
    pub fn hash(&self, slot: Slot, db: Db, key: &[u8]) -> KeyHash {
        KeyHash(self.hash.of(slot, db, key))
    }

    /// Prefetches the lock of the slot, the head of its table and its counters (stage 1).
    pub fn prefetch_slot(&self, slot: Slot) {
        prefetch(&raw const self.map.shards()[slot.index()]);
        // Every lock guard reads both lines, and not every processor fetches them as a pair.
        let slot_data = &raw const self.slot_data[slot.index()];
        prefetch(slot_data);
        prefetch(slot_data.wrapping_byte_add(CACHE_LINE_BYTES));
    }

    /// Prefetches the control bytes and the bucket where the search for a key begins (stage 2). Locks the slot only if
    /// it has many keys.
    pub fn prefetch_bucket(&self, slot: Slot, hash: KeyHash) {
        let table_address = &self.slot_data[slot.index()].table_address;
        let mask = table_address.bucket_mask.load(Ordering::Relaxed);
        if mask == DIRECTORY {
            self.with_table(slot, hash, |rows, hash| {
                prefetch_bucket(control(rows), hash as usize & (rows.buckets() - 1));
            });
            return;
        }
        prefetch_bucket(table_address.control.load(Ordering::Relaxed), hash.0 as usize & mask);
    }

    /// Prefetches the first cache lines of the entry that the search compares first (stage 3). Locks the slot for that,
    /// and does nothing when another thread holds the lock.
    pub fn prefetch_entry(&self, slot: Slot, hash: KeyHash) {
        let Some(rows) = self.map.shards()[slot.index()].try_read() else { return };
        if rows.buckets() > 1 {
            prefetch_candidate(&rows, hash.0);
            return;
        }
        drop(rows);
        self.with_table(slot, hash, prefetch_candidate);
    }

    /// Prefetches the slots that follow `slot`, for a caller that visits the entries of one slot after the other. Each call runs
    /// one stage for each of the next three slots. Waits for no lock.
    pub fn prefetch_following_slots(&self, slot: Slot) {
        Slot::new(slot.get() + 3).inspect(|third| self.prefetch_slot(*third));
        if let Some(second) = self.slot_data.get(slot.index() + 2) {
            let control = second.table_address.control.load(Ordering::Relaxed);
            let mask = second.table_address.bucket_mask.load(Ordering::Relaxed);
            let last = mask.min(PREFETCHED_BUCKETS_MAX);
            let buckets_per_line = CACHE_LINE_BYTES / size_of::<TableElement>();
            (0..last).step_by(buckets_per_line).for_each(|index| prefetch_bucket(control, index));
            prefetch_bucket(control, last);
        }
        if let Some(next) = self.map.shards().get(slot.index() + 1).and_then(|it| it.try_read())
            && next.buckets() <= PREFETCHED_BUCKETS_MAX
        {
            bucket::entries(&next).for_each(|entry| prefetch(entry.address()));
        }
    }

    /// Calls `look` with the table that holds the key and the hash that this table uses. Does nothing when another
    /// thread holds the slot's lock.
    #[cold]
    #[inline(never)]
    fn with_table(&self, slot: Slot, KeyHash(hash): KeyHash, look: impl FnOnce(&EntryTable, u64)) {
        let Some(own) = self.map.shards()[slot.index()].try_read() else { return };
        // SAFETY: the slot's lock is held, shared, by `own`, which outlives the reference.
        let directory = unsafe { self.slot_data[slot.index()].directory() };
        let (_, table) = table_at(&own, directory, position_of(hash));
        look(table.rows, table_hash(hash, table.depth));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::UnixMillis;

    #[test]
    fn the_published_address_follows_the_table() {
        let keyspace = Keyspace::new(0x5eed, |_| ());
        let slot = Slot::of_key(b"{t}");
        let key = |number: u32| format!("{{t}}{number}").into_bytes();
        let agree = || {
            let rows = keyspace.map.shards()[slot.index()].read();
            let known = &keyspace.slot_data[slot.index()].table_address;
            let mask = known.bucket_mask.load(Ordering::Relaxed);
            // All empty tables point to the same constant, of which the compiler may make copies.
            assert!(mask == 0 || known.control.load(Ordering::Relaxed) == control(&rows));
            assert!(mask == DIRECTORY || mask == rows.buckets() - 1);
            mask
        };
        let put = |number| {
            let mut guard = keyspace.lock(slot);
            guard.entries().put(UnixMillis(0), Db::default(), &key(number), b"", None);
        };
        agree();
        for number in 0..5000 {
            put(number);
            agree();
        }
        assert_eq!(agree(), DIRECTORY);
        let hash = keyspace.hash(slot, Db::default(), &key(1));
        let mut address = std::ptr::null();
        keyspace.with_table(slot, hash, |rows, hash| {
            address = bucket::candidate(rows, hash).map_or(address, |entry| entry.address());
        });
        assert!(!address.is_null(), "an entry is found through the directory, too");
        for number in 0..4990 {
            keyspace.lock(slot).entries().remove(UnixMillis(0), Db::default(), &key(number));
            agree();
        }
        assert!(agree() < 256, "the table has shrunk");
        drop(keyspace.lock(slot).entries().flush(None));
        assert_eq!(agree(), 0);
    }

    #[test]
    fn prefetching_waits_for_no_lock_and_minds_no_empty_slot() {
        let keyspace = Keyspace::new(0x5eed, |_| ());
        let slot = Slot::of_key(b"key");
        let db = Db::default();
        let hash = keyspace.hash(slot, db, b"key");
        let stages = || {
            keyspace.prefetch_slot(slot);
            keyspace.prefetch_bucket(slot, hash);
            keyspace.prefetch_entry(slot, hash);
        };
        stages();
        let mut guard = keyspace.lock(slot);
        guard.entries().put(UnixMillis(0), db, b"key", b"value", None);
        stages();
        drop(guard);
        stages();
    }
}
