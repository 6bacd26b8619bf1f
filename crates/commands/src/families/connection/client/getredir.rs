//! CLIENT GETREDIR
//!
//! The connection that receives invalidation messages: always -1, since client-side caching is not supported.
//!
//! > CLIENT GETREDIR
//! (integer) -1

use super::OWN_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "client|getredir",
    summary: "The connection that receives invalidation messages.",
    since: "6.0.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: OWN_FLAGS,
    run: Run::Session(run),
};

fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(-1);
    Ok(())
}
