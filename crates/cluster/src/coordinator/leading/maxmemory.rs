//! Publishes a changed `maxmemory` of members. The next plan derives the weights from it.

use annulet_ring::NodeId;

use crate::coordinator::state::Cluster;

/// Takes the limits from the latest heartbeats, when they have stopped changing.
pub(super) fn follow_maxmemory(cluster: &mut Cluster, now_ms: u64) {
    if cluster.observed.maxmemory_due_ms.take_if(|due_ms| now_ms >= *due_ms).is_none() {
        return;
    }
    let limits = cluster.members.iter().map(|(id, it)| (id.clone(), it.load.maxmemory));
    for (id, bytes) in limits.collect::<Vec<(NodeId, u64)>>() {
        cluster.update_member(&id, |info| info.maxmemory = bytes);
    }
}
