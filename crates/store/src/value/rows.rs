//! Packed rows: the members of a set, or the fields of a hash with their values.
//!
//! ```text
//! row    = [tag u8][key length][value length]?[deadline u64]?[key][value]?
//! tag    = 7 bits of the key's hash; the lowest bit is set if there is a deadline
//! length = [0..=223] | [224 + length / 256][length % 256] | [255]: the bytes have their own allocation
//! ```
//!
//! A row of a set has only a key (`VALUES` is false). Keys and values with their own allocations are in a separate
//! list, in the order of the rows.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::primitives::UnixMillis;

/// A key or a value that has its own allocation.
pub(super) type ExternalBytes = Arc<[u8]>;

/// Maximum length of a key or value that is stored in the rows, in bytes.
pub(super) const INLINE_BYTES_MAX: usize = 7 * 1024;

const SHORT_LENGTH_MAX: usize = 223;
const LONG_LENGTH: u8 = 224;
const OWN_LENGTH: u8 = 255;
const HAS_DEADLINE: u8 = 1;
const DEADLINE_BYTES: usize = size_of::<u64>();

/// One member of a set (without a value), or one field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row<'v> {
    pub(super) key: &'v [u8],
    pub(super) value: &'v [u8],
    pub(super) deadline: Option<UnixMillis>,
}

impl Row<'_> {
    /// Returns whether the row's deadline is not after `now`.
    pub(super) fn is_due(&self, now: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

/// Returns the tag for a hash. It uses the highest bits, since tables select pages by the lowest ones.
#[inline]
fn tag(hash: u64) -> u8 {
    (hash >> 56) as u8 & !HAS_DEADLINE
}

/// The length of a key or value, and whether it has its own allocation.
#[derive(Clone, Copy)]
enum StoredLength {
    Inline(usize),
    Own,
}

impl StoredLength {
    #[inline]
    fn read(bytes: &[u8], at: &mut usize) -> StoredLength {
        let first = bytes[*at];
        *at += 1;
        if usize::from(first) <= SHORT_LENGTH_MAX {
            return StoredLength::Inline(first.into());
        }
        if first == OWN_LENGTH {
            return StoredLength::Own;
        }
        let low = bytes[*at];
        *at += 1;
        StoredLength::Inline((usize::from(first - LONG_LENGTH) << 8) | usize::from(low))
    }

    #[inline]
    fn inline(self) -> usize {
        match self {
            StoredLength::Inline(length) => length,
            StoredLength::Own => 0,
        }
    }

    #[inline]
    fn is_own(self) -> bool {
        matches!(self, StoredLength::Own)
    }
}

/// The decoded start of a row, which gives the offsets of its parts.
#[derive(Clone, Copy)]
struct RowHeader {
    tag: u8,
    key: StoredLength,
    value: StoredLength,
    /// Offset of the key. The deadline is in front of it.
    body: usize,
}

impl RowHeader {
    #[inline(always)]
    fn read<const VALUES: bool>(bytes: &[u8], start: usize) -> RowHeader {
        let tag = bytes[start];
        let mut at = start + 1;
        let key = StoredLength::read(bytes, &mut at);
        let value =
            if VALUES { StoredLength::read(bytes, &mut at) } else { StoredLength::Inline(0) };
        if tag & HAS_DEADLINE != 0 {
            at += DEADLINE_BYTES;
        }
        RowHeader { tag, key, value, body: at }
    }

    #[inline]
    fn end(&self) -> usize {
        self.body + self.key.inline() + self.value.inline()
    }

    #[inline]
    fn own(&self) -> usize {
        usize::from(self.key.is_own()) + usize::from(self.value.is_own())
    }

    #[inline]
    fn deadline(&self, bytes: &[u8]) -> Option<UnixMillis> {
        if self.tag & HAS_DEADLINE == 0 {
            return None;
        }
        let deadline = bytes[..self.body].last_chunk()?;
        Some(UnixMillis(u64::from_le_bytes(*deadline)))
    }
}

/// A view of packed rows, and an iterator over them.
#[derive(Clone, Copy)]
pub(super) struct Rows<'v, const VALUES: bool> {
    bytes: &'v [u8],
    own: &'v [ExternalBytes],
}

/// A row and its offset.
#[derive(Clone)]
pub(super) struct FoundRow<'v> {
    pub(super) row: Row<'v>,
    head: RowHeader,
    bytes: Range<usize>,
    own: Range<usize>,
}

impl<'v, const VALUES: bool> Rows<'v, VALUES> {
    #[inline]
    pub(super) fn new(bytes: &'v [u8], own: &'v [ExternalBytes]) -> Self {
        Self { bytes, own }
    }

    #[inline]
    fn row(self, head: &RowHeader, own: usize) -> Row<'v> {
        let middle = head.body + head.key.inline();
        let value_own = own + usize::from(head.key.is_own());
        let key = match head.key {
            StoredLength::Inline(_) => &self.bytes[head.body..middle],
            StoredLength::Own => &*self.own[own],
        };
        let value = match head.value {
            StoredLength::Inline(length) => &self.bytes[middle..middle + length],
            StoredLength::Own => &*self.own[value_own],
        };
        Row { key, value, deadline: head.deadline(self.bytes) }
    }

    /// Returns the next row with its bytes and its own allocations.
    #[inline]
    pub(super) fn next_packed(&mut self) -> Option<(Row<'v>, &'v [u8], &'v [ExternalBytes])> {
        if self.bytes.is_empty() {
            return None;
        }
        let head = RowHeader::read::<VALUES>(self.bytes, 0);
        let row = self.row(&head, 0);
        let (bytes, own);
        (bytes, self.bytes) = self.bytes.split_at(head.end());
        (own, self.own) = self.own.split_at(head.own());
        Some((row, bytes, own))
    }

    /// Returns the bytes of all rows and their own allocations.
    pub(super) fn parts(self) -> (&'v [u8], &'v [ExternalBytes]) {
        (self.bytes, self.own)
    }

    /// Returns the row of `key`, whose hash is `hash`.
    #[inline]
    pub(super) fn find(self, hash: u64, key: &[u8]) -> Option<FoundRow<'v>> {
        let tag = tag(hash);
        let mut start = 0;
        let mut own = 0;
        while start < self.bytes.len() {
            // Most rows are short, have no deadline and another tag.
            while let Some(&[other, key, value]) = self.bytes.get(start..start + 3) {
                let key = usize::from(key);
                let value = if VALUES { usize::from(value) } else { 0 };
                if other == tag || other & HAS_DEADLINE != 0 || key | value > SHORT_LENGTH_MAX {
                    break;
                }
                start += 2 + usize::from(VALUES) + key + value;
            }
            if start >= self.bytes.len() {
                break;
            }
            let head = RowHeader::read::<VALUES>(self.bytes, start);
            let end = head.end();
            if head.tag & !HAS_DEADLINE == tag {
                let row = self.row(&head, own);
                if row.key == key {
                    return Some(FoundRow {
                        row,
                        head,
                        bytes: start..end,
                        own: own..own + head.own(),
                    });
                }
            }
            start = end;
            own += head.own();
        }
        None
    }
}

impl<'v, const VALUES: bool> Iterator for Rows<'v, VALUES> {
    type Item = Row<'v>;

    #[inline]
    fn next(&mut self) -> Option<Row<'v>> {
        self.next_packed().map(|(row, _, _)| row)
    }
}

/// A change of packed rows: replaces a range of bytes, and a range of the separate allocations.
pub(super) struct Splice {
    pub(super) at: Range<usize>,
    pub(super) bytes: SmallVec<u8, 128>,
    pub(super) own_at: Range<usize>,
    pub(super) own: Vec<ExternalBytes>,
}

impl Splice {
    /// Returns the change that appends a row.
    pub(super) fn append<const VALUES: bool>(
        rows: Rows<'_, VALUES>,
        hash: u64,
        row: Row<'_>,
        inline_bytes_max: usize,
    ) -> Splice {
        let end = rows.bytes.len();
        let own_end = rows.own.len();
        Self::write::<VALUES>(end..end, own_end..own_end, hash, row, inline_bytes_max)
    }

    /// Returns the change that replaces a row.
    pub(super) fn replace<const VALUES: bool>(
        found: &FoundRow<'_>,
        hash: u64,
        row: Row<'_>,
        inline_bytes_max: usize,
    ) -> Splice {
        let at = found.bytes.clone();
        let own_at = found.own.clone();
        Self::write::<VALUES>(at, own_at, hash, row, inline_bytes_max)
    }

    /// Returns the change that removes a row.
    pub(super) fn remove(found: &FoundRow<'_>) -> Splice {
        let at = found.bytes.clone();
        let own_at = found.own.clone();
        Splice { at, bytes: SmallVec::new(), own_at, own: Vec::new() }
    }

    /// Returns the change that sets or removes the deadline of a row. Its key and value stay.
    pub(super) fn set_deadline<const VALUES: bool>(
        rows: Rows<'_, VALUES>,
        found: &FoundRow<'_>,
        deadline: Option<UnixMillis>,
    ) -> Splice {
        let start = found.bytes.start;
        let body = found.head.body;
        let had = if found.row.deadline.is_some() { DEADLINE_BYTES } else { 0 };
        let mut bytes = SmallVec::from(&rows.bytes[start..body - had]);
        bytes[0] &= !HAS_DEADLINE;
        if let Some(deadline) = deadline {
            bytes[0] |= HAS_DEADLINE;
            bytes.extend_from_slice_copy(&deadline.0.to_le_bytes());
        }
        let own_at = found.own.start..found.own.start;
        Splice { at: start..body, bytes, own_at, own: Vec::new() }
    }

    #[inline]
    fn write<const VALUES: bool>(
        at: Range<usize>,
        own_at: Range<usize>,
        hash: u64,
        row: Row<'_>,
        inline_bytes_max: usize,
    ) -> Splice {
        let mut splice = Splice { at, bytes: SmallVec::new(), own_at, own: Vec::new() };
        splice.bytes.push(tag(hash) | if row.deadline.is_some() { HAS_DEADLINE } else { 0 });
        let parts = if VALUES { [Some(row.key), Some(row.value)] } else { [Some(row.key), None] };
        for part in parts.into_iter().flatten() {
            match part.len() {
                length if length > inline_bytes_max => {
                    splice.bytes.push(OWN_LENGTH);
                    splice.own.push(part.into());
                }
                length @ ..=SHORT_LENGTH_MAX => splice.bytes.push(length as u8),
                length => {
                    splice
                        .bytes
                        .extend_from_slice_copy(&[LONG_LENGTH + (length >> 8) as u8, length as u8]);
                }
            }
        }
        if let Some(deadline) = row.deadline {
            splice.bytes.extend_from_slice_copy(&deadline.0.to_le_bytes());
        }
        for part in parts.into_iter().flatten().filter(|part| part.len() <= inline_bytes_max) {
            splice.bytes.extend_from_slice_copy(part);
        }
        splice
    }
}
