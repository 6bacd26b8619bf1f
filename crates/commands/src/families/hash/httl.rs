//! HTTL key FIELDS count field [field ...], HPTTL, HEXPIRETIME, HPEXPIRETIME
//!
//! How long fields of a hash will live, in seconds or, with a P, milliseconds; HEXPIRETIME and HPEXPIRETIME return until when, since
//! the epoch. -1 for a field without a deadline, -2 for one that does not exist.
//!
//! > HSET user name Ada token x
//! (integer) 2
//! > HPEXPIRE user 1500 FIELDS 1 token
//! 1) (integer) 1
//! > HTTL user FIELDS 3 token name nothing
//! 1) (integer) 2
//! 2) (integer) -1
//! 3) (integer) -2
//! > HPTTL user FIELDS 1 token
//! 1) (integer) 1500
//! > HTTL user FIELDS 2 token
//! (error) ERR The `numfields` parameter must match the number of arguments

use annulet_store::value::Hash;

use super::fields::{self, NO_FIELD};
use crate::api::prelude::*;

pub(crate) const HTTL: Spec = Spec {
    name: "httl",
    summary: "Returns how long fields of a hash will live, in seconds.",
    since: "7.4.0",
    group: Group::Hash,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let now = cx.now();
        each(cx, args, reply, |deadline| seconds(deadline.0.saturating_sub(now.0)))
    }),
    extras: &Extras::NONE,
};

pub(crate) const HPTTL: Spec = Spec {
    name: "hpttl",
    summary: "Returns how long fields of a hash will live, in milliseconds.",
    run: Run::Keys(|cx, args, reply| {
        let now = cx.now();
        each(cx, args, reply, |deadline| deadline.0.saturating_sub(now.0))
    }),
    ..HTTL
};

pub(crate) const HEXPIRETIME: Spec = Spec {
    name: "hexpiretime",
    summary: "Returns the expiry times of fields of a hash, in seconds since the epoch.",
    run: Run::Keys(|cx, args, reply| each(cx, args, reply, |deadline| seconds(deadline.0))),
    ..HTTL
};

pub(crate) const HPEXPIRETIME: Spec = Spec {
    name: "hpexpiretime",
    summary: "Returns the expiry times of fields of a hash, in milliseconds since the epoch.",
    run: Run::Keys(|cx, args, reply| each(cx, args, reply, |deadline| deadline.0)),
    ..HTTL
};

/// Converts to seconds, rounded up.
fn seconds(millis: u64) -> u64 {
    millis.div_ceil(1000)
}

/// Writes the deadline of each field in the form that `shown` gives it.
fn each(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    shown: impl Fn(UnixMillis) -> u64,
) -> Outcome {
    let now = cx.now();
    let hash = cx.view::<Hash>(args.at(1))?;
    let fields = fields::fields(args, 2, "ERR Number of fields must be a positive integer")?;
    reply.array(fields.len());
    for field in fields {
        let field = hash.and_then(|hash| hash.field(now, field));
        reply.integer(match field.map(|field| field.deadline) {
            None => NO_FIELD,
            Some(None) => -1,
            Some(Some(deadline)) => shown(deadline) as i64,
        });
    }
    Ok(())
}
