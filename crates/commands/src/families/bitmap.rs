//! Commands on the bits of string values. Bit 0 is the highest bit of the first byte.

pub(crate) mod bitcount;
pub(crate) mod bitfield;
pub(crate) mod bitop;
pub(crate) mod bitpos;
pub(crate) mod getbit;
mod integer;
mod range;
pub(crate) mod setbit;

use annulet_resp::{Error, parse_integer};

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &bitcount::SPEC,
    &bitfield::BITFIELD,
    &bitfield::BITFIELD_RO,
    &bitop::SPEC,
    &bitpos::SPEC,
    &getbit::SPEC,
    &setbit::SPEC,
];

/// Number of bits in the longest string.
const BITS_MAX: i64 = 512 * 1024 * 1024 * 8;

/// Reads the position of a bit. It must be within the longest string.
fn parse_offset(word: &[u8]) -> Result<usize, Error> {
    checked_offset(parse_integer(word))
}

fn checked_offset(offset: Option<i64>) -> Result<usize, Error> {
    match offset {
        Some(offset @ 0..BITS_MAX) => Ok(offset as usize),
        _ => Err(Error::other("ERR bit offset is not an integer or out of range")),
    }
}

/// Reads the value of a bit.
fn parse_bit(word: &[u8]) -> Option<bool> {
    match parse_integer(word)? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// Returns a byte in which only the bit at this position of a string is set.
fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}
