//! SAVE
//!
//! Writes a snapshot on every node, or on a cluster port on this one, and replies when all are durable. Other clients go on meanwhile.
//!
//! > SAVE now
//! (error) ERR wrong number of arguments for 'save' command

use crate::api::prelude::*;
use crate::api::server::SaveAction;

pub(crate) const SPEC: Spec = Spec {
    name: "save",
    summary: "Writes a snapshot, and waits for it.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::NO_MULTI)
        .and(Flags::AFTER_EARLIER_REPLIES),
    run: Run::Node(NodeCommand::Deferred, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_data_directory(cx)?;
    cx.server.save(SaveAction::StartAndWait);
    reply.ok();
    Ok(())
}

/// Fails unless the node has a data directory.
pub(super) fn require_data_directory(cx: &SessionContext<'_>) -> Outcome {
    let missing =
        "ERR this node has no data directory; start it with --data-dir, or use \"annulet backup\"";
    cx.server.is_persistent().then_some(()).ok_or_else(|| Error::other(missing))
}
