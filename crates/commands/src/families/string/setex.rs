//! SETEX key seconds value
//!
//! Sets a key to a string with a time to live, in seconds.
//!
//! > SETEX session 60 token
//! OK
//! > TTL session
//! (integer) 60
//! > SETEX session 0 token
//! (error) ERR invalid expire time in 'setex' command

use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "setex",
    summary: "Sets the string value of a key and its time to live in seconds.",
    since: "2.0.0",
    group: Group::String,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::OVERWRITE)
        .and(Flags::UPDATE)
        .and(Flags::IGNORES_VALUES)
        .and(Flags::PLAIN_CACHE),
    run: Run::Keys(run),
    extras: &Extras {
        events: EventRule::SetAndExpire,
        deadline: DeadlineRule::AfterKey(ExpiryFormat::InSeconds),
        ..Extras::NONE
    },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let deadline = ExpiryFormat::InSeconds.parse(args.at(2), cx.now(), SPEC.name)?;
    cx.put_arg(args.at(1), args, 3, Expiry::At(deadline));
    reply.ok();
    Ok(())
}
