//! Arguments of the commands that pop elements from the first of several lists or sorted sets, and may wait for one.

use std::ops::Range;

use annulet_resp::{Args, Error, parse_usize};

use crate::util::long_double::LongDouble;

/// Longest timeout, in milliseconds: with the time of today added, it still is a 64-bit number.
const MILLIS_MAX: f64 = 9.2e18;

/// `numkeys key [key ...] side [COUNT count]`, as LMPOP and ZMPOP take them.
pub(crate) struct PopArgs<S> {
    /// The positions of the keys.
    pub(crate) keys: Range<usize>,
    /// From which end elements are taken.
    pub(crate) side: S,
    /// How many at most.
    pub(crate) count: usize,
}

impl<S> PopArgs<S> {
    /// Reads the arguments; `at` is the position of `numkeys`.
    ///
    /// # Errors
    /// Numbers that are not positive, too few keys, an unknown side or option.
    pub(crate) fn parse(
        args: Args<'_>,
        at: usize,
        parse_side: impl Fn(&[u8]) -> Result<S, Error>,
    ) -> Result<Self, Error> {
        let positive = |word: &[u8], name: &str| {
            parse_usize(word)
                .filter(|number| *number > 0)
                .ok_or_else(|| Error::Other(format!("ERR {name} should be greater than 0")))
        };
        let keys = positive(args.at(at), "numkeys")?;
        let side_at = at.checked_add(keys).and_then(|at| at.checked_add(1)).ok_or(Error::Syntax)?;
        let side = parse_side(args.get(side_at).ok_or(Error::Syntax)?)?;
        let count = match (args.get(side_at + 1), args.get(side_at + 2)) {
            (None, _) => 1,
            (Some(word), Some(count)) if word.eq_ignore_ascii_case(b"count") => {
                positive(count, "count")?
            }
            _ => return Err(Error::Syntax),
        };
        if args.len() > side_at + 3 {
            Err(Error::Syntax)
        } else {
            Ok(Self { keys: at + 1..side_at, side, count })
        }
    }
}

/// Reads a timeout: seconds with fractions. Returns milliseconds.
pub(crate) fn timeout(word: &[u8]) -> Result<Option<u64>, Error> {
    let seconds = LongDouble::parse(word)
        .ok_or_else(|| Error::other("ERR timeout is not a float or out of range"))?
        .to_double();
    let millis = (seconds * 1000.0).ceil();
    match millis {
        0.0 => Ok(Some(0)),
        _ if word.starts_with(b"-") => Err(Error::NegativeTimeout),
        _ if millis > MILLIS_MAX => Err(Error::other("ERR timeout is out of range")),
        _ => Ok(Some(millis as u64)),
    }
}

/// Reads the count that may follow the key of SPOP, ZPOPMIN and ZPOPMAX.
#[inline]
pub(crate) fn optional_count(args: Args<'_>) -> Result<Option<usize>, Error> {
    if args.len() > 3 {
        return Err(Error::Syntax);
    }
    args.get(2).map(|count| parse_usize(count).ok_or(Error::NotPositive)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_rounded_up_to_milliseconds() {
        for (word, expected) in [
            ("0", Ok(Some(0))),
            ("1.5", Ok(Some(1500))),
            ("0.0001", Ok(Some(1))),
            ("-0.0001", Ok(Some(0))),
            ("-1", Err("ERR timeout is negative")),
            ("-inf", Err("ERR timeout is negative")),
            ("inf", Err("ERR timeout is out of range")),
            ("1e100", Err("ERR timeout is out of range")),
            ("x", Err("ERR timeout is not a float or out of range")),
        ] {
            let read = timeout(word.as_bytes()).map_err(|error| error.to_string());
            assert_eq!(read, expected.map_err(str::to_owned), "{word}");
        }
    }
}
