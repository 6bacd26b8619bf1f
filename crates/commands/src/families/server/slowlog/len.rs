//! SLOWLOG LEN
//!
//! The number of entries in the slow log.
//!
//! > SLOWLOG LEN
//! (integer) 0

use super::SLOWLOG_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "slowlog|len",
    summary: "Returns the number of entries in the slow log.",
    since: "2.2.12",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: SLOWLOG_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(cx.server.slow_log_len() as i64);
    Ok(())
}
