//! OBJECT IDLETIME key
//!
//! The seconds since a key was last used. Null when it does not exist.
//!
//! > SET one 1
//! OK
//! > OBJECT IDLETIME one
//! (integer) 0
//! > OBJECT IDLETIME nobody
//! (nil)

use super::OBJECT_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "object|idletime",
    summary: "Returns the time since a key was last used.",
    since: "2.2.3",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(2),
    flags: OBJECT_FLAGS.and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match cx.idle_seconds(args.at(2)) {
        Some(seconds) => reply.integer(i64::from(seconds)),
        None => reply.null(),
    }
    Ok(())
}
