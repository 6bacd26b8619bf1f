//! RESET
//!
//! Resets the connection: database 0, RESP2, no name, not authenticated.
//!
//! > CLIENT SETNAME worker-7
//! OK
//! > RESET
//! RESET
//! > CLIENT GETNAME
//! (nil)

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "reset",
    summary: "Resets the connection to its initial state.",
    since: "6.2.0",
    group: Group::Connection,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::FAST
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_AUTH)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::CONNECTION)
        .and(Flags::ENDS_BATCH)
        .and(Flags::ALLOW_SUBSCRIBED),
    run: Run::Node(NodeCommand::Reset, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.session.reset(cx.server.sharded_databases());
    cx.session.user = cx.server.users().default_user().clone();
    cx.session.authenticated = cx.session.user.needs_no_password();
    reply.simple("RESET");
    Ok(())
}
