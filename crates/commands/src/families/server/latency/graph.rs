//! LATENCY GRAPH event
//!
//! The spikes of one event as a bar chart, one line for each, the oldest first.
//!
//! > LATENCY GRAPH command
//! (error) ERR No samples available for event 'command'

use super::LATENCY_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "latency|graph",
    summary: "Returns a chart of the latency spikes of one event.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: LATENCY_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// Characters of the longest bar.
const BAR_WIDTH: u64 = 50;

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let events = cx.server.latency_events();
    let Some(event) = events.iter().find(|event| event.name.as_bytes() == args.at(2)) else {
        return Err(Error::Other(format!(
            "ERR No samples available for event '{}'",
            typed(args.at(2))
        )));
    };
    let times = || event.samples.iter().map(|(_, millis)| *millis);
    let high = times().max().unwrap_or(0);
    let low = times().min().unwrap_or(0);
    let mut text = format!(
        "{} - high {high} ms, low {low} ms (all time high {} ms)\n",
        event.name, event.millis_max
    );
    text.extend(event.samples.iter().map(|&(at_seconds, millis)| {
        let age = (cx.now_micros / 1_000_000).saturating_sub(at_seconds);
        let bar = "#".repeat(millis.saturating_mul(BAR_WIDTH).div_ceil(high.max(1)) as usize);
        format!("{age:>7} s ago {millis:>6} ms {bar}\n")
    }));
    reply.verbatim("txt", &text);
    Ok(())
}
