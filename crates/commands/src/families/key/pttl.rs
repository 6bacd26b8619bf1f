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

use super::ttl::TimeToLive;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "pttl",
    summary: "Returns how long a key will live, in milliseconds.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ
        .and(Flags::FAST)
        .and(Flags::KEYSPACE)
        .and(Flags::ACCESS)
        .and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(match TimeToLive::of(cx, args.at(1)) {
        TimeToLive::Missing => -2,
        TimeToLive::Forever => -1,
        TimeToLive::Millis(millis) => millis,
    });
    Ok(())
}
