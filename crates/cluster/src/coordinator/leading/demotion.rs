//! Takes the slots and replicas from an unhealthy member, and gives them back when it has been healthy for a while.
//!
//! A *demoted* member stays a member and has no share of the slots. If it cannot serve, its healthy in-sync replicas are promoted at once.
//! If it only stalls, it hands its slots to their replicas by switchovers, which loses nothing in async mode either.
//!
//! A member without slots that does not answer other nodes is published as *out of service*. Otherwise it would delay every command that
//! involves all nodes.
//!
//! Invariants (R25)
//! - The demoted members are in one [failure domain](shares_failure_domain), so a fault that spreads does not demote node after node.
//! - A member is demoted only while slots have replicas and at least half of the other members are healthy. The unhealthy members of its
//!   own failure domain are not counted.
//! - A demotion empties no slot: a slot without a healthy in-sync copy stays with the member until it has migrated.

use annulet_ring::{NodeId, NodeRef, SlotSet};

use super::absence::begin_absence;
use super::failover::fail_over;
use crate::coordinator::members::health::{is_healthy, missing_disk_bytes, runs_smoothly};
use crate::coordinator::state::{Cluster, Demotion, Leader, Member, Relapses, Route, Standing};
use crate::message::{HealthProblem, HealthReport};
use crate::mutant::{self, Mutant};

/// How long a member stays demoted after its first problem has ended, in milliseconds. The delay doubles with each relapse.
const DELAY_FIRST_MS: u64 = 5_000;
const DELAY_MAX_MS: u64 = 60_000;

/// Ends the demotions that are over, begins those that are needed, and replaces the demoted members that cannot serve.
pub(super) fn update_demotions(leader: &mut Leader<'_>, now_ms: u64) {
    for id in Vec::from_iter(demoted(leader.cluster).map(|member| member.node().id.clone())) {
        continue_demotion(leader, now_ms, &id);
    }
    let unhealthy =
        leader.cluster.members.values().filter(|it| it.has_share() && !mutant::is(Mutant::M31));
    let mut candidates: Vec<(NodeRef, HealthProblem)> = unhealthy
        .filter_map(|member| Some((member.node().clone(), member.health.problem()?)))
        .collect();
    candidates.sort_by_key(|(_, problem)| (problem.is_outage(), problem.fails_requests()));
    for (node, problem) in candidates.into_iter().rev() {
        if demotion_obstacle(leader.cluster, now_ms, &node.id, problem).is_none() {
            let relapses = leader.cluster.observed.relapses.add(now_ms, &node);
            demote(leader, now_ms, &node, problem, relapses);
            replace_if_unable_to_serve(leader, &node.id);
        }
    }
    // These members leave anyway, so their failover is no cascade. Their migrations might never end.
    for id in leader.cluster.draining() {
        replace_if_unable_to_serve(leader, &id);
    }
    update_service_states(leader.cluster);
}

/// Publishes which members are out of service.
fn update_service_states(cluster: &mut Cluster) {
    let stuck_ms = HealthReport::stall_ms_max(cluster.policy()) / 2;
    let has_changed = |member: &&Member| {
        let id = &member.node().id;
        // A node whose disk hangs still answers other nodes, unless a worker waits for that disk.
        let is_unresponsive = member.health.problem() == Some(HealthProblem::Partitioned)
            || member.health.has_outage() && member.load.health.worker_stall_ms >= stuck_ms;
        let is_out_of_service = is_unresponsive
            && !member.has_share()
            && cluster.slots.owned(id) + cluster.slots.replicated(id) == 0;
        is_out_of_service != member.info.is_out_of_service
    };
    let changed: Vec<NodeId> =
        cluster.members.values().filter(has_changed).map(|it| it.node().id.clone()).collect();
    for id in changed {
        cluster.update_member(&id, |info| info.is_out_of_service = !info.is_out_of_service);
    }
}

/// Ends the demotion of a member that can serve, because the node `leaving` has no other node to give its slots to.
pub(super) fn end_demotion_for_drain(cluster: &mut Cluster, leaving: &NodeId) {
    let has_target = cluster.members.iter().any(|(id, member)| id != leaving && member.has_share());
    let demoted = demoted(cluster).find(|it| it.node().id != *leaving && !it.is_impaired());
    if let Some(id) = demoted.filter(|_| !has_target).map(|it| it.node().id.clone()) {
        end_demotion(cluster, cluster.last_tick_ms, &id);
    }
}

/// Demotes a member that has just rejoined, if it was declared dead for its silence more than once.
pub(crate) fn demote_if_flapping(leader: &mut Leader<'_>, now_ms: u64, node: &NodeRef) {
    let relapses = leader.cluster.observed.relapses.of(now_ms, node).count;
    if relapses >= 2
        && demotion_obstacle(leader.cluster, now_ms, &node.id, HealthProblem::Stalling).is_none()
    {
        demote(leader, now_ms, node, HealthProblem::Flapping, relapses);
    }
}

fn demoted(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.values().filter(|member| member.demotion.is_some())
}

/// Returns a test for the members that one fault may hit together with `member`. These are the members of its zone if the cluster has
/// several zones, else those of its machine if the cluster has several machines, else only `member` itself.
fn shares_failure_domain<'a>(
    cluster: &Cluster,
    member: &'a Member,
) -> impl Fn(&Member) -> bool + use<'a> {
    let isolation = |other: &Member| other.info.domain.isolation_from(&member.info.domain);
    let widest = cluster.members.values().map(isolation).max();
    move |other| other.node() == member.node() || Some(isolation(other)) < widest
}

/// Returns why a member with a problem must keep its slots; `None` if it may be demoted.
pub(crate) fn demotion_obstacle(
    cluster: &Cluster,
    now_ms: u64,
    id: &NodeId,
    problem: HealthProblem,
) -> Option<String> {
    if cluster.policy().replicas == 0 {
        return Some("slots have no replicas".to_owned());
    }
    let member = &cluster.members[id];
    let is_in_same_domain = shares_failure_domain(cluster, member);
    // Only one failure domain is demoted at a time. A demoted member of another domain gives way if it has recovered. It also gives
    // way if it only stalls while this member cannot serve.
    let blocks_demotion = |other: &&Member| match problem {
        HealthProblem::Stalling => !is_healthy(cluster, other),
        _ => other.is_impaired(),
    };
    if let Some(other) = demoted(cluster).filter(|it| !is_in_same_domain(it)).find(blocks_demotion)
    {
        return Some(format!("{} is demoted already", other.node().id));
    }
    let is_disk_full =
        problem == HealthProblem::DiskFailed && missing_disk_bytes(cluster, member) > 0;
    // When all nodes are overloaded or all disks fill, some node is the first to cross the limit.
    let is_fit = |other: &&Member| {
        is_healthy(cluster, other)
            && (problem != HealthProblem::Stalling || runs_smoothly(cluster, now_ms, other))
            && (!is_disk_full || missing_disk_bytes(cluster, other) == 0)
    };
    let others = cluster
        .members
        .values()
        .filter(|it| it.node().id != *id && (!is_in_same_domain(it) || is_fit(it)));
    let fit: Vec<&Member> = others.clone().filter(is_fit).collect();
    if 2 * fit.len() < others.count()
        || !fit.iter().any(|it| it.has_share() || it.demotion.is_some())
    {
        let condition = if is_disk_full { " and have free disk space" } else { "" };
        return Some(format!("too few other nodes are healthy{condition}"));
    }
    let owned = cluster.owned_slots(id);
    (!owned.is_empty() && !has_successor(cluster, &owned, &fit))
        .then(|| "its slots have no healthy in-sync replica".to_owned())
}

/// Returns whether one of the `candidates` is an in-sync replica of one of the slots.
pub(crate) fn has_successor(cluster: &Cluster, slots: &SlotSet, candidates: &[&Member]) -> bool {
    slots.iter().any(|slot| {
        let replicas = &cluster.slots.get(slot).replicas;
        candidates.iter().any(|it| replicas.contains(it.node()) && it.is_live_holder(slot))
    })
}

/// Takes away a member's share of the slots.
fn demote(
    leader: &mut Leader<'_>,
    now_ms: u64,
    node: &NodeRef,
    cause: HealthProblem,
    relapses: u32,
) {
    let is_in_same_domain =
        shares_failure_domain(leader.cluster, &leader.cluster.members[&node.id]);
    let others = demoted(leader.cluster).filter(|it| !is_in_same_domain(it));
    let others = Vec::from_iter(others.map(|it| it.node().id.clone()));
    drop(is_in_same_domain);
    others.iter().for_each(|other| end_demotion(leader.cluster, now_ms, other));
    begin_absence(leader, &node.id);
    let factor = 2_u64.saturating_pow(relapses.saturating_sub(1));
    let delay_ms = DELAY_FIRST_MS.saturating_mul(factor).min(DELAY_MAX_MS);
    let Some(member) = leader.cluster.members.get_mut(&node.id) else { return };
    member.demotion = Some(Demotion { cause, delay_ms, until_ms: now_ms + delay_ms });
    leader.cluster.log_warning(format!(
        "{node}: demoted: {cause}; it gets its slots back when it has been healthy for {} s",
        delay_ms / 1000
    ));
    leader.abort_where(|batch| batch.target == *node);
}

fn continue_demotion(leader: &mut Leader<'_>, now_ms: u64, id: &NodeId) {
    let must_end = leader.cluster.policy().replicas == 0
        || !leader.cluster.members.values().any(Member::has_share);
    let is_disk_full = missing_disk_bytes(leader.cluster, &leader.cluster.members[id]) > 0;
    let Some(member) = leader.cluster.members.get_mut(id) else { return };
    let problem = member.health.problem();
    let is_leaving = member.standing() == Standing::Leaving;
    let is_well = problem.is_none() && member.is_reachable();
    let Some(demotion) = &mut member.demotion else { return };
    demotion.cause = problem.unwrap_or(demotion.cause);
    // A node frees some space when it drops its slots, and would fill that again as soon as they are back.
    let lacks_space = demotion.cause == HealthProblem::DiskFailed && is_disk_full;
    if !is_well || lacks_space {
        demotion.until_ms = now_ms + demotion.delay_ms;
    }
    if now_ms >= demotion.until_ms || must_end || is_leaving {
        end_demotion(leader.cluster, now_ms, id);
    } else if !replace_if_unable_to_serve(leader, id) {
        remove_stalling_replicas(leader, now_ms, id);
    }
}

/// Removes the replicas of a stalling member for whose replacements there is no free memory. Otherwise writes would wait for the
/// member during its whole [absence](super::absence).
fn remove_stalling_replicas(leader: &mut Leader<'_>, now_ms: u64, id: &NodeId) {
    let is_stalling = |it: &&Member| it.health.problem() == Some(HealthProblem::Stalling);
    let member = leader
        .cluster
        .members
        .get(id)
        .filter(is_stalling)
        .filter(|_| leader.plan.is_rebuild_delayed);
    let Some(node) = member.map(|it| it.node().clone()) else { return };
    // Only a healthy owner may be left with one copy less.
    let stays = |it: &Member| is_healthy(leader.cluster, it) && it.has_share();
    let refused = leader.migrations.waiting_routes().filter(|(Route { source, target, .. }, _)| {
        leader.migrations.backoffs.is_full(now_ms, target)
            && leader.cluster.members.get(source).is_some_and(stays)
    });
    let slots = refused.flat_map(|(_, slots)| slots.iter());
    let slots =
        slots.filter(|&slot| leader.cluster.slots.get(slot).replicas.contains(&node)).collect();
    leader.remove_replicas(&node, &slots);
}

/// Gives a member its share of the slots back.
fn end_demotion(cluster: &mut Cluster, now_ms: u64, id: &NodeId) {
    let Some(member) = cluster.members.get_mut(id) else { return };
    member.demotion = None;
    let node = member.node().clone();
    let relapses = cluster.observed.relapses.of(now_ms, &node);
    *relapses = Relapses { count: relapses.count.max(1), latest_ms: now_ms };
    cluster.log_info(format!("{node}: its demotion has ended"));
}

/// Takes a member that cannot serve out of the slots that have a healthy in-sync copy. Returns whether there were any.
fn replace_if_unable_to_serve(leader: &mut Leader<'_>, id: &NodeId) -> bool {
    let Some(member) = leader.cluster.members.get(id) else { return false };
    let can_serve = member.health.problem().is_none_or(|it| it == HealthProblem::Stalling);
    let has_slots = leader.cluster.slots.owned(id) + leader.cluster.slots.replicated(id) > 0;
    let Some(since_ms) = member.health.problem_since_ms().filter(|_| !can_serve && has_slots)
    else {
        return false;
    };
    let node = member.node().clone();
    let healthy = leader.cluster.members.values().filter(|it| is_healthy(leader.cluster, it));
    let healthy: Vec<NodeRef> = healthy.map(|it| it.node().clone()).collect();
    fail_over(leader, &node, since_ms, |successor| healthy.contains(successor))
}
