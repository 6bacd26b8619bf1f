//! BITCOUNT key [start end [BYTE | BIT]]
//!
//! How many bits of a string are 1, in all of it or from `start` to `end`, both included. A negative position counts from the
//! end. Positions count bytes, with BIT bits.
//!
//! > SET word foobar
//! OK
//! > BITCOUNT word
//! (integer) 26
//! > BITCOUNT word 1 1
//! (integer) 6
//! > BITCOUNT word 5 30 BIT
//! (integer) 17

use std::ops::Range;

use super::range::BitUnit;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "bitcount",
    summary: "Returns how many bits are 1.",
    since: "2.6.0",
    group: Group::Bitmap,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let part = match args.len() {
        2 => None,
        4 | 5 => {
            let start = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
            let unit = args.get(4).map_or(Ok(BitUnit::Byte), BitUnit::parse)?;
            let end = parse_integer(args.at(3)).ok_or(Error::NotAnInteger)?;
            Some((unit, start, end))
        }
        _ => return Err(Error::Syntax),
    };
    let bits = |length: usize| match part {
        None => 0..length * 8,
        Some((_, start, end)) if start < 0 && end < 0 && start > end => 0..0,
        Some((unit, start, end)) => unit.range(start, end, length),
    };
    let length = cx.value_len(args.at(1));
    cx.budget(Cost::Bytes(bits(length).len() / 8))?;
    let value = cx.string(args.at(1))?.unwrap_or_default();
    reply.integer(count(value, bits(value.len())) as i64);
    Ok(())
}

/// Counts the bits that are 1 among those of the range.
fn count(value: &[u8], bits: Range<usize>) -> u64 {
    if bits.is_empty() {
        return 0;
    }
    let bytes = &value[bits.start / 8..bits.end.div_ceil(8)];
    let (words, rest) = bytes.as_chunks::<8>();
    let all: u64 = words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum();
    let all = all + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    // Bits of the first and of the last byte that are outside.
    let before = bytes[0] & !(0xff >> (bits.start % 8));
    let behind = match bits.end % 8 {
        0 => 0,
        inside => bytes[bytes.len() - 1] & (0xff >> inside),
    };
    all - u64::from(before.count_ones() + behind.count_ones())
}

#[cfg(test)]
mod tests {
    use super::count;

    #[test]
    fn every_range_has_the_bits_that_are_counted_one_by_one() {
        let value: Vec<u8> = (0..21_u8).map(|number| number.wrapping_mul(77) ^ 0x5a).collect();
        let bit = |at: usize| u64::from(value[at / 8] >> (7 - at % 8) & 1);
        for start in 0..value.len() * 8 {
            for end in start..=value.len() * 8 {
                assert_eq!(count(&value, start..end), (start..end).map(bit).sum(), "{start} {end}");
            }
        }
    }
}
