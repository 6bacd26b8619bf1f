//! The part of a string that BITCOUNT and BITPOS look at.

use std::ops::Range;

use crate::api::prelude::*;
use crate::families::string::getrange::from_front;

/// Whether positions count bytes or bits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BitUnit {
    Byte,
    Bit,
}

impl BitUnit {
    /// Reads the option BYTE or BIT.
    pub(super) fn parse(word: &[u8]) -> Result<Self, Error> {
        match word {
            _ if word.eq_ignore_ascii_case(b"byte") => Ok(Self::Byte),
            _ if word.eq_ignore_ascii_case(b"bit") => Ok(Self::Bit),
            _ => Err(Error::Syntax),
        }
    }

    /// Returns the bits from `start` to `end` in a string of `bytes` bytes, both included. A negative position counts from
    /// the end.
    pub(super) fn range(self, start: i64, end: i64, bytes: usize) -> Range<usize> {
        let bits = match self {
            Self::Byte => 8,
            Self::Bit => 1,
        };
        let length = bytes * 8 / bits;
        let start = from_front(start, length);
        let end = from_front(end, length).min(length as i64 - 1);
        if start <= end { start as usize * bits..(end as usize + 1) * bits } else { 0..0 }
    }
}
