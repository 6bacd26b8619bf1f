//! One entry: database, key, value and deadline. Small entries are packed into one allocation.
//!
//! ```text
//! [length u16][meta u8][key length u8][access u32] [deadline u64 when EXPIRES][key length u32 when LONG_KEY][key][value]
//! meta = number of the database in the low four bits, flags above; all integers little-endian
//! ```
//!
//! The value is a string. With the flag MEMBERS it is a type byte and the packed bytes of a small collection. A large
//! entry has the same first eight bytes, followed by a [`LargeEntry`]. So has the stub of a [spilled] value.
//! A [compressed] string also has the flag MEMBERS, and its block tells it from a collection.
//!
//! Invariants: an entry has one owner, and its database and key never change. Other threads may share its large value,
//! which is then copied before it changes.

mod allocation;
mod compressed;
mod entry_ref;
mod spilled;
mod value_store;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::entry::allocation::{BlockView, EntryBlock, EntryTag, LargeEntry, LargeValue};
use crate::entry::compressed::FrameInfo;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::eviction_scorer::EvictionScorer;
use crate::primitives::{DATABASES, Db, UnixMillis};
use crate::value::{AnyCollection, Type};

pub(crate) use compressed::{COMPRESSED_STRING_BYTES_MAX, Dictionary, Encoder};
pub use compressed::{CompressedString, CompressionState, EvictableKeys};
pub use entry_ref::{EntryRef, Value};
pub(crate) use spilled::STUB_BYTES;
pub use spilled::{SPILLED_VALUE_BYTES_MAX, SpillArea, SpilledValue, UnreadableValue, ValuePin};
pub use value_store::{MemoryValueStore, StoredValue, ValueStore};

/// Above this many bytes of key and value, the value has its own allocation, which can grow under APPEND and be shared
/// with replies. Below it, rebuilding the whole entry is cheap.
const PACKED_BYTES_MAX: usize = 4096;

/// From this size on, freeing returns memory to the system, which takes long.
pub(crate) const SLOW_TO_FREE_BYTES: usize = 64 * 1024;

const _: () =
    assert!(DATABASES == 16, "the number of the database takes four bits of the meta byte");
const DB_MASK: u8 = 0x0f;
/// Set for keys of an unsharded database.
const UNSHARDED: u8 = 0x80;
const EXPIRES: u8 = 0x10;
const LONG_KEY: u8 = 0x20;
const MEMBERS: u8 = 0x40;
const DEADLINE_BYTES: usize = size_of::<u64>();
const LONG_KEY_BYTES: usize = size_of::<u32>();

/// One entry. `Eq` and `Hash` compare database and key only. A clone shares a large value.
#[derive(Clone)]
pub(crate) struct Entry(EntryBlock);

impl Entry {
    pub(crate) fn new(header: EntryHeader<'_>, value: &[u8]) -> Entry {
        Entry::joined(header, [value, &[]])
    }

    /// Makes an entry. A value that is too large to be packed is shared, not copied.
    pub(crate) fn from_shared(header: EntryHeader<'_>, value: Arc<Vec<u8>>) -> Entry {
        match header.fits_packed(value.len()) {
            true => Entry::packed(header, 0, [&value, &[]]),
            false => Entry::large(header, LargeValue::String(value)),
        }
    }

    /// Makes an entry that holds a collection.
    pub(crate) fn of_collection(header: EntryHeader<'_>, members: AnyCollection) -> Entry {
        match members.packed() {
            Some(bytes) if header.fits_packed(1 + bytes.len()) => {
                Entry::packed(header, MEMBERS, [&[members.type_of() as u8], bytes])
            }
            _ => Entry::large(header, LargeValue::Collection(members)),
        }
    }

    /// Makes an entry with the value of another one. A large or spilled value is shared, and a compressed value is decompressed.
    pub(crate) fn with_value_of(header: EntryHeader<'_>, source: &Entry) -> Entry {
        match (source.shared_value(), source.value()) {
            (Some(value), _) => Entry::from_shared(header, Arc::clone(value)),
            (None, Value::Spilled(value)) => Entry::stub(header, value.clone()),
            (None, Value::Compressed(value)) => {
                Entry::from_shared(header, Arc::new(value.decompress()))
            }
            (None, value) => match value.collection() {
                Some(members) => Entry::of_collection(header, members),
                None => Entry::new(header, source.string()),
            },
        }
    }

    pub(crate) fn stub(header: EntryHeader<'_>, value: SpilledValue) -> Entry {
        Entry::large(header, LargeValue::Spilled(value))
    }

    /// Makes a string entry whose value is the concatenation of two parts.
    fn joined(header: EntryHeader<'_>, value: [&[u8]; 2]) -> Entry {
        match header.fits_packed(value[0].len() + value[1].len()) {
            true => Entry::packed(header, 0, value),
            false => Entry::large(header, LargeValue::String(Arc::new(value.concat()))),
        }
    }

    fn large(header: EntryHeader<'_>, value: LargeValue) -> Entry {
        let tag = EntryTag { meta: meta_of(header.db), key_length: 0, access: header.access };
        let EntryHeader { key, expires_at, .. } = header;
        Entry(EntryBlock::large(tag, LargeEntry { expires_at, key: key.into(), value }))
    }

    /// Makes a packed entry. `kind` is MEMBERS for a collection, 0 for a string.
    fn packed(header: EntryHeader<'_>, kind: u8, value: [&[u8]; 2]) -> Entry {
        Entry::packed_with(header, kind, value, None)
    }

    #[inline(always)]
    fn packed_with(
        header: EntryHeader<'_>,
        kind: u8,
        value: [&[u8]; 2],
        info: Option<FrameInfo>,
    ) -> Entry {
        let EntryHeader { db, key, expires_at, access } = header;
        let mut tag = EntryTag { meta: meta_of(db) | kind, key_length: 0, access };
        let mut fields = [0; DEADLINE_BYTES + LONG_KEY_BYTES];
        let mut length = 0;
        if let Some(deadline) = expires_at {
            tag.meta |= EXPIRES;
            fields[..DEADLINE_BYTES].copy_from_slice(&deadline.0.to_le_bytes());
            length += DEADLINE_BYTES;
        }
        match u8::try_from(key.len()) {
            Ok(short) => tag.key_length = short,
            Err(_) => {
                tag.meta |= LONG_KEY;
                // A block has at most 64 KiB, so the length fits.
                let long = (key.len() as u32).to_le_bytes();
                fields[length..length + LONG_KEY_BYTES].copy_from_slice(&long);
                length += LONG_KEY_BYTES;
            }
        }
        let parts = [&fields[..length], key, value[0], value[1]];
        Entry(EntryBlock::packed(tag, parts, info))
    }

    /// Returns database, key, deadline and access time.
    pub(crate) fn header(&self) -> EntryHeader<'_> {
        let access = self.0.tag().access;
        EntryHeader { db: self.db(), key: self.key(), expires_at: self.expires_at(), access }
    }

    #[inline]
    pub(crate) fn db(&self) -> Db {
        let meta = self.0.tag().meta;
        let unsharded = if meta & UNSHARDED == 0 { 0 } else { DATABASES };
        Db::of_code((meta & DB_MASK) + unsharded).unwrap_or_default()
    }

    #[inline(always)]
    pub(crate) fn key(&self) -> &[u8] {
        match self.0.view() {
            BlockView::Packed(bytes) => {
                let offsets = FieldOffsets::of(self.0.tag(), bytes);
                &bytes[offsets.key..offsets.value]
            }
            BlockView::Large(large) => &large.key,
        }
    }

    #[inline]
    pub(crate) fn value(&self) -> Value<'_> {
        let tag = self.0.tag();
        match self.0.view() {
            BlockView::Packed(bytes) => {
                match (&bytes[FieldOffsets::of(tag, bytes).value..], tag.meta & MEMBERS) {
                    (string, 0) => Value::String(string),
                    _ if let Some(string) = self.compressed_string() => Value::Compressed(string),
                    ([of, packed @ ..], _) => {
                        Value::Packed(Type::of(*of).unwrap_or(Type::String), packed)
                    }
                    ([], _) => Value::String(&[]),
                }
            }
            BlockView::Large(large) => match &large.value {
                LargeValue::String(string) => Value::String(string),
                LargeValue::Collection(members) => Value::Large(members),
                LargeValue::Spilled(value) => Value::Spilled(value),
            },
        }
    }

    /// Returns the bytes behind the key of a packed entry, an empty slice for a large one.
    fn packed_value(&self) -> &[u8] {
        match self.0.view() {
            BlockView::Packed(bytes) => &bytes[FieldOffsets::of(self.0.tag(), bytes).value..],
            BlockView::Large(_) => &[],
        }
    }

    /// Returns the bytes of a plain string, an empty slice for other types.
    #[inline]
    pub(crate) fn string(&self) -> &[u8] {
        debug_assert!(!self.is_compressed(), "a compressed string is read as a plain one");
        self.value().as_string().unwrap_or_default()
    }

    /// Returns the value of a string that has its own allocation.
    pub(crate) fn shared_value(&self) -> Option<&Arc<Vec<u8>>> {
        match self.0.view() {
            BlockView::Large(LargeEntry { value: LargeValue::String(value), .. }) => Some(value),
            BlockView::Packed(_) | BlockView::Large(_) => None,
        }
    }

    /// Returns the value of a stub.
    #[inline]
    pub(crate) fn spilled(&self) -> Option<&SpilledValue> {
        match self.0.view() {
            BlockView::Large(LargeEntry { value: LargeValue::Spilled(value), .. }) => Some(value),
            BlockView::Packed(_) | BlockView::Large(_) => None,
        }
    }

    /// Returns the memory of the value alone, in bytes.
    pub(crate) fn value_bytes(&self) -> u64 {
        match self.0.view() {
            BlockView::Packed(_) => self.packed_value().len() as u64,
            BlockView::Large(large) => large.value.allocated_bytes() as u64,
        }
    }

    /// Returns the collection of a large entry, mutably.
    pub(crate) fn large_collection_mut(&mut self) -> Option<&mut AnyCollection> {
        match self.0.view_mut() {
            BlockView::Large(LargeEntry { value: LargeValue::Collection(members), .. }) => {
                Some(members)
            }
            BlockView::Packed(_) | BlockView::Large(_) => None,
        }
    }

    /// Returns the address of the entry in memory.
    #[inline]
    pub(crate) fn address(&self) -> *const u8 {
        self.0.address()
    }

    #[inline]
    pub(crate) fn expires_at(&self) -> Option<UnixMillis> {
        match self.0.view() {
            BlockView::Packed(_) if self.0.tag().meta & EXPIRES == 0 => None,
            BlockView::Packed(bytes) => Some(UnixMillis(u64::from_le_bytes(*bytes.first_chunk()?))),
            BlockView::Large(large) => large.expires_at,
        }
    }

    /// Returns whether the deadline is `now` or earlier.
    #[inline]
    pub(crate) fn is_expired(&self, now: UnixMillis) -> bool {
        self.expires_at().is_some_and(|deadline| deadline <= now)
    }

    /// Returns whether the key, or fields of its hash, may have a deadline.
    #[inline]
    pub(crate) fn may_expire(&self) -> bool {
        self.0.tag().meta & (EXPIRES | MEMBERS) != 0 || matches!(self.0.view(), BlockView::Large(_))
    }

    /// Returns whether this is the entry of `key` in `db`.
    #[inline(always)]
    pub(crate) fn is(&self, db: Db, key: &[u8]) -> bool {
        self.db() == db && self.key() == key
    }

    /// Returns whether freeing the entry takes so long that it must wait until the slot is unlocked.
    #[inline]
    pub(crate) fn is_slow_to_free(&self) -> bool {
        match self.0.view() {
            BlockView::Packed(_) => false,
            BlockView::Large(_) => self.0.allocated_bytes() >= SLOW_TO_FREE_BYTES,
        }
    }

    /// Returns the bytes of the entry's allocations.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.0.allocated_bytes() as u64
    }

    /// Returns the memory that the entry would take if its value were neither compressed nor spilled. Eviction rates the entry by this size.
    #[inline]
    pub(crate) fn plain_bytes(&self) -> u64 {
        self.allocated_bytes() + self.saved_bytes() + self.spilled().map_or(0, SpilledValue::bytes)
    }

    /// Returns the whole seconds since the last access.
    pub(crate) fn idle_seconds(&self, now: UnixMillis) -> u32 {
        self.0.tag().access.idle_seconds(now)
    }

    /// Updates the access time. Writes only when the value changes, so that most reads leave the cache line clean.
    #[inline]
    pub(crate) fn touch(&mut self, now: UnixMillis, heat: &EvictionScorer) {
        let tag = self.0.tag();
        let access = heat.accessed(tag.access, || self.plain_bytes(), now);
        if access != { tag.access } {
            self.0.set_tag(EntryTag { access, ..tag });
        }
    }

    /// Returns when and how often the entry was accessed.
    pub(crate) fn access(&self) -> AccessStats {
        self.0.tag().access
    }

    pub(crate) fn set_access(&mut self, access: AccessStats) {
        self.0.set_tag(EntryTag { access, ..self.0.tag() });
    }

    /// Overwrites value and deadline in place. Returns false when the lengths differ.
    #[inline]
    pub(crate) fn overwrite(&mut self, value: &[u8], expires_at: Option<UnixMillis>) -> bool {
        let tag = self.0.tag();
        match self.0.view_mut() {
            BlockView::Packed(bytes) => {
                let offsets = FieldOffsets::of(tag, bytes);
                let fits = bytes.len() - offsets.value == value.len()
                    && offsets.deadline.is_some() == expires_at.is_some()
                    && tag.meta & MEMBERS == 0;
                if fits {
                    bytes[offsets.value..].copy_from_slice(value);
                    offsets.set_deadline(bytes, expires_at);
                }
                fits
            }
            BlockView::Large(large) => {
                if large.expires_at.is_some() != expires_at.is_some() {
                    return false;
                }
                let LargeValue::String(old) = &mut large.value else { return false };
                // A value that is shared with a reply must not change.
                let old = Arc::get_mut(old).filter(|old| old.len() == value.len());
                let Some(old) = old else { return false };
                old.copy_from_slice(value);
                large.expires_at = expires_at;
                true
            }
        }
    }

    /// Overwrites a part of a string from `offset` on.
    ///
    /// # Panics
    /// When the string is shorter than `offset + part.len()`.
    pub(crate) fn write_at(&mut self, offset: usize, part: &[u8]) {
        assert!(!self.is_compressed(), "a compressed string is changed as a plain one");
        let tag = self.0.tag();
        let value = match self.0.view_mut() {
            BlockView::Packed(bytes) => {
                let offsets = FieldOffsets::of(tag, bytes);
                &mut bytes[offsets.value..]
            }
            BlockView::Large(large) => match &mut large.value {
                // A value that is shared with a reply is copied first.
                LargeValue::String(value) => Arc::make_mut(value),
                LargeValue::Collection(_) | LargeValue::Spilled(_) => return,
            },
        };
        value[offset..offset + part.len()].copy_from_slice(part);
    }

    /// Appends `suffix` to a string in amortised constant time per byte.
    pub(crate) fn append(&mut self, suffix: &[u8]) {
        if let BlockView::Large(large) = self.0.view_mut() {
            let LargeValue::String(value) = &mut large.value else { return };
            match Arc::get_mut(value) {
                Some(value) => value.extend_from_slice(suffix),
                // A value that is shared with a reply must not change.
                None => *value = Arc::new([value, suffix].concat()),
            }
            return;
        }
        *self = Entry::joined(self.header(), [self.string(), suffix]);
    }

    /// Shortens a string that has its own allocation, and frees the memory beyond `capacity` bytes.
    pub(crate) fn truncate(&mut self, length: usize, capacity: usize) {
        if let BlockView::Large(LargeEntry { value: LargeValue::String(value), .. }) =
            self.0.view_mut()
            && value.len() > length
        {
            let value = Arc::make_mut(value);
            value.truncate(length);
            value.shrink_to(capacity);
        }
    }

    /// Returns whether a reply or a clone shares the whole value, so that dropping the entry does not free it.
    pub(crate) fn is_shared(&self) -> bool {
        let BlockView::Large(large) = self.0.view() else { return false };
        match &large.value {
            LargeValue::String(value) => Arc::strong_count(value) > 1,
            LargeValue::Collection(members) => members.is_shared(),
            LargeValue::Spilled(_) => false,
        }
    }

    /// Reserves memory for a string of `length` bytes, if it has its own allocation and is not shared.
    pub(crate) fn reserve(&mut self, length: usize) {
        if let BlockView::Large(LargeEntry { value: LargeValue::String(value), .. }) =
            self.0.view_mut()
            && let Some(value) = Arc::get_mut(value)
        {
            // An optimisation only: a failure is ignored, and the value grows step by step.
            let _ = value.try_reserve_exact(length.saturating_sub(value.len()));
        }
    }

    /// Sets the deadline, or removes it.
    pub(crate) fn set_expiry(&mut self, expires_at: Option<UnixMillis>) {
        let tag = self.0.tag();
        match self.0.view_mut() {
            BlockView::Large(large) => return large.expires_at = expires_at,
            BlockView::Packed(bytes) => {
                let offsets = FieldOffsets::of(tag, bytes);
                if offsets.deadline.is_some() == expires_at.is_some() {
                    return offsets.set_deadline(bytes, expires_at);
                }
            }
        }
        if let Some(entry) = self.reallocated(expires_at) {
            *self = entry;
        }
    }

    /// Returns a copy of a packed entry in a new allocation, with this deadline. `None` for a large entry.
    pub(crate) fn reallocated(&self, expires_at: Option<UnixMillis>) -> Option<Entry> {
        let BlockView::Packed(_) = self.0.view() else { return None };
        let value = self.packed_value();
        let header = EntryHeader { expires_at, ..self.header() };
        if let Some(string) = self.compressed_string() {
            let entry = Entry::compressed(header, value, string.length(), string.dictionary());
            // The block may have no room left for a deadline.
            return Some(entry.unwrap_or_else(|| Entry::with_value_of(header, self)));
        }
        Some(Entry::packed(header, self.0.tag().meta & MEMBERS, [value, &[]]))
    }
}

/// Returns the bits of the meta byte that name the database.
#[inline]
const fn meta_of(db: Db) -> u8 {
    if db.is_unsharded() { db.number() | UNSHARDED } else { db.number() }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.is(other.db(), other.key())
    }
}

impl Eq for Entry {}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u8(self.db().code());
        state.write(self.key());
    }
}

/// All parts of an entry except its value.
#[derive(Clone, Copy)]
pub(crate) struct EntryHeader<'e> {
    pub(crate) db: Db,
    pub(crate) key: &'e [u8],
    pub(crate) expires_at: Option<UnixMillis>,
    pub(crate) access: AccessStats,
}

impl EntryHeader<'_> {
    /// Returns the bytes that a packed entry holds before its value.
    fn packed_length(&self) -> usize {
        let long_key = if u8::try_from(self.key.len()).is_ok() { 0 } else { LONG_KEY_BYTES };
        self.expires_at.map_or(0, |_| DEADLINE_BYTES) + long_key + self.key.len()
    }

    fn fits_packed(&self, value_length: usize) -> bool {
        self.key.len() + value_length <= PACKED_BYTES_MAX
    }
}

/// Offsets of the fields of a packed entry.
struct FieldOffsets {
    deadline: Option<usize>,
    key: usize,
    value: usize,
}

impl FieldOffsets {
    #[inline]
    fn of(tag: EntryTag, bytes: &[u8]) -> FieldOffsets {
        let mut at = 0;
        let deadline = (tag.meta & EXPIRES != 0).then_some(at);
        if deadline.is_some() {
            at += DEADLINE_BYTES;
        }
        let mut key_length = usize::from(tag.key_length);
        if tag.meta & LONG_KEY != 0 {
            let [a, b, c, d] = [bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]];
            key_length = u32::from_le_bytes([a, b, c, d]) as usize;
            at += LONG_KEY_BYTES;
        }
        FieldOffsets { deadline, key: at, value: at + key_length }
    }

    /// Overwrites the deadline. The entry must have one exactly when `deadline` is `Some`.
    fn set_deadline(&self, bytes: &mut [u8], deadline: Option<UnixMillis>) {
        if let (Some(at), Some(deadline)) = (self.deadline, deadline) {
            bytes[at..at + DEADLINE_BYTES].copy_from_slice(&deadline.0.to_le_bytes());
        }
    }
}
