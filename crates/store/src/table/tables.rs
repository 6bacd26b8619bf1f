//! The entries of one slot by index, in one table or in many.
//!
//! A slot with few keys has one table, the one in its DashMap shard. When that is full and large, a [`TableDirectory`] of
//! tables replaces it. An index consists of a table number, which is 0 for the shard's own table, and a bucket number.

use crate::entry::Entry;
use crate::primitives::Db;
use crate::table::bucket::{self, EntryTable};
use crate::table::directory::{
    TABLE_BUCKETS_MAX, TABLE_ENTRIES_MAX, Table, TableDirectory, is_to_be_split, table_hash,
};
use crate::table::scan_position::{SCAN_POSITIONS, position_of};
use crate::table::{DetachedEntries, prefetch};

/// The lower bits of an index are the bucket, the upper ones the number of the table.
const BUCKET_BITS: u32 = 32;

/// The tables of one slot.
///
/// Invariant: while there is a directory, `own` has no allocation, and so a single bucket.
pub(crate) struct Tables<'b> {
    /// The table of the shard.
    pub(crate) own: &'b mut EntryTable,
    pub(crate) directory: &'b mut Option<Box<TableDirectory>>,
}

/// One of the tables of a slot.
#[derive(Clone, Copy)]
pub(crate) struct TableRef<'t> {
    pub(crate) rows: &'t EntryTable,
    /// First scan position of the table's range, and the number of leading bits that its positions share.
    pub(crate) start: u64,
    pub(crate) depth: u32,
    /// The generation of the table, if it has its own.
    pub(crate) generation: Option<u32>,
}

impl<'t> TableRef<'t> {
    /// Returns the first scan position after the table's range.
    pub(crate) fn end(&self) -> u64 {
        self.start + (SCAN_POSITIONS >> self.depth)
    }

    fn own(rows: &'t EntryTable) -> Self {
        Self { rows, start: 0, depth: 0, generation: None }
    }
}

/// Returns the index of a bucket in a table.
pub(crate) fn index_of(number: usize, bucket: usize) -> usize {
    number << BUCKET_BITS | bucket
}

/// Returns the number of the table and the bucket of an index.
pub(crate) fn parts_of(index: usize) -> (usize, usize) {
    (index >> BUCKET_BITS, index & ((1 << BUCKET_BITS) - 1))
}

/// Returns the table that holds the scan position `position`, and its number.
pub(crate) fn table_at<'t>(
    own: &'t EntryTable,
    directory: Option<&'t TableDirectory>,
    position: u64,
) -> (usize, TableRef<'t>) {
    let Some(directory) = directory else { return (0, TableRef::own(own)) };
    let number = directory.number(position);
    (number + 1, table_ref(&directory.tables()[number]))
}

fn table_ref(table: &Table) -> TableRef<'_> {
    let Table { start, depth, generation, rows } = table;
    TableRef { rows, start: *start, depth: *depth, generation: Some(*generation) }
}

impl Tables<'_> {
    /// Borrows the tables for a shorter time.
    pub(crate) fn reborrow(&mut self) -> Tables<'_> {
        Tables { own: self.own, directory: self.directory }
    }

    pub(crate) fn len(&self) -> usize {
        self.own.len() + self.directory.as_ref().map_or(0, |directory| directory.len())
    }

    /// Returns the number of tables, including the shard's own.
    pub(crate) fn count(&self) -> usize {
        1 + self.directory.as_ref().map_or(0, |directory| directory.tables().len())
    }

    /// Returns the number of buckets. With a directory, every table counts as one of the largest size.
    pub(crate) fn buckets(&self) -> usize {
        match self.directory.as_ref() {
            None => self.own.buckets(),
            Some(directory) => directory.tables().len() * TABLE_BUCKETS_MAX,
        }
    }

    /// Returns the index of the bucket with number `position`, below [`buckets`](Self::buckets).
    pub(crate) fn nth(&self, position: usize) -> usize {
        match self.directory {
            None => position,
            Some(_) => index_of(1 + position / TABLE_BUCKETS_MAX, position % TABLE_BUCKETS_MAX),
        }
    }

    /// Returns the bytes of the tables' allocations.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        let tables = self.directory.iter().flat_map(|directory| directory.tables());
        let bytes =
            |table: &Table| bucket::allocated_bytes(&table.rows) + size_of_val(table) as u64;
        bucket::allocated_bytes(self.own) + tables.map(bytes).sum::<u64>()
    }

    pub(crate) fn table(&self, number: usize) -> Option<TableRef<'_>> {
        match number.checked_sub(1) {
            None => Some(TableRef::own(self.own)),
            Some(number) => self.directory.as_ref()?.tables().get(number).map(table_ref),
        }
    }

    /// Returns the index at which a walk through all tables goes on from `bucket` of table `number`: that bucket, or the first
    /// one of the next table if the table ends before it. `None` after the last table.
    pub(crate) fn resume_at(&self, number: usize, bucket: usize) -> Option<usize> {
        match self.table(number).is_some_and(|table| bucket < table.rows.buckets()) {
            true => Some(index_of(number, bucket)),
            false => (number + 1 < self.count()).then(|| index_of(number + 1, 0)),
        }
    }

    /// Returns the table that holds the scan position `position`, and its number.
    pub(crate) fn at(&self, position: u64) -> (usize, TableRef<'_>) {
        table_at(self.own, self.directory.as_deref(), position)
    }

    /// Returns every entry, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        (0..self.count()).filter_map(|number| self.table(number)).flat_map(|table| {
            (0..table.rows.buckets()).filter_map(|bucket| {
                prefetch::ahead_of(table.rows, bucket);
                bucket::get(table.rows, bucket)
            })
        })
    }

    /// Returns the index of `key` in `db`.
    #[inline]
    pub(crate) fn find(&self, hash: u64, db: Db, key: &[u8]) -> Option<usize> {
        match self.own.buckets() {
            1 => self.find_in_directory(hash, db, key),
            _ => bucket::find(self.own, hash, db, key),
        }
    }

    #[cold]
    #[inline(never)]
    fn find_in_directory(&self, hash: u64, db: Db, key: &[u8]) -> Option<usize> {
        let (number, table) = self.at(position_of(hash));
        let bucket = bucket::find(table.rows, table_hash(hash, table.depth), db, key)?;
        Some(index_of(number, bucket))
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Option<&Entry> {
        match index >> BUCKET_BITS {
            0 => bucket::get(self.own, index),
            _ => self.get_in_directory(index),
        }
    }

    #[cold]
    #[inline(never)]
    fn get_in_directory(&self, index: usize) -> Option<&Entry> {
        let (number, bucket) = parts_of(index);
        bucket::get(self.table(number)?.rows, bucket)
    }

    /// Returns the entry at `index`, mutably. Its database and key must not change.
    #[inline]
    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut Entry> {
        match index >> BUCKET_BITS {
            0 => bucket::get_mut(self.own, index),
            _ => self.get_mut_in_directory(index),
        }
    }

    #[cold]
    #[inline(never)]
    fn get_mut_in_directory(&mut self, index: usize) -> Option<&mut Entry> {
        let (number, bucket) = parts_of(index);
        self.directory.as_mut()?.get_mut(number - 1, bucket)
    }

    /// Removes the entry at `index`. No other entry moves.
    pub(crate) fn take(&mut self, index: usize) -> Option<Entry> {
        match parts_of(index) {
            (0, bucket) => bucket::take(self.own, bucket),
            (number, bucket) => self.directory.as_mut()?.take(number - 1, bucket),
        }
    }

    /// Inserts an entry whose key is in no table. Returns whether other entries may have moved.
    pub(crate) fn insert(
        &mut self,
        hash: u64,
        entry: Entry,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) -> bool {
        let was_full = self.own.capacity() == self.own.len();
        if was_full && (is_to_be_split(self.own) || self.directory.is_some()) {
            self.insert_in_directory(hash, entry, generation, rehash);
            return true;
        }
        bucket::insert(self.own, hash, entry, rehash);
        // A full table can take one more entry only in the bucket of a deleted one. If it has spare capacity
        // afterwards, it was grown or rehashed, and entries have moved.
        let has_moved = was_full && self.own.capacity() > self.own.len();
        if has_moved {
            *generation = generation.wrapping_add(1);
        }
        has_moved
    }

    #[cold]
    #[inline(never)]
    fn insert_in_directory(
        &mut self,
        hash: u64,
        entry: Entry,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) {
        let own = &mut self.own;
        let directory = self
            .directory
            .get_or_insert_with(|| Box::new(TableDirectory::of(std::mem::take(*own))));
        directory.insert(hash, entry, generation, rehash);
    }

    /// Shrinks a table that is almost empty after deletions. Returns whether it did: all indices are invalid then.
    pub(crate) fn shrink_if_sparse(
        &mut self,
        number: usize,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) -> bool {
        let Some(directory) = self.directory.as_mut().filter(|_| number > 0) else {
            let shrunk = bucket::shrink_if_sparse(self.own, rehash);
            *generation = generation.wrapping_add(u32::from(shrunk));
            return shrunk;
        };
        let shrunk = directory.merge(number - 1, generation, &rehash)
            || directory.shrink(number - 1, generation, &rehash);
        if shrunk && let Some(rows) = directory.take_last() {
            *self.own = rows;
            *self.directory = None;
        }
        shrunk
    }

    /// Removes all entries, which take `bytes_in_tables` bytes.
    pub(crate) fn take_all(
        &mut self,
        bytes_in_tables: u64,
        generation: &mut u32,
    ) -> DetachedEntries {
        *generation = generation.wrapping_add(1);
        DetachedEntries {
            rows: std::mem::take(self.own),
            directory: self.directory.take(),
            bytes_in_tables,
            entries: Vec::new(),
            metadata: None,
        }
    }

    /// Reserves room for `keys` more entries, if memory is available.
    pub(crate) fn grow_for(
        &mut self,
        keys: usize,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) {
        if self.directory.is_some() {
            return;
        }
        if self.len() == 0 && keys > TABLE_ENTRIES_MAX {
            *self.own = EntryTable::new();
            *self.directory = Some(Box::new(TableDirectory::with_room_for(keys)));
            return;
        }
        *generation = generation.wrapping_add(1);
        let room = TABLE_ENTRIES_MAX.saturating_sub(self.own.len());
        // An optimisation only: a failure is ignored, and the table grows step by step.
        let _ = self.own.try_reserve(keys.min(room), |(entry, _)| rehash(entry));
    }
}
