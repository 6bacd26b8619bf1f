//! Keeps the copy of a replica that was removed, until the slot has its replicas again.
//!
//! If the owner fails before that, the copy is all that is left of the slot. It may lack acknowledged writes, so it is never promoted
//! by itself. But `annulet forget` then goes back to this copy, and not to an empty slot.
//!
//! A *stale replica* has the state of a copy from disk that is not in sync. A restarted node keeps its outdated copies from disk in the
//! same way. A stale replica is dropped early if the node is nearly full, or if an import from the slot's owner needs its memory.

use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::message::{MemberState, SlotsConfig};
use annulet_cluster::slot::{Slot as SlotRole, SlotEvent, SlotState};
use annulet_cluster::view::View;
use annulet_ring::{Epoch, NodeRef, Slot, SlotSet};

use super::assignment::step_slot;
use crate::durability::replica::NO_SEQUENCE;
use crate::memory::capacity::ImportCapacity;
use crate::memory::policy;
use crate::node::Node;
use crate::state::slots::SlotLock;
use crate::state::stats;

/// Returns whether this node begins to keep stale replicas: it stays in the cluster, and has memory to spare. No slot may be locked.
pub(super) fn may_keep(node: &Node, view: &View) -> bool {
    let member = view.member(&node.topology.me().id);
    let stays = member.is_some_and(|it| {
        matches!(it.state, MemberState::Joining | MemberState::Active) && !it.is_restarting
    });
    stays && has_room(node)
}

fn has_room(node: &Node) -> bool {
    let capacity = ImportCapacity::of(&node.memory).without_eviction();
    let limit = capacity.limit_bytes();
    capacity.used_bytes() + node.migration.reserved_bytes.load(SeqCst) <= policy::EVICTION.of(limit)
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
        node.slots.stale_replicas.insert(term, guard.slot());
    }
}

/// Turns the copies from disk of `slots` into stale replicas, and drops those that are not needed. No slot may be locked.
pub(crate) fn mark_outdated(node: &Node, slots: &SlotSet) {
    for slot in slots.iter() {
        let guard = node.slots.keyspace().lock(slot);
        if let SlotState::Restored { term, is_in_sync: false } = *guard.companion().state() {
            node.slots.stale_replicas.insert(term, slot);
        }
    }
    drop_unneeded(node);
}

/// Drops the stale replicas of the slots that have their replicas again, or all of them if the node is nearly full. No slot may be
/// locked.
pub(crate) fn drop_unneeded(node: &Node) {
    if node.slots.stale_replicas.is_empty() {
        return;
    }
    let is_full = !has_room(node);
    drop_where(node, node.slots.stale_replicas.by_term(), |view, slot| {
        is_full || view.owner(slot).is_some() && view.replicas(slot).len() >= view.policy().replicas
    });
}

/// Drops all stale replicas, because keys would otherwise be evicted. No slot may be locked.
pub(crate) fn drop_all(node: &Node) {
    if !node.slots.stale_replicas.is_empty() {
        drop_where(node, node.slots.stale_replicas.by_term(), |_, _| true);
    }
}

/// Drops stale replicas of the slots of `source`, so that an import from that node gets `bytes` more. `source` is running, so none of
/// them is the last copy of its slot. `size` returns the bytes that the import gains from a slot.
///
/// Returns false, and drops nothing, if all these stale replicas together are smaller than `bytes`. No slot may be locked.
pub(crate) fn make_room(
    node: &Node,
    source: &NodeRef,
    mut bytes: u64,
    size: impl Fn(Slot) -> u64,
) -> bool {
    let view = node.topology.view();
    let mut is_needed = |&slot: &Slot| {
        let gained = if bytes > 0 && view.owner(slot) == Some(source) { size(slot) } else { 0 };
        bytes = bytes.saturating_sub(gained);
        gained > 0
    };
    let mut chosen = node.slots.stale_replicas.by_term();
    chosen.iter_mut().for_each(|(_, slots)| *slots = slots.iter().filter(&mut is_needed).collect());
    if bytes == 0 {
        drop_where(node, chosen, |_, _| true);
    }
    bytes == 0
}

/// Drops those of the `candidates`, which are stale replicas by their terms, that are unneeded.
fn drop_where(
    node: &Node,
    candidates: Vec<(Epoch, SlotSet)>,
    is_unneeded: impl Fn(&View, Slot) -> bool,
) {
    let mut dropped = Vec::new();
    // No configuration can add a stale replica or promote one meanwhile.
    let one_at_a_time = node.topology.configuring.lock();
    let view = node.topology.view();
    for (term, slots) in candidates {
        let mut ended = SlotSet::new();
        for slot in slots.iter() {
            let mut guard = node.slots.keyspace().lock(slot);
            if *guard.companion().state() != (SlotState::Restored { term, is_in_sync: false }) {
                // An import or a promotion has taken the copy over, or the slot has become empty.
                ended.insert(slot);
            } else if is_unneeded(&view, slot) {
                let event = SlotEvent::DiscardRestored;
                dropped.extend(step_slot(node, &mut guard, event, &mut Vec::new()));
                ended.insert(slot);
            }
        }
        node.slots.stale_replicas.remove(term, &ended);
    }
    drop(one_at_a_time);
    stats::add(&node.migration.entries_dropped, dropped.iter().map(|it| it.len() as u64).sum());
    node.memory.lazy_free.free(dropped);
}
