//! ACL USERS
//!
//! The names of all users.
//!
//! > ACL USERS
//! 1) "default"

use super::ACL_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|users",
    summary: "Returns the names of all users.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let users = cx.server.users();
    reply.array(users.iter().len());
    users.iter().for_each(|user| reply.bulk(user.name().as_bytes()));
    Ok(())
}
