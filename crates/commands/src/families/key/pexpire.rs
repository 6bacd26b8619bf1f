//! PEXPIRE key milliseconds [NX | XX | GT | LT]
//!
//! Sets the deadline of a key, in milliseconds from now. Conditions and reply are those of EXPIRE.
//!
//! > SET one 1
//! OK
//! > PEXPIRE one 1500
//! (integer) 1
//! > PTTL one
//! (integer) 1500

use super::expire::{EXPIRE_FLAGS, expire, expire_extras};
use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pexpire",
    summary: "Sets how long a key will live, in milliseconds.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: EXPIRE_FLAGS.and(Flags::IGNORES_VALUES).and(Flags::PLAIN_CACHE),
    run: Run::Keys(run),
    extras: &expire_extras(ExpiryFormat::InMillis),
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expire(cx, args, ExpiryFormat::InMillis, SPEC.name, reply)
}
