//! MSETEX numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | KEEPTTL]
//!
//! Sets several keys to strings, with a deadline as in SET. It sets all keys and returns 1, or none and returns 0.
//! `NX`: only when none of the keys exists; `XX`: only when all do.
//!
//! > MSETEX 2 {job}:1 new {job}:2 new NX EX 100
//! (integer) 1
//! > MSETEX 2 {job}:2 old {job}:3 old XX
//! (integer) 0
//! > MSETEX 2 {job}:2 old {job}:3 old KEEPTTL
//! (integer) 1
//! > TTL {job}:2
//! (integer) 100
//! > TTL {job}:3
//! (integer) -1
//! > MSETEX 2 {job}:1 new {job}:2
//! (error) ERR wrong number of key-value pairs

use super::set_options::{SetCondition, SetOptions};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "msetex",
    summary: "Sets several string keys with a time to live.",
    since: "8.4.0",
    group: Group::String,
    arity: Arity::AtLeast(4),
    keys: Keys::CountedPairs,
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::OVERWRITE)
        .and(Flags::UPDATE)
        .and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras {
        events: EventRule::SetManyKeys,
        deadline: DeadlineRule::OptionAfterPairs,
        plan: Some(plans::all_or_none),
        ..Extras::NONE
    },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if !matches!(parse_integer(args.at(1)).map(i32::try_from), Some(Ok(1..))) {
        return Err(Error::other("ERR invalid numkeys value"));
    }
    let keys = SPEC.keys.positions(args);
    if keys.len() == 0 {
        return Err(Error::other("ERR wrong number of key-value pairs"));
    }
    let options = SetOptions::parse(&SPEC, args, 2 + 2 * keys.len(), cx.now())?;
    let wanted = match options.condition {
        SetCondition::Always => true,
        SetCondition::IfMissing => !keys.clone().any(|at| cx.exists(args.at(at))),
        SetCondition::IfExists => keys.clone().all(|at| cx.exists(args.at(at))),
        SetCondition::IfValue(..) => return Err(Error::Syntax),
    };
    if wanted {
        for at in keys {
            let expiry = options.lifetime.expiry(cx, args.at(at));
            cx.put_arg(args.at(at), args, at + 1, expiry);
        }
    }
    reply.integer(i64::from(wanted));
    Ok(())
}
