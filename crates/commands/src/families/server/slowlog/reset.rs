//! SLOWLOG RESET
//!
//! Removes all entries from the slow log.
//!
//! > SLOWLOG RESET
//! OK

use super::SLOWLOG_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "slowlog|reset",
    summary: "Removes all entries from the slow log.",
    since: "2.2.12",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: SLOWLOG_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.server.reset_slow_log();
    reply.ok();
    Ok(())
}
