//! CLUSTER REPLICAS node-id
//!
//! Always empty: slots have replicas, not nodes, and those serve no client.

use super::{CLUSTER_FLAGS, check_member, require_cluster};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|replicas",
    summary: "Returns an empty list, because annulet has no separate replica servers.",
    since: "5.0.0",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: CLUSTER_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

pub(super) fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    check_member(cx, args.at(2))?;
    reply.array(0);
    Ok(())
}
