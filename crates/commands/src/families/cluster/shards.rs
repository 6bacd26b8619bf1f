//! CLUSTER SHARDS
//!
//! One map per node: its ranges of slots, and how to reach it.

use super::CLUSTER_FLAGS;
use crate::api::prelude::*;
use crate::api::server::ClusterMember;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|shards",
    summary: "Returns the nodes, their slots, and how to reach them.",
    since: "7.0.0",
    group: Group::Cluster,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: CLUSTER_FLAGS.and(Flags::LOADING),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let topology = cx.server.topology();
    let has_tls = cx.server.config(&|name| name == "tls-port").iter().any(|(_, port)| port != "0");
    reply.array(topology.members.len());
    topology.members.iter().for_each(|member| write(member, has_tls, reply));
    Ok(())
}

/// Writes a shard of one node: replicas serve no client, and are not listed.
fn write(member: &ClusterMember, has_tls: bool, reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk(b"slots");
    reply.array(2 * member.slots.ranges().count());
    for range in member.slots.ranges() {
        reply.integer(i64::from(range.start.get()));
        reply.integer(i64::from(range.end.get()));
    }
    reply.bulk(b"nodes");
    reply.array(1);
    reply.map(7 + usize::from(has_tls));
    reply.bulk_field("id", &member.node_id);
    reply.integer_field("port", member.port.into());
    if has_tls {
        reply.integer_field("tls-port", member.port.into());
    }
    reply.bulk_field("ip", &member.host);
    reply.bulk_field("endpoint", &member.host);
    reply.bulk_field("role", "master");
    reply.integer_field("replication-offset", 0);
    reply.bulk_field("health", "online");
}
