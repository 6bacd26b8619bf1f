//! BITPOS key bit [start [end [BYTE | BIT]]]
//!
//! The position of the first bit with this value, counted from the beginning of the string; -1 if there is none. `start` and
//! `end` count bytes, with BIT bits, and from the end if they are negative. Without `end`, zeros are assumed after the string.
//!
//! > SET ones "\xff\xf0"
//! OK
//! > BITPOS ones 0
//! (integer) 12
//! > BITPOS ones 1 10 -1 BIT
//! (integer) 10
//! > BITPOS ones 0 0 0
//! (integer) -1
//! > BITPOS ones 2
//! (error) ERR The bit argument must be 1 or 0.

use std::ops::Range;

use super::range::BitUnit;
use super::{mask, parse_bit};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "bitpos",
    summary: "Finds the first 1 bit or the first 0 bit in a string.",
    since: "2.8.7",
    group: Group::Bitmap,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let wanted = parse_bit(args.at(2))
        .ok_or_else(|| Error::other("ERR The bit argument must be 1 or 0."))?;
    if args.len() > 6 {
        return Err(Error::Syntax);
    }
    let position = |at: usize, default: i64| match args.get(at) {
        Some(word) => parse_integer(word).ok_or(Error::NotAnInteger),
        None => Ok(default),
    };
    let start = position(3, 0)?;
    let unit = args.get(5).map_or(Ok(BitUnit::Byte), BitUnit::parse)?;
    let end = position(4, -1)?;
    let length = cx.value_len(args.at(1));
    cx.budget(Cost::Bytes(unit.range(start, end, length).len() / 8))?;
    let Some(value) = cx.string(args.at(1))? else {
        reply.integer(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let bits = unit.range(start, end, value.len());
    let found = match find(value, bits.clone(), wanted) {
        Some(at) => at as i64,
        None if !wanted && args.len() < 5 && !bits.is_empty() => bits.end as i64,
        None => -1,
    };
    reply.integer(found);
    Ok(())
}

/// Returns the position of the first bit with this value in the range.
fn find(value: &[u8], bits: Range<usize>, wanted: bool) -> Option<usize> {
    let is_wanted = |at: &usize| (value[at / 8] & mask(*at) != 0) == wanted;
    // Bit by bit to the next whole byte, then by bytes that have only other bits, then by bits again.
    let whole = bits.start.next_multiple_of(8).min(bits.end);
    if let Some(at) = (bits.start..whole).find(is_wanted) {
        return Some(at);
    }
    let other = if wanted { 0 } else { 0xff };
    let bytes = &value[whole / 8..(bits.end / 8).max(whole / 8)];
    let (words, _) = bytes.as_chunks::<32>();
    let skipped = words.iter().take_while(|word| **word == [other; 32]).count() * 32;
    let skipped = skipped + bytes[skipped..].iter().take_while(|byte| **byte == other).count();
    let from = whole + skipped * 8;
    (from..bits.end.min(from + 8)).find(is_wanted)
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn the_first_bit_is_found_wherever_the_range_begins_and_ends() {
        let mut value = [0_u8; 80];
        value[0] = 0b0001_0000;
        value[70] = 0b0000_0100;
        for start in 0..640 {
            for end in start..=640 {
                let expected = [3, 565].into_iter().find(|at| (start..end).contains(at));
                assert_eq!(find(&value, start..end, true), expected, "{start} {end}");
                let inverted = value.map(|byte| !byte);
                assert_eq!(find(&inverted, start..end, false), expected, "{start} {end}");
            }
        }
    }
}
