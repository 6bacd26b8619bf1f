//! Failover: promotes the replicas of a failed member. The member is declared dead unless it has the last copy of a replicated slot,
//! of any slot if it has a data directory, or of a slot that [may not be given up](super::sole_copies).
//!
//! Silence does not prove that a copy is gone, and neither does a refused connection, which a firewall can cause. An owner and its
//! replica that are cut off together go on acknowledging writes. So such slots wait until a copy returns, every holder has restarted
//! empty, or an administrator gives the holders up (R8).

use annulet_ring::{NodeId, NodeRef, SLOT_COUNT, SlotSet, without_crashed};

use super::absence::{begin_absence, end_absence};
use super::restored_copies::{inherit_copies, promote_stale_copies};
use super::sole_copies::{ProcessState, process_state, slots_to_give_up};
use crate::coordinator::api::{DepartedNode, Effect, SlotRecord};
use crate::coordinator::members::node_losses::record_loss;
use crate::coordinator::state::{Leader, Member};
use crate::message::Registration;
use crate::mutant::{self, Mutant};

/// How often the slots of a failed member are checked for a copy that has returned, in milliseconds.
const RECHECK_MS: u64 = 50;

/// Handles a member that has failed its health check, in every step for as long as it stays a member.
pub(crate) fn handle_failure(leader: &mut Leader<'_>, now_ms: u64, id: &NodeId, reason: &str) {
    let Some(member) = leader.cluster.members.get(id) else { return };
    if member.failure_checked_ms.is_some_and(|checked_ms| now_ms < checked_ms + RECHECK_MS) {
        return;
    }
    let node = member.node().clone();
    let suspected_ms = member.health_check.as_ref().map_or(now_ms, |check| check.began_ms);
    let is_silent = member.health_check.as_ref().is_some_and(|check| !check.has_proof());
    let may_return = member.info.is_persistent || leader.cluster.policy().replicas > 0;
    let process = process_state(leader.cluster, now_ms, member);
    if !may_return && process == ProcessState::Undecided {
        return;
    }
    if member.failure_checked_ms.is_none() {
        begin_absence(leader, id);
    }
    fail_over(leader, &node, suspected_ms, |_| true);
    let slots = &leader.cluster.slots;
    let mut awaited = slots.slots_where(|record| record.holders().any(|it| *it == node));
    let is_sole_copy = |slot: &_| !may_return && slots.get(*slot).replicas.is_empty();
    let mut lost: SlotSet = awaited.iter().filter(is_sole_copy).collect();
    if process != ProcessState::Gone {
        lost = slots_to_give_up(leader.cluster, now_ms, id, &lost);
    }
    awaited.difference_with(&lost);
    if awaited.is_empty() {
        if is_silent {
            leader.cluster.observed.relapses.add(now_ms, &node);
        }
        declare_dead(leader, id, reason, false);
        return;
    }
    let is_new = leader
        .cluster
        .members
        .get_mut(id)
        .is_some_and(|it| it.failure_checked_ms.replace(now_ms).is_none());
    if is_new {
        leader.cluster.log_warning(format!(
            "{node}: failed: {reason}; {} of its slots have no other running copy, and wait; \"annulet forget {id}\" discards its data",
            awaited.len()
        ));
        leader.abort_migrations_of(&node);
    }
    if let Some(member) = leader.cluster.members.get(id).filter(|_| !lost.is_empty()).cloned() {
        let text =
            format!("{node}: still silent; {} of its slots keep waiting for it", awaited.len());
        record_loss(leader.cluster, text, &member, &lost, 0);
        leader.abort_where(|batch| batch.slots.intersects(&lost));
        assign_to_successors(leader, &lost);
    }
}

/// Takes a failed node out of the slots that have a copy on a node which was heard after the suspicion began: a node that failed at
/// the same moment must not count. Neither does one that `may_take_over` refuses. Returns whether there were any such slots.
pub(super) fn fail_over(
    leader: &mut Leader<'_>,
    failed: &NodeRef,
    suspected_ms: u64,
    may_take_over: impl Fn(&NodeRef) -> bool,
) -> bool {
    let mut changed = SlotSet::new();
    let mut promoted = 0;
    for slot in
        leader.cluster.slots.slots_where(|record| record.holders().any(|it| it == failed)).iter()
    {
        let is_up = |node: &&NodeRef| {
            may_take_over(node)
                && leader.cluster.members.get(&node.id).is_some_and(|member| {
                    member.is_live_holder(slot)
                        && member.heard_ms.is_some_and(|ms| ms >= suspected_ms)
                })
        };
        let record = leader.cluster.slots.get(slot);
        let outsiders = leader
            .cluster
            .members
            .values()
            .map(Member::node)
            .filter(|it| mutant::is(Mutant::M3) && !record.replicas.contains(it));
        let survivors = outsiders.chain(record.holders()).filter(is_up);
        let Some(survivor) =
            survivors.min_by_key(|it| leader.cluster.has_wrong_clock(&it.id)).cloned()
        else {
            continue;
        };
        if record.owner.as_ref() == Some(failed) {
            leader.promote(slot, survivor);
            promoted += 1;
        } else {
            leader.remove_replica(slot, failed);
        }
        changed.insert(slot);
    }
    if promoted > 0 {
        leader.cluster.log_warning(format!(
            "{failed}: failover: the replicas of {promoted} slots are promoted"
        ));
    }
    leader.abort_where(|batch| batch.slots.intersects(&changed));
    !changed.is_empty()
}

/// Takes a node whose data is gone out of all slots. Replicas take over its slots, now or when they return. Returns the slots of
/// which it had the last copy: the caller assigns them anew.
fn release_copies(leader: &mut Leader<'_>, gone: &NodeRef) -> SlotSet {
    let held = leader.cluster.slots.slots_where(|record| record.holders().any(|it| it == gone));
    leader.abort_where(|batch| batch.slots.intersects(&held));
    let mut lost = SlotSet::new();
    for slot in held.iter() {
        let mut record = leader.cluster.slots.get(slot).clone();
        if record.holders().all(|it| it == gone) {
            lost.insert(slot);
            continue;
        }
        record.owner.take_if(|owner| owner == gone);
        record.replicas.retain(|replica| replica != gone);
        leader.decide_holders(slot, record);
    }
    promote_where_ownerless(leader);
    lost
}

/// Promotes a connected replica in each slot without an owner.
pub(super) fn promote_where_ownerless(leader: &mut Leader<'_>) {
    if leader.cluster.slots.assigned() == SLOT_COUNT || !leader.cluster.slots.has_replicas() {
        return;
    }
    let mut promoted = 0;
    for slot in leader.cluster.slots.slots_where(|record| record.owner.is_none()).iter() {
        let is_up =
            |node: &&NodeRef| leader.cluster.member(node).is_some_and(|it| it.is_live_holder(slot));
        let SlotRecord { replicas, .. } = leader.cluster.slots.get(slot);
        let best =
            replicas.iter().filter(is_up).min_by_key(|it| leader.cluster.has_wrong_clock(&it.id));
        if let Some(replica) = best.cloned() {
            leader.promote(slot, replica);
            promoted += 1;
        }
    }
    if promoted > 0 {
        leader
            .cluster
            .log_warning(format!("failover: the replicas of {promoted} slots are promoted"));
    }
}

/// Removes the members that were given up during the rebuild, once the restarted nodes are members: they may have stale copies.
pub(super) fn remove_forgotten_members(leader: &mut Leader<'_>) {
    if !leader.cluster.takeovers.is_empty() {
        return;
    }
    let forgotten = leader
        .cluster
        .members
        .iter_mut()
        .filter_map(|(id, it)| std::mem::take(&mut it.is_forgotten).then(|| id.clone()));
    for id in Vec::from_iter(forgotten) {
        // It may have come back after all.
        if leader.cluster.is_lost(&id) {
            forget(leader, &id);
        }
    }
}

/// Gives a member up for an administrator. Returns the number of slots of which it had the last in-sync copy.
pub(crate) fn forget(leader: &mut Leader<'_>, id: &NodeId) -> usize {
    end_absence(leader.cluster, id);
    declare_dead(leader, id, "forgotten by an administrator", true)
}

/// Declares a member dead. The slots of which it had the last in-sync copy are reassigned at once: to a stale copy if there is one
/// and `accepts_stale`, else empty. Its migrations are void. Returns the number of those slots.
fn declare_dead(leader: &mut Leader<'_>, id: &NodeId, reason: &str, accepts_stale: bool) -> usize {
    let Some(member) = remove_dead_member(leader, id) else { return 0 };
    let node = member.node().clone();
    let mut lost = release_copies(leader, &node);
    let last_copies = lost.len();
    if accepts_stale {
        promote_stale_copies(leader, &mut lost, None);
    }
    let text = format!("{node}: dead: {reason}");
    record_loss(leader.cluster, text, &member, &lost, last_copies - lost.len());
    assign_to_successors(leader, &lost);
    last_copies
}

/// Removes a member as dead, closes its link, and aborts its migrations. The records of its slots still name it.
fn remove_dead_member(leader: &mut Leader<'_>, id: &NodeId) -> Option<Member> {
    let member = leader.cluster.members.remove(id)?;
    if let Some(link) = member.link {
        leader.cluster.links.remove(&link);
        leader.cluster.then(Effect::CloseLink(link));
    }
    leader.cluster.remove_member(&DepartedNode::dead(&member.info));
    leader.abort_migrations_of(member.node());
    Some(member)
}

/// Removes a dead process before a new one takes its id (R9). The new one inherits the copies on its disk, and replicas take over the old
/// one's slots. The new process gets the slots without a copy, empty, under higher epochs.
pub(crate) fn remove_predecessor(leader: &mut Leader<'_>, registration: &Registration) {
    begin_absence(leader, &registration.node.id);
    let Some(member) = remove_dead_member(leader, &registration.node.id) else { return };
    let old = member.node().clone();
    let inherited = inherit_copies(leader, &member, registration);
    let mut slots = release_copies(leader, &old);
    let last_copies = slots.len();
    if registration.accepts_loss_of(&old) {
        promote_stale_copies(leader, &mut slots, Some(registration));
    }
    let text = format!("{old}: dead, replaced by a new process");
    match inherited > 0 && last_copies == 0 {
        true => {
            leader.cluster.log_info(format!("{old}: restarted, with {inherited} slots on its disk"))
        }
        false => record_loss(leader.cluster, text, &member, &slots, last_copies - slots.len()),
    }
    for slot in slots.iter() {
        leader.assign_empty(slot, Some(registration.node.clone()));
    }
}

/// Gives slots, empty, to the next nodes on the ring that can take them. If there is no such node, the next plan assigns the slots.
fn assign_to_successors(leader: &mut Leader<'_>, slots: &SlotSet) {
    let cluster = &*leader.cluster;
    let ring =
        without_crashed(cluster.ring(), |id| !cluster.has_share(id) || cluster.has_wrong_clock(id));
    for slot in slots.iter() {
        let owner = ring.owner(slot).and_then(|id| leader.cluster.members.get(id));
        leader.assign_empty(slot, owner.map(|it| it.node().clone()));
    }
}
