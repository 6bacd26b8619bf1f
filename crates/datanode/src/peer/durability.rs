//! Waits until the writes to a slot would survive a failover and a power failure, whatever the settings demand of other writes.
//!
//! A failure may undo the latest writes, as in Redis. But if it undid only the half of a move that stores the value, older data would be lost.

use annulet_cluster::message::MemberInfo;
use annulet_net::clock;
use annulet_ring::{Slot, SlotSet};

use super::requests::{CountReplicas, DiskRequest, Peers};
use crate::exec::wait_reason::WaitReason;
use crate::node::Node;

/// Returns whether a slot can lose its latest acknowledged writes and keep the earlier ones.
pub(crate) fn may_lag(node: &Node) -> bool {
    node.durability.replication.may_lose_writes_in_failover()
        || node.topology.view().members().iter().any(|member| member.is_persistent)
}

/// Waits until the in-sync replicas of `slot` have its writes so far, and every node that keeps the slot on a disk has synced them.
///
/// # Errors
/// If a node has not answered in time, or no disk works.
pub(super) async fn wait(node: &Node, peers: Peers<'_>, slot: Slot) -> Result<(), WaitReason> {
    let deadline = peers.usual_deadline();
    // A replica syncs only what it has received, so the replicas come first.
    if node.durability.replication.may_lose_writes_in_failover() {
        let budget_ms = deadline.saturating_sub(clock::boot_millis());
        let request_for = |slots| CountReplicas { slots, wanted: u64::MAX, budget_ms };
        let counts = peers.ask_owners(&SlotSet::from_iter([slot]), deadline, request_for).await;
        if !matches!(counts[..], [Ok(count)] if count.is_complete) {
            return Err(WaitReason::Unavailable);
        }
    }
    let view = node.topology.view();
    let holds = |member: &&MemberInfo| {
        view.owner(slot) == Some(&member.node) || view.replicas(slot).contains(&member.node)
    };
    let members: Vec<_> =
        view.members().iter().filter(|it| it.is_persistent).filter(holds).collect();
    let replies = peers.ask_members(&members, DiskRequest::Sync, deadline).await;
    // One broken disk must not keep the keys locked until it is repaired.
    let is_synced = members.is_empty() || replies.iter().any(|reply| matches!(reply, Ok(Some(_))));
    (is_synced && replies.iter().all(Result::is_ok) && view.owner(slot).is_some())
        .ok_or(WaitReason::Unavailable)
}
