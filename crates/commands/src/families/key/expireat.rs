//! EXPIREAT key seconds-since-epoch [NX | XX | GT | LT]
//!
//! Sets the deadline of a key, in seconds since the epoch. Conditions and reply are those of EXPIRE.
//!
//! > SET one 1
//! OK
//! > EXPIREAT one 33177117420
//! (integer) 1
//! > EXPIREAT one 1
//! (integer) 1
//! > EXISTS one
//! (integer) 0

use super::expire::{EXPIRE_FLAGS, expire, expire_extras};
use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "expireat",
    summary: "Sets the expiry time of a key, in seconds since the epoch.",
    since: "1.2.0",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: EXPIRE_FLAGS.and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &expire_extras(ExpiryFormat::AtSeconds),
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expire(cx, args, ExpiryFormat::AtSeconds, SPEC.name, reply)
}
