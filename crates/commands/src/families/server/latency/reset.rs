//! LATENCY RESET [event ...]
//!
//! Forgets the spikes of these events, or of all, and says how many events had any.
//!
//! > LATENCY RESET
//! (integer) 0

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|reset",
    summary: "Clears the history of latency spikes.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let is_meant =
        |event: &str| args.len() == 2 || args.iter().skip(2).any(|name| name == event.as_bytes());
    reply.integer(cx.server.reset_latency_events(&is_meant) as i64);
    Ok(())
}
