//! Finds the unsharded database that fills a member (docs/internals/databases.md#large-databases).

use crate::coordinator::state::{Cluster, Member};

/// Sharding is advised for a database that takes this percentage of its node's memory limit.
pub(crate) const LARGE_DATABASE_PERCENT: u64 = 50;

/// Returns the largest unsharded database of `member`, if sharding it would relieve that node. This requires that unsharded databases
/// take much of the node's memory, and that the nodes without a copy of the database have free memory for their shares of it.
pub(crate) fn database_to_shard(cluster: &Cluster, member: &Member) -> Option<u8> {
    let databases = &member.load.databases;
    let unsharded_bytes = databases.iter().map(|it| it.bytes).fold(0, u64::saturating_add);
    let percent = unsharded_bytes.saturating_mul(100).checked_div(member.load.memory_bytes_max)?;
    if percent < LARGE_DATABASE_PERCENT {
        return None;
    }
    let largest = databases.iter().max_by_key(|it| it.bytes)?;
    let copies = cluster.policy().replicas + 1;
    let nodes = || cluster.members.values().filter(|it| it.has_share());
    let total_weight: f64 = nodes().map(|it| f64::from(it.info.weight)).sum();
    let bytes_per_weight = largest.bytes as f64 * copies as f64 / total_weight;
    let has_room = |other: &&Member| {
        let share = (bytes_per_weight * f64::from(other.info.weight)) as u64;
        let max = other.load.memory_bytes_max;
        other.node() != member.node()
            && (max == 0 || other.load.memory_bytes.saturating_add(share) <= max)
    };
    let receivers = nodes().count().saturating_sub(copies);
    (receivers > 0 && nodes().filter(has_room).count() >= receivers).then_some(largest.db)
}
