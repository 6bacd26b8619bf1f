//! ACL WHOAMI
//!
//! The name of the user of this connection.
//!
//! > ACL WHOAMI
//! "default"

use super::ACL_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|whoami",
    summary: "Returns the user of this connection.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: ACL_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk(cx.session.user.name().as_bytes());
    Ok(())
}
