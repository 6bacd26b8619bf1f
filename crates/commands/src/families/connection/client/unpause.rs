//! CLIENT UNPAUSE
//!
//! Ends a pause: on a cluster port for this node, on a client port for the whole cluster. It is never paused itself.
//!
//! > CLIENT UNPAUSE
//! OK

use super::OWN_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "client|unpause",
    summary: "Ends a pause of the clients.",
    since: "6.2.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::ADMIN).and(Flags::NEEDS_CLUSTER),
    run: Run::Node(NodeCommand::Unpause, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.server.pause_clients(None);
    reply.ok();
    Ok(())
}
