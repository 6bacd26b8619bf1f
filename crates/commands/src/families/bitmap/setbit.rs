//! SETBIT key offset value
//!
//! Sets one bit of a string to 0 or 1 and returns its old value. A shorter string is filled up with zero bytes; a deadline
//! stays.
//!
//! > SETBIT seen 10 1
//! (integer) 0
//! > SETBIT seen 10 1
//! (integer) 1
//! > GET seen
//! "\x00 "
//! > SETBIT seen 10 2
//! (error) ERR bit is not an integer or out of range

use super::{mask, parse_bit, parse_offset};
use crate::api::prelude::*;
use crate::families::string::overwrite::overwrite;

pub(crate) const SPEC: Spec = Spec {
    name: "setbit",
    summary: "Sets a bit and returns its old value.",
    since: "2.2.0",
    group: Group::Bitmap,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::ACCESS).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let offset = parse_offset(args.at(2))?;
    let is_set = parse_bit(args.at(3))
        .ok_or_else(|| Error::other("ERR bit is not an integer or out of range"))?;

    let old = cx.string(key)?.and_then(|value| value.get(offset / 8)).copied();
    let byte = old.unwrap_or_default();
    let new = if is_set { byte | mask(offset) } else { byte & !mask(offset) };
    if old != Some(new) {
        overwrite(cx, key, offset / 8, &[new])?;
    }
    reply.integer((byte & mask(offset) != 0).into());
    Ok(())
}
