//! The handover before a planned restart: a member with a data directory gives its slots to their replicas, and leaves without a failover.
//!
//! 1. The node's heartbeats announce the restart. The NameNode publishes that, and the owners of its replicas begin to keep a backlog.
//! 2. Each slot of the node goes to one of its replicas by a switchover. A slot without a replica that stays remains with the node.
//! 3. The node closes its clients. The NameNode then takes it out of the in-sync replicas, so that no write waits for it.
//! 4. A node without slots leaves as after a drain, and its [absence](super::absence) goes on. A node that still has slots when it
//!    stops is treated as failed.

use annulet_ring::{NodeId, NodeRef};

use super::absence::begin_absence;
use crate::coordinator::api::SlotRecord;
use crate::coordinator::state::{Leader, Member};

/// Follows the restart that a member's heartbeats announce.
pub(crate) fn follow_restart(leader: &mut Leader<'_>, now_ms: u64, id: &NodeId) {
    let Some(member) = leader.cluster.members.get_mut(id).filter(|it| it.load.is_restarting) else {
        return;
    };
    if !member.load.serves_clients {
        member.clients_closed_ms.get_or_insert(now_ms);
    }
    if std::mem::replace(&mut member.info.is_restarting, true) {
        return;
    }
    let info = member.info.clone();
    let stay = member.stay;
    leader.cluster.put_member(&info, stay);
    leader
        .cluster
        .log_info(format!("{}: stopping for a restart; its replicas take over", info.node));
    begin_absence(leader, id);
    // Each planned restart has the whole delay, also one that begins before the node has all its copies again.
    leader.cluster.absences.get_mut(id).into_iter().for_each(|it| it.since_ms = now_ms);
    leader.abort_where(|batch| batch.target == info.node);
}

/// Takes the restarting members that have closed their clients out of the in-sync replicas.
pub(super) fn remove_restarting_replicas(leader: &mut Leader<'_>) {
    let closed = |member: &Member| Some((member.node().clone(), member.clients_closed_ms?));
    let closed: Vec<(NodeRef, u64)> = leader.cluster.members.values().filter_map(closed).collect();
    for (node, closed_ms) in closed {
        // An owner that has failed or stops at the same moment must not be left with the only copy.
        let stays = |owner: &NodeRef| {
            leader.cluster.members.get(&owner.id).is_some_and(|it| {
                it.is_reachable() && !it.info.is_restarting && it.heard_ms > Some(closed_ms)
            })
        };
        let is_removed = |record: &SlotRecord| {
            record.replicas.contains(&node) && record.owner.as_ref().is_some_and(stays)
        };
        leader.remove_replicas(&node, &leader.cluster.slots.slots_where(is_removed));
    }
}
