//! Removes the replicas that the plan does not need.
//!
//! A copy is added before another one is removed, so joins and drains do not lower the number of copies.

use annulet_ring::{NodeRef, Slot, SlotSet};

use crate::coordinator::api::SlotRecord;
use crate::coordinator::state::{Leader, Member};

/// Removes surplus replicas. Slots that migrate now, or whose other copies are in doubt, are left to [`resume_trimming`].
pub(super) fn trim_replicas(leader: &mut Leader<'_>) {
    // The replicas are needed again if the drain is cancelled.
    leader.migrations.is_trimming_deferred =
        leader.plan.drain_without_room(leader.cluster).is_some();
    if leader.migrations.is_trimming_deferred {
        return;
    }
    let moving = leader.migrations.moving_slots();
    let has_surplus = |&slot: &Slot| {
        leader.cluster.slots.get(slot).replicas.len() > leader.plan.target_replicas(slot).len()
    };
    let slots: SlotSet = Slot::all().filter(has_surplus).collect();
    for slot in slots.iter() {
        let mut record = leader.cluster.slots.get(slot).clone();
        remove_surplus_replicas(leader, slot, &mut record);
        // If a copy that stays is about to fail, the slot needs the surplus one. A full disk does not count, because fewer replicas free it.
        let is_up = |node: &NodeRef| {
            leader.cluster.members.get(&node.id).is_some_and(|it| {
                it.is_reachable() && !it.info.is_restarting && !it.health.has_outage()
            })
        };
        if moving.contains(slot) || record.owner.is_none() || !record.holders().all(is_up) {
            leader.migrations.is_trimming_deferred = true;
        } else if record != *leader.cluster.slots.get(slot) {
            leader.decide(slot, record);
        }
    }
}

/// Removes the surplus replicas that had to stay when the plan was made.
pub(crate) fn resume_trimming(leader: &mut Leader<'_>) {
    if leader.migrations.is_trimming_deferred {
        trim_replicas(leader);
    }
}

/// Removes replicas while the slot has more than it should. First go those that the owner cannot reach, then those on draining nodes, and
/// then the others that the targets do not name.
pub(super) fn remove_surplus_replicas(leader: &Leader<'_>, slot: Slot, record: &mut SlotRecord) {
    let member = |node: &NodeRef| leader.cluster.members.get(&node.id);
    let targets = leader.plan.target_replicas(slot);
    let next_owner = leader.cluster.ring().owner(slot).filter(|_| leader.plan.replicas.is_some());
    let owner = record.owner.clone();
    let is_reached = |node: &NodeRef| {
        owner.as_ref().is_none_or(|it| !leader.cluster.cannot_reach(&it.id, &node.id))
    };
    while record.replicas.len() > targets.len() {
        let is_target = |id| targets.contains(id) || next_owner == Some(id);
        let surplus = record
            .replicas
            .iter()
            .enumerate()
            .filter(|(_, it)| !is_target(&it.id) || !is_reached(it));
        // The copy of a restarting node has to follow the slot until the node stops.
        let surplus = surplus.filter(|(_, it)| !leader.cluster.is_restarting(it));
        match surplus
            .min_by_key(|(_, it)| (is_reached(it), member(it).is_some_and(Member::has_share)))
        {
            Some((index, _)) => _ = record.replicas.remove(index),
            None => return,
        }
    }
}
