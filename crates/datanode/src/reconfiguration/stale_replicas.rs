//! Keeps the copy of a replica that was removed, until the slot has its replicas again.
//!
//! If the owner fails before that, the copy is all that is left of the slot. It may lack acknowledged writes, so it is never promoted
//! by itself. But `annulet forget` then goes back to this copy, and not to an empty slot.
//!
//! A *stale replica* has the state of a copy from disk that is not in sync. It takes only memory that nothing else needs.

use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::message::{MemberState, SlotsConfig};
use annulet_cluster::slot::{Slot as SlotRole, SlotEvent, SlotState};
use annulet_cluster::view::View;
use annulet_ring::NodeRef;

use super::assignment::slot_event;
use crate::durability::replica::NO_SEQUENCE;
use crate::memory::capacity::ImportCapacity;
use crate::node::Node;
use crate::state::slots::SlotLock;

/// Stale replicas are kept only while 1/8 of the node's memory is free.
const HEADROOM_SHARE: u64 = 8;

/// Returns whether this node keeps stale replicas: it stays in the cluster, and has memory to spare. No slot may be locked.
pub(super) fn may_keep(node: &Node, view: &View) -> bool {
    let member = view.member(&node.topology.me().id);
    let stays = member.is_some_and(|it| {
        matches!(it.state, MemberState::Joining | MemberState::Active) && !it.is_restarting
    });
    let has_room = || {
        let capacity = ImportCapacity::of(&node.memory).without_eviction();
        let limit = capacity.limit_bytes(0);
        capacity.used_bytes() + node.migration.reserved_bytes.load(SeqCst)
            <= limit - limit / HEADROOM_SHARE
    };
    stays && has_room()
}

/// Returns whether `decision` leaves its slots with too few replicas, none of which is the node `me`.
pub(super) fn lacks_replica(decision: &SlotsConfig, view: &View, me: &NodeRef) -> bool {
    decision.replicas.len() < view.policy().replicas
        && decision.owner.as_ref() != Some(me)
        && !decision.replicas.contains(me)
}

/// Turns the replica in a locked slot into a stale replica, so that `decision`, which removes the replica, does not drop it.
pub(super) fn keep(node: &Node, guard: &mut SlotLock<'_>, decision: &SlotsConfig) {
    let epoch = guard.companion().epoch();
    // A replica that is checked out may have half of a record, and one without a sequence number has diverged.
    if let SlotState::Replica { term, is_attached: true } = *guard.companion().state()
        && decision.epoch > epoch
        && !guard.is_checked_out()
        && guard.sequence() != NO_SEQUENCE
    {
        *guard.companion_mut() =
            SlotRole::new(epoch, SlotState::Restored { term, is_in_sync: false });
        node.slots.stale_replicas.lock().insert(guard.slot());
    }
}

/// Drops the stale replicas of the slots that have their replicas again, or all of them if the node needs their memory. No slot may be
/// locked.
pub(crate) fn drop_unneeded(node: &Node, needs_memory: bool) {
    if node.slots.stale_replicas.lock().is_empty() {
        return;
    }
    // No configuration can add a stale replica or promote one meanwhile.
    let _one_at_a_time = node.topology.configuring.lock();
    let view = node.topology.view();
    let may_keep = !needs_memory && may_keep(node, &view);
    let slots = node.slots.stale_replicas.lock().clone();
    for slot in slots.iter() {
        let is_replaced =
            view.owner(slot).is_some() && view.replicas(slot).len() >= view.policy().replicas;
        let is_stale = || {
            let guard = node.slots.keyspace().lock(slot);
            matches!(guard.companion().state(), SlotState::Restored { is_in_sync: false, .. })
        };
        if is_replaced || !may_keep || !is_stale() {
            // The slot refuses this event if an import or a promotion has taken the copy over.
            slot_event(node, slot, SlotEvent::DiscardRestored);
            node.slots.stale_replicas.lock().remove(slot);
        }
    }
}
