//! MONITOR
//!
//! Streams the requests of clients, until RESET: on a cluster port those of this node, and on a client port those of the whole
//! cluster. Administrative commands and passwords are left out.

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "monitor",
    summary: "Streams the requests of all clients.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::ENDS_BATCH)
        .and(Flags::AFTER_EARLIER_REPLIES)
        .and(Flags::NEEDS_CLUSTER),
    run: Run::Node(NodeCommand::Monitor, run),
    extras: &Extras::NONE,
};

/// Refuses MONITOR within a transaction. Outside of one the DataNode runs it, which knows the subscribers.
fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, _reply: &mut Reply<'_>) -> Outcome {
    Err(Error::other("ERR MONITOR isn't allowed for DENY BLOCKING client"))
}
