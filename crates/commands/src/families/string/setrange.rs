//! SETRANGE key offset value
//!
//! Overwrites part of a string, from `offset` on; a shorter string is filled up with zero bytes. Returns the length of the
//! string in bytes; a deadline stays. An empty value changes nothing.
//!
//! > SET greeting "hello world"
//! OK
//! > SETRANGE greeting 6 redis
//! (integer) 11
//! > GET greeting
//! "hello redis"
//! > SETRANGE fresh 2 x
//! (integer) 3
//! > GET fresh
//! "\x00\x00x"
//! > SETRANGE fresh -1 x
//! (error) ERR offset is out of range

use super::overwrite::overwrite;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "setrange",
    summary: "Overwrites part of the string value of a key.",
    since: "2.2.0",
    group: Group::String,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let part = args.at(3);
    let offset = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let offset = usize::try_from(offset).map_err(|_| Error::OffsetOutOfRange)?;

    let length = match part {
        [] => cx.strlen(key)?.unwrap_or(0),
        _ => overwrite(cx, key, offset, part)?,
    };
    reply.integer(length as i64);
    Ok(())
}
