//! Reads of a sorted set: by member, by position and by range.

use std::ops::Range;

use super::SortedSet;
use super::rows::{Row, Rows, partition};
use super::score::{from_ordered, sort_key, to_ordered};
use crate::value::member_hash::member_hash;
use crate::value::packed_strings::PackedStrings;

/// A view of a sorted set for reading. Positions count from 0 at the lowest score; members with equal scores are
/// ordered by their bytes.
#[derive(Clone, Copy)]
pub struct SortedSetView<'v>(pub(super) Pages<'v>);

#[derive(Clone, Copy)]
pub(super) enum Pages<'v> {
    Packed(Rows<'v>),
    Tree(&'v SortedSet),
}

/// An iterator over a range of a sorted set with scores, from both ends.
#[derive(Clone)]
pub struct SortedSetRange<'v> {
    set: SortedSetView<'v>,
    /// The positions that are left.
    range: Range<usize>,
    /// The rest of the current page at the front, and at the back.
    front: PageCursor<'v>,
    back: PageCursor<'v>,
}

/// The members of a page that are left.
#[derive(Clone, Default)]
struct PageCursor<'v> {
    members: PackedStrings<'v>,
    rows: Rows<'v>,
    /// The index of the next member from the front, or one more than that of the next one from the back.
    index: usize,
}

impl<'v> SortedSetView<'v> {
    /// Returns the number of members.
    pub fn len(self) -> usize {
        match self.0 {
            Pages::Packed(rows) => rows.len,
            Pages::Tree(set) => set.pages.len(),
        }
    }

    /// Returns whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the score of a member.
    pub fn score(self, member: &[u8]) -> Option<f64> {
        let score = match self.0 {
            Pages::Packed(rows) => rows.scores.get(rows.find_member(member)?),
            Pages::Tree(set) => set.score(member)?,
        };
        Some(from_ordered(score))
    }

    /// Returns the position of a member, and its score.
    pub fn find(self, member: &[u8]) -> Option<(usize, f64)> {
        match self.0 {
            Pages::Packed(rows) => {
                let position = rows.find_member(member)?;
                Some((position, from_ordered(rows.scores.get(position))))
            }
            Pages::Tree(set) => {
                let score = set.score(member)?;
                Some((set.position(Row { score, member }).ok()?, from_ordered(score)))
            }
        }
    }

    /// Returns the number of members with a score below `score`, or equal to it if `or_equal`.
    pub fn count_below(self, score: f64, or_equal: bool) -> usize {
        let score = sort_key(to_ordered(score));
        let is_below = |other| other < score || or_equal && other == score;
        match self.0 {
            Pages::Packed(rows) => rows.partition_scores(is_below),
            Pages::Tree(set) => {
                let (page, start) = set.pages.page_by(|separator| is_below(separator.row().score));
                start + page.rows().partition_scores(is_below)
            }
        }
    }

    /// Returns the number of members that are below `member` in byte order, or equal to it if `or_equal`. The members
    /// must be in byte order: their scores are equal, or rise with them. Otherwise the result is some position in the set.
    pub fn count_before(self, member: &[u8], or_equal: bool) -> usize {
        let is_before = |other: &[u8]| other < member || or_equal && other == member;
        let score_at = |position| {
            let (rows, index) = self.rows(position);
            sort_key(rows.scores.get(index))
        };
        match self.0 {
            Pages::Packed(rows) => rows.partition(|row| is_before(row.member)),
            Pages::Tree(set) if score_at(0) == score_at(self.len().saturating_sub(1)) => {
                // A separator may still have the score of a member that was removed.
                let bound = Row { score: score_at(0), member };
                let (page, start) = set.pages.page_by(|separator| separator.is_reached_by(bound));
                start + page.rows().partition(|row| is_before(row.member))
            }
            // Separators between different scores hold no member, so this is a binary search by position.
            Pages::Tree(_) => partition(0..self.len(), |position| {
                self.get(position).is_some_and(|(other, _)| is_before(other))
            }),
        }
    }

    /// Returns the member at a position, and its score.
    pub fn get(self, position: usize) -> Option<(&'v [u8], f64)> {
        let (rows, index) = self.rows(position);
        rows.get(index).map(|row| (row.member, from_ordered(row.score)))
    }

    /// Returns the members in a range of positions. Positions beyond the end are ignored.
    pub fn range(self, range: Range<usize>) -> SortedSetRange<'v> {
        let end = range.end.min(self.len());
        let (front, back) = Default::default();
        SortedSetRange { set: self, range: range.start.min(end)..end, front, back }
    }

    /// Calls `visit` for about a thousand members, or more in a large set, or for all members of a small one (ZSCAN).
    /// `position` is 0 in the first call, then the result of the previous call, on any node; `None` means the end. A
    /// member that exists during the whole scan is returned at least once. Every call examines all members.
    pub fn scan(self, position: u64, mut visit: impl FnMut(&'v [u8], f64)) -> Option<u64> {
        const POSITIONS: u64 = 1 << 48;
        const SHOWN: u64 = 1024;
        // A whole scan takes as many times the number of members.
        const STEPS_MAX: u64 = 64;
        if let Pages::Packed(_) = self.0 {
            self.iter().for_each(|(member, score)| visit(member, score));
            return None;
        }
        let steps = (self.len() as u64 / SHOWN).next_power_of_two().min(STEPS_MAX);
        let width = POSITIONS / steps;
        let end = (position.min(POSITIONS) / width + 1) * width;
        for (member, score) in self.iter() {
            if (position..end).contains(&(member_hash(member) % POSITIONS)) {
                visit(member, score);
            }
        }
        Some(end).filter(|end| *end < POSITIONS)
    }

    /// Returns all members.
    pub fn iter(self) -> SortedSetRange<'v> {
        self.range(0..usize::MAX)
    }

    /// Returns the page that holds `position`, and the index of the member in it.
    fn rows(self, position: usize) -> (Rows<'v>, usize) {
        match self.0 {
            Pages::Packed(rows) => (rows, position),
            Pages::Tree(set) => {
                let (page, start) = set.pages.page_at(position);
                (page.rows(), position - start)
            }
        }
    }
}

impl<'v> Iterator for SortedSetRange<'v> {
    type Item = (&'v [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let position = self.range.next()?;
        let member = self.front.members.next().or_else(|| {
            let (rows, index) = self.set.rows(position);
            self.front = PageCursor { members: rows.members.after(index), rows, index };
            self.front.members.next()
        })?;
        self.front.index += 1;
        Some((member, from_ordered(self.front.rows.scores.get(self.front.index - 1))))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for SortedSetRange<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let position = self.range.next_back()?;
        let member = self.back.members.next_back().or_else(|| {
            let (rows, index) = self.set.rows(position);
            self.back =
                PageCursor { members: rows.members.first(index + 1), rows, index: index + 1 };
            self.back.members.next_back()
        })?;
        self.back.index -= 1;
        Some((member, from_ordered(self.back.rows.scores.get(self.back.index))))
    }
}

impl ExactSizeIterator for SortedSetRange<'_> {}
