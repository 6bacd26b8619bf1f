//! TOUCH key [key ...]
//!
//! Marks keys as used now. Returns how many of them exist.
//!
//! > SET one 1
//! OK
//! > TOUCH one two
//! (integer) 1

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "touch",
    summary: "Updates the last access time of keys.",
    since: "3.2.1",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::READ
        .and(Flags::NO_COALESCING)
        .and(Flags::FAST)
        .and(Flags::KEYSPACE)
        .and(Flags::IGNORES_VALUES)
        .and(Flags::PLAIN_CACHE),
    run: Run::Split { run, merge: MergePolicy::Sum },
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let found = args.iter().skip(1).filter(|key| cx.touch(key)).count();
    reply.integer(found as i64);
    Ok(())
}
