//! *memory key, from node to node: asks the owner of a key whether it has memory for a write.

use crate::api::prelude::*;

/// Replies OK and changes nothing. A full node refuses it with `-OOM`, like any command that needs memory.
pub static CHECK_MEMORY: Spec = Spec {
    name: "*memory",
    summary: "Checks that the owner of a key has memory for a write.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::DENY_OOM.and(Flags::FAST).and(Flags::IGNORES_VALUES),
    run: Run::Split { run, merge: MergePolicy::Ok },
    extras: &Extras::NONE,
};

fn run(_cx: &mut Context<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.ok();
    Ok(())
}
