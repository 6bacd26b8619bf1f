//! The common part of hashes and sets: rows with unique keys, in one byte string or in many pages.

use super::packed_rows::{self, TooLarge};
use super::paged_table::PagedTable;
use super::row_edit::{NewDeadline, RowEdit};
use super::rows::Row;
use crate::primitives::UnixMillis;
use crate::primitives::heap::class_bytes;

/// A large value becomes small when it has at most this fraction of a small value's maximum size.
const REPACK_DIVISOR: usize = 4;

/// The rows of a set, or of a hash if `VALUES` is true.
#[derive(Clone)]
pub(super) enum Members<const VALUES: bool> {
    Packed(Vec<u8>),
    Paged(Box<PagedTable<VALUES>>),
}

/// A view of [`Members`] for reading.
#[derive(Clone, Copy)]
pub(super) enum MembersView<'v, const VALUES: bool> {
    Packed(&'v [u8]),
    Paged(&'v PagedTable<VALUES>),
}

impl<const VALUES: bool> Default for Members<VALUES> {
    fn default() -> Self {
        Members::Packed(Vec::new())
    }
}

impl<const VALUES: bool> Members<VALUES> {
    pub(super) fn view(&self) -> MembersView<'_, VALUES> {
        match self {
            Members::Packed(packed) => MembersView::Packed(packed),
            Members::Paged(table) => MembersView::Paged(table),
        }
    }

    pub(super) fn packed(&self) -> Option<&[u8]> {
        match self {
            Members::Packed(packed) => Some(packed),
            Members::Paged(_) => None,
        }
    }

    pub(super) fn heap_bytes(&self) -> u64 {
        let bytes = match self {
            Members::Packed(packed) => class_bytes(packed.capacity()),
            Members::Paged(table) => {
                class_bytes(size_of::<PagedTable<VALUES>>()) + table.heap_bytes()
            }
        };
        bytes as u64
    }

    /// Makes a change. Returns by how much the number of rows has changed, `None` if nothing has.
    pub(super) fn edit(&mut self, key: &[u8], edit: RowEdit<'_>) -> Option<isize> {
        match self {
            Members::Packed(packed) => match packed_rows::edit::<VALUES>(packed, key, edit) {
                Ok(added) => added,
                Err(TooLarge) => {
                    let mut table = Box::new(PagedTable::new());
                    packed_rows::rows::<VALUES>(packed).for_each(|row| put(&mut table, row));
                    let added = table.edit(key, edit);
                    *self = Members::Paged(table);
                    added
                }
            },
            Members::Paged(table) => {
                let added = table.edit(key, edit);
                if added.is_some_and(|added| added < 0) {
                    self.repack();
                }
                added
            }
        }
    }

    /// Makes the value small again if it is far below the size limit.
    fn repack(&mut self) {
        let Members::Paged(table) = self else { return };
        let bytes_max = packed_rows::PACKED_BYTES_MAX / REPACK_DIVISOR;
        if table.len() > packed_rows::PACKED_ROWS_MAX / REPACK_DIVISOR
            || table.row_bytes() > bytes_max
        {
            return;
        }
        let bytes = |row: Row<'_>| row.key.len() + row.value.len();
        if table.rows().map(bytes).sum::<usize>() > bytes_max {
            return;
        }
        let mut packed = Vec::with_capacity(bytes_max);
        for Row { key, value, deadline } in table.rows() {
            let edit = RowEdit::Put { value, deadline: NewDeadline::Is(deadline) };
            if packed_rows::edit::<VALUES>(&mut packed, key, edit).is_err() {
                return;
            }
        }
        packed.shrink_to_fit();
        *self = Members::Packed(packed);
    }
}

fn put<const VALUES: bool>(table: &mut PagedTable<VALUES>, row: Row<'_>) {
    let deadline = NewDeadline::Is(row.deadline);
    table.edit(row.key, RowEdit::Put { value: row.value, deadline });
}

impl<'v, const VALUES: bool> MembersView<'v, VALUES> {
    pub(super) fn len(self) -> usize {
        match self {
            MembersView::Packed(packed) => packed_rows::len(packed),
            MembersView::Paged(table) => table.len(),
        }
    }

    pub(super) fn get(self, key: &[u8]) -> Option<Row<'v>> {
        match self {
            MembersView::Packed(packed) => packed_rows::get::<VALUES>(packed, key),
            MembersView::Paged(table) => table.get(key),
        }
    }

    /// Returns row number `number`, in the order of [`rows`](Self::rows).
    pub(super) fn nth(self, number: usize) -> Option<Row<'v>> {
        match self {
            MembersView::Packed(packed) => packed_rows::rows::<VALUES>(packed).nth(number),
            MembersView::Paged(table) => table.nth(number),
        }
    }

    /// Returns all rows, in an order that is stable until the next change.
    pub(super) fn rows(self) -> impl Iterator<Item = Row<'v>> {
        let (packed, table) = match self {
            MembersView::Packed(packed) => (Some(packed_rows::rows::<VALUES>(packed)), None),
            MembersView::Paged(table) => (None, Some(table.rows())),
        };
        packed.into_iter().flatten().chain(table.into_iter().flatten())
    }

    /// Returns the earliest deadline of a row.
    pub(super) fn soonest(self) -> Option<UnixMillis> {
        match self {
            MembersView::Packed(packed) => {
                packed_rows::rows_with_deadlines(packed).filter_map(|row| row.deadline).min()
            }
            MembersView::Paged(table) => table.soonest(),
        }
    }

    /// Returns up to `max` rows whose deadlines are not after `now`.
    pub(super) fn due(self, now: UnixMillis, max: usize) -> Vec<Row<'v>> {
        match self {
            MembersView::Packed(packed) => packed_rows::rows_with_deadlines(packed)
                .filter(|row| row.is_due(now))
                .take(max)
                .collect(),
            MembersView::Paged(table) => table.due(now).take(max).collect(),
        }
    }

    /// Returns the number of rows whose deadlines are not after `now`.
    pub(super) fn count_due(self, now: UnixMillis) -> usize {
        match self {
            MembersView::Packed(packed) => {
                packed_rows::rows_with_deadlines(packed).filter(|row| row.is_due(now)).count()
            }
            MembersView::Paged(table) => table.due(now).count(),
        }
    }
}
