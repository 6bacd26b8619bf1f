//! Small hashes and sets: packed rows in one byte string, in insertion order.
//!
//! ```text
//! packed = nothing, when there are no rows | [rows u8][flags u8][row]...
//! ```

use super::member_hash::member_hash;
use super::row_edit::{RowEdit, SplicePlan};
use super::rows::{INLINE_BYTES_MAX, Row, Rows};

const HEAD_BYTES: usize = 2;
/// Spare bytes for further rows of the same command. They are dropped when the rows are copied into their entry, which happens unless the
/// key is very long.
const SPARE_BYTES: usize = 192;
/// Flag: a row has a deadline, or had one.
const HAS_DEADLINES: u8 = 1;
/// Flag: all rows are integers without values, in ascending order.
const INTEGERS: u8 = 2;

/// Maximum number of rows of a small hash or set.
pub(super) const PACKED_ROWS_MAX: usize = 128;
/// Maximum number of bytes of a small hash or set.
pub(super) const PACKED_BYTES_MAX: usize = 2048;

const _: () = assert!(PACKED_BYTES_MAX <= INLINE_BYTES_MAX && PACKED_ROWS_MAX <= u8::MAX as usize);

/// Returns the number of rows.
pub(super) fn len(packed: &[u8]) -> usize {
    packed.first().copied().unwrap_or(0).into()
}

/// Returns the rows.
#[inline]
pub(super) fn rows<const VALUES: bool>(packed: &[u8]) -> Rows<'_, VALUES> {
    Rows::new(packed.get(HEAD_BYTES..).unwrap_or_default(), &[])
}

/// Returns the row with this key.
pub(super) fn get<'v, const VALUES: bool>(packed: &'v [u8], key: &[u8]) -> Option<Row<'v>> {
    rows::<VALUES>(packed).find(member_hash(key), key).map(|found| found.row)
}

/// Returns the rows that have deadlines.
pub(super) fn rows_with_deadlines(packed: &[u8]) -> impl Iterator<Item = Row<'_>> {
    let has_some = packed.get(1).is_some_and(|flags| flags & HAS_DEADLINES != 0);
    let rows = if has_some { packed } else { &[] };
    self::rows::<true>(rows).filter(|row| row.deadline.is_some())
}

/// Returns whether all rows are integers without values.
pub(super) fn is_integers(packed: &[u8]) -> bool {
    packed.get(1).is_some_and(|flags| flags & INTEGERS != 0)
}

/// Returns whether `key` is a 64-bit integer in its shortest decimal form.
fn is_integer(key: &[u8]) -> bool {
    let digits = key.strip_prefix(b"-").unwrap_or(key);
    let is_shortest = match digits {
        [b'0', rest @ ..] => rest.is_empty() && key.len() == 1,
        _ => digits.iter().all(u8::is_ascii_digit),
    };
    is_shortest && std::str::from_utf8(key).is_ok_and(|key| key.parse::<i64>().is_ok())
}

/// Returns the byte offset at which to insert an integer into rows of ascending integers.
fn place_of_integer(packed: &[u8], key: &[u8]) -> usize {
    // Of two positive numbers the one with more digits is larger, of two negative ones it is smaller.
    let is_below = |key: &[u8], other: &[u8]| match (key[0] == b'-', other[0] == b'-') {
        (false, false) => (key.len(), key) < (other.len(), other),
        (true, true) => (key.len(), key) > (other.len(), other),
        (is_negative, _) => is_negative,
    };
    let mut rows = rows::<false>(packed);
    let mut place = 0;
    while let Some((row, bytes, _)) = rows.next_packed()
        && !is_below(key, row.key)
    {
        place += bytes.len();
    }
    place
}

/// The change would exceed the size limit of small hashes and sets.
pub(super) struct TooLarge;

/// Makes a change. Returns by how much the number of rows has changed, `None` if nothing has.
pub(super) fn edit<const VALUES: bool>(
    packed: &mut Vec<u8>,
    key: &[u8],
    edit: RowEdit<'_>,
) -> Result<Option<isize>, TooLarge> {
    if let RowEdit::Put { value, .. } = edit
        && key.len().saturating_add(value.len()) > PACKED_BYTES_MAX
    {
        return Err(TooLarge);
    }
    let rows = rows::<VALUES>(packed);
    let Some(SplicePlan { mut splice, added, changes_deadlines }) =
        SplicePlan::new(rows, member_hash(key), key, edit, INLINE_BYTES_MAX)
    else {
        return Ok(None);
    };
    let count = len(packed).wrapping_add_signed(added);
    let bytes = packed.len() + splice.bytes.len() - splice.at.len();
    if count > PACKED_ROWS_MAX || bytes > PACKED_BYTES_MAX {
        return Err(TooLarge);
    }
    if count == 0 {
        packed.clear();
        return Ok(Some(added));
    }
    let head = if packed.is_empty() { HEAD_BYTES } else { 0 };
    let growth = head + splice.bytes.len().saturating_sub(splice.at.len());
    if packed.len() + growth > packed.capacity() {
        packed.reserve_exact(growth + SPARE_BYTES);
    }
    packed.resize(packed.len() + head, 0);
    if !VALUES && added > 0 {
        match is_integer(key) && (count == 1 || is_integers(packed)) {
            true => {
                let at = place_of_integer(packed, key);
                splice.at = at..at;
                packed[1] |= INTEGERS;
            }
            false => packed[1] &= !INTEGERS,
        }
    }
    packed.splice(
        splice.at.start + HEAD_BYTES..splice.at.end + HEAD_BYTES,
        splice.bytes.iter().copied(),
    );
    packed[0] = count as u8;
    if changes_deadlines {
        packed[1] |= HAS_DEADLINES;
    }
    Ok(Some(added))
}
