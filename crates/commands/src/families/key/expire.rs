//! EXPIRE key seconds [NX | XX | GT | LT]
//!
//! Sets the deadline of a key, in seconds from now. A deadline that has passed removes the key. Returns 1, or 0 when there is
//! no such key or the condition does not hold:
//!
//! - `NX`: the key has no deadline yet; `XX`: it has one.
//! - `GT`: the new deadline is later than the old one; `LT`: it is earlier. No deadline is later than any.
//!
//! > SET one 1
//! OK
//! > EXPIRE one 100
//! (integer) 1
//! > EXPIRE one 50 GT
//! (integer) 0
//! > TTL one
//! (integer) 100
//! > EXPIRE one -1
//! (integer) 1
//! > GET one
//! (nil)
//! > EXPIRE one 100 NX GT
//! (error) ERR NX and XX, GT or LT options at the same time are not compatible

use crate::api::expiry::{ExpireCondition, ExpiryFormat};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "expire",
    summary: "Sets how long a key will live, in seconds.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: EXPIRE_FLAGS.and(Flags::IGNORES_VALUES).and(Flags::PLAIN_CACHE),
    run: Run::Keys(run),
    extras: &expire_extras(ExpiryFormat::InSeconds),
};

/// The flags of the four commands that set a deadline.
pub(super) const EXPIRE_FLAGS: Flags =
    Flags::WRITE.and(Flags::FAST).and(Flags::KEYSPACE).and(Flags::UPDATE);

/// Returns the extras of the four commands that set a deadline.
pub(super) const fn expire_extras(format: ExpiryFormat) -> Extras {
    Extras {
        events: EventRule::Named("expire"),
        deadline: DeadlineRule::AfterKey(format),
        // The source has checked the condition, and a suspended deadline may compare differently.
        adapt_replicated: Some(|words| words.truncate(3)),
        ..Extras::NONE
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    expire(cx, args, ExpiryFormat::InSeconds, SPEC.name, reply)
}

/// Sets the deadline; `kind` is the unit of the number in the arguments.
pub(super) fn expire(
    cx: &mut Context<'_>,
    args: Args<'_>,
    kind: ExpiryFormat,
    command: &'static str,
    reply: &mut Reply<'_>,
) -> Outcome {
    let condition = parse_condition(args)?;
    let number = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let deadline = kind.millis(number, cx.now()).ok_or(Error::InvalidExpireTime { command })?;
    let key = args.at(1);

    let wanted = cx.expiry(key).is_some_and(|old| condition.holds(old, deadline));
    if wanted {
        // A time before the epoch has passed.
        match UnixMillis(u64::try_from(deadline).unwrap_or(0)) {
            deadline if deadline <= cx.now() => cx.remove(key),
            deadline => cx.set_expiry(key, deadline),
        };
    }
    reply.integer(i64::from(wanted));
    Ok(())
}

/// Reads the conditions after the time.
fn parse_condition(args: Args<'_>) -> Result<ExpireCondition, Error> {
    let mut condition = ExpireCondition::default();
    for option in args.iter().skip(3) {
        if !condition.add(option) {
            return Err(Error::UnsupportedOption { option: typed(option) });
        }
    }
    let ExpireCondition { nx, xx, gt, lt } = condition;
    match () {
        () if nx && (xx || gt || lt) => Err(Error::NxWithXxGtLt),
        () if gt && lt => Err(Error::GtWithLt),
        () => Ok(condition),
    }
}
