//! The undo log of a script or transaction.
//!
//! Before the first write to a key, the log copies its entry if that is small. A large value stays in the slot, and a
//! [`ValuePatch`] keeps the overwritten blocks of a string, or the inverses of the first few edits of a collection. When that
//! does not suffice, the log takes a clone, which shares the value, and the patch stops growing. A flush of the whole slot moves
//! the tables into the log, and nothing needs to be saved after it.
//!
//! An export sends nothing while the log is open, so a rollback resets it too, and the target never sees the undone writes.
//! Nor does a replica: the change record is sealed only afterwards.

use std::collections::BTreeMap;
use std::ops::Range;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry as TableEntry;

use crate::entry::{Entry, EntryHeader, SLOW_TO_FREE_BYTES, Value};
use crate::log::Effect;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::{Db, UnixMillis};
use crate::slot::export::ExportState;
use crate::slot::metadata::SlotMetadata;
use crate::slot::{Entries, WatchToken};
use crate::table::DetachedEntries;
use crate::value::{Collection, take_copied_bytes};

/// The unit in which overwritten parts of a large string are saved.
const BLOCK_BYTES: usize = 256;
/// Memory of one saved block with its share of the map.
const SAVED_BLOCK_BYTES: u64 = BLOCK_BYTES as u64 + 48;
/// After this many edits a collection is cloned, so that the log does not grow with the number of writes.
const INVERSES_MAX: usize = 16;

/// What is needed to reset a slot to the moment of [`Entries::begin_undo`].
#[derive(Default)]
pub(crate) struct UndoLog {
    keys: HashTable<SavedKey>,
    /// The sum of the `bytes` of the keys, and the memory of inverse edits and flushed tables.
    bytes: u64,
    flushed: Option<Box<FlushedTables>>,
    /// The original watchers of each key whose watchers have changed.
    pub(super) watchers: BTreeMap<(Db, Box<[u8]>), Vec<WatchToken>>,
    pub(super) export: Option<Box<ExportState>>,
    /// The length of the open change record.
    record_bytes: usize,
    sequence: u64,
    expired_total: u32,
}

/// The content of a slot just before its first complete flush.
struct FlushedTables {
    tables: DetachedEntries,
    counts: SlotMetadata,
}

/// The state of a key before its first write or load.
struct SavedKey {
    /// Has an empty value unless `value` is [`SavedValue::Cloned`].
    entry: Entry,
    value: SavedValue,
    /// Applied after the value has been restored.
    patch: Option<Box<ValuePatch>>,
    /// Memory that only the log keeps allocated.
    bytes: u64,
    /// False while the value has only been loaded from disk, or the deadline changed.
    is_value_written: bool,
}

/// Where the value of a [`SavedKey`] is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SavedValue {
    /// The key did not exist.
    Missing,
    /// In the saved entry.
    Cloned,
    /// Still in the slot: a large value.
    InSlot,
}

/// What has been overwritten in the entry of a large value.
struct ValuePatch {
    /// The length of a string in bytes.
    length: usize,
    capacity: usize,
    expires_at: Option<UnixMillis>,
    access: AccessStats,
    /// The original content of blocks, by their offsets.
    blocks: BTreeMap<usize, Box<[u8]>>,
    /// The encoded inverses of the edits of a collection, oldest first.
    inverses: Vec<Vec<u8>>,
}

/// What a write is about to do to a key.
#[derive(PartialEq, Eq)]
pub(super) enum WriteKind {
    /// Changes members, or appends to a string.
    Modify,
    /// Sets or clears the deadline of the key.
    Expiry,
    /// Overwrites these bytes of a string.
    Overwrite(Range<usize>),
    Replace,
    Remove,
    /// Replaces a stub with its value.
    Load,
}

impl SavedKey {
    fn new(db: Db, key: &[u8], current: Option<&Entry>) -> SavedKey {
        let key_only = || {
            Entry::new(EntryHeader { db, key, expires_at: None, access: AccessStats::NEVER }, &[])
        };
        let (entry, value, patch) = match current {
            None => (key_only(), SavedValue::Missing, None),
            Some(entry)
                if entry.shared_value().is_some() || matches!(entry.value(), Value::Large(_)) =>
            {
                let patch = ValuePatch {
                    length: entry.string().len(),
                    capacity: entry.shared_value().map_or(0, |string| string.capacity()),
                    expires_at: entry.expires_at(),
                    access: entry.access(),
                    blocks: BTreeMap::new(),
                    inverses: Vec::new(),
                };
                (key_only(), SavedValue::InSlot, Some(Box::new(patch)))
            }
            Some(entry) => (entry.clone(), SavedValue::Cloned, None),
        };
        SavedKey { bytes: entry.allocated_bytes(), entry, value, patch, is_value_written: false }
    }

    /// Saves the blocks of `string` that overlap `range` and are not saved yet.
    fn save_blocks(&mut self, string: &[u8], range: Range<usize>) {
        let (Some(patch), SavedValue::InSlot) = (&mut self.patch, self.value) else { return };
        let first = range.start / BLOCK_BYTES * BLOCK_BYTES;
        for offset in (first..range.end.min(patch.length)).step_by(BLOCK_BYTES) {
            patch.blocks.entry(offset).or_insert_with(|| {
                self.bytes += SAVED_BLOCK_BYTES;
                string[offset..patch.length.min(offset + BLOCK_BYTES)].into()
            });
        }
    }
}

impl Entries<'_> {
    /// Opens the undo log: the writes from now on can be undone. [`commit`](Self::commit) or [`rollback`](Self::rollback) must
    /// follow before anything else uses the entries. Logs do not nest.
    pub fn begin_undo(&mut self) {
        debug_assert!(!self.metadata.has_undo(), "an undo log is open already");
        self.metadata.set_undo(Box::new(UndoLog {
            export: self.metadata.export().cloned().map(Box::new),
            record_bytes: self.open_record_bytes(),
            sequence: self.metadata.sequence,
            expired_total: self.metadata.expired_total,
            ..UndoLog::default()
        }));
    }

    /// Opens the undo log like [`begin_undo`](Self::begin_undo), and collects the effects of the writes for
    /// [`end_trial`](Self::end_trial).
    pub fn begin_trial(&mut self) {
        self.begin_undo();
        self.metadata.set_on_trial(true);
    }

    /// Returns the encoded effects of the writes since [`begin_trial`](Self::begin_trial).
    pub(super) fn trial_effects(&self) -> &[u8] {
        let start = self.metadata.undo().map_or(0, |undo| undo.record_bytes);
        self.output.record.as_ref().map_or(&[], |it| &it.effects[start..])
    }

    /// Rolls back the writes since [`begin_trial`](Self::begin_trial), and returns their encoded effects.
    pub fn end_trial(&mut self, now: UnixMillis) -> Vec<u8> {
        let effects = self.trial_effects().to_vec();
        self.metadata.set_on_trial(false);
        self.rollback(now);
        effects
    }

    /// Returns the memory in bytes that the undo log takes beyond [`used_bytes`](Self::used_bytes), including the removed values
    /// that it keeps and the open change record. The pages that it no longer shares with a large collection are estimated. Takes constant time.
    pub fn undo_bytes(&self) -> u64 {
        let table_bytes = |undo: &UndoLog| undo.keys.capacity() * size_of::<SavedKey>();
        let bytes =
            |undo: &UndoLog| undo.bytes + (table_bytes(undo) + self.open_record_bytes()) as u64;
        self.metadata.undo().map_or(0, bytes)
    }

    /// Returns whether the value of `key`, which was [loaded](Self::load) since [`begin_undo`](Self::begin_undo), has not been written.
    pub fn is_only_loaded(&self, db: Db, key: &[u8]) -> bool {
        let undo = self.metadata.undo().filter(|undo| undo.flushed.is_none());
        let hash = self.hash.of(self.slot, db, key);
        undo.and_then(|undo| undo.keys.find(hash, |saved| saved.entry.is(db, key)))
            .is_some_and(|saved| !saved.is_value_written)
    }

    /// Closes the undo log, if one is open, and keeps the writes. A large log becomes garbage.
    pub fn commit(&mut self) {
        let Some(undo) = self.metadata.take_undo() else { return };
        if undo.bytes >= SLOW_TO_FREE_BYTES as u64 {
            self.discard_all(DetachedEntries::of(
                undo.keys.into_iter().map(|key| key.entry).collect(),
            ));
            if let Some(flushed) = undo.flushed {
                self.discard_all(flushed.tables);
            }
        }
    }

    /// Closes the undo log, if one is open, and resets entries, watchers, counters and the export to the moment of
    /// [`begin_undo`](Self::begin_undo). Drops all collected changes. Keys that have expired meanwhile expire again later. Reads of
    /// a key before its first write still count as accesses.
    pub fn rollback(&mut self, now: UnixMillis) {
        let Some(undo) = self.metadata.take_undo() else { return };
        if let Some(mut flushed) = undo.flushed {
            let written = self.take_all(None);
            self.discard_all(written);
            *self.tables.own = std::mem::take(&mut flushed.tables.rows);
            *self.tables.directory = flushed.tables.directory.take();
            self.table_address.set(&self.tables);
            self.metadata.copy_counts(&flushed.counts);
            // One scan finds the deadlines again.
            self.note_deadline(now, self.metadata.entry_bytes);
        }
        undo.keys.into_iter().for_each(|saved| self.restore(now, saved));
        for ((db, key), watchers) in undo.watchers {
            self.take_watchers(db, &key);
            self.add_watchers(db, &key, watchers);
        }
        if let Some(export) = undo.export {
            self.reset_export(export);
        }
        if let Some(record) = &mut *self.output.record {
            record.effects.truncate(undo.record_bytes);
        }
        self.take_changes();
        self.metadata.sequence = undo.sequence;
        self.metadata.expired_total = undo.expired_total;
    }

    fn restore(&mut self, now: UnixMillis, saved: SavedKey) {
        let db = saved.entry.db();
        let key = saved.entry.key();
        let location = self.locate(db, key);
        let patch = saved.patch.map(|patch| (key.to_vec(), patch));
        match (saved.value, location.bucket) {
            (SavedValue::Cloned, _) => self.set(location, saved.entry),
            (SavedValue::Missing, Some(index)) => self.remove_at(index),
            (SavedValue::Missing, None) | (SavedValue::InSlot, _) => {}
        }
        if let Some((key, patch)) = patch {
            let applied = self.apply_patch(now, db, &key, &patch);
            debug_assert!(applied.is_some(), "a patch does not fit its value");
        }
    }

    fn apply_patch(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        patch: &ValuePatch,
    ) -> Option<()> {
        // The index stays valid, since no inverse edit removes the key.
        let index = self.find(db, key)?;
        let of = self.tables.get(index)?.value().type_of();
        for edit in patch.inverses.iter().rev() {
            self.apply_one(Effect::Edit { db, key, of, edit }, None, now)?;
        }
        let entry = self.tables.get_mut(index)?;
        self.metadata.subtract(entry);
        entry.truncate(patch.length, patch.capacity);
        patch.blocks.iter().for_each(|(offset, block)| entry.write_at(*offset, block));
        entry.set_access(patch.access);
        self.metadata.add(entry);
        self.change_expiry(index, patch.expires_at);
        Some(())
    }

    /// Saves what an edit is about to destroy in `value`, the collection that was taken out of the entry of `key`.
    #[cold]
    pub(super) fn save_edit<T: Collection>(
        &mut self,
        db: Db,
        key: &[u8],
        value: &T,
        edit: T::Edit<'_>,
    ) {
        let Some(undo) = self.metadata.undo_mut().filter(|undo| undo.flushed.is_none()) else {
            return;
        };
        let hash = self.hash.of(self.slot, db, key);
        let Some(saved) = undo.keys.find_mut(hash, |saved| saved.entry.is(db, key)) else { return };
        let (Some(patch), SavedValue::InSlot) = (&mut saved.patch, saved.value) else { return };
        if patch.inverses.len() < INVERSES_MAX
            && let Some(inverse) = value.inverse(edit)
        {
            undo.bytes += inverse.capacity() as u64;
            patch.inverses.push(inverse);
        } else {
            saved.entry = Entry::of_collection(saved.entry.header(), value.clone().into());
            saved.value = SavedValue::Cloned;
        }
    }

    /// Saves what a write to `key` is about to destroy, if an undo log is open or a dump is under way.
    #[inline]
    pub(super) fn save_key(&mut self, db: Db, key: &[u8], write: WriteKind) {
        if self.metadata.has_dump() {
            self.save_for_dump(db, key, None);
        }
        if self.metadata.has_undo() {
            self.save(db, key, None, write);
        }
    }

    /// Saves the entry of `key`, which is in the table unless it has just been `removed`.
    #[cold]
    pub(super) fn save(&mut self, db: Db, key: &[u8], removed: Option<&Entry>, write: WriteKind) {
        let Some(undo) = self.metadata.undo_mut().filter(|undo| undo.flushed.is_none()) else {
            return;
        };
        let hash = self.hash.of(self.slot, db, key);
        let current = removed.or_else(|| self.tables.get(self.tables.find(hash, db, key)?));
        // Asked before the log shares the value itself. A renamed value is counted under its new key.
        let lives_on = current.is_some_and(Entry::is_shared);
        let rehash =
            |saved: &SavedKey| self.hash.of(self.slot, saved.entry.db(), saved.entry.key());
        let saved = match undo.keys.entry(hash, |saved| saved.entry.is(db, key), rehash) {
            TableEntry::Vacant(vacant) => vacant.insert(SavedKey::new(db, key, current)).into_mut(),
            TableEntry::Occupied(saved) => {
                undo.bytes -= saved.get().bytes;
                if write == WriteKind::Remove && saved.get().value == SavedValue::Missing {
                    saved.remove();
                    return;
                }
                saved.into_mut()
            }
        };
        saved.is_value_written |= !matches!(write, WriteKind::Load | WriteKind::Expiry);
        match (write, current) {
            // Starts the count that `count_copied_pages` reads.
            (WriteKind::Modify | WriteKind::Expiry, _) | (_, None) => _ = take_copied_bytes(),
            (WriteKind::Overwrite(range), Some(entry)) => saved.save_blocks(entry.string(), range),
            (WriteKind::Replace | WriteKind::Remove | WriteKind::Load, Some(entry)) => {
                if saved.value == SavedValue::InSlot {
                    (saved.entry, saved.value) = (entry.clone(), SavedValue::Cloned);
                }
                if !lives_on {
                    let blocks = saved.patch.as_ref().map_or(0, |patch| patch.blocks.len() as u64);
                    saved.bytes = saved.entry.allocated_bytes() + blocks * SAVED_BLOCK_BYTES;
                }
            }
        }
        undo.bytes += saved.bytes;
    }

    /// Counts the pages that the latest edits of the collection in this bucket have left to its saved clone alone.
    #[cold]
    pub(super) fn count_copied_pages(&mut self, index: usize) {
        let (Some(undo), Some(entry)) = (self.metadata.undo_mut(), self.tables.get(index)) else {
            return;
        };
        let hash = self.hash.of(self.slot, entry.db(), entry.key());
        let Some(saved) = undo.keys.find_mut(hash, |saved| saved.entry == *entry) else { return };
        let all = saved.entry.allocated_bytes();
        let removed = all.saturating_sub(entry.allocated_bytes());
        let bytes = (saved.bytes + take_copied_bytes()).max(removed).min(all).max(saved.bytes);
        undo.bytes += bytes - saved.bytes;
        saved.bytes = bytes;
    }

    /// Moves all entries into the undo log, unless none is open or it has the tables of an earlier flush.
    pub(super) fn flush_into_undo_log(&mut self) {
        if self.metadata.undo().is_none_or(|undo| undo.flushed.is_some()) {
            return;
        }
        let bytes = self.used_bytes();
        let mut counts = SlotMetadata::default();
        counts.copy_counts(self.metadata);
        let tables = self.tables.take_all(
            std::mem::take(&mut self.metadata.entry_bytes),
            &mut self.metadata.generation,
        );
        if let Some(undo) = self.metadata.undo_mut() {
            undo.bytes += bytes;
            undo.flushed = Some(Box::new(FlushedTables { tables, counts }));
        }
    }
}
