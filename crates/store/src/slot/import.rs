//! Applies the effects that another node sends, on a migration target or a replica.

use std::sync::atomic::Ordering::Relaxed;

use crate::entry::UnreadableValue;
use crate::entry::{Entry, EntryHeader};
use crate::log::LedgerRecord;
use crate::log::{CorruptEffects, Effect};
use crate::primitives::access_stats::AccessStats;
use crate::primitives::{Db, UnixMillis};
use crate::slot::ChangeKind;
use crate::slot::Entries;
use crate::slot::undo::WriteKind;
use crate::value::{Collection, TypeVisitor};

/// Maximum length of a string. No more memory than this is reserved for one.
const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;

impl Entries<'_> {
    /// Applies effects of another node, or from the disk. Returns their number. Deadlines stay as they are, and nothing expires:
    /// `now` is only the time of the access. The change record of a persistent slot and an export get the effects, and watchers do not
    /// notice them. Waits for the disk if a
    /// [spilled value that it needs](Self::spilled_for_effects) is not pinned.
    ///
    /// # Errors
    /// When the bytes are not valid effects, a key belongs to another slot, or a change does not fit the existing
    /// value or that cannot be read. The effects before the error have been applied, so the caller must abort the import and call
    /// [`detach`](Self::detach).
    pub fn apply(&mut self, effects: &[u8], now: UnixMillis) -> Result<usize, CorruptEffects> {
        // A dump that began while this node was the owner would miss these changes.
        self.stop_dump();
        self.apply_counted(effects, now)
    }

    /// Applies effects, and counts their memory if they belong to the [copy of a database](super::database_copy).
    pub(super) fn apply_counted(
        &mut self,
        effects: &[u8],
        now: UnixMillis,
    ) -> Result<usize, CorruptEffects> {
        let bytes_before = self.is_copy(effects).then(|| self.used_bytes());
        let applied = self.apply_all(effects, now);
        if let Some(before) = bytes_before {
            self.shared.copy_bytes.fetch_add(self.used_bytes() as i64 - before as i64, Relaxed);
        }
        // A log that contains an effect which does not fit could not be loaded.
        applied.inspect_err(|_| drop(self.output.record.take()))
    }

    fn apply_all(&mut self, effects: &[u8], now: UnixMillis) -> Result<usize, CorruptEffects> {
        let mut decode = Effect::decode(effects);
        let mut applied = 0;
        let mut previous = None;
        loop {
            let offset = decode.offset();
            let Some(effect) = decode.next().transpose()? else { return Ok(applied) };
            if effect.identity().is_some_and(|(db, key)| !db.may_place(key, self.slot)) {
                return Err(CorruptEffects { offset });
            }
            self.load_input(effect).map_err(|_| CorruptEffects { offset })?;
            if self.metadata.is_unobserved() {
                self.apply_one(effect, previous, now)
            } else {
                self.apply_observed(effect, previous, now)
            }
            .ok_or(CorruptEffects { offset })?;
            previous = Some(effect);
            applied += 1;
        }
    }

    /// Makes the value that an effect needs a plain one in memory, if it is spilled or compressed.
    pub(super) fn load_input(&mut self, effect: Effect<'_>) -> Result<(), UnreadableValue> {
        match effect.input() {
            Some((db, key))
                if (self.spilled_bytes() > 0 || self.shared.compression.values() > 0)
                    && db.may_place(key, self.slot) =>
            {
                self.load(db, key)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Applies an effect as a write of this node, which all observers of the slot notice. Returns `None` when it does not fit the existing
    /// value.
    pub(super) fn apply_as_write(&mut self, effect: Effect<'_>, now: UnixMillis) -> Option<()> {
        match effect {
            Effect::Edit { .. } => return self.apply_edit(effect, now, EditMode::Write),
            Effect::Copy { db, key, .. } => {
                self.metadata.sequence += 1;
                self.stamp(Some(key));
                self.save_key(db, key, WriteKind::Replace);
                self.note_change(Some((db, key)), ChangeKind::Changed);
                return self.apply_observed(effect, None, now);
            }
            // The key has expired after the trial, under a shared lock.
            Effect::Delete { db, key } if self.find(db, key).is_none() => return Some(()),
            Effect::Touch { .. } => self.record_received(effect),
            _ => self.record(effect),
        }
        self.apply_one(effect, None, now)
    }

    /// Applies an [`Effect::Edit`]. Returns `None` when it does not fit the existing value.
    fn apply_edit(&mut self, effect: Effect<'_>, now: UnixMillis, mode: EditMode) -> Option<()> {
        let Effect::Edit { db, key, of, edit } = effect else { return None };
        of.with(EditApplier { entries: self, db, key, edit, now, mode })?
    }

    /// Continues numbering writes after the source's latest one.
    pub fn set_sequence(&mut self, sequence: u64) {
        self.metadata.sequence = sequence;
    }

    /// Applies an effect like [`apply_one`](Self::apply_one), and records it.
    fn apply_observed(
        &mut self,
        effect: Effect<'_>,
        previous: Option<Effect<'_>>,
        now: UnixMillis,
    ) -> Option<()> {
        match effect {
            Effect::Edit { .. } => return self.apply_edit(effect, now, EditMode::Received),
            Effect::Copy { db, key, .. } => {
                self.add_to_record(effect);
                self.apply_one(effect, previous, now)?;
                self.export_copied_entry(db, key);
                return Some(());
            }
            // The effect that an `Access` refers to is the last one in the record too.
            Effect::Reserve { .. } | Effect::Access { .. } => self.add_to_record(effect),
            Effect::Open { .. } | Effect::Close { .. } => self.add_to_record(effect),
            Effect::Put { .. }
            | Effect::Expire { .. }
            | Effect::Touch { .. }
            | Effect::Append { .. }
            | Effect::WriteAt { .. }
            | Effect::Delete { .. }
            | Effect::Persist { .. }
            | Effect::Flush { .. } => self.record_received(effect),
        }
        self.apply_one(effect, previous, now)
    }

    /// Applies the effect that follows `previous`. Returns `None` when it does not fit the existing value.
    pub(super) fn apply_one(
        &mut self,
        effect: Effect<'_>,
        previous: Option<Effect<'_>>,
        now: UnixMillis,
    ) -> Option<()> {
        match effect {
            Effect::Put { db, key, value, expires_at } => {
                self.store(now, db, key, value, expires_at);
            }
            Effect::Append { db, key, suffix } => {
                self.string_or_nothing(db, key)?;
                self.extend(now, db, key, suffix);
            }
            Effect::WriteAt { db, key, offset, part } => {
                let index =
                    self.find(db, key).filter(|&at| self.contains_range(at, offset, part))?;
                self.change_part(index, offset, part);
            }
            Effect::Reserve { db, key, length } => {
                let index = self.string_or_nothing(db, key)??;
                self.reserve_string(index, length.min(VALUE_BYTES_MAX));
            }
            Effect::Delete { db, key } => {
                if let Some(index) = self.find(db, key) {
                    self.remove_at(index);
                }
            }
            Effect::Expire { db, key, at } => {
                if let Some(index) = self.find(db, key) {
                    self.change_expiry(index, Some(at));
                }
            }
            Effect::Persist { db, key } => {
                if let Some(index) = self.find(db, key) {
                    self.change_expiry(index, None);
                }
            }
            Effect::Edit { .. } => self.apply_edit(effect, now, EditMode::Unrecorded)?,
            Effect::Copy { db, key, source_db, source } => {
                source_db.may_place(source, self.slot).then_some(())?;
                let source = self.tables.get(self.find(source_db, source)?)?;
                let header = EntryHeader { db, key, ..source.header() };
                let entry = Entry::with_value_of(header, source);
                self.set(self.locate(db, key), entry);
            }
            Effect::Access { statistics } => {
                let (db, key) = previous?.identity()?;
                self.set_access(db, key, AccessStats::from_bits(statistics));
            }
            Effect::Touch { db, key, statistics } => {
                self.set_access(db, key, AccessStats::from_bits(statistics));
            }
            Effect::Flush { db } => {
                let all = self.take_all(db);
                self.discard_all(all);
            }
            Effect::Open { record } => self.insert_record(LedgerRecord::decode(record)?),
            Effect::Close { id: Some(id) } => drop(self.remove_record(id)),
            Effect::Close { id: None } => self.clear_ledger(),
        }
        Some(())
    }

    /// Returns the bucket index of a string, `Some(None)` for a missing key, and `None` when the key holds another
    /// type.
    fn string_or_nothing(&self, db: Db, key: &[u8]) -> Option<Option<usize>> {
        let index = self.find(db, key);
        let entry = index.and_then(|index| self.tables.get(index));
        entry.is_none_or(|entry| entry.value().as_string().is_some()).then_some(index)
    }
}

/// Applies an edit of a collection that another node has made.
struct EditApplier<'a, 'b> {
    entries: &'a mut Entries<'b>,
    db: Db,
    key: &'a [u8],
    edit: &'a [u8],
    now: UnixMillis,
    mode: EditMode,
}

/// Which observers of a slot get an edit.
enum EditMode {
    Unrecorded,
    /// The change record and an export.
    Received,
    /// All observers.
    Write,
}

impl TypeVisitor for EditApplier<'_, '_> {
    /// `None` when the edit is invalid or the key holds another type.
    type Result = Option<()>;

    fn run<T: Collection>(self) -> Option<()> {
        let EditApplier { entries, db, key, edit, now, mode } = self;
        let edit = T::decode(edit)?;
        let mut editor = entries.edit_ignoring_expiry::<T>(now, db, key).ok()?;
        match mode {
            EditMode::Unrecorded => _ = editor.apply_unrecorded(edit),
            EditMode::Received => editor.apply_received(edit),
            EditMode::Write => _ = editor.apply(edit),
        }
        Some(())
    }
}
