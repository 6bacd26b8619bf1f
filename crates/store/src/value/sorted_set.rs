//! Sorted sets: members ordered by score.
//!
//! A small sorted set is one page (see `sorted_set/page.rs`). A large one is a tree of pages in the order of scores,
//! and an index that finds the score of a member.

mod edit;
mod index;
mod page;
mod rows;
mod score;
mod separator;
#[cfg(test)]
mod tests;
mod view;

use std::ops::Range;

use super::Collection;
use super::tree::{Page as _, Tree};
pub use edit::{ScoredMembers, SortedSetChange, SortedSetEdit};
use index::{MemberHash, ScoreIndex};
use page::Page;
use rows::{Row, Rows};
use score::{from_ordered, sort_key, to_ordered};
use view::Pages;
pub use view::{SortedSetRange, SortedSetView};

/// An edit that adds at least this many members to an empty set builds whole pages of them.
const BULK_ROWS_MIN: usize = 4;
/// Members beyond this many are inserted one by one, which needs no temporary memory.
const BULK_ROWS_MAX: usize = 16 * 1024;

/// A sorted set. Members with equal scores are ordered by their bytes.
#[derive(Clone, Default)]
pub struct SortedSet {
    pages: Tree<Page>,
    /// Present while there is more than one page.
    index: Option<ScoreIndex>,
}

impl Collection for SortedSet {
    type View<'v> = SortedSetView<'v>;
    type Edit<'a> = SortedSetEdit<'a>;
    type Change = SortedSetChange;

    fn from_packed(bytes: &[u8]) -> SortedSet {
        SortedSet { pages: Tree::new(Page::from_packed(bytes)), index: None }
    }

    fn packed(&self) -> Option<&[u8]> {
        match self.pages.only_page()? {
            Page::Packed { bytes, .. } => Some(bytes),
            Page::Large { .. } => None,
        }
    }

    fn view_packed(bytes: &[u8]) -> SortedSetView<'_> {
        SortedSetView(Pages::Packed(Rows::new(bytes)))
    }

    fn view(&self) -> SortedSetView<'_> {
        SortedSetView(Pages::Tree(self))
    }

    fn is_gone(&self) -> bool {
        self.pages.len() == 0
    }

    fn apply(&mut self, edit: SortedSetEdit<'_>) -> SortedSetChange {
        let mut change = SortedSetChange::default();
        match edit {
            SortedSetEdit::Add(members) => {
                let rows = members
                    .filter(|(score, _)| !score.is_nan())
                    .map(|(score, member)| Row { score: to_ordered(score), member });
                if self.is_gone() && rows.clone().nth(BULK_ROWS_MIN - 1).is_some() {
                    change.added = self.bulk_load(rows.clone().take(BULK_ROWS_MAX).collect());
                }
                rows.skip(change.added).for_each(|row| self.add(row, &mut change));
            }
            SortedSetEdit::Remove(members) => {
                change.removed = members.map(|member| usize::from(self.remove(member))).sum();
            }
            SortedSetEdit::RemoveBetween { first, last } => {
                let [first, last] =
                    [first, last].map(|(score, member)| Row { score: to_ordered(score), member });
                change.removed = self.remove_between(first, last);
            }
        }
        change
    }

    fn has_changed(change: &SortedSetChange) -> bool {
        *change != SortedSetChange::default()
    }

    fn heap_bytes(&self) -> u64 {
        (self.pages.heap_bytes() + self.index.as_ref().map_or(0, ScoreIndex::heap_bytes)) as u64
    }

    fn inverse(&self, edit: SortedSetEdit<'_>) -> Option<Vec<u8>> {
        super::inverse::of_sorted_set(self.view(), edit)
    }

    fn is_shared(&self) -> bool {
        self.pages.is_shared()
    }

    fn reallocate(&mut self, position: usize) -> Option<usize> {
        // The positions of the index follow those of the members.
        let len = self.pages.len();
        match position.checked_sub(len) {
            None => self.pages.reallocate(position).or(self.index.as_ref().map(|_| len)),
            Some(position) => Some(len + self.index.as_mut()?.reallocate(position)?),
        }
    }

    fn encode(edit: SortedSetEdit<'_>, out: &mut Vec<u8>) {
        edit.encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<SortedSetEdit<'_>> {
        SortedSetEdit::decode(bytes)
    }

    /// `position` is a position in the set.
    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        edit::begin_add(out);
        let from = usize::try_from(position).unwrap_or(usize::MAX);
        let begin = out.len();
        for (copied, (member, score)) in self.view().range(from..usize::MAX).enumerate() {
            if copied > 0 && out.len() - begin + member.len() > bytes_max {
                return Some(position + copied as u64);
            }
            edit::encode_member(score, member, out);
        }
        None
    }
}

impl SortedSet {
    /// Returns the score of a member.
    fn score(&self, member: &[u8]) -> Option<u64> {
        match &self.index {
            Some(index) => self.indexed_score(index, MemberHash::of(member), member),
            None => {
                let rows = self.pages.only_page()?.rows();
                rows.find_member(member).map(|index| rows.scores.get(index))
            }
        }
    }

    fn indexed_score(&self, index: &ScoreIndex, hash: MemberHash, member: &[u8]) -> Option<u64> {
        index.find_score(hash, |score| {
            let row = Row { score, member };
            let rows =
                self.pages.page_by(|separator| separator.is_reached_by(row)).0.rows_to_search();
            // Another member with the same hash may have the zero of the other sign.
            rows.find(row).is_ok_and(|index| rows.scores.get(index) == score)
        })
    }

    /// Returns the position of a row, or where it would be inserted.
    fn position(&self, row: Row<'_>) -> Result<usize, usize> {
        let (page, start) = self.pages.page_by(|separator| separator.is_reached_by(row));
        page.find(row).map(|index| start + index).map_err(|index| start + index)
    }

    /// Fills an empty set with rows, and returns their number. Does nothing if a member occurs twice.
    fn bulk_load(&mut self, mut rows: Vec<Row<'_>>) -> usize {
        if foldhash::HashSet::from_iter(rows.iter().map(|row| row.member)).len() < rows.len() {
            return 0;
        }
        rows.sort_unstable_by_key(|row| row.key());
        let mut rest = &rows[..];
        while let Some(page) = Page::of_first_rows(rest) {
            rest = &rest[page.len()..];
            self.pages.push(page);
        }
        self.adapt_index();
        rows.len()
    }

    fn add(&mut self, new: Row<'_>, change: &mut SortedSetChange) {
        let hash = self.index.is_some().then(|| MemberHash::of(new.member));
        let old = match (&self.index, hash) {
            (Some(index), Some(hash)) => self.indexed_score(index, hash, new.member),
            _ => self.score(new.member),
        };
        match old {
            Some(old) if sort_key(old) == sort_key(new.score) => return,
            Some(old) => {
                change.updated += 1;
                let old = Row { score: old, member: new.member };
                let is_replaced = self.pages.edit_by(
                    |separator| separator.is_reached_by(old),
                    |page, _| (page.replace(old, new), None),
                );
                if !is_replaced {
                    self.insert_row(new);
                }
            }
            None => {
                change.added += 1;
                self.insert_row(new);
            }
        }
        match (&mut self.index, hash, old) {
            (Some(index), Some(hash), Some(old)) => index.replace(hash, old, new.score),
            (Some(index), Some(hash), None) => index.insert(hash, new.score),
            _ => {}
        }
        self.adapt_index();
    }

    fn remove(&mut self, member: &[u8]) -> bool {
        self.score(member).is_some_and(|score| self.remove_row(Row { score, member }))
    }

    fn remove_between(&mut self, first: Row<'_>, last: Row<'_>) -> usize {
        // The index has to lose the stored score, whose sign may differ from that of a zero in the edit.
        if first.key() == last.key() && from_ordered(first.score) != 0.0 {
            return self.remove_row(first).into();
        }
        let from = self.position(first).unwrap_or_else(|position| position);
        let to = self.position(last).map_or_else(|position| position, |position| position + 1);
        let removed = to.saturating_sub(from);
        if removed == 0 {
            return 0;
        }
        if let Some(index) = &mut self.index {
            index.remove_all(
                rows(&self.pages, from..to).map(|row| (MemberHash::of(row.member), row.score)),
            );
        }
        self.pages.remove(from..to);
        self.adapt_index();
        removed
    }

    /// Inserts a row. The set must not contain the member.
    fn insert_row(&mut self, row: Row<'_>) {
        let len = self.pages.len();
        let mut is_inserted = false;
        while !is_inserted {
            is_inserted = self.pages.edit_by(
                |separator| separator.is_reached_by(row),
                |page, start| page.insert(row, start + page.len() == len),
            );
        }
    }

    /// Removes a row from the pages and the index. Returns whether it existed.
    fn remove_row(&mut self, row: Row<'_>) -> bool {
        let existed = self.pages.edit_by(
            |separator| separator.is_reached_by(row),
            |page, _| (page.find(row).map(|index| page.remove(index..index + 1)).is_ok(), None),
        );
        if existed && let Some(index) = &mut self.index {
            index.remove(MemberHash::of(row.member), row.score);
        }
        self.adapt_index();
        existed
    }

    /// Builds the index when a second page is added, and drops it when one page is left.
    fn adapt_index(&mut self) {
        let is_needed = self.pages.only_page().is_none();
        if is_needed && self.index.is_none() {
            let rows = rows(&self.pages, 0..self.pages.len());
            self.index = Some(ScoreIndex::of(rows.map(|it| (MemberHash::of(it.member), it.score))));
        } else if !is_needed {
            self.index = None;
        }
    }
}

/// Returns the rows in a range of positions.
fn rows(pages: &Tree<Page>, range: Range<usize>) -> impl Iterator<Item = Row<'_>> {
    let Range { start: from, end: to } = range;
    pages.pages_from(from).take_while(move |(_, start)| *start < to).flat_map(
        move |(page, start)| {
            let rows = page.rows();
            let first = from.saturating_sub(start);
            let end = rows.len.min(to - start);
            let members = (first..end).zip(rows.members.after(first));
            members.map(move |(index, member)| Row { score: rows.scores.get(index), member })
        },
    )
}
