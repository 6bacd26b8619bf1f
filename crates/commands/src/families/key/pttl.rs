//! PTTL key
//!
//! How long a key will live, in milliseconds: -1 when it has no deadline, -2 when it does not exist.
//!
//! > SET one 1 PX 1500
//! OK
//! > PTTL one
//! (integer) 1500
//! > PERSIST one
//! (integer) 1
//! > PTTL one
//! (integer) -1

use super::ttl::{TTL_FLAGS, millis_left, reply_deadline};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pttl",
    summary: "Returns how long a key will live, in milliseconds.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: TTL_FLAGS,
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    reply_deadline(cx, args, reply, |deadline| millis_left(deadline, now))
}
