//! CLIENT GETREDIR
//!
//! The connection that receives invalidation messages: its id, 0 if it is this one, or -1 without CLIENT TRACKING.
//!
//! > CLIENT GETREDIR
//! (integer) -1

use super::OWN_FLAGS;
use crate::api::prelude::*;
use crate::api::tracking::shown_redirect;

pub(crate) const SPEC: Spec = Spec {
    name: "client|getredir",
    summary: "Returns the id of the client to which CLIENT TRACKING redirects invalidation messages.",
    since: "6.0.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: OWN_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(shown_redirect(cx.session.tracking.as_deref()));
    Ok(())
}
