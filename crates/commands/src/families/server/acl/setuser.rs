//! ACL SETUSER username [rule ...]
//!
//! Creates or changes a user in the whole cluster. Either all rules apply, or none.
//!
//! > ACL SETUSER alice on >sesame ~cache:* +@read
//! OK
//! > ACL SETUSER alice +fly
//! (error) ERR Error in ACL SETUSER modifier '+fly': Unknown command or category name in ACL

use super::ACL_FLAGS;
use crate::api::acl::Users;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|setuser",
    summary: "Creates or changes a user.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN).and(Flags::SECRET_OPTIONS),
    run: Run::Node(NodeCommand::ChangeUsers, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut users = Users::clone(&cx.server.users());
    users.set_user(cx.dispatcher, args.at(2), &args.iter().skip(3).collect::<Vec<_>>())?;
    cx.server.set_users(users);
    reply.ok();
    Ok(())
}
