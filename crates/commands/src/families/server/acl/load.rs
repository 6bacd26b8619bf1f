//! ACL LOAD
//!
//! Replaces the users of the whole cluster with those in this node's `aclfile`. After an error nothing has changed.

use super::ACL_FLAGS;
use crate::api::prelude::*;
use crate::api::server::AclFileAction;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|load",
    summary: "Replaces all users with those of the ACL file.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Node(NodeCommand::ChangeUsers, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.server.access_acl_file(AclFileAction::Load);
    reply.ok();
    Ok(())
}
