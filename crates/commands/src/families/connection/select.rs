//! SELECT index
//!
//! Selects another logical database for the connection.
//!
//! > SELECT 15
//! OK
//! > SELECT 16
//! (error) ERR DB index is out of range

use crate::api::database;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "select",
    summary: "Selects a logical database.",
    since: "1.0.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::FAST
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::CONNECTION)
        .and(Flags::ENDS_BATCH)
        .and(Flags::BEFORE_MULTI),
    run: Run::Node(NodeCommand::Select, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.session.db = database::parse(args.at(1), cx.server.sharded_databases())?;
    reply.ok();
    Ok(())
}
