//! Large values that have been sent to the target of an export in part.
//!
//! A string is sent in segments from its entry while it changes; writes to the part already sent are logged. A collection
//! is sent from a clone, which shares its pages until the collection changes; later changes follow after the last
//! segment.

use std::collections::BTreeMap;
use std::collections::btree_map::OccupiedEntry;
use std::iter;

use crate::entry::{Entry, Value};
use crate::log::Effect;
use crate::log::backlog::{Backlog, SlotLogBudget};
use crate::primitives::access_stats::AccessStats;
use crate::primitives::{Db, UnixMillis};
use crate::slot::export::ChunkWriter;
use crate::value::AnyCollection;

/// Minimum free room in a chunk for starting a segment, unless the chunk is empty.
const ROOM_BYTES_MIN: usize = 4 * 1024;

/// Values longer than this are sent in segments.
pub(crate) const SEGMENT_BYTES_MAX: usize = 64 * 1024;

/// Largest segment of a value with a long key. Every segment repeats the key, so segments are at least as long as the key.
const SEGMENT_OF_LONG_KEY_BYTES_MAX: usize = 64 * 1024 * 1024;

pub(crate) fn segment_bytes(key: &[u8]) -> usize {
    key.len().clamp(SEGMENT_BYTES_MAX, SEGMENT_OF_LONG_KEY_BYTES_MAX)
}

/// The progress of sending one large value.
#[derive(Clone)]
pub(crate) enum PartialValue {
    /// The first `sent` bytes of a string were sent.
    String { sent: usize },
    /// A part of the members was sent.
    Collection(Box<PartialCollection>),
}

/// The progress of sending a collection.
#[derive(Clone)]
pub(crate) struct PartialCollection {
    clone: AnyCollection,
    expires_at: Option<UnixMillis>,
    /// The access statistics of the key; `None` if it was written during the export.
    access: Option<AccessStats>,
    /// The position of the next segment; `None` when all members have been sent.
    position: Option<u64>,
    sent_bytes: u64,
    /// Changes made since the clone was taken.
    later: Backlog,
}

impl PartialValue {
    /// Returns the progress of an entry that is too large to be sent whole. None of it has been sent.
    pub(crate) fn of(entry: &Entry) -> Option<PartialValue> {
        match entry.value() {
            Value::String(value) => {
                (value.len() > SEGMENT_BYTES_MAX).then_some(PartialValue::String { sent: 0 })
            }
            Value::Packed(..) | Value::Spilled(_) | Value::Compressed(_) => None,
            Value::Large(members) => (members.heap_bytes() > SEGMENT_BYTES_MAX as u64)
                .then(|| PartialCollection::new(members.clone(), entry.expires_at()))
                .map(|partial| PartialCollection { access: Some(entry.access()), ..partial })
                .map(|partial| PartialValue::Collection(Box::new(partial))),
        }
    }
}

impl PartialCollection {
    pub(crate) fn new(clone: AnyCollection, expires_at: Option<UnixMillis>) -> PartialCollection {
        PartialCollection {
            clone,
            expires_at,
            access: None,
            position: Some(0),
            sent_bytes: 0,
            later: Backlog::default(),
        }
    }

    /// Writes the next segment of a large value. Returns false when it does not fit.
    fn write(
        &mut self,
        db: Db,
        key: &[u8],
        chunk: &mut ChunkWriter<'_>,
        budget: &SlotLogBudget,
    ) -> bool {
        while let Some(from) = self.position {
            if !chunk.takes(ROOM_BYTES_MIN + key.len()) {
                return false;
            }
            let room = chunk.room_bytes().saturating_sub(key.len());
            let mut edit = Vec::new();
            let next = self.clone.export_from(from, room.clamp(1, SEGMENT_BYTES_MAX), &mut edit);
            let put = Effect::Edit { db, key, of: self.clone.type_of(), edit: &edit };
            let expires_at = self.expires_at.filter(|_| next.is_none());
            let expire = expires_at.map(|at| Effect::Expire { db, key, at });
            if !chunk.put(iter::once(put).chain(expire).chain(self.access.map(Effect::access))) {
                return false;
            }
            self.sent_bytes += edit.len() as u64;
            self.position = next;
        }
        while self.later.bytes() > 0 {
            let bytes_max = if chunk.takes(usize::MAX) { usize::MAX } else { chunk.room_bytes() };
            let Some(block) = self.later.pop(bytes_max, budget) else { return false };
            chunk.out.extend_from_slice(&block);
        }
        true
    }
}

/// The partly sent values of a slot, by database and key.
#[derive(Clone, Default)]
pub(crate) struct PartialValues(BTreeMap<Box<[u8]>, PartialValue>);

impl PartialValues {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn set(
        &mut self,
        db: Db,
        key: &[u8],
        partial: PartialValue,
        budget: &SlotLogBudget,
    ) {
        forget(self.0.insert(name(db, key), partial), budget);
    }

    pub(crate) fn remove(&mut self, db: Db, key: &[u8], budget: &SlotLogBudget) {
        // Checked first, since building the map key allocates and partly sent values are rare.
        if !self.0.is_empty() {
            forget(self.0.remove(&name(db, key)), budget);
        }
    }

    /// Drops the partly sent values of one database, or of all.
    pub(crate) fn flush(&mut self, db: Option<Db>, budget: &SlotLogBudget) {
        let is_selected =
            |name: &[u8]| db.is_none_or(|db| of_name(name).is_some_and(|(other, _)| other == db));
        for (_, partial) in self.0.extract_if(.., |name, _| is_selected(name)) {
            forget(Some(partial), budget);
        }
    }

    pub(crate) fn clear(&mut self, budget: &SlotLogBudget) {
        self.flush(None, budget);
    }

    /// Returns how many bytes of a string have been sent, `None` if it is not being sent in segments.
    pub(crate) fn sent_of_string(&self, db: Db, key: &[u8]) -> Option<usize> {
        match self.get(db, key)? {
            PartialValue::String { sent } => Some(*sent),
            PartialValue::Collection(_) => None,
        }
    }

    fn get(&self, db: Db, key: &[u8]) -> Option<&PartialValue> {
        if self.0.is_empty() { None } else { self.0.get(&name(db, key)) }
    }

    /// Returns whether a collection of this key is being sent in segments.
    pub(crate) fn has_collection(&self, db: Db, key: &[u8]) -> bool {
        matches!(self.get(db, key), Some(PartialValue::Collection(_)))
    }

    /// Returns the log of later changes, if the key's collection is being sent in segments.
    pub(crate) fn deferred_log(&mut self, db: Db, key: &[u8]) -> Option<&mut Backlog> {
        if self.0.is_empty() {
            return None;
        }
        match self.0.get_mut(&name(db, key))? {
            PartialValue::String { .. } => None,
            PartialValue::Collection(partial) => Some(&mut partial.later),
        }
    }

    /// Returns the bytes of all logs of later changes.
    pub(crate) fn log_bytes(&self) -> usize {
        let log_bytes = |partial: &PartialValue| match partial {
            PartialValue::String { .. } => 0,
            PartialValue::Collection(partial) => partial.later.bytes(),
        };
        self.0.values().map(log_bytes).sum()
    }

    /// Returns roughly how many bytes must still be sent. `string_len` returns the length of a string.
    pub(crate) fn unsent_bytes(&self, string_len: impl Fn(Db, &[u8]) -> usize) -> u64 {
        let unsent = |(name, partial): (&[u8], &PartialValue)| match partial {
            PartialValue::String { sent } => {
                let length = of_name(name).map_or(0, |(db, key)| string_len(db, key));
                length.saturating_sub(*sent) as u64
            }
            PartialValue::Collection(partial) => {
                let members = partial.clone.heap_bytes().saturating_sub(partial.sent_bytes);
                partial.later.bytes() as u64 + partial.position.map_or(0, |_| members.max(1))
            }
        };
        self.0.iter().map(|(name, partial)| unsent((&name[..], partial))).sum()
    }

    /// Writes the next segments. `string` returns the entry of a string. Returns false when a segment does not fit.
    pub(crate) fn write<'e>(
        &mut self,
        chunk: &mut ChunkWriter<'_>,
        budget: &SlotLogBudget,
        string: impl Fn(Db, &[u8]) -> Option<&'e Entry>,
    ) -> bool {
        while let Some(mut partial) = self.0.first_entry() {
            let name = partial.key().clone();
            let Some((db, key)) = of_name(&name) else { return true };
            let is_through = match partial.get_mut() {
                PartialValue::Collection(members) => members.write(db, key, chunk, budget),
                PartialValue::String { sent } => match string(db, key) {
                    Some(entry) => write_string(entry, sent, chunk),
                    None => {
                        debug_assert!(false, "a partly sent value does not exist");
                        true
                    }
                },
            };
            if !is_through {
                return false;
            }
            OccupiedEntry::remove(partial);
        }
        true
    }
}

/// Writes the rest of a string after its first `sent` bytes. Returns false when the next segment does not fit.
fn write_string(entry: &Entry, sent: &mut usize, chunk: &mut ChunkWriter<'_>) -> bool {
    let db = entry.db();
    let key = entry.key();
    let value = entry.string();
    while *sent < value.len() {
        let rest = &value[*sent..];
        let segment = &rest[..rest.len().min(segment_bytes(key))];
        let effect = match *sent {
            0 => Effect::Put { db, key, value: segment, expires_at: entry.expires_at() },
            _ => Effect::Append { db, key, suffix: segment },
        };
        let is_first_of_many = *sent == 0 && segment.len() < rest.len();
        let reserve = is_first_of_many.then_some(Effect::Reserve { db, key, length: rest.len() });
        if !chunk.put(iter::once(effect).chain(reserve).chain([Effect::access(entry.access())])) {
            return false;
        }
        *sent += segment.len();
    }
    true
}

/// Subtracts the bytes of a dropped partly sent value from `budget`.
fn forget(partial: Option<PartialValue>, budget: &SlotLogBudget) {
    if let Some(PartialValue::Collection(mut partial)) = partial {
        partial.later.clear(budget);
    }
}

/// Returns the map key of a value: its database code, then its key.
fn name(db: Db, key: &[u8]) -> Box<[u8]> {
    [&[db.code()], key].concat().into()
}

fn of_name(name: &[u8]) -> Option<(Db, &[u8])> {
    let (&db, key) = name.split_first()?;
    Some((Db::of_code(db)?, key))
}
