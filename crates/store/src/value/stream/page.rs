//! A page of consecutive stream entries in one byte string.
//!
//! ```text
//! page   = [base id][number of names][name]*[entry]*
//! entry  = [4 * length + flags][ms - base ms][seq xor base seq]?([value]* | [number of fields]([name][value])*)
//! ```
//!
//! All numbers are LEB128; `length` is that of the rest of the entry. An entry with the same `seq` as the base, which is
//! 0 for most, does not store it. The names are those of the first entry ever added to the page; an entry with the same
//! names in the same order stores only values. The base id is at most that of the first entry, so entries can be removed
//! without changing the others.

use std::ops::Range;

use super::id::put_id;
use super::{StreamFields, StreamId};
use crate::primitives::heap::class_bytes;
use crate::primitives::varint::{ByteReader, number_bytes, put_bytes, put_number};
use crate::value::tree::Page;

/// Maximum number of entries in a page, as with Redis's default `stream-node-max-entries`.
pub(super) const LEN_MAX: usize = 100;
/// Maximum number of bytes in a page. A larger entry has its own page.
const BYTES_MAX: usize = 4096;

/// Flag: the entry stores the names of its fields.
const HAS_OWN_NAMES: u64 = 1;
/// Flag: the entry's `seq` differs from that of the base.
const HAS_SEQ: u64 = 2;
const FLAG_BITS: u32 = 2;

/// An entry of a stream.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StreamEntry<'v> {
    /// The id.
    pub id: StreamId,
    /// The fields.
    pub fields: StreamFields<'v>,
}

/// A page in the tree of a stream. It has no bytes if it has no entries.
#[derive(Clone, Default)]
pub(super) struct EntryPage {
    bytes: Vec<u8>,
    len: usize,
}

impl Page for EntryPage {
    /// The base id of a page.
    type Separator = StreamId;

    fn len(&self) -> usize {
        self.len
    }

    fn heap_bytes(&self) -> usize {
        class_bytes(self.bytes.capacity())
    }

    fn separator(_: &Self, page: &Self) -> StreamId {
        page.entries().base
    }

    /// Merges only pages with equal names: other names would be repeated in each entry.
    fn should_merge(&self, next: &Self) -> bool {
        self.len + next.len <= LEN_MAX / 2
            && self.bytes.len() + next.bytes.len() <= BYTES_MAX / 2
            && self.entries().names == next.entries().names
    }

    fn append(&mut self, next: &Self) {
        for entry in next.entries() {
            self.put(entry, &self.layout(entry));
        }
    }

    fn remove(&mut self, range: Range<usize>) {
        let mut entries = self.entries();
        let bytes_before = |entries: &PageEntries<'_>| self.bytes.len() - entries.rest.0.len();
        entries.by_ref().take(range.start).for_each(drop);
        let start = bytes_before(&entries);
        let removed = entries.by_ref().take(range.len()).count();
        let end = bytes_before(&entries);
        self.len -= removed;
        match self.len {
            0 => *self = Self::default(),
            _ => drop(self.bytes.drain(start..end)),
        }
        if self.bytes.len() < self.bytes.capacity() / 2 {
            self.shrink();
        }
    }
}

impl EntryPage {
    /// Makes a page from its bytes and the number of its entries.
    pub(super) fn new(bytes: &[u8], len: usize) -> Self {
        Self { bytes: bytes.to_vec(), len }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn entries(&self) -> PageEntries<'_> {
        PageEntries::new(&self.bytes)
    }

    /// Releases the capacity for more entries.
    pub(super) fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Appends an entry, whose id must be above those in the page. Returns false and changes nothing when the page is
    /// full. An empty page takes any entry.
    pub(super) fn push(&mut self, entry: StreamEntry<'_>) -> bool {
        if self.len == 0 {
            self.bytes.clear();
            put_id(&mut self.bytes, entry.id);
            put_number(&mut self.bytes, entry.fields.len() as u64);
            entry.fields.for_each(|(name, _)| put_bytes(&mut self.bytes, name));
        }
        let layout = self.layout(entry);
        if self.len > 0 && (self.len >= LEN_MAX || self.bytes.len() + layout.length > BYTES_MAX) {
            return false;
        }
        self.put(entry, &layout);
        true
    }

    /// Returns how an entry is encoded in this page.
    fn layout(&self, StreamEntry { id, fields }: StreamEntry<'_>) -> EntryLayout {
        let bytes = |bytes: &[u8]| number_bytes(bytes.len() as u64) + bytes.len();
        let page = self.entries();
        let mut names = page.names;
        let mut has_own_names = page.names_len != fields.len();
        let mut names_bytes = 0;
        let mut values_bytes = 0;
        for (name, value) in fields {
            names_bytes += bytes(name);
            values_bytes += bytes(value);
            has_own_names = has_own_names || names.bytes() != Some(name);
        }
        if has_own_names {
            names_bytes += number_bytes(fields.len() as u64);
        } else {
            names_bytes = 0;
        }
        let ms = id.ms.saturating_sub(page.base.ms);
        let seq = id.seq ^ page.base.seq;
        let seq_bytes = if seq == 0 { 0 } else { number_bytes(seq) };
        let length = number_bytes(ms) + seq_bytes + names_bytes + values_bytes;
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(has_own_names, HAS_OWN_NAMES) | flag(seq != 0, HAS_SEQ);
        EntryLayout { length, flags, ms, seq }
    }

    fn put(&mut self, entry: StreamEntry<'_>, layout: &EntryLayout) {
        let page = &mut self.bytes;
        let has_own_names = layout.flags & HAS_OWN_NAMES != 0;
        put_number(page, ((layout.length as u64) << FLAG_BITS) | layout.flags);
        page.reserve(layout.length);
        put_number(page, layout.ms);
        if layout.flags & HAS_SEQ != 0 {
            put_number(page, layout.seq);
        }
        if has_own_names {
            put_number(page, entry.fields.len() as u64);
        }
        for (name, value) in entry.fields {
            if has_own_names {
                put_bytes(page, name);
            }
            put_bytes(page, value);
        }
        self.len += 1;
    }
}

/// The first numbers in the encoding of an entry.
struct EntryLayout {
    length: usize,
    flags: u64,
    ms: u64,
    seq: u64,
}

/// An iterator over the entries of a page, from some entry on. Ends early at invalid bytes.
#[derive(Clone, Copy)]
pub(super) struct PageEntries<'v> {
    base: StreamId,
    names_len: usize,
    names: ByteReader<'v>,
    /// The entries that are left.
    rest: ByteReader<'v>,
}

impl<'v> PageEntries<'v> {
    /// Makes an iterator over all entries of a page.
    pub(super) fn new(page: &'v [u8]) -> Self {
        Self::open(page).unwrap_or(Self {
            base: StreamId::MIN,
            names_len: 0,
            names: ByteReader(&[]),
            rest: ByteReader(&[]),
        })
    }

    fn open(page: &'v [u8]) -> Option<Self> {
        let mut rest = ByteReader(page);
        let base = rest.id()?;
        let names_len = rest.number()?;
        let names = rest.0;
        for _ in 0..names_len {
            rest.bytes()?;
        }
        let names = ByteReader(&names[..names.len() - rest.0.len()]);
        Some(Self { base, names_len: names_len as usize, names, rest })
    }

    /// Returns the base id: at most the id of the first entry, and above all ids of the page before.
    pub(super) fn base(&self) -> StreamId {
        self.base
    }

    /// Returns whether all entries have been read.
    pub(super) fn is_at_end(&self) -> bool {
        self.rest.0.is_empty()
    }
}

impl<'v> Iterator for PageEntries<'v> {
    type Item = StreamEntry<'v>;

    #[inline]
    fn next(&mut self) -> Option<StreamEntry<'v>> {
        let head = self.rest.number()?;
        let mut entry = ByteReader(self.rest.take(head >> FLAG_BITS)?);
        let ms = self.base.ms.checked_add(entry.number()?)?;
        let seq = if head & HAS_SEQ == 0 { 0 } else { entry.number()? };
        let id = StreamId::new(ms, self.base.seq ^ seq);
        let fields = match head & HAS_OWN_NAMES {
            0 => StreamFields::apart(self.names_len, self.names, entry),
            _ => {
                let len = entry.number()? as usize;
                StreamFields::pairs(len, entry)
            }
        };
        Some(StreamEntry { id, fields })
    }
}
