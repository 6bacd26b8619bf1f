//! Stream ids as clients write them: `1526919030474-55`, `1526919030474`, `-`, `+`, `(1526919030474-55`.

use std::ops::RangeInclusive;

use annulet_store::value::StreamId;

use crate::api::prelude::*;
use crate::util::c_string::up_to_nul;

/// Longer texts are no ids.
const TEXT_BYTES_MAX: usize = 127;

/// Reads an id whose sequence number may be left out; then it is the number that is given.
pub(super) type IdParser = fn(&[u8], u64) -> Result<StreamId, Error>;

/// Reads an id whose sequence number may be missing; then it is `missing_seq`.
pub(super) fn parse(text: &[u8], missing_seq: u64) -> Result<StreamId, Error> {
    let (ms, seq) = halves(text)?;
    let seq = seq.map_or(Ok(missing_seq), number)?;
    Ok(StreamId::new(number(ms)?, seq))
}

/// Reads ids from an argument on; an error if one is invalid.
pub(super) fn parse_all(args: Args<'_>, first: usize) -> Result<Vec<StreamId>, Error> {
    (first..args.len()).map(|at| parse(args.at(at), 0)).collect()
}

/// Splits an id into its milliseconds and its sequence number, if it has one.
pub(super) fn halves(text: &[u8]) -> Result<(&[u8], Option<&[u8]>), Error> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid());
    }
    // As in Redis, an id ends at the first byte 0.
    let text = up_to_nul(text);
    Ok(match text.iter().position(|byte| *byte == b'-') {
        Some(dash) => (&text[..dash], Some(&text[dash + 1..])),
        None => (text, None),
    })
}

/// Reads one half of an id.
pub(super) fn number(text: &[u8]) -> Result<u64, Error> {
    let text = std::str::from_utf8(text.trim_ascii_start()).map_err(|_| invalid())?;
    text.parse().map_err(|_| invalid())
}

fn invalid() -> Error {
    Error::other("ERR Invalid stream ID specified as stream command argument")
}

/// Reads the start of a range: `-`, an id, or `(` and the id before it.
pub(super) fn parse_start(text: &[u8]) -> Result<StreamId, Error> {
    match text.strip_prefix(b"(") {
        Some(excluded) if !excluded.is_empty() => parse(excluded, 0)?
            .next()
            .ok_or_else(|| Error::other("ERR invalid start ID for the interval")),
        _ => parse_bound(text, 0),
    }
}

/// Reads the end of a range: `+`, an id, or `(` and the id after it.
pub(super) fn parse_end(text: &[u8]) -> Result<StreamId, Error> {
    match text.strip_prefix(b"(") {
        Some(excluded) if !excluded.is_empty() => parse(excluded, u64::MAX)?
            .previous()
            .ok_or_else(|| Error::other("ERR invalid end ID for the interval")),
        _ => parse_bound(text, u64::MAX),
    }
}

/// Reads the start and the end of a range.
pub(super) fn parse_range(start: &[u8], end: &[u8]) -> Result<RangeInclusive<StreamId>, Error> {
    Ok(parse_start(start)?..=parse_end(end)?)
}

/// Reads an id that may also be `-` or `+`.
pub(super) fn parse_bound(text: &[u8], missing_seq: u64) -> Result<StreamId, Error> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => parse(text, missing_seq),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_one_or_two_numbers() {
        let id = |text: &str| parse(text.as_bytes(), 7).ok().map(|id| (id.ms, id.seq));
        assert_eq!(id("5-1"), Some((5, 1)));
        assert_eq!(id("5"), Some((5, 7)));
        assert_eq!(id("18446744073709551615-18446744073709551615"), Some((u64::MAX, u64::MAX)));
        for text in ["", "-", "+", "-1", "5-", "5-1-1", "5-x", "x", "18446744073709551616", "5-*"] {
            assert_eq!(id(text), None, "{text}");
        }
        assert_eq!(id(&"1".repeat(200)), None);
    }

    #[test]
    fn a_bound_may_be_open() {
        assert_eq!(parse_start(b"(5-1").unwrap(), StreamId::new(5, 2));
        assert_eq!(parse_end(b"(5-0").unwrap(), StreamId::new(4, u64::MAX));
        assert_eq!(parse_end(b"(5").unwrap(), StreamId::new(5, u64::MAX - 1));
        assert_eq!(parse_range(b"-", b"+").unwrap(), StreamId::MIN..=StreamId::MAX);
        let last = b"(18446744073709551615-18446744073709551615";
        assert_eq!(
            parse_start(last).unwrap_err().to_string(),
            "ERR invalid start ID for the interval"
        );
        assert_eq!(
            parse_end(b"(0-0").unwrap_err().to_string(),
            "ERR invalid end ID for the interval"
        );
        assert!(parse_start(b"(-").is_err() && parse_start(b"(").is_err());
    }
}
