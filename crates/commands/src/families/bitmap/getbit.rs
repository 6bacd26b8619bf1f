//! GETBIT key offset
//!
//! The value of one bit of a string. Bits after its end are 0.
//!
//! > SET letter a
//! OK
//! > GETBIT letter 1
//! (integer) 1
//! > GETBIT letter 100
//! (integer) 0

use super::{mask, parse_offset};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "getbit",
    summary: "Returns the value of a bit.",
    since: "2.2.0",
    group: Group::Bitmap,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let offset = parse_offset(args.at(2))?;
    let byte = cx.string(args.at(1))?.and_then(|value| value.get(offset / 8));
    reply.integer(byte.is_some_and(|byte| byte & mask(offset) != 0).into());
    Ok(())
}
