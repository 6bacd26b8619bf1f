//! LATENCY HISTOGRAM [command ...]
//!
//! How long the calls of these commands took, or of all that were called: for some numbers of microseconds, how many calls
//! took no longer. A command with subcommands stands for these.
//!
//! > LATENCY HISTOGRAM nosuch
//! (empty array)

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|histogram",
    summary: "Returns how long the calls of commands took.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let names: Vec<Vec<u8>> = args.iter().skip(2).map(<[u8]>::to_ascii_lowercase).collect();
    let is_meant = |command: &str| {
        let container = command.split('|').next().unwrap_or_default();
        names.is_empty()
            || names
                .iter()
                .any(|name| [command.as_bytes(), container.as_bytes()].contains(&&**name))
    };
    let histograms = cx.server.latency_histograms(&is_meant);
    reply.map(histograms.len());
    for histogram in histograms {
        reply.bulk(histogram.command.as_bytes());
        reply.map(2);
        reply.integer_field("calls", histogram.calls.cast_signed());
        reply.bulk(b"histogram_usec");
        reply.map(histogram.counts.len());
        for (micros, count) in histogram.counts {
            reply.integer(micros.cast_signed());
            reply.integer(count.cast_signed());
        }
    }
    Ok(())
}
