//! Removes the replicas that the plan does not need.
//!
//! A copy is added before another one is removed, so joins and drains do not lower the number of copies.

use annulet_ring::{NodeRef, Slot, SlotSet};

use crate::coordinator::api::SlotRecord;
use crate::coordinator::state::{Cluster, Leader, Member};

/// Removes the surplus replicas of all slots. Slots that migrate now, or may still need those replicas, are left to [`resume_trimming`].
pub(super) fn trim_replicas(leader: &mut Leader<'_>) {
    leader.migrations.is_trimming_deferred = false;
    let moving = leader.migrations.moving_slots();
    let trimmer = Trimmer::new(leader);
    let has_surplus = |&slot: &Slot| {
        leader.cluster.slots.get(slot).replicas.len() > leader.plan.target_replicas(slot).len()
    };
    let slots: SlotSet = Slot::all().filter(has_surplus).collect();
    for slot in slots.iter() {
        if moving.contains(slot) {
            leader.migrations.is_trimming_deferred = true;
            continue;
        }
        let record = leader.cluster.slots.get(slot).clone();
        let record = trimmer.trim(leader, slot, record);
        if record != *leader.cluster.slots.get(slot) {
            leader.decide(slot, record);
        }
    }
}

/// Removes the surplus replicas that had to stay so far.
pub(crate) fn resume_trimming(leader: &mut Leader<'_>) {
    if leader.migrations.is_trimming_deferred {
        trim_replicas(leader);
    }
}

/// Decides, within one step of the coordinator, whether slots can do without their surplus replicas.
pub(super) struct Trimmer {
    /// A drain without room will probably be cancelled, and the slots then need their replicas again.
    may_drain_lack_room: bool,
}

impl Trimmer {
    pub(super) fn new(leader: &Leader<'_>) -> Self {
        Self { may_drain_lack_room: leader.plan.is_drain_undecided(leader.cluster) }
    }

    /// Returns `record` without its surplus replicas. If the slot may still need them, returns it unchanged, and
    /// [`resume_trimming`] tries again.
    pub(super) fn trim(
        &self,
        leader: &mut Leader<'_>,
        slot: Slot,
        record: SlotRecord,
    ) -> SlotRecord {
        if record.replicas.len() <= leader.plan.target_replicas(slot).len() {
            return record;
        }
        let mut trimmed = record.clone();
        remove_surplus_replicas(leader, slot, &mut trimmed);
        if self.may_drain_lack_room || !are_copies_reliable(leader.cluster, &record, &trimmed) {
            leader.migrations.is_trimming_deferred = true;
            return record;
        }
        trimmed
    }
}

/// Returns whether the slot of `record` is safe with only the copies in `trimmed`.
fn are_copies_reliable(cluster: &Cluster, record: &SlotRecord, trimmed: &SlotRecord) -> bool {
    let member = |node: &NodeRef| cluster.members.get(&node.id);
    let is_up = |node| {
        member(node).is_some_and(|it| {
            it.is_reachable() && !it.info.is_restarting && !it.health.has_outage()
        })
    };
    // A copy on a full or failed disk must not replace a healthy copy, unless the healthy one has to leave its node anyway.
    // It may replace another such copy, because fewer replicas free the disks.
    let healthy = |node| member(node).filter(|it| !it.health.fails_requests());
    let healthy_kept = trimmed.holders().filter_map(healthy).count();
    let healthy_wanted = record.holders().filter_map(healthy).filter(|it| it.has_share()).count();
    trimmed.owner.is_some()
        && trimmed.holders().all(is_up)
        && healthy_kept >= healthy_wanted.min(trimmed.holders().count())
}

/// Removes replicas while the slot has more than it should. First go those that the owner cannot reach, then those on draining nodes, and
/// then the others that the targets do not name.
fn remove_surplus_replicas(leader: &Leader<'_>, slot: Slot, record: &mut SlotRecord) {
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
