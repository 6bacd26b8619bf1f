//! GETRANGE key start end
//!
//! Part of a string, both ends included. A negative position counts from the end: -1 is the last byte.
//!
//! > SET greeting "hello world"
//! OK
//! > GETRANGE greeting 0 4
//! "hello"
//! > GETRANGE greeting -5 -1
//! "world"
//! > GETRANGE greeting 6 1000
//! "world"
//! > GETRANGE nobody 0 -1
//! ""

use std::ops::Range;

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "getrange",
    summary: "Returns part of the string value of a key.",
    since: "2.4.0",
    group: Group::String,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// Runs GETRANGE and SUBSTR, its old name.
pub(super) fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let end = parse_integer(args.at(3)).ok_or(Error::NotAnInteger)?;
    cx.reply_part(args.at(1), |length| part(length, start, end), reply)
}

/// Returns the range that both positions stand for. A position before the first byte counts as the first; the order of two
/// negative ones is checked before that.
fn part(length: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < 0 && start > end {
        return 0..0;
    }
    let start = from_front(start, length);
    let end = from_front(end, length).min(length as i64 - 1);
    if start <= end { start as usize..end as usize + 1 } else { 0..0 }
}

/// Returns a position that counts from the front. A negative one counts from the end of `length` places, and one before the
/// first place stands for it.
pub(crate) fn from_front(position: i64, length: usize) -> i64 {
    match position {
        ..0 => position.saturating_add(length as i64).max(0),
        _ => position,
    }
}

#[cfg(test)]
mod tests {
    use super::part;

    #[test]
    fn positions_count_from_either_end_and_are_cut_to_the_string() {
        for (start, end, expected) in [
            (0, -1, "hello"),
            (1, 3, "ell"),
            (-3, -1, "llo"),
            (3, 1, ""),
            (-1, -3, ""),
            (-100, 1, "he"),
            (3, 100, "lo"),
            (100, 200, ""),
            (-200, -100, "h"),
            (-100, -200, ""),
            (i64::MIN, i64::MAX, "hello"),
            (i64::MAX, i64::MIN, ""),
            (i64::MIN, i64::MIN, "h"),
        ] {
            assert_eq!(&"hello"[part(5, start, end)], expected, "{start} {end}");
        }
        assert!(part(0, 0, -1).is_empty());
        assert!(part(0, -1, 0).is_empty());
    }
}
