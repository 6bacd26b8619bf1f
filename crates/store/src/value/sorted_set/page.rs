//! Pages of a sorted set: members and scores, ordered by score, then by the member's bytes.
//!
//! ```text
//! page  = empty | [packed members][column of scores][members: u8]
//! ```

use std::ops::Range;
use std::sync::Arc;

use super::rows::{Row, Rows};
use super::score::{ColumnBuffer, ScoreColumn};
use super::separator::Separator;
use crate::primitives::cpu_cache::prefetch_all;
use crate::value::copy_on_write::moved;
use crate::value::packed_strings::{
    self, InsertOrder, LENGTHS_BYTES_MAX, PackedSizes, PackedStrings,
};
use crate::value::{capacity, tree};

/// Maximum number of members in a page.
pub(super) const MEMBERS_MAX: usize = 128;
/// Approximate maximum size of a page. A sorted set that fits into one page is small.
const PAGE_BYTES_MAX: usize = 2048;
/// Longer members have their own page and allocation, so that they are never copied.
const PACKED_MEMBER_BYTES_MAX: usize = 1024;

/// A page of a sorted set: packed rows, or a single row with a large member.
#[derive(Clone)]
pub(super) enum Page {
    Packed { bytes: Vec<u8>, len: usize },
    Large { score: u64, member: Arc<[u8]> },
}

impl Default for Page {
    fn default() -> Page {
        Page::Packed { bytes: Vec::new(), len: 0 }
    }
}

impl Page {
    /// Makes a page from the bytes of a small sorted set.
    pub(super) fn from_packed(packed: &[u8]) -> Page {
        let mut bytes = Vec::new();
        capacity::reserve(&mut bytes, packed.len());
        bytes.extend_from_slice(packed);
        Page::Packed { len: Rows::new(packed).len, bytes }
    }

    fn of(row: Row<'_>) -> Page {
        let mut page = Page::default();
        if !page.insert_packed(0, row) {
            page = Page::Large { score: row.score, member: row.member.into() };
        }
        page
    }

    /// Makes a page of as many leading `rows` as fit. They must be in ascending order. Returns `None` if there are no rows.
    pub(super) fn of_first_rows(rows: &[Row<'_>]) -> Option<Page> {
        let mut page = Page::of(*rows.first()?);
        let Page::Packed { bytes, len } = &mut page else { return Some(page) };
        // These rows have lengths of one byte, and fit even if their scores cannot be compressed. So they are appended in one step.
        let mut sizes = PackedSizes::default();
        let fitting = (1..MEMBERS_MAX).zip(&rows[1..]).take_while(|(index, row)| {
            let more = sizes.with(row.member);
            let fits = more.lengths == *index
                && bytes.len() + more.total() + (index + 1) * size_of::<u64>() <= PAGE_BYTES_MAX;
            sizes = if fits { more } else { sizes };
            fits
        });
        let new = &rows[1..=fitting.count()];
        change(bytes, |members, scores| {
            let names = new.iter().map(|row| row.member);
            packed_strings::insert(members, 1, names, sizes, InsertOrder::Given);
            scores.extend(new.iter().map(|row| row.score));
        });
        *len += new.len();
        // Further rows fit only if the scores compress well.
        let mut next = *len;
        while rows.get(next).is_some_and(|row| page.insert_packed(next, *row)) {
            next += 1;
        }
        Some(page)
    }

    pub(super) fn rows(&self) -> Rows<'_> {
        match self {
            Page::Packed { bytes, .. } => Rows::new(bytes),
            Page::Large { score, member } => Rows {
                len: 1,
                members: PackedStrings::single(member),
                scores: ScoreColumn::single(*score),
            },
        }
    }

    /// Returns the rows, and prefetches them for a binary search.
    pub(super) fn rows_to_search(&self) -> Rows<'_> {
        if let Page::Packed { bytes, .. } = self {
            prefetch_all(bytes);
        }
        self.rows()
    }

    /// Returns the index of a row, or where it would be inserted.
    pub(super) fn find(&self, row: Row<'_>) -> Result<usize, usize> {
        self.rows_to_search().find(row)
    }

    /// Inserts a row, which must not exist. Returns whether it was inserted, and a new right neighbour. If it was not
    /// inserted, the page was split, and the row belongs to one of the two halves.
    pub(super) fn insert(&mut self, row: Row<'_>, is_last_page: bool) -> (bool, Option<Page>) {
        let (Ok(index) | Err(index)) = self.find(row);
        if self.insert_packed(index, row) {
            return (true, None);
        }
        let len = tree::Page::len(self);
        let is_alone = len < 2 || row.member.len() > PACKED_MEMBER_BYTES_MAX;
        if index == len && (is_alone || is_last_page) {
            // Rows that arrive in ascending order fill each page completely.
            return (true, Some(Page::of(row)));
        }
        if index == 0 && is_alone {
            return (true, Some(std::mem::replace(self, Page::of(row))));
        }
        let at = if is_alone { index } else { len / 2 };
        (false, Some(self.split_off(at)))
    }

    /// Removes `old`, then inserts `new` if its position is inside this page. Returns whether `new` was inserted.
    pub(super) fn replace(&mut self, old: Row<'_>, new: Row<'_>) -> bool {
        if let Ok(index) = self.rows().find(old) {
            tree::Page::remove(self, index..index + 1);
        }
        let (Ok(index) | Err(index)) = self.rows().find(new);
        (1..tree::Page::len(self)).contains(&index) && self.insert_packed(index, new)
    }

    /// Inserts a row. Returns false when the page is full.
    fn insert_packed(&mut self, index: usize, row: Row<'_>) -> bool {
        let Page::Packed { bytes, len } = self else { return false };
        let sizes = PackedSizes::default().with(row.member);
        if *len == MEMBERS_MAX
            || row.member.len() > PACKED_MEMBER_BYTES_MAX
            || bytes.len() + sizes.total() > PAGE_BYTES_MAX
            || Rows::new(bytes).members.sizes().lengths + sizes.lengths > LENGTHS_BYTES_MAX
        {
            return false;
        }
        change(bytes, |members, scores| {
            scores.insert(index, row.score);
            packed_strings::insert(
                members,
                index,
                std::iter::once(row.member),
                sizes,
                InsertOrder::Given,
            );
        });
        *len += 1;
        true
    }

    /// Removes the rows from number `index` on and returns them as a page.
    fn split_off(&mut self, index: usize) -> Page {
        let mut right = Page::default();
        right.append_rows(self.rows(), index);
        tree::Page::remove(self, index..tree::Page::len(self));
        right
    }

    /// Appends the rows of another page from number `index` on.
    fn append_rows(&mut self, rows: Rows<'_>, index: usize) {
        if let Page::Packed { bytes, len } = self {
            let new = rows.members.after(index);
            change(bytes, |members, scores| {
                packed_strings::insert(members, *len, new, new.sizes(), InsertOrder::Given);
                scores.extend((index..rows.len).map(|index| rows.scores.get(index)));
            });
            *len += rows.len - index;
        }
    }
}

/// Calls `change` with the members and scores of a page, then stores the result.
fn change(bytes: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>, &mut ColumnBuffer)) {
    let rows = Rows::new(bytes);
    let mut scores = ColumnBuffer::default();
    scores.load(rows.scores, rows.len);
    // The members are followed by one byte with the size of their lengths.
    bytes.truncate(if rows.len == 0 { 0 } else { rows.members.sizes().total() + 1 });
    change(bytes, &mut scores);
    capacity::reserve(bytes, scores.bytes().len() + 1);
    bytes.extend_from_slice(scores.bytes());
    bytes.push(scores.len() as u8);
    capacity::shrink(bytes);
}

impl tree::Page for Page {
    type Separator = Separator;

    const MERGED_LEN_MAX: usize = MEMBERS_MAX / 4 * 3;

    fn len(&self) -> usize {
        match self {
            Page::Packed { len, .. } => *len,
            Page::Large { .. } => 1,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Page::Packed { bytes, .. } => capacity::bytes(bytes),
            Page::Large { member, .. } => capacity::arc_bytes(member.len()),
        }
    }

    fn separator(before: &Page, page: &Page) -> Separator {
        let last = before.rows().get(tree::Page::len(before) - 1);
        let first = page.rows().get(0);
        last.zip(first).map(|(last, first)| Separator::between(last, first)).unwrap_or_default()
    }

    fn separator_heap_bytes(separator: &Separator) -> usize {
        separator.heap_bytes()
    }

    fn should_merge(&self, next: &Page) -> bool {
        let (Page::Packed { bytes, .. }, Page::Packed { bytes: next_bytes, .. }) = (self, next)
        else {
            return false;
        };
        bytes.len() + next_bytes.len() <= PAGE_BYTES_MAX / 4 * 3
    }

    fn append(&mut self, next: &Page) {
        self.append_rows(next.rows(), 0);
    }

    fn remove(&mut self, range: Range<usize>) {
        match self {
            Page::Packed { bytes, len } => {
                *len -= range.len();
                change(bytes, |members, scores| {
                    scores.remove(range.clone());
                    packed_strings::remove(members, range);
                });
            }
            Page::Large { .. } if range.is_empty() => {}
            Page::Large { .. } => *self = Page::default(),
        }
    }

    fn move_members(&mut self) {
        if let Page::Large { member, .. } = self {
            *member = moved(member);
        }
    }
}
