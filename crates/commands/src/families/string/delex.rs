//! DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]
//!
//! Removes a string key if its value, or the DIGEST of its value, equals the argument or differs from it. Without a condition it
//! removes a key of any type. Returns 1 if the key was removed, else 0.
//!
//! > SET lock ann
//! OK
//! > DELEX lock IFEQ bob
//! (integer) 0
//! > DELEX lock IFNE bob
//! (integer) 1
//! > DELEX lock IFNE bob
//! (integer) 0

use crate::api::prelude::*;
use crate::api::value_condition::ValueCondition;

pub(crate) const SPEC: Spec = Spec {
    name: "delex",
    summary: "Removes a key if its string value meets a condition.",
    since: "8.4.0",
    group: Group::String,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE).and(Flags::VARIABLE),
    run: Run::Keys(run),
    extras: &Extras {
        key_access: Some(key_access),
        needs_values: Some(|args| args.len() > 2),
        ..Extras::NONE
    },
};

/// Returns what a request does to its key.
fn key_access(args: Args<'_>) -> Flags {
    if args.len() > 2 {
        Flags::WRITE.and(Flags::DELETE)
    } else {
        Flags::KEYSPACE.and(Flags::DELETE)
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let wanted = match args.len() {
        2 => true,
        4 => meets_condition(cx, key, args.at(2), args.at(3))?,
        _ => return Err(SPEC.wrong_arity()),
    };
    reply.integer(i64::from(wanted && cx.remove(key)));
    Ok(())
}

/// Returns whether the key exists and meets a condition. As in Redis, the key is checked before the option.
fn meets_condition(
    cx: &mut Context<'_>,
    key: &[u8],
    option: &[u8],
    operand: &[u8],
) -> Result<bool, Error> {
    let Some(value) = cx.value(key) else { return Ok(false) };
    if value.as_string().is_none() {
        let text = "ERR Key should be of string type if conditions are specified";
        return Err(Error::other(text));
    }
    let invalid = || Error::other("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    ValueCondition::from_option(option).ok_or_else(invalid)?.holds(cx, key, operand)
}
