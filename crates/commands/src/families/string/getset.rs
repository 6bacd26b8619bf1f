//! GETSET key value
//!
//! Sets a key to a string without a deadline, and returns the old string, or null.
//!
//! > GETSET door open
//! (nil)
//! > GETSET door shut
//! "open"
//! > GET door
//! "shut"

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "getset",
    summary: "Sets the string value of a key and returns the old one.",
    since: "1.0.0",
    group: Group::String,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::ACCESS).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("set"), misses: MissRule::Always, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    super::reply_before_change(cx, args.at(1), reply)?;
    cx.put_arg(args.at(1), args, 2, Expiry::Never);
    Ok(())
}
