//! ACL USERS
//!
//! The names of all users.
//!
//! > ACL USERS
//! 1) "default"

use super::{ACL_FLAGS, USER};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|users",
    summary: "The names of all users.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
};

fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(1);
    reply.bulk(USER);
    Ok(())
}
