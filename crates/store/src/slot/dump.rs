//! Dumps the entries of a slot as they were at one moment, in chunks, while clients still write.
//!
//! A cursor goes through the scan positions. Before the first write to a key that the cursor has not reached, the dump clones its
//! entry and sends the clone next. A slot has one dump at a time, which is independent of its export.
//!
//! A backup begins the dumps of the sharded databases in all slots at one moment, and then reads them one after the other. So these dumps
//! are idle only if none of them is read. Writers [wait](DumpUsage::holds_writes) for them instead of making them exceed their limit.
//!
//! A backup has a number, and a lower number means an older backup. A backup replaces the dumps of younger ones, and waits for older ones.
//! So they do not abort each other in turn, in whatever order their requests reach the nodes.
//!
//! ```text
//! chunks = entry...     a chunk ends after any piece
//! entry  = [database u8][deadline u64, 0 for none][key][type u8][piece]...[0]
//! piece  = [length, LEB128][bytes], as is key: a part of a string, or an edit of a collection
//! ```

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use annulet_ring::Slot;

use crate::entry::{Entry, SpilledValue, UnreadableValue, Value};
use crate::log::CorruptEffects;
use crate::primitives::varint::{ByteReader, put_bytes, put_deadline};
use crate::primitives::{Db, DbKind, UnixMillis};
use crate::slot::Entries;
use crate::slot::spill::loaded;
use crate::table::DetachedEntries;
use crate::table::scan_position::SCAN_POSITIONS;
use crate::value::{AnyCollection, Type};

/// A chunk ends when it has this many bytes.
const CHUNK_BYTES_MAX: usize = 128 * 1024;
/// A chunk ends after this many blocks of scan positions, which may hold only keys of the other kind of database.
const CHUNK_BLOCKS_MAX: usize = 128;
/// Entries up to this many bytes are written with their whole block, which has some dozens.
const SMALL_ENTRY_BYTES_MAX: u64 = 4096;
/// The length of the pieces of a large value in bytes.
const PIECE_BYTES: usize = 32 * 1024;
/// A dump that has not been continued for this long is dropped, in milliseconds.
const IDLE_MS_MAX: u64 = 30_000;
/// A dump counts as being read for this many milliseconds after a chunk.
const ACTIVE_MS: u64 = 2000;
/// Younger backups wait for this many milliseconds after a backup has begun or read a dump. Its first transaction may take seconds.
const CLAIM_MS: u64 = 5000;
/// A dump of the sharded databases is urgent when it has kept this many bytes.
const URGENT_BYTES: u64 = 256 * 1024;
/// The memory of a changed key in the set, besides its bytes.
const CHANGED_KEY_BYTES: u64 = 64;

/// Why a dump cannot begin or go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpError {
    /// The dump has to start again: the slot has migrated or was flushed, a group has changed, another dump has begun, the dump was idle for 30 s, or it has
    /// exceeded its memory limit.
    Aborted,
    /// An older backup is being read.
    Busy,
}

/// The state of the dump of one slot.
pub(crate) struct SlotDump {
    kind: DbKind,
    /// The number of its backup.
    backup: u64,
    /// The changes of groups before it began. After another one, the keys that its reader still needs may be in other slots.
    group_changes: u64,
    began_at: UnixMillis,
    /// When its last chunk was read. It is 0 before the first.
    continued_at: UnixMillis,
    /// The token that the next call must give. It changes with each chunk, so a repeated call cannot skip one.
    token: u64,
    /// Scan position of the next entry to send.
    cursor: u64,
    /// The keys from the cursor on that have changed, by scan position. The cursor skips them.
    changed: BTreeSet<(u64, Db, Box<[u8]>)>,
    /// Clones that are sent before the cursor goes on: first those of the cursor's last block, then those of changed keys.
    queue: VecDeque<HeldEntry>,
    /// Where the value of the first clone continues, if it is sent in part.
    sent: Option<u64>,
    memory: DumpMemory,
}

/// The clone of an entry that a dump has yet to send.
struct HeldEntry {
    entry: Entry,
    /// Whether the cursor has queued it, and not a write.
    is_of_block: bool,
    /// Its bytes that count towards the limit.
    counted_bytes: u64,
    /// Whether it is the one entry of the keyspace that may exceed the limit.
    is_exempt: bool,
}

/// The memory of all dumps of a keyspace.
#[derive(Debug, Default)]
pub(crate) struct DumpUsage {
    bytes: AtomicU64,
    /// Whether a dump holds an exempt entry. One huge value alone must not make every dump fail.
    has_exempt: AtomicBool,
    /// Writers wait while `bytes` exceeds this.
    hold_bytes: AtomicU64,
    /// The number of the backup that has last begun a dump of the sharded databases.
    backup: AtomicU64,
    /// When a dump of the sharded databases was last begun or read, in Unix milliseconds. It is 0 after the last chunk of all.
    claimed_at: AtomicU64,
    /// When a dump of the sharded databases was last read, in Unix milliseconds.
    continued_at: AtomicU64,
    /// The slots whose dumps have become [urgent](URGENT_BYTES), and which the reader has not been told of.
    urgent: Mutex<Vec<Slot>>,
}

impl DumpUsage {
    fn note_read(&self, at: UnixMillis) {
        self.claimed_at.store(at.0, Relaxed);
        self.continued_at.store(at.0, Relaxed);
    }

    /// Returns whether a backup is reading the sharded databases, and has to catch up before more old values are kept.
    #[inline]
    pub(crate) fn holds_writes(&self, now: UnixMillis) -> bool {
        self.bytes.load(Relaxed) > self.hold_bytes.load(Relaxed)
            && is_within(ACTIVE_MS, UnixMillis(self.continued_at.load(Relaxed)), now)
    }
}

fn is_within(limit_ms: u64, at: UnixMillis, now: UnixMillis) -> bool {
    at.0 > 0 && now.0.abs_diff(at.0) < limit_ms
}

/// The memory of one dump, as a part of that of all dumps of the keyspace.
struct DumpMemory {
    bytes: u64,
    has_exempt: bool,
    total: Arc<DumpUsage>,
    total_max: u64,
}

impl DumpMemory {
    /// Counts bytes. Returns whether all dumps are still within the limit.
    fn add(&mut self, bytes: u64) -> bool {
        self.bytes += bytes;
        self.total.bytes.fetch_add(bytes, Relaxed) + bytes <= self.total_max
    }

    fn subtract(&mut self, bytes: u64) {
        self.bytes -= bytes;
        self.total.bytes.fetch_sub(bytes, Relaxed);
    }

    /// Raises the bytes that count for a clone to `bytes`, or exempts it if they take more than half of what the limit has left.
    /// Returns false if they exceed the limit.
    fn count(&mut self, held: &mut HeldEntry, bytes: u64) -> bool {
        let added = bytes.saturating_sub(held.counted_bytes);
        if added == 0 || held.is_exempt {
            return true;
        }
        let free = self.total_max.saturating_sub(self.total.bytes.load(Relaxed));
        if added > free / 2 && !self.total.has_exempt.swap(true, Relaxed) {
            (self.has_exempt, held.is_exempt) = (true, true);
            return true;
        }
        held.counted_bytes = bytes;
        self.add(added)
    }

    fn release(&mut self, held: &HeldEntry) {
        self.subtract(held.counted_bytes);
        if held.is_exempt {
            self.has_exempt = false;
            self.total.has_exempt.store(false, Relaxed);
        }
    }
}

impl Drop for DumpMemory {
    fn drop(&mut self) {
        self.subtract(self.bytes);
        if self.has_exempt {
            self.total.has_exempt.store(false, Relaxed);
        }
    }
}

impl SlotDump {
    /// Returns when the dump began or was last read, or when one that began with it was read.
    fn used_at(&self) -> UnixMillis {
        self.began_at.max(match self.kind {
            DbKind::Sharded => UnixMillis(self.memory.total.continued_at.load(Relaxed)),
            DbKind::Unsharded => self.continued_at,
        })
    }

    /// Queues a clone of an entry, of which `bytes` count. Returns false if they exceed the limit.
    fn hold(&mut self, entry: &Entry, is_of_block: bool, bytes: u64) -> bool {
        let mut held =
            HeldEntry { entry: entry.clone(), is_of_block, counted_bytes: 0, is_exempt: false };
        let fits = self.memory.count(&mut held, bytes);
        self.queue.push_back(held);
        fits
    }
}

impl Entries<'_> {
    /// Begins a dump of all databases of one kind for a `backup`, and returns its token, or 0 if the slot is empty. The dump is dropped when
    /// all dumps of the keyspace take more than `bytes_max`.
    ///
    /// # Errors
    /// [`DumpError::Busy`].
    pub fn begin_dump(
        &mut self,
        now: UnixMillis,
        kind: DbKind,
        backup: u64,
        bytes_max: u64,
    ) -> Result<u64, DumpError> {
        let usage = Arc::clone(&self.shared.dump_usage);
        let is_ahead = |other, used_at| other < backup && is_within(CLAIM_MS, used_at, now);
        // In every slot, because a second backup must not leave dumps in the slots that the first has finished.
        let has_backup = kind == DbKind::Sharded
            && is_ahead(usage.backup.load(Relaxed), UnixMillis(usage.claimed_at.load(Relaxed)));
        if has_backup || self.metadata.dump().is_some_and(|it| is_ahead(it.backup, it.used_at())) {
            return Err(DumpError::Busy);
        }
        self.stop_dump();
        if self.is_empty() {
            return Ok(0);
        }
        usage.hold_bytes.store(bytes_max / 2, Relaxed);
        if kind == DbKind::Sharded {
            usage.backup.store(backup, Relaxed);
            usage.claimed_at.store(now.0, Relaxed);
        }
        let token = self.random(now).max(1);
        self.metadata.set_dump(Box::new(SlotDump {
            kind,
            backup,
            group_changes: self.shared.group_changes.load(Relaxed),
            began_at: now,
            continued_at: UnixMillis(0),
            token,
            cursor: 0,
            changed: BTreeSet::new(),
            queue: VecDeque::new(),
            sent: None,
            memory: DumpMemory { bytes: 0, has_exempt: false, total: usage, total_max: bytes_max },
        }));
        Ok(token)
    }

    /// Appends the next chunk of a dump to `out`, for a [`DumpDecoder`]. `token` is the result of the previous call, or of
    /// [`begin_dump`](Self::begin_dump). The result is 0 after the last chunk. A chunk ends before a
    /// [spilled value](Self::spilled_for_dump) that is not pinned, and after an entry that an earlier chunk has begun.
    ///
    /// # Errors
    /// [`DumpError::Aborted`] when `token` is not that of the slot's dump, or the dump exceeds the limit.
    pub fn dump_chunk(
        &mut self,
        now: UnixMillis,
        kind: DbKind,
        token: u64,
        out: &mut Vec<u8>,
    ) -> Result<u64, DumpError> {
        debug_assert!(!self.metadata.has_undo(), "uncommitted writes must not be sent");
        if self.metadata.dump().is_none_or(|it| (it.token, it.kind) != (token, kind)) {
            return Err(DumpError::Aborted);
        }
        let mut dump = self.metadata.take_dump().ok_or(DumpError::Aborted)?;
        if kind == DbKind::Sharded && dump.group_changes != self.shared.group_changes.load(Relaxed)
        {
            return Err(DumpError::Aborted);
        }
        if kind == DbKind::Sharded {
            // Each dump holds a reference, and so does the keyspace. The backup is over on this node if the last dump ends here.
            let is_last = Arc::strong_count(&dump.memory.total) == 2;
            self.shared.dump_usage.note_read(if is_last { UnixMillis(0) } else { now });
        }
        let is_within_entry = dump.sent.is_some();
        let end = out.len() + CHUNK_BYTES_MAX;
        let mut blocks = 0;
        while out.len() < end && blocks < CHUNK_BLOCKS_MAX {
            if let Some(held) = dump.queue.front_mut() {
                if let Some(value) = held.entry.spilled() {
                    let entry = value.try_pin().and_then(|pin| loaded(&held.entry, &pin).ok());
                    let Some(entry) = entry else { break };
                    let bytes = entry.allocated_bytes();
                    held.entry = entry;
                    if !dump.memory.count(held, bytes) {
                        return Err(DumpError::Aborted);
                    }
                }
                if held.entry.is_compressed() {
                    held.entry = held.entry.plain().into_owned();
                }
                dump.sent = write_piece(&held.entry, dump.sent, out);
                if let Some(held) = dump.queue.pop_front_if(|_| dump.sent.is_none()) {
                    dump.memory.release(&held);
                    self.discard(Some(held.entry));
                    if is_within_entry {
                        break;
                    }
                }
            } else if dump.cursor < SCAN_POSITIONS && !self.is_empty() {
                if !self.dump_block(&mut dump, out) {
                    // Its clones share their values with the table, so they are quick to free.
                    return Err(DumpError::Aborted);
                }
                blocks += 1;
            } else {
                return Ok(0);
            }
        }
        let token = self.random(now).max(1);
        (dump.token, dump.continued_at) = (token, now);
        if kind == DbKind::Sharded {
            self.shared.dump_usage.note_read(now);
        }
        self.metadata.set_dump(dump);
        Ok(token)
    }

    /// Takes the slots of the keyspace whose dumps keep many old values, so that they should be read next.
    pub fn take_urgent_dumps(&self) -> Vec<Slot> {
        std::mem::take(
            &mut self.shared.dump_usage.urgent.lock().unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Returns the spilled values that the next chunk of the dump with this token has to send.
    pub fn spilled_for_dump(&self, token: u64) -> Vec<SpilledValue> {
        let dump = self.metadata.dump().filter(|dump| dump.token == token);
        let values =
            dump.into_iter().flat_map(|dump| &dump.queue).filter_map(|held| held.entry.spilled());
        let mut bytes = 0;
        let fits = |value: &&SpilledValue| {
            bytes += value.bytes();
            bytes - value.bytes() < CHUNK_BYTES_MAX as u64
        };
        values.take_while(fits).cloned().collect()
    }

    /// Returns the error, with its key, if the dump with this token cannot go on because its next value is pinned and unreadable.
    pub fn unreadable_in_dump(&self, token: u64) -> Option<UnreadableValue> {
        let stub = &self.metadata.dump().filter(|dump| dump.token == token)?.queue.front()?.entry;
        loaded(stub, &stub.spilled()?.try_pin()?).err()
    }

    /// Writes the small entries of the cursor's block, and queues the large and the spilled ones. Returns false if those exceed the limit.
    fn dump_block(&self, dump: &mut SlotDump, out: &mut Vec<u8>) -> bool {
        let mut fits = true;
        dump.cursor = self.block(dump.cursor, |position, _, entry| {
            if entry.db().kind() != dump.kind
                || entry.is_expired(dump.began_at)
                || self.is_misplaced(entry.db(), entry.key())
                || !dump.changed.is_empty()
                    && dump.changed.contains(&(position, entry.db(), entry.key().into()))
            {
                return;
            }
            if entry.plain_bytes() > SMALL_ENTRY_BYTES_MAX || entry.spilled().is_some() {
                // The clone copies the key or a compressed entry. It shares a large value until the key is written.
                let copied = if entry.is_compressed() {
                    entry.allocated_bytes()
                } else {
                    entry.key().len() as u64
                };
                fits = fits && dump.hold(entry, true, SMALL_ENTRY_BYTES_MAX + copied);
                return;
            }
            let entry = &*entry.plain();
            let mut sent = write_piece(entry, None, out);
            while sent.is_some() {
                sent = write_piece(entry, sent, out);
            }
        });
        while dump.changed.first().is_some_and(|(position, ..)| *position < dump.cursor)
            && let Some((_, _, key)) = dump.changed.pop_first()
        {
            dump.memory.subtract(CHANGED_KEY_BYTES + key.len() as u64);
        }
        fits
    }

    /// Keeps the entry of `key` for the dump, before a write. The entry is in the table unless it has just been `removed`.
    ///
    /// Its whole size counts from now on, since a single edit such as LTRIM can leave the clone as the only owner of all pages.
    #[cold]
    pub(super) fn save_for_dump(&mut self, db: Db, key: &[u8], removed: Option<&Entry>) {
        if self.is_misplaced(db, key) {
            return;
        }
        let position = self.position_of(db, key);
        let index = self.find(db, key);
        let current = removed.or_else(|| self.tables.get(index?));
        let Some(dump) = self.metadata.dump_mut() else { return };
        // A key that has expired is of no use in a backup, and no writer could be slowed down for it.
        if db.kind() != dump.kind || removed.is_some_and(|it| it.is_expired(dump.used_at())) {
            return;
        }
        let was_urgent = dump.memory.bytes >= URGENT_BYTES;
        let fits = if position < dump.cursor {
            let mut block = dump.queue.iter_mut().take_while(|held| held.is_of_block);
            block.find(|held| held.entry.db() == db && held.entry.key() == key).is_none_or(|held| {
                let bytes = held.entry.allocated_bytes();
                dump.memory.count(held, bytes)
            })
        } else if dump.changed.insert((position, db, key.into())) {
            let entry = current.filter(|entry| !entry.is_expired(dump.began_at));
            dump.memory.add(CHANGED_KEY_BYTES + key.len() as u64)
                && entry.is_none_or(|entry| dump.hold(entry, false, entry.allocated_bytes()))
        } else {
            true
        };
        if dump.kind == DbKind::Sharded && !was_urgent && dump.memory.bytes >= URGENT_BYTES {
            let mut urgent =
                dump.memory.total.urgent.lock().unwrap_or_else(PoisonError::into_inner);
            if !urgent.contains(&self.slot) {
                urgent.push(self.slot);
            }
        }
        if !fits {
            self.stop_dump();
        }
    }

    /// Drops the slot's dump if its client has not continued it for 30 s.
    pub(crate) fn stop_idle_dump(&mut self, now: UnixMillis) {
        let idle_ms = |dump: &SlotDump| now.0.abs_diff(dump.used_at().0);
        if self.metadata.dump().is_some_and(|it| idle_ms(it) > IDLE_MS_MAX) {
            self.stop_dump();
        }
    }

    /// Drops the slot's dump, if it has one.
    pub(super) fn stop_dump(&mut self) {
        if let Some(dump) = self.metadata.take_dump() {
            self.discard_all(DetachedEntries::of(
                dump.queue.into_iter().map(|it| it.entry).collect(),
            ));
        }
    }
}

/// Appends the piece of an entry that begins at `from`, or its header and first piece. Returns where the next piece begins.
fn write_piece(entry: &Entry, from: Option<u64>, out: &mut Vec<u8>) -> Option<u64> {
    if from.is_none() {
        out.push(entry.db().code());
        put_deadline(out, entry.expires_at().unwrap_or(UnixMillis(0)));
        put_bytes(out, entry.key());
        out.push(entry.value().type_of() as u8);
    }
    let from = from.unwrap_or(0);
    let mut edit = Vec::new();
    let members = match entry.value() {
        Value::Large(members) => Some(Cow::Borrowed(members)),
        value => value.collection().map(Cow::Owned),
    };
    let (piece, next) = match members {
        Some(members) => {
            let next = members.export_from(from, PIECE_BYTES, &mut edit);
            (&edit[..], next)
        }
        None => {
            let string = entry.string();
            let start = from as usize;
            let end = string.len().min(start + PIECE_BYTES);
            (&string[start..end], (end < string.len()).then_some(end as u64))
        }
    };
    if !piece.is_empty() {
        put_bytes(out, piece);
    }
    if next.is_none() {
        out.push(0);
    }
    next
}

/// An entry of a dump.
pub struct DumpedEntry {
    /// The database of the key.
    pub db: Db,
    /// The key.
    pub key: Vec<u8>,
    /// The deadline, `None` if the key does not expire.
    pub expires_at: Option<UnixMillis>,
    value_type: Type,
    /// A string, or what [`AnyCollection::decode`] reads.
    bytes: Vec<u8>,
    collection: Option<AnyCollection>,
}

impl DumpedEntry {
    /// Returns the value.
    pub fn value(&self) -> Value<'_> {
        self.collection.as_ref().map_or(Value::String(&self.bytes), Value::Large)
    }
}

/// Decodes the chunks of one dump, in their order. Keeps the entry that a chunk has left incomplete.
#[derive(Default)]
pub struct DumpDecoder {
    partial: Option<DumpedEntry>,
}

impl DumpDecoder {
    /// Returns the entries that end in a chunk.
    ///
    /// # Errors
    /// When the bytes are not a chunk, or the last chunk ends within an entry.
    pub fn decode(
        &mut self,
        chunk: &[u8],
        is_last: bool,
    ) -> Result<Vec<DumpedEntry>, CorruptEffects> {
        let mut reader = ByteReader(chunk);
        let mut entries = Vec::new();
        while !reader.is_empty() || is_last && self.partial.is_some() {
            let offset = chunk.len() - reader.0.len();
            self.read_piece(&mut reader, &mut entries).ok_or(CorruptEffects { offset })?;
        }
        Ok(entries)
    }

    /// Returns whether the last chunk has ended within an entry.
    pub fn is_within_entry(&self) -> bool {
        self.partial.is_some()
    }

    fn read_piece(
        &mut self,
        reader: &mut ByteReader<'_>,
        done: &mut Vec<DumpedEntry>,
    ) -> Option<()> {
        let mut entry = match self.partial.take() {
            Some(entry) => entry,
            None => {
                let db = Db::of_code(reader.byte()?)?;
                let expires_at = Some(reader.deadline()?).filter(|deadline| deadline.0 > 0);
                let key = reader.bytes()?.to_vec();
                let value_type = Type::of(reader.byte()?)?;
                let bytes =
                    if value_type == Type::String { Vec::new() } else { vec![value_type as u8] };
                DumpedEntry { db, key, expires_at, value_type, bytes, collection: None }
            }
        };
        match (reader.bytes()?, entry.value_type) {
            ([], value_type) => {
                if value_type != Type::String {
                    let edits = std::mem::take(&mut entry.bytes);
                    entry.collection = Some(AnyCollection::decode(&edits)?);
                }
                done.push(entry);
                return Some(());
            }
            (piece, Type::String) => entry.bytes.extend_from_slice(piece),
            (piece, _) => put_bytes(&mut entry.bytes, piece),
        }
        self.partial = Some(entry);
        Some(())
    }
}

#[cfg(test)]
mod tests;
