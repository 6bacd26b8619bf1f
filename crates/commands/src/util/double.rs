//! Doubles as C's `strtod` reads them: scores, weights and the ends of ranges.

use crate::util::c_string::{up_to_nul, without_spaces};
use crate::util::long_double::LongDouble;

/// Reads a score: decimal, hexadecimal (`0x1.8p3`) or `inf`, with nothing before or after it.
///
/// Returns `None` for other texts, for NaN, and for numbers that are too large or too small for a double.
pub(crate) fn parse(word: &[u8]) -> Option<f64> {
    // Most scores are integers, and up to 15 digits are exact in a double.
    let add_digit =
        |sum: u64, byte: &u8| Some(sum * 10 + u64::from(char::from(*byte).to_digit(10)?));
    if (1..=15).contains(&word.len())
        && let Some(integer) = word.iter().try_fold(0, add_digit)
    {
        return Some(integer as f64);
    }
    let number = read(word)?;
    let is_exact = match number {
        0.0 => LongDouble::parse(word).is_some_and(LongDouble::is_zero),
        _ => number.is_finite() || !word.iter().any(u8::is_ascii_digit),
    };
    is_exact.then_some(number)
}

/// Reads the end of a range of scores.
///
/// Other than a score, it may have spaces in front, ends at the first byte 0, and is 0 when it is empty. Numbers that are too
/// large for a double are infinite, and those that are too small are 0.
pub(crate) fn parse_bound(word: &[u8]) -> Option<f64> {
    let word = up_to_nul(word);
    if word.is_empty() { Some(0.0) } else { read(without_spaces(word)) }
}

/// Reads a number by which SORT compares: with the freedoms of the end of a range, but not out of range.
pub(crate) fn parse_weight(word: &[u8]) -> Option<f64> {
    let word = up_to_nul(word);
    if word.is_empty() { Some(0.0) } else { parse(without_spaces(word)) }
}

fn read(word: &[u8]) -> Option<f64> {
    let number = match word {
        [b'0', b'x' | b'X', ..] | [b'+' | b'-', b'0', b'x' | b'X', ..] => {
            LongDouble::parse(word)?.to_double()
        }
        _ => std::str::from_utf8(word).ok()?.parse().ok()?,
    };
    (!number.is_nan()).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_numbers_from_end_to_end() {
        for (word, expected) in [
            ("1.5", Some(1.5)),
            ("+.5e1", Some(5.0)),
            ("-0x1.8p1", Some(-3.0)),
            ("0x1p-1074", Some(5e-324)),
            ("-INF", Some(f64::NEG_INFINITY)),
            ("0e999", Some(0.0)),
            ("4e-324", Some(5e-324)),
            ("1e-400", None),
            ("1e400", None),
            ("0x1p1024", None),
            ("0x.ep-2000", None),
            ("nan", None),
            ("", None),
            (" 1", None),
            ("1 ", None),
            ("1\0", None),
        ] {
            assert_eq!(parse(word.as_bytes()), expected, "{word:?}");
        }
    }

    #[test]
    fn ends_of_ranges_are_read_more_freely() {
        for (word, expected) in [
            ("", Some(0.0)),
            (" \t1", Some(1.0)),
            ("1\0x", Some(1.0)),
            ("1e400", Some(f64::INFINITY)),
            ("-1e-400", Some(0.0)),
            (" ", None),
            ("1 ", None),
            ("nan", None),
        ] {
            assert_eq!(parse_bound(word.as_bytes()), expected, "{word:?}");
        }
    }
}
