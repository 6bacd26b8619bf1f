//! The source's side of migrating a slot to another node: the slot's entries as effects, in chunks, while clients still
//! write.
//!
//! The chunks form one stream. At any point of it the target has
//! - every entry before the cursor, as it was when it was sent (see [`scan_position`](crate::table::scan_position) for the order of entries);
//! - the first part of some large values (see [`partial_export`](crate::slot::partial_export));
//! - nothing behind the cursor.
//!
//! A write adds an effect to the log only if it changes something that was already sent. Values of any size are sent in
//! segments, and the export never starts over when a table or a value grows. A compressed value is sent plain and whole.
//! So is a spilled value: the caller reads it after the unlock, and appends it to the chunk in which the cursor has passed its stub.

use std::sync::atomic::Ordering::Relaxed;

use crate::entry::{Entry, Value};
use crate::log::Effect;
use crate::log::backlog::{Backlog, LogOverflow, SlotLogBudget};
use crate::primitives::{Db, Relocation, UnixMillis};
use crate::slot::metadata::ExportStage;
use crate::slot::partial_export::{
    PartialCollection, PartialValue, PartialValues, SEGMENT_BYTES_MAX, segment_bytes,
};
use crate::slot::spill::{SpilledEntries, effect_bytes_of_stub};
use crate::slot::undo::WriteKind;
use crate::slot::{ChangeKind, Entries};
use crate::table::scan_position::SCAN_POSITIONS;
use crate::value::AnyCollection;

/// A chunk of the export of one database ends after this many blocks, which may hold only keys of other databases.
const FILTERED_BLOCKS_MAX: usize = 128;

/// Whether an export has more to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportProgress {
    /// Some entries or changes have not been sent.
    More,
    /// Everything has been sent so far.
    UpToDate,
}

/// The state of the export of one slot.
#[derive(Clone, Default)]
pub(crate) struct ExportState {
    /// Unique in the keyspace.
    id: u64,
    /// The switch whose moving keys are exported, if the export does not cover the whole slot.
    only: Option<Relocation>,
    /// Scan position of the next entry to send.
    cursor: u64,
    log: Backlog,
    /// Large values that are sent in part.
    partials: PartialValues,
    /// The changes in the latest chunk left no room for anything else.
    was_crowded_out: bool,
    /// The log exceeded its limit, so the export must be aborted.
    has_overflowed: bool,
    /// Bytes that writes have added to the log and the partly sent values since [`Entries::take_added_bytes`].
    added_bytes: u64,
}

impl ExportState {
    /// Drops the log and the partly sent values, and subtracts their bytes from `budget`.
    pub(crate) fn clear(&mut self, budget: &SlotLogBudget) {
        self.log.clear(budget);
        self.partials.clear(budget);
    }
}

/// A chunk that is being written: at least one effect, then as many as fit into `bytes_max`.
pub(crate) struct ChunkWriter<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    spilled: &'o mut SpilledEntries,
    /// The [position](Self::position) at which the chunk begins.
    start: usize,
    bytes_max: usize,
}

impl ChunkWriter<'_> {
    /// Returns the length that the output will have with the spilled values, in bytes.
    fn position(&self) -> usize {
        self.out.len() + self.spilled.bytes()
    }

    pub(crate) fn room_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.position() - self.start)
    }

    pub(crate) fn takes(&self, bytes: usize) -> bool {
        self.position() == self.start || bytes <= self.room_bytes()
    }

    /// Appends effects that must be in one chunk. Returns false and appends nothing when they do not fit.
    pub(crate) fn put<'e>(&mut self, effects: impl Iterator<Item = Effect<'e>> + Clone) -> bool {
        let fits = self.takes(effects.clone().map(|effect| effect.encoded_bytes()).sum());
        if fits {
            effects.for_each(|effect| effect.encode(self.out));
        }
        fits
    }
}

impl Entries<'_> {
    /// Starts an export, which replaces one under way. From now on writes are logged for the target.
    pub fn start_export(&mut self) {
        self.stop_export();
        let id = self.shared.ids.fetch_add(1, Relaxed);
        self.metadata.set_export(Box::new(ExportState { id, ..ExportState::default() }));
        self.metadata.set_stage(ExportStage::Running);
    }

    /// Starts an export for a target that has all entries as they are now. It consists of the later writes alone.
    pub fn start_export_of_changes(&mut self) {
        self.start_export();
        if let Some(mut export) = self.metadata.take_export() {
            export.cursor = SCAN_POSITIONS;
            self.metadata.set_export(export);
        }
    }

    /// Starts an export of the moving keys of a switch. Its chunks may also have the flushes of other databases.
    pub fn start_export_of(&mut self, switch: Relocation) {
        self.start_export();
        if let Some(mut export) = self.metadata.take_export() {
            export.only = Some(switch);
            export.cursor = if self.len(switch.from) == 0 { SCAN_POSITIONS } else { 0 };
            self.metadata.set_export(export);
        }
    }

    /// Returns the id of the export under way, by which its reader notices that it was stopped or replaced.
    pub fn export_id(&self) -> Option<u64> {
        self.metadata.export().map(|export| export.id)
    }

    /// Appends the effects that create all entries, at once. Needs no export, and takes time in proportion to
    /// [`plain_bytes`](Self::plain_bytes). Entries with spilled values are added to `spilled` instead.
    pub fn export_all(&self, out: &mut Vec<u8>, spilled: &mut SpilledEntries) {
        for entry in self.tables.iter() {
            if entry.spilled().is_some() { spilled.push(entry) } else { write_entry(entry, out) }
        }
    }

    /// Returns the memory that the entries would take without their tables if no value were spilled or compressed, in bytes.
    pub fn plain_bytes(&self) -> u64 {
        self.metadata.entry_bytes + self.spilled_bytes() + self.saved_bytes()
    }

    /// Marks the export as complete: the target has everything. Nothing may change until [`stop_export`](Self::stop_export);
    /// expired entries are hidden but not removed.
    pub fn complete_export(&mut self) {
        debug_assert!(self.unsent_bytes() == 0, "the target has not been sent everything");
        self.metadata.set_stage(ExportStage::Complete);
    }

    /// Ends the export and drops what was not sent.
    pub fn stop_export(&mut self) {
        if let Some(mut export) = self.metadata.take_export() {
            export.clear(&self.shared.backlogs);
        }
        if let Some(undo) = self.metadata.undo_mut() {
            undo.export = None;
        }
        self.metadata.set_stage(ExportStage::None);
    }

    /// Resets the export to a clone of its state. No chunk may have been written since the clone was made.
    pub(super) fn reset_export(&mut self, earlier: Box<ExportState>) {
        if let Some(mut export) = self.metadata.take_export() {
            export.clear(&self.shared.backlogs);
        }
        self.metadata.set_export(earlier);
        self.shared.backlogs.add(self.log_bytes());
    }

    /// Returns whether an export is sending the string of this entry in segments. The string must stay plain and in memory meanwhile.
    pub(super) fn is_sending_string(&self, entry: &Entry) -> bool {
        self.metadata
            .export()
            .is_some_and(|it| it.partials.sent_of_string(entry.db(), entry.key()).is_some())
    }

    /// Returns whether an export is under way or complete.
    pub fn is_exporting(&self) -> bool {
        self.metadata.stage() != ExportStage::None
    }

    /// Returns roughly how many bytes must still be sent until the target is up to date.
    pub fn unsent_bytes(&self) -> u64 {
        let Some(export) = self.metadata.export() else { return 0 };
        let partials = export.partials.unsent_bytes(|db, key| self.string_len(db, key));
        let entries = if export.cursor < SCAN_POSITIONS { self.plain_bytes() } else { 0 };
        export.log.bytes() as u64 + partials + entries
    }

    /// Returns roughly how many bytes writes have added to the export since the last call. A large value that is set,
    /// renamed or copied counts in full, but the result is never more than the log and the partly sent values hold now.
    pub fn take_added_bytes(&mut self) -> u64 {
        let Some(mut export) = self.metadata.take_export() else { return 0 };
        let mut added = std::mem::take(&mut export.added_bytes);
        if added > 0 {
            let partials = export.partials.unsent_bytes(|db, key| self.string_len(db, key));
            added = added.min(export.log.bytes() as u64 + partials);
        }
        self.metadata.set_export(export);
        added
    }

    /// Returns the bytes that wait in the logs of this export.
    pub fn log_bytes(&self) -> usize {
        self.metadata.export().map_or(0, |export| export.log.bytes() + export.partials.log_bytes())
    }

    /// Appends the next chunk of the export to `out`: as many effects as fit into `bytes_max`, but at least one if there
    /// are any. The target must apply chunks in the order in which they were written. The chunk is complete only
    /// when the caller has [appended](SpilledEntries::append_to) `spilled` to it.
    ///
    /// # Errors
    /// [`LogOverflow`] when the log exceeded its limit or no copy is under way. The export cannot continue then.
    pub fn export_chunk(
        &mut self,
        bytes_max: usize,
        out: &mut Vec<u8>,
        spilled: &mut SpilledEntries,
    ) -> Result<ExportProgress, LogOverflow> {
        debug_assert!(!self.metadata.has_undo(), "uncommitted writes must not be sent");
        let mut export = self.metadata.take_export().ok_or(LogOverflow)?;
        let progress = match export.has_overflowed {
            true => Err(LogOverflow),
            false => {
                let start = out.len() + spilled.bytes();
                Ok(self
                    .write_chunk(&mut export, &mut ChunkWriter { out, spilled, start, bytes_max }))
            }
        };
        self.metadata.set_export(export);
        progress
    }

    /// Writes the log first, because partly sent values and entries are sent in their current state.
    fn write_chunk(&self, export: &mut ExportState, chunk: &mut ChunkWriter<'_>) -> ExportProgress {
        while export.log.bytes() > 0 {
            let bytes_max = if chunk.takes(usize::MAX) { usize::MAX } else { chunk.room_bytes() };
            let Some(block) = export.log.pop(bytes_max, &self.shared.backlogs) else {
                return ExportProgress::More;
            };
            chunk.out.extend_from_slice(&block);
        }
        if std::mem::take(&mut export.was_crowded_out) {
            // The limit holds for the rest alone: a slot that changes before every chunk must not hold up its export.
            chunk.start = chunk.position();
        }
        let start = chunk.position();
        let progress = self.write_unsent(export, chunk);
        export.was_crowded_out = progress == ExportProgress::More && chunk.position() == start;
        progress
    }

    /// Writes partly sent values and entries.
    fn write_unsent(
        &self,
        export: &mut ExportState,
        chunk: &mut ChunkWriter<'_>,
    ) -> ExportProgress {
        loop {
            if !export
                .partials
                .write(chunk, &self.shared.backlogs, |db, key| self.string_entry(db, key))
            {
                return ExportProgress::More;
            }
            if export.cursor == SCAN_POSITIONS {
                return ExportProgress::UpToDate;
            }
            if !self.write_entries(export, chunk) {
                return ExportProgress::More;
            }
        }
    }

    fn string_entry(&self, db: Db, key: &[u8]) -> Option<&Entry> {
        self.tables.get(self.find(db, key)?).filter(|entry| entry.value().as_string().is_some())
    }

    fn string_len(&self, db: Db, key: &[u8]) -> usize {
        self.string_entry(db, key).map_or(0, |entry| entry.string().len())
    }

    /// Writes entries from the cursor up to the next large value. Returns false when the next entry does not fit.
    fn write_entries(&self, export: &mut ExportState, chunk: &mut ChunkWriter<'_>) -> bool {
        // Effects are about as long as the allocations of their entries.
        if export.cursor == 0
            && export
                .only
                .is_none_or(|it| it.changes_mode() && self.len(it.from) == self.total_len())
            && self.spilled_bytes() == 0
            && self.plain_bytes() <= chunk.room_bytes() as u64
        {
            let start = chunk.out.len();
            let room_bytes = chunk.room_bytes();
            self.export_all(chunk.out, chunk.spilled);
            if chunk.out.len() - start <= room_bytes {
                export.cursor = SCAN_POSITIONS;
                return true;
            }
            chunk.out.truncate(start);
        }
        let mut blocks = 0;
        while export.cursor < SCAN_POSITIONS && export.partials.is_empty() {
            blocks += 1;
            if export.only.is_some() && blocks > FILTERED_BLOCKS_MAX {
                return false;
            }
            let mut block = Vec::new();
            let is_wanted = |entry: &Entry, _| {
                export.only.is_none_or(|it| it.takes(entry.db(), entry.key(), self.slot))
            };
            let end = self
                .filtered_block(export.cursor, is_wanted, |at, index, _| block.push((at, index)));
            block.sort_unstable();
            let mut last = None;
            let mut effects = Vec::new();
            for (position, index) in block {
                let Some(entry) = self.tables.get(index) else { continue };
                let partial = PartialValue::of(entry);
                effects.clear();
                if partial.is_none() && entry.spilled().is_none() {
                    write_entry(entry, &mut effects);
                }
                // The cursor cannot stop between entries with the same scan position.
                if last.replace(position) != Some(position) {
                    export.cursor = position;
                    if !export.partials.is_empty() {
                        return true;
                    }
                    if !chunk.takes(effects.len() + effect_bytes_of_stub(entry)) {
                        return false;
                    }
                }
                match partial {
                    Some(partial) => {
                        export.partials.set(
                            entry.db(),
                            entry.key(),
                            partial,
                            &self.shared.backlogs,
                        );
                    }
                    None if entry.spilled().is_some() => chunk.spilled.push(entry),
                    None => chunk.out.extend_from_slice(&effects),
                }
            }
            export.cursor = end;
        }
        true
    }
}

/// Logging of writes for the target of an export.
impl Entries<'_> {
    /// Records an effect. Must be called before the effect is carried out.
    #[inline]
    pub(crate) fn record(&mut self, effect: Effect<'_>) {
        self.metadata.sequence += 1;
        self.stamp(effect.key());
        if !self.metadata.is_unobserved() {
            self.tell_observers(effect);
        }
    }

    #[inline(never)]
    fn tell_observers(&mut self, effect: Effect<'_>) {
        match effect {
            Effect::Put { db, key, .. } => self.save_key(db, key, WriteKind::Replace),
            Effect::WriteAt { db, key, offset, part } => {
                self.save_key(db, key, WriteKind::Overwrite(offset..offset + part.len()));
            }
            Effect::Append { db, key, .. } => self.save_key(db, key, WriteKind::Modify),
            Effect::Expire { db, key, .. } | Effect::Persist { db, key } => {
                self.save_key(db, key, WriteKind::Expiry)
            }
            // These are saved where the value, the entry or the tables are taken out.
            Effect::Edit { .. } | Effect::Delete { .. } | Effect::Flush { .. } => {}
            Effect::Reserve { .. }
            | Effect::Access { .. }
            | Effect::Touch { .. }
            | Effect::Copy { .. }
            | Effect::Open { .. }
            | Effect::Close { .. } => {}
        }
        let is_removal = matches!(effect, Effect::Delete { .. });
        let kind = if is_removal { ChangeKind::Removed } else { ChangeKind::Changed };
        self.note_change(effect.identity(), kind);
        self.add_to_record(effect);
        match self.metadata.stage() {
            ExportStage::None => {}
            ExportStage::Running => self.log_effect(effect),
            ExportStage::Complete => debug_assert!(self.metadata.is_on_trial(), "{effect:?}"),
        }
    }

    /// Adds an effect of another node to the change record and to the export. Must be called before the effect is carried out.
    pub(super) fn record_received(&mut self, effect: Effect<'_>) {
        self.add_to_record(effect);
        if self.metadata.stage() == ExportStage::Running {
            self.log_effect(effect);
        }
    }

    /// Adds the entry that an [`Effect::Copy`] has made to the export, whose target may not have the source yet.
    pub(super) fn export_copied_entry(&mut self, db: Db, key: &[u8]) {
        if self.metadata.stage() != ExportStage::Running {
            return;
        }
        self.log_effect(Effect::Delete { db, key });
        let Some(mut export) = self.metadata.take_export() else { return };
        if let Some(entry) = self.find(db, key).and_then(|index| self.tables.get(index))
            && !export.has_overflowed
            && self.is_sent(&export, Some((db, key)))
        {
            let budget = &self.shared.backlogs;
            match PartialValue::of(entry) {
                Some(partial) => export.partials.set(db, key, partial, budget),
                None => {
                    let mut effects = Vec::new();
                    write_entry(entry, &mut effects);
                    export.has_overflowed = Effect::decode(&effects)
                        .flatten()
                        .filter(|effect| effect.identity().is_some())
                        .any(|effect| export.log.push(effect, budget).is_err());
                }
            }
        }
        self.metadata.set_export(export);
    }

    #[cold]
    fn log_effect(&mut self, effect: Effect<'_>) {
        let Some(mut export) = self.metadata.take_export() else { return };
        if !export.has_overflowed && self.try_log_effect(&mut export, effect).is_err() {
            export.clear(&self.shared.backlogs);
            export.has_overflowed = true;
        }
        self.metadata.set_export(export);
    }

    fn try_log_effect(
        &self,
        export: &mut ExportState,
        effect: Effect<'_>,
    ) -> Result<(), LogOverflow> {
        if !self.is_sent(export, effect.identity()) {
            return Ok(());
        }
        export.added_bytes += effect.encoded_bytes() as u64;
        let ExportState { log, partials, .. } = export;
        let budget = &self.shared.backlogs;
        match effect {
            Effect::Put { db, key, value, .. } => {
                partials.remove(db, key, budget);
                if value.len() > SEGMENT_BYTES_MAX {
                    partials.set(db, key, PartialValue::String { sent: 0 }, budget);
                    return Ok(());
                }
            }
            Effect::Append { db, key, suffix } => {
                if partials.sent_of_string(db, key).is_some() {
                    // The partly sent value will include the suffix.
                    return Ok(());
                }
                if suffix.len() > SEGMENT_BYTES_MAX {
                    partials.set(
                        db,
                        key,
                        PartialValue::String { sent: self.string_len(db, key) },
                        budget,
                    );
                    return Ok(());
                }
            }
            Effect::WriteAt { db, key, offset, part } => {
                let sent = partials.sent_of_string(db, key).unwrap_or(usize::MAX);
                let part = &part[..part.len().min(sent.saturating_sub(offset))];
                let segment_bytes = segment_bytes(key);
                return part.chunks(segment_bytes).enumerate().try_for_each(|(number, part)| {
                    let offset = offset + number * segment_bytes;
                    log.push(Effect::WriteAt { db, key, offset, part }, budget)
                });
            }
            Effect::Delete { db, key } => partials.remove(db, key, budget),
            Effect::Flush { db } => partials.flush(db, budget),
            Effect::Edit { db, key, .. }
            | Effect::Expire { db, key, .. }
            | Effect::Persist { db, key } => {
                if let Some(later) = partials.deferred_log(db, key) {
                    return later.push(effect, budget);
                }
            }
            Effect::Reserve { .. }
            | Effect::Access { .. }
            | Effect::Touch { .. }
            | Effect::Copy { .. }
            | Effect::Open { .. }
            | Effect::Close { .. } => {}
        }
        log.push(effect, budget)
    }

    /// Must be called when a change has removed `key` because its collection has no members left. If only a part of the
    /// members was sent, the rest is dropped and the target deletes that part: a new value of the key may be sent before
    /// the rest would be.
    pub(crate) fn drop_emptied_partial(&mut self, db: Db, key: &[u8]) {
        if self.metadata.export().is_some_and(|export| export.partials.has_collection(db, key)) {
            self.log_effect(Effect::Delete { db, key });
        }
    }

    /// Records that `key` now holds a new collection. The key must not have had a value before.
    pub(crate) fn record_collection(
        &mut self,
        db: Db,
        key: &[u8],
        members: &AnyCollection,
        expires_at: Option<UnixMillis>,
    ) {
        self.metadata.sequence += 1;
        self.stamp(Some(key));
        self.save_key(db, key, WriteKind::Replace);
        self.note_change(Some((db, key)), ChangeKind::Changed);
        if let Some(effects) = self.open_record() {
            write_members(members, db, key, expires_at, effects);
        }
        let Some(mut export) = self.metadata.take_export() else { return };
        if !export.has_overflowed && self.is_sent(&export, Some((db, key))) {
            export.added_bytes += members.heap_bytes();
            let partial = PartialValue::Collection(Box::new(PartialCollection::new(
                members.clone(),
                expires_at,
            )));
            export.partials.set(db, key, partial, &self.shared.backlogs);
        }
        self.metadata.set_export(export);
    }

    /// Returns whether a change of this key concerns something that was already sent.
    fn is_sent(&self, export: &ExportState, identity: Option<(Db, &[u8])>) -> bool {
        match (export.cursor, identity) {
            (0, _) => false,
            (_, Some((db, key))) if export.only.is_some_and(|it| !it.takes(db, key, self.slot)) => {
                false
            }
            (SCAN_POSITIONS, _) | (_, None) => true,
            (cursor, Some((db, key))) => self.position_of(db, key) < cursor,
        }
    }
}

/// Appends the effects that create an entry, which must not be a stub.
pub(super) fn write_entry(entry: &Entry, out: &mut Vec<u8>) {
    debug_assert!(
        entry.spilled().is_none(),
        "the value of a stub must be loaded before it is encoded"
    );
    let db = entry.db();
    let key = entry.key();
    let expires_at = entry.expires_at();
    match entry.value() {
        Value::String(value) => Effect::Put { db, key, value, expires_at }.encode(out),
        Value::Compressed(value) => {
            Effect::Put { db, key, value: &value.decompress(), expires_at }.encode(out)
        }
        value => {
            let Some(members) = value.collection() else { return };
            write_members(&members, db, key, expires_at, out);
        }
    }
    Effect::access(entry.access()).encode(out);
}

fn write_members(
    members: &AnyCollection,
    db: Db,
    key: &[u8],
    expires_at: Option<UnixMillis>,
    out: &mut Vec<u8>,
) {
    let mut edit = Vec::new();
    let mut position = Some(0);
    while let Some(from) = position {
        edit.clear();
        position = members.export_from(from, usize::MAX, &mut edit);
        Effect::Edit { db, key, of: members.type_of(), edit: &edit }.encode(out);
    }
    if let Some(at) = expires_at {
        Effect::Expire { db, key, at }.encode(out);
    }
}
