//! An index from the members of a large sorted set to their scores.
//!
//! The index stores the score and 32 bits of the hash of each member. The pages of the set then tell whether the member
//! matches. Hashes rarely collide, so one lookup in the pages is nearly always enough.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Range;
use std::sync::LazyLock;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;

use crate::primitives::cpu_cache::prefetch_all;
use crate::value::capacity;
use crate::value::tree::{self, Tree};

/// Maximum number of rows in a page.
const ROWS_MAX: usize = 128;

/// Few bits in unit tests, so that hashes collide often.
const HASH_MASK: u32 = if cfg!(test) { 0x8000_01ff } else { u32::MAX };

/// The hash of a member and its score as an ordered integer. Rows are ordered by hash, then by score.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
#[repr(C, packed(4))]
struct Row {
    score: u64,
    hash: u32,
}

impl Row {
    /// Returns a number in the order of rows, which compares without a branch.
    #[inline]
    fn key(self) -> u128 {
        u128::from(self.hash) << u64::BITS | u128::from(self.score)
    }
}

/// The seeds for hashing members, random for each process, so that clients cannot choose colliding members. Both halves
/// of foldhash's state are random: with a constant in one, many decimal numbers collide.
static SEEDS: LazyLock<(u64, SharedSeed)> = LazyLock::new(|| {
    let random = RandomState::new();
    (random.hash_one(0), SharedSeed::from_u64(random.hash_one(1)))
});

/// 32 bits of a member's hash.
#[derive(Clone, Copy)]
pub(super) struct MemberHash(u32);

impl MemberHash {
    pub(super) fn of(member: &[u8]) -> MemberHash {
        let (seed, shared) = &*SEEDS;
        let mut hasher = FoldHasher::with_seed(*seed, shared);
        hasher.write(member);
        MemberHash(hasher.finish() as u32 & HASH_MASK)
    }

    fn row(self, score: u64) -> Row {
        Row { score, hash: self.0 }
    }
}

/// An index from members to scores. Members with equal hashes and scores have equal rows.
#[derive(Clone, Default)]
pub(super) struct ScoreIndex {
    rows: Tree<Page>,
}

/// A page of rows in ascending order.
#[derive(Clone, Default)]
struct Page(Vec<Row>);

impl ScoreIndex {
    /// Builds the index of members with these hashes and scores.
    pub(super) fn of(members: impl Iterator<Item = (MemberHash, u64)>) -> ScoreIndex {
        let mut all: Vec<_> = members.map(|(hash, score)| hash.row(score)).collect();
        all.sort_unstable_by_key(|row| row.key());
        let mut rows = Tree::default();
        all.chunks(ROWS_MAX).for_each(|chunk| rows.push(Page(chunk.to_vec())));
        ScoreIndex { rows }
    }

    /// See [`Tree::reallocate`].
    pub(super) fn reallocate(&mut self, position: usize) -> Option<usize> {
        self.rows.reallocate(position)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.rows.heap_bytes()
    }

    /// Returns the first score of a member with this hash that satisfies `is_match`.
    pub(super) fn find_score(
        &self,
        hash: MemberHash,
        is_match: impl Fn(u64) -> bool,
    ) -> Option<u64> {
        let first = hash.row(0);
        let (mut page, mut start) = self.rows.page_by(|separator| separator.key() <= first.key());
        let mut from = page.lower_bound(first);
        loop {
            for row in &page.0[from..] {
                if row.hash != hash.0 {
                    return None;
                }
                if is_match(row.score) {
                    return Some(row.score);
                }
            }
            (page, start) = self.rows.pages_from(start + page.0.len()).next()?;
            from = 0;
        }
    }

    pub(super) fn insert(&mut self, hash: MemberHash, score: u64) {
        let new = hash.row(score);
        self.rows
            .edit_by(|separator| separator.key() <= new.key(), |page, _| ((), page.insert(new)));
    }

    /// Removes a row, which must exist.
    pub(super) fn remove(&mut self, hash: MemberHash, score: u64) {
        let old = hash.row(score);
        let remove = |page: &mut Page, start| match page.find(old) {
            Some(at) => {
                tree::Page::remove(page, at..at + 1);
                (None, None)
            }
            None => (Some(start), None),
        };
        let missing_from = self.rows.edit_by(|separator| separator.key() <= old.key(), remove);
        // Equal rows can extend into the page before.
        if let Some(start @ 1..) = missing_from {
            self.rows.edit_at(start - 1, remove);
        }
    }

    /// Removes the rows of many members, which must exist. Changes each page once.
    pub(super) fn remove_all(&mut self, members: impl Iterator<Item = (MemberHash, u64)>) {
        let mut rows: Vec<_> =
            members.map(|(hash, score)| (hash, score, hash.row(score))).collect();
        rows.sort_unstable_by_key(|(_, _, row)| row.key());
        let mut rest = &rows[..];
        while let Some((hash, score, first)) = rest.first() {
            let removed = self.rows.edit_by(
                |separator| separator.key() <= first.key(),
                |page, _| (page.remove_all(rest), None),
            );
            if removed == 0 {
                // Equal rows can extend into the page before.
                self.remove(*hash, *score);
            }
            rest = &rest[removed.max(1)..];
        }
    }

    /// Changes the score of a member, which must exist.
    pub(super) fn replace(&mut self, hash: MemberHash, old: u64, new: u64) {
        let old_row = hash.row(old);
        let new_row = hash.row(new);
        let is_replaced = self.rows.edit_by(
            |separator| separator.key() <= old_row.key(),
            |page, _| (page.replace(&old_row, new_row), None),
        );
        if !is_replaced {
            self.remove(hash, old);
            self.insert(hash, new);
        }
    }
}

impl Page {
    /// Returns the number of rows below `row`.
    fn lower_bound(&self, row: Row) -> usize {
        prefetch_all(&self.0);
        self.0.partition_point(|other| other.key() < row.key())
    }

    fn find(&self, row: Row) -> Option<usize> {
        Some(self.lower_bound(row)).filter(|at| self.0.get(*at) == Some(&row))
    }

    /// Inserts a row. Returns the right half of the page if it was full.
    fn insert(&mut self, row: Row) -> Option<Page> {
        let at = self.lower_bound(row);
        capacity::reserve(&mut self.0, 1);
        self.0.insert(at, row);
        if self.0.len() <= ROWS_MAX {
            return None;
        }
        let mut right = Page::default();
        capacity::reserve(&mut right.0, ROWS_MAX / 2 + 1);
        right.0.extend(self.0.drain(ROWS_MAX / 2..));
        capacity::shrink(&mut self.0);
        Some(right)
    }

    /// Removes the rows at the start of `rows`, which is sorted, that are in this page. Returns their number.
    fn remove_all(&mut self, rows: &[(MemberHash, u64, Row)]) -> usize {
        let mut removed = 0;
        self.0.retain(|row| {
            let is_removed = rows.get(removed).is_some_and(|(_, _, old)| old == row);
            removed += usize::from(is_removed);
            !is_removed
        });
        capacity::shrink(&mut self.0);
        removed
    }

    /// Replaces a row by one with the same hash. Does so only if the order stays valid: both neighbours are in the page
    /// and have other hashes.
    fn replace(&mut self, old: &Row, new: Row) -> bool {
        let Some(at @ 1..) = self.find(*old) else { return false };
        let Some([before, row, after]) = self.0.get_mut(at - 1..at + 2) else { return false };
        let is_alone = [before, after].iter().all(|other| other.hash != new.hash);
        if is_alone {
            *row = new;
        }
        is_alone
    }
}

impl tree::Page for Page {
    type Separator = Row;

    const MERGED_LEN_MAX: usize = ROWS_MAX / 4 * 3;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn heap_bytes(&self) -> usize {
        capacity::bytes(&self.0)
    }

    fn separator(_: &Page, page: &Page) -> Row {
        page.0.first().copied().unwrap_or_default()
    }

    fn should_merge(&self, _: &Page) -> bool {
        true
    }

    fn append(&mut self, next: &Page) {
        capacity::reserve(&mut self.0, next.0.len());
        self.0.extend_from_slice(&next.0);
    }

    fn remove(&mut self, range: Range<usize>) {
        self.0.drain(range);
        capacity::shrink(&mut self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn numbers_written_out_share_few_hashes() {
        let hash = |number| MemberHash::of(format!("{number:016}").as_bytes()).0;
        let hashes: HashSet<_> = (0..5000).map(hash).collect();
        // With 1024 possible hashes in tests, about seven are not hit.
        assert!(hashes.len() > 980, "{}", hashes.len());
    }
}
