//! A view of the members and scores in one page.

use std::ops::Range;

use super::score::ScoreColumn;
use crate::value::packed_strings::PackedStrings;

/// A member and its score as [`to_ordered`](super::score::to_ordered) encodes it. Rows compare in the order of the set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row<'a> {
    pub(super) score: u64,
    pub(super) member: &'a [u8],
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

    /// Returns the number of rows whose scores satisfy `is_before`. They must be the first ones.
    pub(super) fn partition_scores(self, is_before: impl Fn(u64) -> bool) -> usize {
        partition(0..self.len, |index| is_before(self.scores.get(index)))
    }

    /// Returns the index of a row, or where it would be inserted.
    pub(super) fn find(self, row: Row<'_>) -> Result<usize, usize> {
        // Compare members only among equal scores, which are rare.
        let from = self.partition_scores(|score| score < row.score);
        let is_equal = |index| index < self.len && self.scores.get(index) == row.score;
        let to = match (is_equal(from), is_equal(from + 1)) {
            (false, _) => return Err(from),
            (true, false) => from + 1,
            (true, true) => partition(from..self.len, is_equal),
        };
        let index = partition(from..to, |index| self.get(index).is_some_and(|other| other < row));
        match index < to && self.get(index) == Some(row) {
            true => Ok(index),
            false => Err(index),
        }
    }

    /// Returns the index of a member by comparing all members.
    pub(super) fn find_member(mut self, member: &[u8]) -> Option<usize> {
        self.members.position(|other| other == member)
    }
}

/// Returns the first index in `range` for which `is_before` is false, or the end. All later ones must be false too.
fn partition(range: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let Range { start: mut from, end: mut to } = range;
    while from < to {
        let middle = from.midpoint(to);
        match is_before(middle) {
            true => from = middle + 1,
            false => to = middle,
        }
    }
    from
}
