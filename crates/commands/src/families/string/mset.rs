//! MSET key value [key value ...]
//!
//! Sets several keys to strings, whatever they held.
//!
//! > MSET one 1 two 2
//! OK
//! > GET two
//! "2"

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "mset",
    summary: "Sets the string values of several keys.",
    since: "1.0.1",
    group: Group::String,
    arity: Arity::Pairs(3),
    keys: Keys::Every { first: 1, step: 2 },
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::OVERWRITE)
        .and(Flags::UPDATE)
        .and(Flags::IGNORES_VALUES)
        .and(Flags::PLAIN_CACHE),
    run: Run::Split { run, merge: MergePolicy::Ok },
    extras: &Extras { events: EventRule::Named("set"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    for position in SPEC.keys.positions(args) {
        cx.put_arg(args.at(position), args, position + 1, Expiry::Never);
    }
    reply.ok();
    Ok(())
}
