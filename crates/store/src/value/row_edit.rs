//! Computes the change of one row, for small values and for pages of large ones.

use super::rows::{Row, Rows, Splice};
use crate::primitives::UnixMillis;

/// A change of the row with a given key.
#[derive(Clone, Copy)]
pub(super) enum RowEdit<'a> {
    /// Sets value and deadline.
    Put { value: &'a [u8], deadline: NewDeadline },
    /// Sets or removes the deadline. Does nothing if the row is missing.
    SetDeadline(Option<UnixMillis>),
    /// Removes the row.
    Remove,
}

/// The deadline of a row that is written.
#[derive(Clone, Copy)]
pub(super) enum NewDeadline {
    /// Keeps the deadline that the row has.
    Kept,
    /// Sets this deadline, or none.
    Is(Option<UnixMillis>),
}

/// The bytes to replace for a [`RowEdit`].
pub(super) struct SplicePlan {
    pub(super) splice: Splice,
    /// The change of the number of rows: -1, 0 or 1.
    pub(super) added: isize,
    /// Whether a deadline is added, changed or removed.
    pub(super) changes_deadlines: bool,
}

impl SplicePlan {
    /// Computes the change of the row with `key`, whose hash is `hash`. Returns `None` if nothing changes. Keys and
    /// values longer than `inline_bytes_max` get their own allocations.
    #[inline]
    pub(super) fn new<const VALUES: bool>(
        rows: Rows<'_, VALUES>,
        hash: u64,
        key: &[u8],
        edit: RowEdit<'_>,
        inline_bytes_max: usize,
    ) -> Option<SplicePlan> {
        let found = rows.find(hash, key);
        let had = found.as_ref().and_then(|found| found.row.deadline);
        let (splice, added, deadline) = match (edit, &found) {
            (RowEdit::Put { value, deadline }, found) => {
                let deadline = match deadline {
                    NewDeadline::Kept => had,
                    NewDeadline::Is(deadline) => deadline,
                };
                let row = Row { key, value, deadline };
                match found {
                    Some(found) if found.row == row => return None,
                    Some(found) => {
                        (Splice::replace::<VALUES>(found, hash, row, inline_bytes_max), 0, deadline)
                    }
                    None => (Splice::append(rows, hash, row, inline_bytes_max), 1, deadline),
                }
            }
            (_, None) => return None,
            (RowEdit::SetDeadline(deadline), Some(_)) if deadline == had => return None,
            (RowEdit::SetDeadline(deadline), Some(found)) => {
                (Splice::set_deadline(rows, found, deadline), 0, deadline)
            }
            (RowEdit::Remove, Some(found)) => (Splice::remove(found), -1, None),
        };
        Some(SplicePlan { splice, added, changes_deadlines: had != deadline })
    }
}
