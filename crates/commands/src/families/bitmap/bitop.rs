//! BITOP AND | OR | XOR | NOT destination key [key ...]
//!
//! Combines strings bit by bit and stores the result. Shorter strings, and keys that do not exist, count as zeros. Returns the
//! length of the result in bytes, which is that of the longest string.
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

/// How two strings are combined.
#[derive(Clone, Copy)]
enum BitOperator {
    And,
    Or,
    Xor,
}

impl BitOperator {
    /// Combines `result` with a string. The shorter one of both counts as filled up with zeros.
    fn apply(self, result: &mut Vec<u8>, value: &[u8]) {
        result.resize(result.len().max(value.len()), 0);
        let (both, alone) = result.split_at_mut(value.len());
        let both = both.iter_mut().zip(value);
        match self {
            Self::And => {
                both.for_each(|(left, right)| *left &= right);
                alone.fill(0);
            }
            Self::Or => both.for_each(|(left, right)| *left |= right),
            Self::Xor => both.for_each(|(left, right)| *left ^= right),
        }
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let is = |name: &str| args.at(1).eq_ignore_ascii_case(name.as_bytes());
    let operation = match () {
        () if is("and") => Some(BitOperator::And),
        () if is("or") => Some(BitOperator::Or),
        () if is("xor") => Some(BitOperator::Xor),
        () if is("not") => None,
        () => return Err(Error::Syntax),
    };
    if operation.is_none() && args.len() != 4 {
        let text = "ERR BITOP NOT must be called with a single source key.";
        return Err(Error::Other(text.to_owned()));
    }
    let bytes = args.iter().skip(3).map(|key| cx.value_bytes(key)).sum();
    cx.budget(Cost::Bytes(bytes))?;
    let mut result = Vec::new();
    match operation {
        Some(operation) => {
            result.extend_from_slice(cx.string(args.at(3))?.unwrap_or_default());
            for at in 4..args.len() {
                operation.apply(&mut result, cx.string(args.at(at))?.unwrap_or_default());
            }
        }
        None => {
            result.extend(cx.string(args.at(3))?.unwrap_or_default().iter().map(|byte| !byte));
        }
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
