//! Waits for a node that has failed or stopped, so that a short outage costs no key and moves no slot between the others.
//!
//! An *absence* begins when a member loses its copies: it fails, is demoted, falls out of sync, or [restarts](super::handover).
//! While the node is away,
//! - its slots stay with the replicas that have taken them over, and no rebalance follows;
//! - new replicas take only free memory, and after a planned restart none are made at all.
//!
//! A node that returns gets its former slots and replicas again. So no other node needs more memory than it had before.
//!
//! The absence ends when the node has all of them again, after `replica-rebuild-delay`, or by `annulet forget`. New replicas do not wait
//! while a member drains, or while `min-replicas-to-write` would refuse writes without them (docs/internals/replication.md).

use annulet_ring::{NodeId, Slot, SlotSet};

use crate::coordinator::api::{Absence, Decision};
use crate::coordinator::state::{
    BootstrapState, Cluster, Leader, Member, Reason, Route, Standing, TimedAbsence,
};
use crate::message::ToNode;

/// Notes the slots of a member that is about to lose its copies.
pub(super) fn begin_absence(leader: &mut Leader<'_>, id: &NodeId) {
    let Some(member) = leader.cluster.members.get(id) else { return };
    let is_leaving = member.standing() == Standing::Leaving;
    if leader.cluster.policy().replicas == 0
        || leader.cluster.bootstrap != BootstrapState::Done
        || is_leaving
    {
        return;
    }
    let is_restart = member.info.is_restarting;
    let since_ms = leader.cluster.last_tick_ms;
    if let Some(known) = leader.cluster.absences.get_mut(id) {
        // The delay goes on, because a node that crashes again and again must not delay the new replicas for ever.
        if std::mem::replace(&mut known.absence.is_restart, is_restart) != is_restart {
            store_absences(leader.cluster);
        }
        return;
    }
    let is_lent = |slot| leader.cluster.absences.values().any(|it| it.absence.owned.contains(slot));
    let is_owned = |slot: &Slot| leader.cluster.ring().owner(*slot) == Some(id) && !is_lent(*slot);
    // A replica that was planned in place of an absent node has never had memory on this one.
    let stands_in =
        |slot| leader.cluster.absences.values().any(|it| it.absence.held.contains(slot));
    let is_held = |slot: &Slot| {
        is_owned(slot)
            || leader.plan.target_replicas(*slot).contains(id) && !stands_in(*slot)
            || leader.cluster.slots.get(*slot).holders().any(|it| it.id == *id)
    };
    let owned = Slot::all().filter(is_owned).collect();
    let held = Slot::all().filter(is_held).collect();
    let absence = Absence { owned, held, is_restart };
    leader.cluster.absences.insert(id.clone(), TimedAbsence { absence, since_ms });
    store_absences(leader.cluster);
}

/// Gives a node with a new id the slots of one that has crashed, because it is probably its replacement. With `annulet server`,
/// that also holds for a node that was stopped, as the first step of a replacement. If it returns, it joins as a further node.
pub(crate) fn inherit_absence(cluster: &mut Cluster, new: &NodeId) {
    let gone = cluster.absences.iter().filter(|(id, it)| {
        (!it.absence.is_restart || cluster.options.is_supervised)
            && !cluster.members.contains_key(*id)
    });
    let oldest = gone.min_by_key(|(_, it)| (it.absence.is_restart, it.since_ms));
    let oldest = oldest.map(|(id, _)| id.clone()).filter(|_| !cluster.absences.contains_key(new));
    if let Some(mut inherited) = oldest.and_then(|id| cluster.absences.remove(&id)) {
        // The new node has no copies from which a partial sync could continue.
        inherited.absence.is_restart = false;
        cluster.absences.insert(new.clone(), inherited);
        store_absences(cluster);
    }
}

/// Ends the absence of a node, if it has one.
pub(crate) fn end_absence(cluster: &mut Cluster, id: &NodeId) {
    let Some(TimedAbsence { absence, .. }) = cluster.absences.remove(id) else { return };
    store_absences(cluster);
    // The node may still have copies that were kept for a partial sync. It ignores the other slots.
    if let Some(member) = cluster.members.get(id).filter(|it| it.has_kept_copies)
        && let Some(link) = member.link
    {
        let is_unused = |slot: &Slot| !member.restored.contains_key(slot);
        let slots = absence.held.iter().filter(is_unused).collect();
        cluster.send(link, ToNode::Discard { slots });
    }
}

/// Ends the claim of returned nodes to the slots that the new plan gives to other nodes as their share, as it does during a join.
/// Otherwise a later plan would move those slots back.
pub(super) fn release_rebalanced_slots(leader: &mut Leader<'_>) {
    let Leader { cluster, plan, .. } = leader;
    for id in Vec::from_iter(cluster.returned_nodes().map(|(id, _)| id.clone())) {
        let is_released = |slot: &Slot| {
            cluster.ring().owner(*slot) != Some(&id)
                && matches!(plan.reasons.get(slot), None | Some(Reason::LargeDatabase))
        };
        let released: SlotSet =
            cluster.absences[&id].absence.owned.iter().filter(is_released).collect();
        if let Some(known) = cluster.absences.get_mut(&id).filter(|_| !released.is_empty()) {
            known.absence.owned.difference_with(&released);
            store_absences(cluster);
        }
    }
}

fn store_absences(cluster: &mut Cluster) {
    let stored = cluster.absences.iter().map(|(id, it)| (id.clone(), it.absence.clone()));
    cluster.persist(Decision::Absences(stored.collect()));
}

/// Ends the absences that are over.
pub(super) fn end_absences(leader: &mut Leader<'_>, now_ms: u64) {
    let is_over = |(id, _): &(&NodeId, &TimedAbsence)| is_absence_over(leader, now_ms, id);
    let ended: Vec<NodeId> =
        leader.cluster.absences.iter().filter(is_over).map(|(id, _)| id.clone()).collect();
    for id in &ended {
        if !leader.cluster.has_share(id) {
            leader.cluster.log_info(format!("{id}: the cluster no longer waits for its return"));
        }
        end_absence(leader.cluster, id);
    }
}

fn is_absence_over(leader: &Leader<'_>, now_ms: u64, id: &NodeId) -> bool {
    let member = leader.cluster.members.get(id);
    if leader.cluster.standing(id) == Some(Standing::Leaving)
        || leader.cluster.policy().replicas == 0
    {
        return true;
    }
    let is_due = absence_left_ms(leader.cluster, now_ms, id) == 0;
    if !member.is_some_and(|it| it.has_share() && it.is_reachable()) {
        return is_due;
    }
    // A node that is back has as much time as its migrations need, unless they fail or their sources are down.
    let mut waiting =
        leader.migrations.waiting_routes().map(|(route, _)| route).filter(|it| it.target == *id);
    let can_start = |route: &Route| {
        !is_due || leader.cluster.members.get(&route.source).is_some_and(Member::is_reachable)
    };
    let has_work = leader.migrations.touches(id) || waiting.clone().any(can_start);
    !has_work || is_due && waiting.any(|route| leader.is_failing(route))
}

/// Returns for how many more milliseconds the cluster waits for a node.
pub(crate) fn absence_left_ms(cluster: &Cluster, now_ms: u64, id: &NodeId) -> u64 {
    let delay_ms = cluster.policy().rebuild_delay_ms;
    cluster.absences.get(id).map_or(0, |it| (it.since_ms + delay_ms).saturating_sub(now_ms))
}
