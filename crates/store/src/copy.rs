//! The source's side of moving a slot to another node: the slot's entries as effects, in chunks, while clients still
//! write.
//!
//! The chunks form one stream. At any point of it the target has
//! - every entry before the cursor, as it was when it was sent (see [`walk`](crate::walk) for the order of entries);
//! - the first part of some large values; the part that is not sent yet is their *tail* (see [`tail`](crate::tail));
//! - nothing behind the cursor.
//!
//! A write adds an effect to the log only if it changes something that was already sent. Values of any size are sent in
//! pieces, and the copy never starts over when a table or a value grows.

use crate::entry::Entry;
use crate::ledger::CopyStage;
use crate::log::{Log, Logs, Overrun};
use crate::tail::{CollectionTail, Tail, Tails};
use crate::value::AnyCollection;
use crate::walk::PLACES;
use crate::{ChangeKind, Db, Effect, Entries, UnixMillis, Value};

/// Values longer than this are sent in pieces.
pub(crate) const PIECE_BYTES_MAX: usize = 64 * 1024;

/// Largest piece of a value with a long key. Every piece repeats the key, so pieces are at least as long as the key.
const PIECE_OF_LONG_KEY_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(crate) fn piece_bytes(key: &[u8]) -> usize {
    key.len().clamp(PIECE_BYTES_MAX, PIECE_OF_LONG_KEY_BYTES_MAX)
}

/// Whether a copy has more to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyProgress {
    /// Some entries or changes have not been sent.
    More,
    /// Everything has been sent so far.
    UpToDate,
}

/// The state of the copy of one slot.
#[derive(Default)]
pub(crate) struct Copying {
    /// Scan position of the next entry to send.
    cursor: u64,
    log: Log,
    /// Large values that are sent in part.
    tails: Tails,
    /// The changes in the latest chunk left no room for anything else.
    was_crowded_out: bool,
    /// The log exceeded its limit, so the copy must be given up.
    overrun: bool,
    /// Bytes that writes have added to the log and the tails since [`Entries::take_added_bytes`].
    added_bytes: u64,
}

impl Copying {
    /// Drops the log and the tails, and subtracts their bytes from `logs`.
    pub(crate) fn clear(&mut self, logs: &Logs) {
        self.log.clear(logs);
        self.tails.clear(logs);
    }
}

/// A chunk that is being written: at least one effect, then as many as fit into `bytes_max`.
pub(crate) struct Chunk<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    start: usize,
    bytes_max: usize,
}

impl Chunk<'_> {
    pub(crate) fn room_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.out.len() - self.start)
    }

    pub(crate) fn takes(&self, bytes: usize) -> bool {
        self.out.len() == self.start || bytes <= self.room_bytes()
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
    /// Starts a copy. From now on writes are logged for the target.
    pub fn start_copy(&mut self) {
        self.stop_copy();
        self.ledger.set_copying(Box::default());
        self.ledger.set_stage(CopyStage::UnderWay);
    }

    /// Marks the copy as complete: the target has everything. Nothing may change until [`stop_copy`](Self::stop_copy);
    /// expired entries are hidden but not removed.
    pub fn complete_copy(&mut self) {
        debug_assert!(self.unsent_bytes() == 0, "the learner has not been sent everything");
        self.ledger.set_stage(CopyStage::Complete);
    }

    /// Ends the copy and drops what was not sent.
    pub fn stop_copy(&mut self) {
        if let Some(mut copying) = self.ledger.take_copying() {
            copying.clear(&self.common.logs);
        }
        self.ledger.set_stage(CopyStage::None);
    }

    /// Returns whether a copy is under way or complete.
    pub fn is_copying(&self) -> bool {
        self.ledger.stage() != CopyStage::None
    }

    /// Returns roughly how many bytes must still be sent until the target is up to date.
    pub fn unsent_bytes(&self) -> u64 {
        let Some(copying) = self.ledger.copying() else { return 0 };
        let tails = copying.tails.unsent_bytes(|db, key| self.string_len(db, key));
        let entries = if copying.cursor < PLACES { self.ledger.entry_bytes } else { 0 };
        copying.log.bytes() as u64 + tails + entries
    }

    /// Returns roughly how many bytes writes have added to the copy since the last call. A large value that is set,
    /// renamed or copied counts in full, but the result is never more than the log and the tails hold now.
    pub fn take_added_bytes(&mut self) -> u64 {
        let Some(mut copying) = self.ledger.take_copying() else { return 0 };
        let mut added = std::mem::take(&mut copying.added_bytes);
        if added > 0 {
            let tails = copying.tails.unsent_bytes(|db, key| self.string_len(db, key));
            added = added.min(copying.log.bytes() as u64 + tails);
        }
        self.ledger.set_copying(copying);
        added
    }

    /// Returns the bytes that wait in the logs of this copy.
    pub fn log_bytes(&self) -> usize {
        self.ledger.copying().map_or(0, |copying| copying.log.bytes() + copying.tails.log_bytes())
    }

    /// Appends the next chunk of the copy to `out`: as many effects as fit into `bytes_max`, but at least one if there
    /// are any. The target must apply chunks in the order in which they were written.
    ///
    /// # Errors
    /// [`Overrun`] when the log exceeded its limit or no copy is under way. The copy cannot continue then.
    pub fn copy_chunk(
        &mut self,
        bytes_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<CopyProgress, Overrun> {
        let mut copying = self.ledger.take_copying().ok_or(Overrun)?;
        let progress = match copying.overrun {
            true => Err(Overrun),
            false => {
                let start = out.len();
                Ok(self.write_chunk(&mut copying, &mut Chunk { out, start, bytes_max }))
            }
        };
        self.ledger.set_copying(copying);
        progress
    }

    /// Writes the log first, because tails and entries are sent in their current state.
    fn write_chunk(&self, copying: &mut Copying, chunk: &mut Chunk<'_>) -> CopyProgress {
        while copying.log.bytes() > 0 {
            let bytes_max = if chunk.takes(usize::MAX) { usize::MAX } else { chunk.room_bytes() };
            let Some(block) = copying.log.pop(bytes_max, &self.common.logs) else {
                return CopyProgress::More;
            };
            chunk.out.extend_from_slice(&block);
        }
        if std::mem::take(&mut copying.was_crowded_out) {
            // The limit holds for the rest alone: a slot that changes before every chunk must not hold up its copy.
            chunk.start = chunk.out.len();
        }
        let start = chunk.out.len();
        let progress = self.write_unsent(copying, chunk);
        copying.was_crowded_out = progress == CopyProgress::More && chunk.out.len() == start;
        progress
    }

    /// Writes tails and entries.
    fn write_unsent(&self, copying: &mut Copying, chunk: &mut Chunk<'_>) -> CopyProgress {
        loop {
            if !copying.tails.write(chunk, &self.common.logs, |db, key| self.string_entry(db, key))
            {
                return CopyProgress::More;
            }
            if copying.cursor == PLACES {
                return CopyProgress::UpToDate;
            }
            if !self.write_entries(copying, chunk) {
                return CopyProgress::More;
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
    fn write_entries(&self, copying: &mut Copying, chunk: &mut Chunk<'_>) -> bool {
        // Effects are about as long as the allocations of their entries.
        if copying.cursor == 0 && self.ledger.entry_bytes <= chunk.room_bytes() as u64 {
            let (start, room_bytes) = (chunk.out.len(), chunk.room_bytes());
            self.tables.iter().for_each(|entry| write_entry(entry, chunk.out));
            if chunk.out.len() - start <= room_bytes {
                copying.cursor = PLACES;
                return true;
            }
            chunk.out.truncate(start);
        }
        while copying.cursor < PLACES && copying.tails.is_empty() {
            let mut block = Vec::new();
            let end = self.block(copying.cursor, |place, index, _| block.push((place, index)));
            block.sort_unstable();
            let (mut last, mut effects) = (None, Vec::new());
            for (place, index) in block {
                let Some(entry) = self.tables.get(index) else { continue };
                let tail = Tail::of(entry);
                effects.clear();
                if tail.is_none() {
                    write_entry(entry, &mut effects);
                }
                // The cursor cannot stop between entries with the same scan position.
                if last.replace(place) != Some(place) {
                    copying.cursor = place;
                    if !copying.tails.is_empty() {
                        return true;
                    }
                    if !chunk.takes(effects.len()) {
                        return false;
                    }
                }
                match tail {
                    Some(tail) => {
                        copying.tails.set(entry.db(), entry.key(), tail, &self.common.logs);
                    }
                    None => chunk.out.extend_from_slice(&effects),
                }
            }
            copying.cursor = end;
        }
        true
    }
}

/// Logging of writes for the target of a copy.
impl Entries<'_> {
    /// Records an effect. Must be called before the effect is carried out.
    #[inline]
    pub(crate) fn record(&mut self, effect: Effect<'_>) {
        self.ledger.sequence += 1;
        if self.ledger.is_unobserved() {
            return;
        }
        let is_removal = matches!(effect, Effect::Delete { .. });
        let kind = if is_removal { ChangeKind::Removed } else { ChangeKind::Changed };
        self.note_change(effect.identity(), kind);
        match self.ledger.stage() {
            CopyStage::None => {}
            CopyStage::UnderWay => self.follow(effect),
            CopyStage::Complete => debug_assert!(false, "{effect:?} after the end of the copy"),
        }
    }

    #[cold]
    fn follow(&mut self, effect: Effect<'_>) {
        let Some(mut copying) = self.ledger.take_copying() else { return };
        if !copying.overrun && self.leave(&mut copying, effect).is_err() {
            copying.clear(&self.common.logs);
            copying.overrun = true;
        }
        self.ledger.set_copying(copying);
    }

    fn leave(&self, copying: &mut Copying, effect: Effect<'_>) -> Result<(), Overrun> {
        if !self.is_sent(copying, effect.identity()) {
            return Ok(());
        }
        copying.added_bytes += effect.encoded_bytes() as u64;
        let (Copying { log, tails, .. }, logs) = (copying, &self.common.logs);
        match effect {
            Effect::Put { db, key, value, .. } => {
                tails.remove(db, key, logs);
                if value.len() > PIECE_BYTES_MAX {
                    tails.set(db, key, Tail::String { sent: 0 }, logs);
                    return Ok(());
                }
            }
            Effect::Append { db, key, suffix } => {
                if tails.sent_of_string(db, key).is_some() {
                    // The tail will include the suffix.
                    return Ok(());
                }
                if suffix.len() > PIECE_BYTES_MAX {
                    tails.set(db, key, Tail::String { sent: self.string_len(db, key) }, logs);
                    return Ok(());
                }
            }
            Effect::WriteAt { db, key, offset, part } => {
                let sent = tails.sent_of_string(db, key).unwrap_or(usize::MAX);
                let part = &part[..part.len().min(sent.saturating_sub(offset))];
                let piece_bytes = piece_bytes(key);
                return part.chunks(piece_bytes).enumerate().try_for_each(|(number, part)| {
                    let offset = offset + number * piece_bytes;
                    log.push(Effect::WriteAt { db, key, offset, part }, logs)
                });
            }
            Effect::Delete { db, key } => tails.remove(db, key, logs),
            Effect::Flush { db } => tails.flush(db, logs),
            Effect::Edit { db, key, .. }
            | Effect::Expire { db, key, .. }
            | Effect::Persist { db, key } => {
                if let Some(later) = tails.log_behind(db, key) {
                    return later.push(effect, logs);
                }
            }
            Effect::Reserve { .. } | Effect::Access { .. } => {}
        }
        log.push(effect, logs)
    }

    /// Must be called when a change has removed `key` because its collection has no members left. If only a part of the
    /// members was sent, the rest is dropped and the target deletes that part: a new value of the key may be sent before
    /// the rest would be.
    pub(crate) fn drop_emptied_tail(&mut self, db: Db, key: &[u8]) {
        if self.ledger.copying().is_some_and(|copying| copying.tails.has_collection(db, key)) {
            self.follow(Effect::Delete { db, key });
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
        self.ledger.sequence += 1;
        self.note_change(Some((db, key)), ChangeKind::Changed);
        let Some(mut copying) = self.ledger.take_copying() else { return };
        if !copying.overrun && self.is_sent(&copying, Some((db, key))) {
            copying.added_bytes += members.heap_bytes();
            let tail = Tail::Collection(Box::new(CollectionTail::new(members.clone(), expires_at)));
            copying.tails.set(db, key, tail, &self.common.logs);
        }
        self.ledger.set_copying(copying);
    }

    /// Returns whether a change of this key concerns something that was already sent.
    fn is_sent(&self, copying: &Copying, identity: Option<(Db, &[u8])>) -> bool {
        match (copying.cursor, identity) {
            (0, _) => false,
            (PLACES, _) | (_, None) => true,
            (cursor, Some((db, key))) => self.place(db, key) < cursor,
        }
    }
}

/// Appends the effects that create an entry.
fn write_entry(entry: &Entry, out: &mut Vec<u8>) {
    let (db, key, expires_at) = (entry.db(), entry.key(), entry.expires_at());
    match entry.value() {
        Value::String(value) => Effect::Put { db, key, value, expires_at }.encode(out),
        value => {
            let Some(members) = value.collection() else { return };
            write_members(&members, (db, key), expires_at, out);
        }
    }
    entry.access().effect().encode(out);
}

fn write_members(
    members: &AnyCollection,
    (db, key): (Db, &[u8]),
    expires_at: Option<UnixMillis>,
    out: &mut Vec<u8>,
) {
    let (mut edit, mut position) = (Vec::new(), Some(0));
    while let Some(from) = position {
        edit.clear();
        position = members.copy_from(from, usize::MAX, &mut edit);
        Effect::Edit { db, key, of: members.type_of(), edit: &edit }.encode(out);
    }
    if let Some(at) = expires_at {
        Effect::Expire { db, key, at }.encode(out);
    }
}
