//! CLUSTER MYSHARDID
//!
//! The id of the shard that this node belongs to. Each node is a shard by itself, with its own id.

use super::{CLUSTER_FLAGS, myid};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|myshardid",
    summary: "Returns the id of this node's shard.",
    since: "7.2.0",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: CLUSTER_FLAGS,
    run: Run::Session(myid::run),
    extras: &Extras::NONE,
};
