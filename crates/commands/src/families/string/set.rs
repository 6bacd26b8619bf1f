//! SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET]
//! [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | KEEPTTL]
//!
//! Sets a key to a string, whatever it held.
//!
//! - `NX`: only when the key does not exist; `XX`: only when it does. Null when that keeps the key as it was.
//! - `IFEQ`: only when the key holds this string; `IFNE`: only when it holds another string or does not exist.
//! - `IFDEQ`, `IFDNE`: like `IFEQ` and `IFNE`, but compare the DIGEST of the value.
//! - `GET`: the reply is the old value, or null, in place of OK.
//! - `EX`, `PX`: the time to live; `EXAT`, `PXAT`: the deadline, counted from the epoch.
//! - `KEEPTTL`: the old deadline stays. Without any of these options the key has none.
//!
//! > SET door open
//! OK
//! > SET door shut NX
//! (nil)
//! > SET door shut XX GET
//! "open"
//! > SET door locked IFEQ open
//! (nil)
//! > SET door locked IFEQ shut
//! OK
//! > SET door ajar EX 100
//! OK
//! > TTL door
//! (integer) 100
//! > SET door open EX 0
//! (error) ERR invalid expire time in 'set' command

use super::set_options::{SetCondition, SetOptions};
use crate::api::prelude::*;
use crate::api::value_condition::{set_compares_value, set_has_option};

pub(crate) const SPEC: Spec = Spec {
    name: "set",
    summary: "Sets the string value of a key.",
    since: "1.0.0",
    group: Group::String,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::ACCESS)
        .and(Flags::UPDATE)
        .and(Flags::VARIABLE)
        .and(Flags::PLAIN_CACHE),
    run: Run::Keys(run),
    extras: &Extras {
        key_access: Some(key_access),
        needs_values: Some(|args| set_has_option(args, "get") || set_compares_value(args)),
        events: EventRule::SetOneKey,
        misses: MissRule::If(|args, _| set_has_option(args, "get")),
        deadline: DeadlineRule::OptionFrom(3),
        ..Extras::NONE
    },
};

/// Returns what a request does to its key.
fn key_access(args: Args<'_>) -> Flags {
    if set_has_option(args, "get") {
        Flags::ACCESS.and(Flags::UPDATE)
    } else if set_compares_value(args) {
        Flags::UPDATE
    } else {
        Flags::OVERWRITE.and(Flags::UPDATE)
    }
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return run_with_options(cx, args, reply);
    }
    cx.put_arg(args.at(1), args, 2, Expiry::Never);
    reply.ok();
    Ok(())
}

#[inline(never)]
fn run_with_options(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let SetOptions { condition, lifetime, get } = SetOptions::parse(&SPEC, args, 3, cx.now())?;
    let key = args.at(1);

    let replied_exists = if get { Some(super::reply_before_change(cx, key, reply)?) } else { None };
    let wanted = match condition {
        SetCondition::Always => true,
        SetCondition::IfMissing => !replied_exists.unwrap_or_else(|| cx.exists(key)),
        SetCondition::IfExists => replied_exists.unwrap_or_else(|| cx.exists(key)),
        SetCondition::IfValue(condition, operand) => condition.holds(cx, key, operand)?,
    };
    if wanted {
        let expiry = lifetime.expiry(cx, key);
        cx.put_arg(key, args, 2, expiry);
    }
    match (get, wanted) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}
