//! PEXPIREAT key milliseconds-since-epoch [NX | XX | GT | LT]
//!
//! Sets the deadline of a key, in milliseconds since the epoch. Conditions and reply are those of EXPIRE.
//!
//! > SET one 1
//! OK
//! > PEXPIREAT one 33177117420000
//! (integer) 1
//! > PEXPIREAT one 33177117420000 GT
//! (integer) 0

use super::expire::{EXPIRE_FLAGS, expire, expire_extras};
use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pexpireat",
    summary: "Sets the expiry time of a key, in milliseconds since the epoch.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: EXPIRE_FLAGS.and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &expire_extras(ExpiryFormat::AtMillis),
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expire(cx, args, ExpiryFormat::AtMillis, SPEC.name, reply)
}
