//! OBJECT REFCOUNT key
//!
//! The number of references to a value: always 1, since keys do not share values. Null when the key does not exist.
//!
//! > SET one 1
//! OK
//! > OBJECT REFCOUNT one
//! (integer) 1
//! > OBJECT REFCOUNT nobody
//! (nil)

use super::OBJECT_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "object|refcount",
    summary: "Returns the number of references to a value.",
    since: "2.2.3",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(2),
    flags: OBJECT_FLAGS.and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if cx.exists(args.at(2)) {
        reply.integer(1)
    } else {
        reply.null()
    }
    Ok(())
}
