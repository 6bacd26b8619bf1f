//! A view of the members and scores in one page.

use std::cmp::Ordering;
use std::ops::Range;

use super::score::{ScoreColumn, sort_key};
use crate::value::packed_strings::PackedStrings;

/// A member and its score as [`to_ordered`](super::score::to_ordered) encodes it.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    pub(super) score: u64,
    pub(super) member: &'a [u8],
}

impl<'a> Row<'a> {
    /// Returns the values by which the rows of a set are ordered.
    #[inline]
    pub(super) fn key(self) -> (u64, &'a [u8]) {
        (sort_key(self.score), self.member)
    }
}

/// A view of the members and scores in one page.
#[derive(Clone, Copy, Default)]
pub(super) struct Rows<'a> {
    pub(super) len: usize,
    pub(super) members: PackedStrings<'a>,
    pub(super) scores: ScoreColumn<'a>,
}

impl<'a> Rows<'a> {
    /// Makes a view of the bytes of a page.
    pub(super) fn new(bytes: &'a [u8]) -> Rows<'a> {
        let rows = || {
            let (len, bytes) = bytes.split_last()?;
            let len = usize::from(*len);
            let (members, scores) = ScoreColumn::split(bytes, len)?;
            Some(Rows { len, members: PackedStrings::new(members), scores })
        };
        rows().unwrap_or_default()
    }

    pub(super) fn get(self, index: usize) -> Option<Row<'a>> {
        let member = self.members.after(index).next()?;
        Some(Row { score: self.scores.get(index), member })
    }

    /// Returns the number of rows before the first one for which `is_before` is false.
    pub(super) fn partition(self, is_before: impl Fn(Row<'a>) -> bool) -> usize {
        partition(0..self.len, |index| self.get(index).is_some_and(&is_before))
    }

    /// Returns the number of rows for whose scores the [`sort_key`] satisfies `is_before`. They must be the first ones.
    pub(super) fn partition_scores(self, is_before: impl Fn(u64) -> bool) -> usize {
        partition(0..self.len, |index| is_before(sort_key(self.scores.get(index))))
    }

    /// Returns the index of a row, or where it would be inserted.
    pub(super) fn find(self, row: Row<'_>) -> Result<usize, usize> {
        let key = sort_key(row.score);
        // ZPOPMIN asks for the first row.
        let is_first = sort_key(self.scores.get(0)) >= key;
        let mut from = if is_first { 0 } else { self.partition_scores(|score| score < key) };
        // Compare members only among equal scores, which are rare.
        let is_equal = |index| index < self.len && sort_key(self.scores.get(index)) == key;
        let mut to = match (is_equal(from), is_equal(from + 1)) {
            (false, _) => return Err(from),
            (true, false) => from + 1,
            (true, true) => partition(from..self.len, is_equal),
        };
        while from < to {
            let middle = from.midpoint(to);
            match self.members.after(middle).next().cmp(&Some(row.member)) {
                Ordering::Less => from = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => to = middle,
            }
        }
        Err(from)
    }

    /// Returns the index of a member by comparing all members.
    pub(super) fn find_member(mut self, member: &[u8]) -> Option<usize> {
        self.members.position(|other| other == member)
    }
}

/// Returns the first index in `range` for which `is_before` is false, or the end. All later ones must be false too.
pub(super) fn partition(range: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let Range { start: mut from, end: mut to } = range;
    while from < to {
        let middle = from.midpoint(to);
        (from, to) =
            std::hint::select_unpredictable(is_before(middle), (middle + 1, to), (from, middle));
    }
    from
}
