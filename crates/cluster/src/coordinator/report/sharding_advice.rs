//! The advice that tells users which mode a database needs.

use std::collections::BTreeSet;

use crate::coordinator::api::DatabaseRow;
use crate::coordinator::members::large_databases::LARGE_DATABASE_PERCENT;
use crate::coordinator::state::Cluster;
use crate::message::MemberState;
use crate::sharding::Sharding;

/// Returns advice for the large ones among the unsharded `databases`.
pub(super) fn sharding_notes(cluster: &Cluster, databases: &[DatabaseRow]) -> Vec<String> {
    let states = cluster.members.values().map(|member| member.info.state);
    let nodes = states.filter(|it| matches!(it, MemberState::Active | MemberState::Joining));
    // Sharding frees no memory while every node has a copy of every slot.
    let has_spare_node = nodes.count() > cluster.policy().replicas + 1;
    let first_step = if has_spare_node { "" } else { "add nodes and " };
    let advice = |DatabaseRow { load, node, memory_bytes_max, .. }: &DatabaseRow| {
        let percent = load.bytes.saturating_mul(100).checked_div(*memory_bytes_max)?;
        let db = load.db;
        (percent >= LARGE_DATABASE_PERCENT).then(|| format!(
            "database {db} takes {percent} % of the maxmemory of {node}, and cannot grow beyond one node; \
             if it is a cache, {first_step}spread it with \"annulet shard {db}\""
        ))
    };
    databases.iter().filter_map(advice).collect()
}

/// Returns a warning for each database that has keys which clients cannot see. This happens only if the store was lost or rolled back during or after a switch.
pub(super) fn hidden_key_warnings(cluster: &Cluster) -> impl Iterator<Item = String> {
    let sharding = Sharding::of(&cluster.settings);
    let hidden: BTreeSet<u8> =
        cluster.members.values().flat_map(|it| &it.load.hidden_databases).copied().collect();
    // A node may have counted the keys before the switch that has recovered them.
    hidden.into_iter().filter(move |db| !sharding.discards_hidden_keys(*db)).map(move |db| {
        let command = if sharding.sharded.contains(db) { "unshard" } else { "shard" };
        format!("database {db} has keys that clients cannot see, because they were written in its other mode; to reach them, stop its clients, and run \"annulet backup FILE --db {db}\", \"redis-cli -h NODE -p 7001 -n {db} flushdb\" and \"annulet {command} {db}\"; if they turn out to be outdated or incomplete, run \"annulet restore FILE --db {db} --flush\"")
    })
}
