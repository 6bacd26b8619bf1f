//! LASTSAVE
//!
//! The Unix time at which the latest snapshot ended, or else the node started: the oldest of all nodes, or on a cluster port that of
//! this one. If a node has no data directory, it is the time at which this node started.
//!
//! > LASTSAVE now
//! (error) ERR wrong number of arguments for 'lastsave' command

use crate::api::prelude::*;
use crate::api::server::SaveAction;

pub(crate) const SPEC: Spec = Spec {
    name: "lastsave",
    summary: "Returns the time of the latest snapshot.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::LOADING
        .and(Flags::STALE)
        .and(Flags::FAST)
        .and(Flags::CALLED_ADMIN)
        .and(Flags::DANGEROUS)
        .and(Flags::AFTER_EARLIER_REPLIES)
        .and(Flags::NEEDS_CLUSTER),
    run: Run::Node(NodeCommand::Deferred, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if cx.server.is_persistent() {
        cx.server.save(SaveAction::LastSave);
    }
    reply.integer(cx.server.started_at_seconds() as i64);
    Ok(())
}
