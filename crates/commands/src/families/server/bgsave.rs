//! BGSAVE \[SCHEDULE\]
//!
//! Starts a snapshot on every node, or on a cluster port on this one. If one is under way, the new one follows it.
//!
//! > BGSAVE now
//! (error) ERR syntax error

use crate::api::prelude::*;
use crate::api::server::SaveAction;

pub(crate) const SPEC: Spec = Spec {
    name: "bgsave",
    summary: "Starts a snapshot.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_ASYNC_LOADING)
        .and(Flags::AFTER_EARLIER_REPLIES),
    run: Run::Node(NodeCommand::Deferred, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 2 || args.get(1).is_some_and(|word| !word.eq_ignore_ascii_case(b"schedule")) {
        return Err(Error::Syntax);
    }
    super::save::require_data_directory(cx)?;
    cx.server.save(SaveAction::Start);
    reply.simple("Background saving started");
    Ok(())
}
