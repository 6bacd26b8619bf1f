//! EXPIRETIME key
//!
//! Until when a key will live, in seconds since the epoch: -1 when it has no deadline, -2 when it does not exist.
//!
//! > SET one 1 EXAT 33177117420
//! OK
//! > EXPIRETIME one
//! (integer) 33177117420
//! > EXPIRETIME nobody
//! (integer) -2

use super::ttl::{TTL_FLAGS, reply_deadline};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "expiretime",
    summary: "Returns the expiry time of a key, in seconds since the epoch.",
    since: "7.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: TTL_FLAGS,
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply_deadline(cx, args, reply, |deadline| (deadline.0.saturating_add(500) / 1000) as i64)
}
