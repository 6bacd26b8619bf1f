//! Counters and rarely used state of one slot.

use crate::Db;
use crate::copy::Copying;
use crate::db::ALL_DATABASES;
use crate::entry::Entry;
use crate::expiry::Scan;
use crate::watch::{KeyChange, Watched};

/// The counters of one slot, and its copy if one is under way.
///
/// The order of the fields matters: reads need only the first eight bytes, which share a cache line with the companion.
#[derive(Default)]
#[repr(C)]
pub(crate) struct Ledger {
    /// Changes whenever entries may have changed their buckets, which invalidates remembered bucket indices.
    pub(crate) generation: u32,
    stage: CopyStage,
    /// Whether transactions watch keys of this slot.
    is_watched: bool,
    /// The sequence number of the latest write. Continues when the slot moves to another node.
    pub(crate) sequence: u64,
    /// Bytes of the allocations of all entries.
    pub(crate) entry_bytes: u64,
    /// The counts of database 0, which is usually the only one.
    first: Count,
    /// Number of keys that have expired since the process started.
    pub(crate) expired_total: u64,
    rare: Option<Box<Rare>>,
}

const _: () = assert!(size_of::<Ledger>() == 8 + 5 * 8, "with the companion, two cache lines");

/// Whether writes must be logged for the target of a copy.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CopyStage {
    /// The slot is not copied.
    #[default]
    None,
    /// A copy is under way: writes are logged.
    UnderWay,
    /// The target has everything: nothing may change.
    Complete,
}

/// State that only few slots have at a time.
#[derive(Default)]
struct Rare {
    /// The current scan for expired entries.
    scan: Option<Box<Scan>>,
    /// The copy under way. Taken out while it is changed.
    copying: Option<Box<Copying>>,
    /// Changes of keys, while they are collected.
    changed: Option<Vec<KeyChange>>,
    /// The watchers of keys.
    watched: Option<Watched>,
    /// The counts of the other databases.
    others: [Count; ALL_DATABASES as usize - 1],
    unsharded: UnshardedBytes,
}

/// The memory of the unsharded database that lies in a slot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct UnshardedBytes {
    /// Bytes of the allocations of its entries.
    entries: u64,
    /// Bytes of entries and tables that are included in the keyspace's total for unsharded databases.
    counted: u64,
}

/// The number of keys of one database in one slot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) keys: u32,
    pub(crate) expires: u32,
}

impl Ledger {
    pub(crate) fn count(&self, db: Db) -> Count {
        match (db.index().checked_sub(1), &self.rare) {
            (None, _) => self.first,
            (Some(_), None) => Count::default(),
            (Some(other), Some(rare)) => rare.others[other],
        }
    }

    /// Counts an entry that was added.
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.add_bytes(entry.db(), entry.allocated_bytes());
        let expires = u32::from(entry.expires_at().is_some());
        let count = self.count_mut(entry.db());
        count.keys += 1;
        count.expires += expires;
    }

    /// Subtracts an entry that is removed or about to change.
    pub(crate) fn subtract(&mut self, entry: &Entry) {
        self.subtract_bytes(entry.db(), entry.allocated_bytes());
        let expires = u32::from(entry.expires_at().is_some());
        let count = self.count_mut(entry.db());
        count.keys -= 1;
        count.expires -= expires;
    }

    /// Counts bytes by which the entries of `db` have grown.
    #[inline]
    pub(crate) fn add_bytes(&mut self, db: Db, bytes: u64) {
        self.entry_bytes += bytes;
        if db.is_unsharded() {
            self.rare.get_or_insert_default().unsharded.entries += bytes;
        }
    }

    /// Subtracts bytes by which the entries of `db` have shrunk.
    #[inline]
    pub(crate) fn subtract_bytes(&mut self, db: Db, bytes: u64) {
        self.entry_bytes -= bytes;
        if db.is_unsharded() {
            self.rare.get_or_insert_default().unsharded.entries -= bytes;
        }
    }

    /// Returns by how many bytes the slot's unsharded database has changed since the last call. The slot's tables, which take
    /// `table_bytes`, count for that database while it has most of the slot's memory.
    #[inline]
    pub(crate) fn take_unsharded_change(&mut self, table_bytes: u64) -> i64 {
        let Some(rare) = &mut self.rare else { return 0 };
        let UnshardedBytes { entries, counted } = rare.unsharded;
        let bytes = entries + if entries > self.entry_bytes / 2 { table_bytes } else { 0 };
        rare.unsharded.counted = bytes;
        bytes as i64 - counted as i64
    }

    /// Resets the counters after all entries were removed.
    pub(crate) fn clear(&mut self) {
        self.entry_bytes = 0;
        self.first = Count::default();
        if let Some(rare) = &mut self.rare {
            rare.scan = None;
            rare.others = Default::default();
            rare.unsharded.entries = 0;
        }
        self.drop_rare_if_unused();
    }

    /// Returns whether writes must be logged. Reads only the first cache line.
    #[inline]
    pub(crate) fn stage(&self) -> CopyStage {
        self.stage
    }

    /// Returns the state of the copy under way.
    pub(crate) fn copying(&self) -> Option<&Copying> {
        self.rare.as_ref()?.copying.as_deref()
    }

    /// Takes out the state of the copy, to be set again after a change.
    pub(crate) fn take_copying(&mut self) -> Option<Box<Copying>> {
        self.rare.as_mut()?.copying.take()
    }

    pub(crate) fn set_copying(&mut self, copying: Box<Copying>) {
        self.rare.get_or_insert_default().copying = Some(copying);
    }

    /// Sets the stage of the copy.
    pub(crate) fn set_stage(&mut self, stage: CopyStage) {
        self.stage = stage;
        if let (CopyStage::None, Some(rare)) = (stage, &mut self.rare) {
            rare.copying = None;
            self.drop_rare_if_unused();
        }
    }

    /// Returns whether changes need not be recorded: the slot is neither copied nor watched.
    #[inline]
    pub(crate) fn is_unobserved(&self) -> bool {
        self.stage == CopyStage::None && !self.is_watched
    }

    /// Returns the watchers of keys, if there are any.
    pub(crate) fn watched_mut(&mut self) -> Option<&mut Watched> {
        self.rare.as_mut()?.watched.as_mut()
    }

    pub(crate) fn set_watched(&mut self, watched: Option<Watched>) {
        if watched.is_some() || self.rare.is_some() {
            self.rare.get_or_insert_default().watched = watched;
        }
        self.note_watchers();
    }

    /// Returns the changes of keys, while they are collected.
    pub(crate) fn changed_mut(&mut self) -> Option<&mut Vec<KeyChange>> {
        self.rare.as_mut()?.changed.as_mut()
    }

    pub(crate) fn set_changed(&mut self, changed: Option<Vec<KeyChange>>) {
        if changed.is_some() || self.rare.is_some() {
            self.rare.get_or_insert_default().changed = changed;
        }
        self.note_watchers();
    }

    fn note_watchers(&mut self) {
        let has_watchers = |rare: &Rare| rare.watched.is_some() || rare.changed.is_some();
        self.is_watched = self.rare.as_deref().is_some_and(has_watchers);
        self.drop_rare_if_unused();
    }

    /// Returns the current scan for expired entries.
    pub(crate) fn scan_mut(&mut self) -> Option<&mut Scan> {
        self.rare.as_mut()?.scan.as_deref_mut()
    }

    /// Takes out the current scan for expired entries, to be set again when it has continued.
    pub(crate) fn take_scan(&mut self) -> Option<Box<Scan>> {
        self.rare.as_mut()?.scan.take()
    }

    pub(crate) fn set_scan(&mut self, scan: Option<Box<Scan>>) {
        match scan {
            Some(scan) => self.rare.get_or_insert_default().scan = Some(scan),
            None => {
                if let Some(rare) = &mut self.rare {
                    rare.scan = None;
                }
                self.drop_rare_if_unused();
            }
        }
    }

    fn drop_rare_if_unused(&mut self) {
        let none = [Count::default(); ALL_DATABASES as usize - 1];
        let is_unused = |rare: &Rare| {
            if rare.unsharded != UnshardedBytes::default() {
                return false;
            }
            let is_idle = rare.scan.is_none() && rare.copying.is_none();
            is_idle && rare.watched.is_none() && rare.changed.is_none() && rare.others == none
        };
        if self.stage == CopyStage::None && self.rare.as_deref().is_some_and(is_unused) {
            self.rare = None;
        }
    }

    fn count_mut(&mut self, db: Db) -> &mut Count {
        match db.index().checked_sub(1) {
            None => &mut self.first,
            Some(other) => &mut self.rare.get_or_insert_default().others[other],
        }
    }
}
