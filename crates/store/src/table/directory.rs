//! The hash tables of a slot with many keys. Each table holds one range of scan positions (see [`scan_position`](crate::table::scan_position)).
//! A full table is split in two and almost empty neighbours are merged, so that no insertion or removal moves more
//! entries than one table holds.
//!
//! All entries of a table share the first bits of their scan positions. The table chooses buckets by the bits after
//! those (see [`table_hash`]), so a range of scan positions is a block of neighbouring home buckets, as in a single table.

use std::ops::Range;

use crate::entry::Entry;
use crate::table::bucket::{self, EntryTable};
use crate::table::prefetch;
use crate::table::scan_position::{BLOCK_BUCKETS, SCAN_POSITIONS, position_of};

/// A full table with this many buckets is split. Few in unit tests, so that few keys make many tables.
pub(crate) const TABLE_BUCKETS_MAX: usize = if cfg!(test) { 256 } else { 8 * 1024 };
/// Entries that the largest table holds: hashbrown keeps one bucket of eight empty.
pub(crate) const TABLE_ENTRIES_MAX: usize = TABLE_BUCKETS_MAX / 8 * 7;
/// Neighbouring tables are merged when they have at most this many entries together.
const MERGED_ENTRIES_MAX: usize = TABLE_BUCKETS_MAX / 4;
/// Largest number of leading bits that the positions of a table share. A table at this depth grows instead of being
/// split.
const DEPTH_MAX: u32 = 20;
/// The bits of a hash that hashbrown stores as the tag of an entry.
const TAG_MASK: u64 = 0x7f << 57;

/// The table of one range of scan positions.
#[derive(Default)]
pub(crate) struct Table {
    /// First position of the range.
    pub(crate) start: u64,
    /// Number of leading bits that all positions of the range share. The range has `SCAN_POSITIONS >> depth` positions.
    pub(crate) depth: u32,
    /// Changes whenever entries may have changed their buckets. Unique among the tables of a slot.
    pub(crate) generation: u32,
    pub(crate) rows: EntryTable,
}

impl Table {
    fn insert(&mut self, hash: u64, entry: Entry, rehash: impl Fn(&Entry) -> u64) {
        let depth = self.depth;
        let rehash = |entry: &Entry| table_hash(rehash(entry), depth);
        bucket::insert(&mut self.rows, table_hash(hash, depth), entry, rehash);
    }
}

/// Neighbouring tables that one table can replace.
struct MergeableTables {
    /// Their indices in the directory.
    numbers: Range<usize>,
    /// The depth of the table that replaces them.
    depth: u32,
    /// The number of their entries.
    entries: usize,
}

/// Returns whether the table must be split before the next insertion.
pub(crate) fn is_to_be_split(rows: &EntryTable) -> bool {
    // A table with fewer entries than half its capacity is rehashed in place instead.
    rows.capacity() == rows.len()
        && rows.buckets() >= TABLE_BUCKETS_MAX
        && rows.len() >= TABLE_ENTRIES_MAX / 2
}

/// Returns the hash by which a table of this depth chooses buckets: without the `depth` bits that are equal in all its
/// entries. They follow the lowest four bits.
#[inline]
pub(crate) fn table_hash(hash: u64, depth: u32) -> u64 {
    const LOWEST: u64 = BLOCK_BUCKETS as u64 - 1;
    hash & (TAG_MASK | LOWEST) | ((hash & !TAG_MASK) >> depth) & !LOWEST
}

/// The tables of a slot with many keys, sorted by scan position.
///
/// Invariant: the ranges of the tables cover all positions without overlap. There is at least one table.
pub(crate) struct TableDirectory {
    tables: Vec<Table>,
    len: usize,
}

impl TableDirectory {
    /// Makes a directory with a single table.
    pub(crate) fn of(rows: EntryTable) -> TableDirectory {
        let len = rows.len();
        TableDirectory { tables: vec![Table { rows, ..Table::default() }], len }
    }

    /// Makes an empty directory whose tables can take `entries` together without being split.
    pub(crate) fn with_room_for(entries: usize) -> TableDirectory {
        // Leave an eighth free, since entries are not distributed evenly.
        let tables = entries.div_ceil(TABLE_ENTRIES_MAX / 8 * 7).next_power_of_two();
        let depth = tables.ilog2().min(DEPTH_MAX - 4);
        let table =
            |number| Table { start: number * (SCAN_POSITIONS >> depth), depth, ..Table::default() };
        TableDirectory { tables: (0..1 << depth).map(table).collect(), len: 0 }
    }

    /// Returns the number of entries in all tables.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn tables(&self) -> &[Table] {
        &self.tables
    }

    /// Returns the index of the table that holds the scan position `position`.
    pub(crate) fn number(&self, position: u64) -> usize {
        self.tables.partition_point(|table| table.start <= position) - 1
    }

    /// Returns the entry in this bucket, mutably. Its database and key must not change.
    pub(crate) fn get_mut(&mut self, number: usize, bucket: usize) -> Option<&mut Entry> {
        bucket::get_mut(&mut self.tables.get_mut(number)?.rows, bucket)
    }

    pub(crate) fn take(&mut self, number: usize, bucket: usize) -> Option<Entry> {
        let entry = bucket::take(&mut self.tables.get_mut(number)?.rows, bucket)?;
        self.len -= 1;
        Some(entry)
    }

    /// Inserts an entry whose key is in no table. Splits a full table first.
    pub(crate) fn insert(
        &mut self,
        hash: u64,
        entry: Entry,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) {
        let mut number = self.number(position_of(hash));
        if self.tables[number].depth < DEPTH_MAX && is_to_be_split(&self.tables[number].rows) {
            self.split(number, generation, &rehash);
            number = self.number(position_of(hash));
        }
        let table = &mut self.tables[number];
        let was_full = table.rows.capacity() == table.rows.len();
        table.insert(hash, entry, rehash);
        if was_full {
            table.generation = next(generation);
        }
        self.len += 1;
    }

    /// Splits a table so that both halves have entries. If the entries share more leading bits than the table's range
    /// does, as at the start of an export, empty tables are added for the rest of the range.
    fn split(&mut self, number: usize, generation: &mut u32, rehash: impl Fn(&Entry) -> u64) {
        let Table { depth, rows, .. } = &mut self.tables[number];
        let depth = *depth;
        let entries = drain(rows, &rehash);
        let Some(first) = entries.first().map(|(hash, _)| position_of(*hash)) else { return };
        let differing =
            entries.iter().fold(0, |bits, (hash, _)| bits | (position_of(*hash) ^ first));
        let shared = (SCAN_POSITIONS.ilog2() - (2 * differing).max(1).ilog2()).min(DEPTH_MAX - 1);
        let table = |start, depth| Table { start, depth, ..Table::default() };
        let mut tables: Vec<Table> = (depth + 1..=shared)
            .map(|depth| {
                let length = SCAN_POSITIONS >> depth;
                table((first & !(length - 1)) ^ length, depth)
            })
            .collect();
        let half = SCAN_POSITIONS >> (shared + 1);
        let start = first & !(2 * half - 1);
        let is_high = |hash: u64| position_of(hash) & half != 0;
        let high = entries.iter().filter(|(hash, _)| is_high(*hash)).count();
        let mut halves = [
            with_room(table(start, shared + 1), entries.len() - high),
            with_room(table(start + half, shared + 1), high),
        ];
        for (hash, entry) in entries {
            halves[usize::from(is_high(hash))].insert(hash, entry, &rehash);
        }
        tables.extend(halves);
        tables.sort_unstable_by_key(|table| table.start);
        tables.iter_mut().for_each(|table| table.generation = next(generation));
        self.tables.splice(number..=number, tables);
    }

    /// Merges a table with its neighbours if they are almost empty together. Returns whether it did.
    ///
    /// Undoes as many splits as possible at once. Only a removal triggers a merge, so tables that a flush or an expiry
    /// scan left unmerged could stay for ever.
    pub(crate) fn merge(
        &mut self,
        number: usize,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) -> bool {
        let Some(table) = self.tables.get(number) else { return false };
        if table.rows.len() > MERGED_ENTRIES_MAX {
            return false;
        }
        let widest =
            (0..table.depth).rev().map_while(|depth| self.mergeable(table.start, depth)).last();
        let Some(MergeableTables { numbers, depth, entries }) = widest else { return false };
        let start = self.tables[numbers.start].start;
        let table = Table { start, depth, generation: next(generation), ..Table::default() };
        let mut merged = with_room(table, entries);
        for table in &mut self.tables[numbers.clone()] {
            for (hash, entry) in drain(&mut table.rows, &rehash) {
                merged.insert(hash, entry, &rehash);
            }
        }
        self.tables.splice(numbers, [merged]);
        true
    }

    /// Returns the tables whose positions share `depth` leading bits with `position`, if they have few enough entries to
    /// be merged. `depth` must be below that of the table of `position`.
    fn mergeable(&self, position: u64, depth: u32) -> Option<MergeableTables> {
        let length = SCAN_POSITIONS >> depth;
        let start = position & !(length - 1);
        let numbers = self.number(start)..self.number(start + length - 1) + 1;
        let entries = self.tables[numbers.clone()].iter().try_fold(0, |entries, table| {
            Some(entries + table.rows.len()).filter(|entries| *entries <= MERGED_ENTRIES_MAX)
        })?;
        Some(MergeableTables { numbers, depth, entries })
    }

    /// Shrinks a table that is almost empty after deletions. Returns whether it did.
    pub(crate) fn shrink(
        &mut self,
        number: usize,
        generation: &mut u32,
        rehash: impl Fn(&Entry) -> u64,
    ) -> bool {
        let Some(table) = self.tables.get_mut(number) else { return false };
        let depth = table.depth;
        let shrunk =
            bucket::shrink_if_sparse(&mut table.rows, |entry| table_hash(rehash(entry), depth));
        if shrunk {
            table.generation = next(generation);
        }
        shrunk
    }

    /// Removes all tables and returns them.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = EntryTable> {
        self.len = 0;
        self.tables.drain(..).map(|table| table.rows)
    }

    /// Removes and returns the table if it is the only one, so that the slot can use a single table again.
    pub(crate) fn take_last(&mut self) -> Option<EntryTable> {
        let [Table { rows, .. }] = &mut self.tables[..] else { return None };
        self.len = 0;
        Some(std::mem::take(rows))
    }
}

fn next(generation: &mut u32) -> u32 {
    *generation = generation.wrapping_add(1);
    *generation
}

/// Removes all entries, each with its hash, and frees the table.
fn drain(rows: &mut EntryTable, rehash: impl Fn(&Entry) -> u64) -> Vec<(u64, Entry)> {
    let mut rows = std::mem::take(rows);
    let mut entries = Vec::with_capacity(rows.len());
    for index in 0..rows.buckets() {
        prefetch::ahead_of(&rows, index);
        entries.extend(bucket::take(&mut rows, index).map(|entry| (rehash(&entry), entry)));
    }
    entries
}

/// Allocates room for `entries` entries and a quarter more.
fn with_room(mut table: Table, entries: usize) -> Table {
    if entries > 0 {
        let room = (entries / 4 * 5).min(TABLE_ENTRIES_MAX).max(entries);
        table.rows = EntryTable::with_capacity(room);
    }
    table
}

#[cfg(test)]
mod tests;
