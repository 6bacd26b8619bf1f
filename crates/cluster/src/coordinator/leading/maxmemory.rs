//! Publishes a changed `maxmemory` of members. The next plan derives the weights from it.

use annulet_ring::NodeId;

use crate::coordinator::state::Cluster;
use crate::sharding::Sharding;

/// Takes the limits from the latest heartbeats, when they have stopped changing. A switch of a database's mode delays that, because a
/// change of a member would abort it.
pub(super) fn follow_maxmemory(cluster: &mut Cluster, now_ms: u64) {
    let is_due =
        |due_ms: &mut u64| now_ms >= *due_ms && Sharding::of(&cluster.settings).switch.is_none();
    if cluster.observed.maxmemory_due_ms.take_if(is_due).is_none() {
        return;
    }
    let limits = cluster.members.iter().map(|(id, it)| (id.clone(), it.load.maxmemory));
    for (id, bytes) in limits.collect::<Vec<(NodeId, u64)>>() {
        cluster.update_member(&id, |info| info.maxmemory = bytes);
    }
}
