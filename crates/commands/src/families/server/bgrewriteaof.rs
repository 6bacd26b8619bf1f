//! BGREWRITEAOF
//!
//! Compacts the log. That is a snapshot, as with BGSAVE.
//!
//! > BGREWRITEAOF now
//! (error) ERR wrong number of arguments for 'bgrewriteaof' command

use crate::api::prelude::*;
use crate::api::server::SaveAction;

pub(crate) const SPEC: Spec = Spec {
    name: "bgrewriteaof",
    summary: "Compacts the append-only log by writing a snapshot in the background.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::AFTER_EARLIER_REPLIES),
    run: Run::Node(NodeCommand::Deferred, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    super::save::require_data_directory(cx)?;
    cx.server.save(SaveAction::Start);
    reply.simple("Background append only file rewriting started");
    Ok(())
}
