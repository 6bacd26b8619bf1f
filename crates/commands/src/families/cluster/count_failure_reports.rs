//! CLUSTER COUNT-FAILURE-REPORTS node-id
//!
//! How many nodes have reported this one as failed: always 0, since the NameNode detects failures by itself.

use super::{CLUSTER_FLAGS, check_member, require_cluster};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|count-failure-reports",
    summary: "Always returns 0, because it is the NameNode that detects failed nodes.",
    since: "3.0.0",
    group: Group::Cluster,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: CLUSTER_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    check_member(cx, args.at(2))?;
    reply.integer(0);
    Ok(())
}
