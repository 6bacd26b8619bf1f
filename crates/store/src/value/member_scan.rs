//! Incremental iteration over a hash or set (HSCAN, SSCAN), also while it changes or moves to another node.
//!
//! The position of a row is its place in the table without the highest bit, which depends only on the hash of its key.
//! In a table of any size, a page holds the rows of one range of positions. A step returns one page, and a position
//! stays valid when pages are added or removed. Rows that stay are returned at least once.

use smallvec::SmallVec;

use super::member_hash::member_hash;
use super::members::MembersView;
use super::packed_rows;
use super::paged_table::{PagedTable, place};
use super::rows::Row;

/// Positions fit into the numbers of every client, including floating-point numbers.
const POSITION_BITS: u32 = 48;
/// Bits for the number of a row in its page, in the positions of an export.
const ROW_BITS: u32 = 32;

fn position_of(place: u64) -> u64 {
    (place << 1) >> (u64::BITS - POSITION_BITS)
}

/// Returns the first place with this position.
fn place_at(position: u64) -> u64 {
    ((1 << POSITION_BITS) | position) << (u64::BITS - POSITION_BITS - 1)
}

impl<const VALUES: bool> PagedTable<VALUES> {
    /// Returns the rows from `position` to the end of its page, in order, and the first position of the next page.
    fn step(&self, position: u64) -> (SmallVec<(u64, Row<'_>), 48>, Option<u64>) {
        let (page, end) = self.page_at(place_at(position));
        let rows = page.rows::<VALUES>();
        let rows = rows.map(|row| (position_of(place(member_hash(row.key))), row));
        let mut rows: SmallVec<_, _> = rows.filter(|(at, _)| *at >= position).collect();
        rows.sort_unstable_by_key(|(at, _)| *at);
        (rows, end.map(position_of))
    }
}

impl<'v, const VALUES: bool> MembersView<'v, VALUES> {
    /// Calls `visit` for the rows from `position` to the end of its page, or for all rows of a small value. Returns the
    /// position for the next call.
    pub(super) fn scan(self, position: u64, mut visit: impl FnMut(Row<'v>)) -> Option<u64> {
        match self {
            // The value may have been large when the scan began, so all rows are returned at any position.
            MembersView::Packed(packed) => {
                packed_rows::rows::<VALUES>(packed).for_each(visit);
                None
            }
            MembersView::Paged(table) => {
                let (rows, next) = table.step(position & ((1 << POSITION_BITS) - 1));
                rows.into_iter().for_each(|(_, row)| visit(row));
                next
            }
        }
    }

    /// Calls `visit` for the rows from `position` on until it returns false, at least once. Returns the position for
    /// the next call, before which the table may not change.
    ///
    /// The rows come in the order of pages, in which the table that receives them grows. In the order of
    /// [`scan`](Self::scan), its first page would take most rows for a while.
    pub(super) fn export(
        self,
        position: u64,
        mut visit: impl FnMut(Row<'v>) -> bool,
    ) -> Option<u64> {
        let table = match self {
            MembersView::Packed(packed) => {
                packed_rows::rows::<VALUES>(packed).for_each(|row| _ = visit(row));
                return None;
            }
            MembersView::Paged(table) => table,
        };
        let first = (position >> ROW_BITS) as usize;
        let mut sent = position as u32 as usize;
        let mut is_full = false;
        for (number, page) in table.pages_from(first) {
            for (at, row) in page.rows::<VALUES>().enumerate().skip(std::mem::take(&mut sent)) {
                if is_full {
                    return Some((number << ROW_BITS | at) as u64);
                }
                is_full = !visit(row);
            }
        }
        None
    }
}
