//! BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key ...]
//!
//! Combines strings bit by bit and stores the result. Shorter strings, and keys that do not exist, count as zeros. Returns the
//! length of the result in bytes, which is that of the longest string.
//!
//! - `DIFF`: the bits that the first string has and no other has.
//! - `DIFF1`: the bits that another string has and the first one lacks.
//! - `ANDOR`: the bits that the first string and at least one other have.
//! - `ONE`: the bits that exactly one string has.
//!
//! > MSET {day}1 "\xf0" {day}2 "\xaa\xff"
//! OK
//! > BITOP AND {day}both {day}1 {day}2
//! (integer) 2
//! > GET {day}both
//! "\xa0\x00"
//! > BITOP NOT {day}not {day}1 {day}2
//! (error) ERR BITOP NOT must be called with a single source key.

use std::sync::Arc;

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "bitop",
    summary: "Combines strings bit by bit.",
    since: "2.6.0",
    group: Group::Bitmap,
    arity: Arity::AtLeast(4),
    keys: Keys::Into(2),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::OVERWRITE).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("set"), misses: MissRule::Always, ..Extras::NONE },
};

/// Shortest result that is stored without copying it, in bytes.
const LARGE_BYTES: usize = 64 * 1024;

/// How the strings are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BitOperator {
    And,
    Or,
    Xor,
    Not,
    Diff,
    Diff1,
    AndOr,
    One,
}

impl BitOperator {
    /// Reads the operator of a request, and checks its number of source keys.
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let operators = [
            ("AND", Self::And),
            ("OR", Self::Or),
            ("XOR", Self::Xor),
            ("NOT", Self::Not),
            ("DIFF", Self::Diff),
            ("DIFF1", Self::Diff1),
            ("ANDOR", Self::AndOr),
            ("ONE", Self::One),
        ];
        let found = operators
            .into_iter()
            .find(|(name, _)| args.at(1).eq_ignore_ascii_case(name.as_bytes()));
        let (name, operator) = found.ok_or(Error::Syntax)?;
        let required = match operator {
            Self::Not if args.len() > 4 => "a single source key",
            Self::Diff | Self::Diff1 | Self::AndOr if args.len() == 4 => "at least two source keys",
            _ => return Ok(operator),
        };
        Err(Error::Other(format!("ERR BITOP {name} must be called with {required}.")))
    }
}

/// Combines each byte of `result` with that of a string. The shorter one of both counts as filled up with zeros.
fn combine(result: &mut Vec<u8>, value: &[u8], operation: impl Fn(u8, u8) -> u8) {
    result.resize(result.len().max(value.len()), 0);
    let (both, alone) = result.split_at_mut(value.len());
    both.iter_mut().zip(value).for_each(|(left, right)| *left = operation(*left, *right));
    alone.iter_mut().for_each(|left| *left = operation(*left, 0));
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    use BitOperator::{And, AndOr, Diff, Diff1, Not, One, Or, Xor};
    let operator = BitOperator::parse(args)?;
    let bytes = args.iter().skip(3).map(|key| cx.value_bytes(key)).sum();
    cx.budget(Cost::Bytes(bytes))?;
    let mut result = cx.string(args.at(3))?.unwrap_or_default().to_vec();
    // For ONE, the bits that several strings have. For DIFF, DIFF1 and ANDOR, the bits that any string after the first has.
    let mut mask = Vec::new();
    for key in args.iter().skip(4) {
        let value = cx.string(key)?.unwrap_or_default();
        match operator {
            And => combine(&mut result, value, |left, right| left & right),
            Or => combine(&mut result, value, |left, right| left | right),
            Xor => combine(&mut result, value, |left, right| left ^ right),
            Diff | Diff1 | AndOr => combine(&mut mask, value, |left, right| left | right),
            One => {
                mask.resize(mask.len().max(value.len()), 0);
                let bytes = mask.iter_mut().zip(result.iter().zip(value));
                bytes.for_each(|(several, (seen, byte))| *several |= seen & byte);
                combine(&mut result, value, |left, right| left | right);
            }
            Not => {}
        }
    }
    match operator {
        And | Or | Xor => {}
        Not => result.iter_mut().for_each(|byte| *byte = !*byte),
        Diff | One => combine(&mut result, &mask, |bits, mask| bits & !mask),
        Diff1 => combine(&mut result, &mask, |bits, mask| !bits & mask),
        AndOr => combine(&mut result, &mask, |bits, mask| bits & mask),
    }
    store(cx, args.at(2), result, reply);
    Ok(())
}

/// Sets the key to the result, or removes it if the result is empty.
fn store(cx: &mut Context<'_>, destination: &[u8], result: Vec<u8>, reply: &mut Reply<'_>) {
    reply.integer(result.len() as i64);
    match result.len() {
        0 => _ = cx.remove(destination),
        LARGE_BYTES.. => cx.put_shared(destination, Arc::new(result), Expiry::Never),
        _ => cx.put(destination, &result, Expiry::Never),
    }
}
