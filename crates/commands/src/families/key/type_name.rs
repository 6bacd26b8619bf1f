//! TYPE key
//!
//! The name of the type of what a key holds, `none` when it does not exist.
//!
//! > SET one 1
//! OK
//! > TYPE one
//! string
//! > TYPE nobody
//! none

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "type",
    summary: "Returns the type of the value of a key.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::KEYSPACE).and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.simple(cx.type_of(args.at(1)).map_or("none", |it| it.name()));
    Ok(())
}
