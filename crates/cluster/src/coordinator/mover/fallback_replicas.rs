//! Gives a slot its missing replica on another node while its migrations keep failing, because their target is full or unreachable.
//!
//! The slot stays in the plan for that target. When that has its copy, the fallback is a surplus replica like any other.

use std::cmp::Reverse;

use annulet_ring::{NodeId, Slot, SlotSet};

use super::limits::{may_receive_batch, may_send_batch, slots_per_batch};
use crate::coordinator::state::{Leader, Reason, Route};
use crate::message::MigrationKind;

/// A full sync to a node that stands in for the target of the plan.
pub(super) struct FallbackSync {
    /// The entry of the queue whose migrations fail.
    pub(super) planned: (Route, Reason),
    pub(super) route: Route,
    pub(super) slots: SlotSet,
}

/// Returns a full sync to a fallback node that is needed and may start now.
pub(super) fn next_fallback_sync(leader: &Leader<'_>, now_ms: u64) -> Option<FallbackSync> {
    leader.plan.replicas.as_ref()?;
    let mut failing =
        leader.migrations.waiting.iter().filter(|((route, _), _)| leader.is_failing(route));
    failing.find_map(|(key @ (planned, _), waiting)| {
        let source = leader
            .cluster
            .members
            .get(&planned.source)
            .filter(|_| may_send_batch(leader, &planned.source))?;
        let lacking = waiting.iter().filter(|&slot| lacks_replica(leader, &planned.source, slot));
        // A large slot goes last and alone, so that it delays no others if it fits nowhere.
        let (large, ordinary): (Vec<Slot>, Vec<Slot>) =
            lacking.partition(|&slot| leader.plan.placement.large.contains(slot));
        let (candidates, slots_max) = match ordinary.is_empty() {
            true => (large, 1),
            false => (
                ordinary,
                slots_per_batch(&source.load, leader.cluster.slots.owned(&planned.source)),
            ),
        };
        // Each attempt begins at another slot, for the same reason.
        let start = (leader.cluster.identity.attempts as usize).checked_rem(candidates.len())?;
        let first = candidates[start];
        let route = choose_fallback(leader, now_ms, planned, first)?;
        let has_same_holders = |slot: &Slot| {
            leader.cluster.slots.get(*slot).holders().eq(leader.cluster.slots.get(first).holders())
        };
        let rotated = candidates[start..].iter().chain(&candidates[..start]).copied();
        let slots = rotated.filter(has_same_holders).take(slots_max).collect();
        Some(FallbackSync { planned: key.clone(), route, slots })
    })
}

/// Returns whether a slot of `owner` has too few replicas on nodes that stay and that the owner reaches.
fn lacks_replica(leader: &Leader<'_>, owner: &NodeId, slot: Slot) -> bool {
    let replicas = leader.cluster.slots.get(slot).replicas.iter();
    let good = replicas.filter(|it| {
        leader.cluster.has_share(&it.id) && !leader.cluster.cannot_reach(owner, &it.id)
    });
    good.count() < leader.plan.target_replicas(slot).len()
}

/// Returns the route to the node that is most isolated from a slot's copies and has the fewest replicas; `None` if that node is busy.
fn choose_fallback(leader: &Leader<'_>, now_ms: u64, planned: &Route, slot: Slot) -> Option<Route> {
    let route_to = |id: &NodeId| Route {
        source: planned.source.clone(),
        target: id.clone(),
        kind: MigrationKind::FullSync,
    };
    let holders = || {
        leader.cluster.slots.get(slot).holders().filter_map(|it| leader.cluster.members.get(&it.id))
    };
    let backoffs = &leader.migrations.backoffs;
    let eligible = leader.cluster.members.iter().filter(|(id, member)| {
        member.has_share()
            && member.is_reachable()
            && **id != planned.target
            && !leader.cluster.cannot_reach(&planned.source, id)
            && holders().all(|holder| holder.node().id != **id)
            && !backoffs.is_paused(now_ms, &route_to(id))
            && backoffs.of_fallback(route_to(id)).is_none_or(|it| now_ms >= it.until_ms)
    });
    let (id, _) = eligible.min_by_key(|(id, member)| {
        let isolation = holders().map(|it| it.info.domain.isolation_from(&member.info.domain));
        let has_failed = backoffs.of_fallback(route_to(id)).is_some();
        (has_failed, Reverse(isolation.min()), leader.cluster.slots.replicated(id))
    })?;
    may_receive_batch(leader, id).then(|| route_to(id))
}
