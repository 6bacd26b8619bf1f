//! LATENCY DOCTOR
//!
//! The spikes in words, and what to do about them.

use std::fmt::Write;

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|doctor",
    summary: "Describes latency spikes and advises on them.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut text = String::new();
    for event in cx.server.latency_events() {
        let name = event.name;
        let max = event.millis_max;
        let spikes = event.samples.len();
        // Writing to memory does not fail.
        let _ = writeln!(text, "{name}: {spikes} spikes, the longest took {max} ms");
    }
    match text.is_empty() {
        true => text.push_str(
            "No latency spikes. They are looked for when latency-monitor-threshold is set to a number of milliseconds.\n",
        ),
        false => text.push_str("SLOWLOG GET shows the slow commands, and what they have waited for.\n"),
    }
    reply.verbatim("txt", &text);
    Ok(())
}
