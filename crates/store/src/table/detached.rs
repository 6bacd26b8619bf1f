//! Entries that were removed from a slot and are not freed yet.

use std::fmt;

use crate::entry::Entry;
use crate::primitives::Db;
use crate::table::bucket::{self, EntryTable};
use crate::table::directory::TableDirectory;
use crate::table::prefetch;

/// Entries removed by a flush, an eviction or a migration. Freeing many of them takes long: drop this while no slot is
/// locked.
#[must_use = "drop it when the slot is no longer locked"]
#[derive(Default)]
pub struct DetachedEntries {
    pub(crate) rows: EntryTable,
    pub(crate) directory: Option<Box<TableDirectory>>,
    /// Memory of the entries in `rows` and `directory`.
    pub(crate) bytes_in_tables: u64,
    pub(crate) entries: Vec<Entry>,
    /// The allocation that the slot's metadata had before it was defragmented.
    pub(crate) metadata: Option<Box<dyn Send + Sync>>,
}

/// Memory of large entries that a guard keeps until its slot is unlocked; further ones are freed at once. A script may replace
/// a large value a thousand times.
const GARBAGE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Entries to free when the slot has been unlocked. Boxed, since most guards have none.
#[derive(Default)]
pub(crate) struct Garbage {
    pub(crate) detached: Vec<DetachedEntries>,
    /// Memory of the single entries, in bytes.
    bytes: u64,
}

impl Garbage {
    /// Keeps an entry until the slot is unlocked, or frees it now if that would take too much memory.
    pub(crate) fn add(&mut self, entry: Entry) {
        if self.bytes < GARBAGE_BYTES_MAX {
            self.bytes += entry.allocated_bytes();
            self.detached.push(DetachedEntries::of(vec![entry]));
        }
    }
}

impl DetachedEntries {
    pub(crate) fn of(entries: Vec<Entry>) -> DetachedEntries {
        DetachedEntries {
            rows: EntryTable::new(),
            directory: None,
            bytes_in_tables: 0,
            entries,
            metadata: None,
        }
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        let in_directory = self.directory.as_ref().map_or(0, |directory| directory.len());
        self.rows.len() + in_directory + self.entries.len()
    }

    /// Returns the memory of the entries in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes_in_tables + self.entries.iter().map(Entry::allocated_bytes).sum::<u64>()
    }

    /// Returns the databases and keys of evicted entries.
    pub fn evicted(&self) -> impl Iterator<Item = (Db, &[u8])> + Clone {
        self.entries.iter().map(|entry| (entry.db(), entry.key()))
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Drop for DetachedEntries {
    fn drop(&mut self) {
        free(std::mem::take(&mut self.rows));
        if let Some(directory) = &mut self.directory {
            directory.drain().for_each(free);
        }
    }
}

fn free(mut rows: EntryTable) {
    for index in 0..rows.buckets() {
        prefetch::ahead_of(&rows, index);
        drop(bucket::take(&mut rows, index));
    }
}

impl fmt::Debug for DetachedEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Detached").field("len", &self.len()).finish()
    }
}
