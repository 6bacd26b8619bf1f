//! MEMORY MALLOC-STATS
//!
//! The name and the totals of this node's allocator, as text.

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|malloc-stats",
    summary: "Returns the statistics of the allocator.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::NONE,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let info = cx.server.info(&|heading, _| heading == "Memory");
    let text: String =
        info.split_inclusive('\n').filter(|line| line.contains("allocator")).collect();
    reply.verbatim("txt", &text);
    Ok(())
}
