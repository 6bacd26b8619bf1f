//! LATENCY HISTORY event
//!
//! The spikes of one event, the oldest first: when each was, and how long it took in milliseconds.
//!
//! > LATENCY HISTORY command
//! (empty array)

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|history",
    summary: "Returns the latency spikes of one event.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let events = cx.server.latency_events();
    let event = events.into_iter().find(|event| event.name.as_bytes() == args.at(2));
    let samples = event.map(|event| event.samples).unwrap_or_default();
    reply.array(samples.len());
    for (at_seconds, millis) in samples {
        reply.array(2);
        reply.integer(at_seconds.cast_signed());
        reply.integer(millis.cast_signed());
    }
    Ok(())
}
