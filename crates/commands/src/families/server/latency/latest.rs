//! LATENCY LATEST
//!
//! The latest spike of each event: its name, when it was, how long it took, and the longest of all, in milliseconds.
//!
//! > LATENCY LATEST
//! (empty array)

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|latest",
    summary: "Returns the latest latency spike of each event.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let events = cx.server.latency_events();
    reply.array(events.len());
    for event in events {
        let (at_seconds, millis) = event.samples.back().copied().unwrap_or_default();
        reply.array(4);
        reply.bulk(event.name.as_bytes());
        reply.integer(at_seconds.cast_signed());
        reply.integer(millis.cast_signed());
        reply.integer(event.millis_max.cast_signed());
    }
    Ok(())
}
