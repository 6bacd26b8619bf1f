//! TTL key
//!
//! How long a key will live, in seconds: -1 when it has no deadline, -2 when it does not exist.
//!
//! > SET one 1 EX 100
//! OK
//! > TTL one
//! (integer) 100
//! > TTL nobody
//! (integer) -2

use crate::api::prelude::*;

/// The flags of TTL, PTTL, EXPIRETIME and PEXPIRETIME.
pub(super) const TTL_FLAGS: Flags =
    Flags::READ.and(Flags::FAST).and(Flags::KEYSPACE).and(Flags::ACCESS).and(Flags::IGNORES_VALUES);

pub(crate) const SPEC: Spec = Spec {
    name: "ttl",
    summary: "Returns how long a key will live, in seconds.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: TTL_FLAGS.and(Flags::PLAIN_CACHE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    reply_deadline(cx, args, reply, |deadline| {
        millis_left(deadline, now).saturating_add(500) / 1000
    })
}

/// Writes the key's deadline as `shown` converts it, -1 if the key has none, or -2 if there is no such key.
pub(super) fn reply_deadline(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    shown: impl FnOnce(UnixMillis) -> i64,
) -> Outcome {
    reply.integer(match cx.expiry(args.at(1)) {
        None => -2,
        Some(Expiry::Never) => -1,
        Some(Expiry::At(deadline)) => shown(deadline),
    });
    Ok(())
}

/// Returns the milliseconds from `now` until `deadline`.
pub(super) fn millis_left(deadline: UnixMillis, now: UnixMillis) -> i64 {
    deadline.0.saturating_sub(now.0) as i64
}
