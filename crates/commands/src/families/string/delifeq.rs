//! DELIFEQ key value
//!
//! Removes a key if it holds this string. Returns 1 if the key was removed, else 0. A command of Valkey; Redis has DELEX.
//!
//! > SET lock ann
//! OK
//! > DELIFEQ lock bob
//! (integer) 0
//! > DELIFEQ lock ann
//! (integer) 1

use crate::api::prelude::*;
use crate::api::value_condition::ValueCondition;

pub(crate) const SPEC: Spec = Spec {
    name: "delifeq",
    summary: "Removes a key if it holds a given string.",
    since: "9.0.0",
    group: Group::String,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let wanted = ValueCondition::Equal.holds(cx, key, args.at(2))?;
    reply.integer(i64::from(wanted && cx.remove(key)));
    Ok(())
}
