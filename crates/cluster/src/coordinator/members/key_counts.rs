//! Keeps the latest complete count of the keys, so that the status shows no drop while slots change their owners.
//!
//! Each node counts at its own time. In a failover or a migration, the counts of all nodes therefore miss some slots, or cover them twice.

use std::sync::LazyLock;

use annulet_ring::{NodeRef, Slot};

use crate::coordinator::api::KeyTotal;
use crate::coordinator::state::Cluster;
use crate::message::Load;

static ALL_SLOTS_CHECKSUM: LazyLock<u32> = LazyLock::new(|| Load::checksum_of(Slot::all()));

/// Records the sizes of those unsharded databases in a heartbeat that `node` owns.
pub(super) fn record_database_counts(cluster: &mut Cluster, node: &NodeRef, load: &Load) {
    let owner = |db| cluster.slots.get(Slot::of_database(db)?).owner.as_ref();
    let owned = load.databases.iter().filter(|it| owner(it.db) == Some(node));
    cluster.observed.key_counts.databases.extend(owned.map(|it| (it.db, *it)));
}

/// Adds up the keys of all owners, if their latest counts cover each slot exactly once.
pub(crate) fn update_key_counts(cluster: &mut Cluster, now_ms: u64) {
    let mut keys = 0_u64;
    let mut checksum = 0_u32;
    // A failed node may stay a member, and its last heartbeat still counts the slots that it has lost.
    for (_, member) in cluster.members.iter().filter(|(id, _)| cluster.slots.owned(id) > 0) {
        keys = keys.saturating_add(member.load.keys);
        checksum = checksum.wrapping_add(member.load.counted_slots_checksum);
    }
    if checksum == *ALL_SLOTS_CHECKSUM {
        cluster.observed.key_counts.total = Some(KeyTotal { count: keys, age_ms: 0 });
        cluster.observed.key_counts.total_at_ms = now_ms;
    } else if let Some(total) = &mut cluster.observed.key_counts.total {
        total.age_ms = now_ms.saturating_sub(cluster.observed.key_counts.total_at_ms);
    }
    let sharded = cluster.settings.sharded_databases();
    cluster.observed.key_counts.databases.retain(|db, _| !sharded.contains(*db));
}
