//! Arguments that the commands on deadlines of fields share: `FIELDS count field [field ...]` and the deadline.

use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

/// The latest deadline that a field may have, in milliseconds since the epoch, as in Redis 8: 46 bits.
const DEADLINE_MAX: i64 = (1 << 46) - 1;

/// What HTTL, HEXPIRE and HPERSIST answer for a field that does not exist.
pub(super) const NO_FIELD: i64 = -2;

/// Returns the fields of a request in which the word FIELDS has to be at this position. `invalid_count` is the error for a
/// number of fields that is not positive.
///
/// # Errors
/// When the word is missing, or the number after it is not that of the fields.
pub(super) fn fields<'a>(
    args: Args<'a>,
    at: usize,
    invalid_count: &str,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]>, Error> {
    if !args.get(at).is_some_and(|word| word.eq_ignore_ascii_case(b"fields")) {
        return Err(Error::other(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let first = at + 2;
    let count = args.get(at + 1).and_then(parse_integer).filter(|count| *count > 0);
    let count = count.ok_or_else(|| Error::other(invalid_count))?;
    if usize::try_from(count) != Ok(args.len().saturating_sub(first)) {
        return Err(Error::other(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok((first..args.len()).map(move |at| args.at(at)))
}

/// Returns the deadline that a number means. It may have passed.
///
/// # Errors
/// When it is no integer, negative, or beyond what a field may have.
pub(super) fn deadline(
    kind: ExpiryFormat,
    number: &[u8],
    now: UnixMillis,
    command: &'static str,
) -> Result<UnixMillis, Error> {
    let number = parse_integer(number).ok_or(Error::NotAnInteger)?;
    if number < 0 {
        return Err(Error::other("ERR invalid expire time, must be >= 0"));
    }
    let deadline = kind.millis(number, now).filter(|deadline| *deadline <= DEADLINE_MAX);
    deadline
        .and_then(|deadline| u64::try_from(deadline).ok())
        .map(UnixMillis)
        .ok_or(Error::InvalidExpireTime { command })
}
