//! COMMAND COUNT
//!
//! How many commands there are, subcommands not counted.

use std::sync::OnceLock;

use super::COMMAND_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|count",
    summary: "Returns the number of commands.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: COMMAND_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    static COUNT: OnceLock<usize> = OnceLock::new();
    reply.integer(*COUNT.get_or_init(|| cx.dispatcher.commands().len()) as i64);
    Ok(())
}
