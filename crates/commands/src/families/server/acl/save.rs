//! ACL SAVE
//!
//! Writes all users to this node's `aclfile`. They are durable without that.

use super::ACL_FLAGS;
use crate::api::prelude::*;
use crate::api::server::AclFileAction;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|save",
    summary: "Writes all users to the ACL file.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Node(NodeCommand::ChangeUsers, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.server.access_acl_file(AclFileAction::Save);
    reply.ok();
    Ok(())
}
