//! CLUSTER LINKS
//!
//! The links of the cluster bus: always none, since nodes hear of each other from the NameNode.

use super::{CLUSTER_FLAGS, require_cluster};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|links",
    summary: "Returns an empty list, because annulet does not use the Redis Cluster bus.",
    since: "7.0.0",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: CLUSTER_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    reply.array(0);
    Ok(())
}
