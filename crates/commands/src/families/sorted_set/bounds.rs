//! Ranges of a sorted set: by position, by score, or by the bytes of members whose scores are equal or rise with them.

use std::ops::Range;

use annulet_resp::{Error, parse_integer};
use annulet_store::value::SortedSetView;

use crate::families::list;
use crate::util::double;

/// The form in which a range is given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RangeKind {
    /// By two positions, which count from the end if they are negative.
    Rank,
    /// By two scores, each without those that are equal to it if a `(` is before it.
    Score,
    /// By two members after `[` or `(`, or `-` and `+` for the ends.
    Lex,
}

/// A range as the client gave it.
#[derive(Clone, Copy, Debug)]
pub(super) enum RangeLimits<'a> {
    Rank(i64, i64),
    Score(ScoreBound, ScoreBound),
    Lex(LexBound<'a>, LexBound<'a>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ScoreBound {
    score: f64,
    is_open: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LexBound<'a> {
    Lowest,
    Highest,
    Closed(&'a [u8]),
    Open(&'a [u8]),
}

impl<'a> RangeLimits<'a> {
    /// Reads the lower and the upper end.
    pub(super) fn parse(by: RangeKind, low: &'a [u8], high: &'a [u8]) -> Result<Self, Error> {
        match by {
            RangeKind::Rank => {
                let ends = parse_integer(low).zip(parse_integer(high));
                let (start, stop) = ends.ok_or(Error::NotAnInteger)?;
                Ok(Self::Rank(start, stop))
            }
            RangeKind::Score => {
                let ends = score_bound(low).zip(score_bound(high));
                let invalid = || Error::other("ERR min or max is not a float");
                let (low, high) = ends.ok_or_else(invalid)?;
                Ok(Self::Score(low, high))
            }
            RangeKind::Lex => {
                let ends = lex_bound(low).zip(lex_bound(high));
                let invalid = || Error::other("ERR min or max not valid string range item");
                let (low, high) = ends.ok_or_else(invalid)?;
                Ok(Self::Lex(low, high))
            }
        }
    }

    /// Returns the positions of the range in a set. For `reversed` ranges, ranks count from the highest score on.
    pub(super) fn positions(self, set: SortedSetView<'_>, reversed: bool) -> Range<usize> {
        let len = set.len();
        let range = match self {
            Self::Rank(start, stop) => {
                let range = list::range(start, stop, len);
                if reversed { len - range.end..len - range.start } else { range }
            }
            Self::Score(low, high) => {
                set.count_below(low.score, low.is_open)..set.count_below(high.score, !high.is_open)
            }
            Self::Lex(_, _) if len == 0 => 0..0,
            Self::Lex(low, high) => {
                let start = match low {
                    LexBound::Lowest => 0,
                    LexBound::Highest => len,
                    LexBound::Closed(member) => set.count_before(member, false),
                    LexBound::Open(member) => set.count_before(member, true),
                };
                let end = match high {
                    LexBound::Lowest => 0,
                    LexBound::Highest => len,
                    LexBound::Closed(member) => set.count_before(member, true),
                    LexBound::Open(member) => set.count_before(member, false),
                };
                start..end
            }
        };
        range.start..range.end.max(range.start)
    }
}

fn score_bound(word: &[u8]) -> Option<ScoreBound> {
    let (word, is_open) = match word.strip_prefix(b"(") {
        Some(word) => (word, true),
        None => (word, false),
    };
    Some(ScoreBound { score: double::parse_bound(word)?, is_open })
}

fn lex_bound(word: &[u8]) -> Option<LexBound<'_>> {
    match word {
        b"-" => Some(LexBound::Lowest),
        b"+" => Some(LexBound::Highest),
        [b'[', member @ ..] => Some(LexBound::Closed(member)),
        [b'(', member @ ..] => Some(LexBound::Open(member)),
        _ => None,
    }
}
