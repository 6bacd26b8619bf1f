//! ACL DELUSER username [username ...]
//!
//! Deletes users in the whole cluster, and closes their connections. Returns how many existed.
//!
//! > ACL SETUSER alice
//! OK
//! > ACL DELUSER alice bob
//! (integer) 1
//! > ACL DELUSER default
//! (error) ERR The 'default' user cannot be removed

use super::ACL_FLAGS;
use crate::api::acl::{DEFAULT_USER, Users};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|deluser",
    summary: "Deletes users and closes their connections.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Node(NodeCommand::ChangeUsers, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.iter().skip(2).any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err(Error::other("ERR The 'default' user cannot be removed"));
    }
    let mut users = Users::clone(&cx.server.users());
    let deleted = args.iter().skip(2).filter(|name| users.remove(name)).count();
    if deleted > 0 {
        cx.server.set_users(users);
    }
    reply.integer(deleted as i64);
    Ok(())
}
