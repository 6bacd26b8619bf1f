//! Finds members that send heartbeats and still cannot serve, or stall again and again. The leader demotes them.
//!
//! | problem | evidence |
//! |---|---|
//! | the disk hangs, is full or has failed, or a worker is stuck | the node's watchdog reports it for twice the node timeout |
//! | the node is partitioned | its connections with two or more members are broken for the node timeout, and the fault is not theirs |
//! | the node stalls again and again | three or more stalls within 20 s add up to twice the node timeout |
//!
//! Nodes report the members to which their data does not get through. Not all nodes talk to each other, so both ends of a broken
//! connection become *suspects*, which every member tests.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::NodeId;

use crate::coordinator::state::{Cluster, Member, STALL_WINDOW_MS};
use crate::message::{HealthProblem, HealthReport};

/// A heartbeat that is late by this many milliseconds counts as a stall. One TCP retransmission takes less.
const LATE_HEARTBEAT_MS: u64 = 300;
/// A pause between two ticks that makes heartbeats late through no fault of their senders, in milliseconds.
const LATE_TICK_MS: u64 = 200;
/// How long the other members need to try a new suspect and to report the outcome, in milliseconds.
const SUSPECT_CHECK_MS: u64 = 1_500;
/// The most suspects that a member is asked to try.
pub(super) const SUSPECTS_MAX: usize = 16;
/// A node whose disk is 1/5 free may always take over slots, however many keys the members have.
const FREE_DISK_SHARE: u64 = 5;
/// A disk needs this many free bytes for its log, beyond those for the keys.
const LOG_SPACE_BYTES: u64 = 64 * 1024 * 1024;

/// Keeps a pause of this NameNode from counting as a stall of its members. Must be called before an event is handled.
pub(crate) fn excuse_late_heartbeats(cluster: &mut Cluster, now_ms: u64) {
    if now_ms > cluster.last_tick_ms + LATE_TICK_MS {
        cluster.members.values_mut().for_each(|member| member.health.stalls.heartbeat_ms = None);
    }
}

/// Records the stall that a member has had since its last heartbeat, if any.
pub(super) fn record_stall(cluster: &mut Cluster, now_ms: u64, id: &NodeId, report: HealthReport) {
    let timeout_ms = cluster.policy().node_timeout_ms;
    let Some(member) = cluster.members.get_mut(id) else { return };
    let history = &mut member.health.stalls;
    let before = history.report.replace(report).unwrap_or(report);
    let gap_ms = history.heartbeat_ms.replace(now_ms).map_or(0, |then_ms| now_ms - then_ms);
    let late_ms = gap_ms.saturating_sub(cluster.options.heartbeat_ms);
    // The stalls of workers do not count, since slow commands cause them too.
    let has_disk_resumed =
        before.disk_stall_ms >= timeout_ms && report.disk_stall_ms < before.disk_stall_ms;
    let stall_ms = (report.paused_ms.saturating_sub(before.paused_ms))
        .max(if late_ms >= LATE_HEARTBEAT_MS { late_ms } else { 0 })
        .max(if has_disk_resumed { before.disk_stall_ms } else { 0 });
    if stall_ms > 0 {
        history.stalls.retain(|(end_ms, _)| now_ms < end_ms + STALL_WINDOW_MS);
        history.stalls.push_back((now_ms, stall_ms));
    }
}

/// Determines the present problem of each member. A silent member has none: the failure detector decides about it.
pub(crate) fn check_health(cluster: &mut Cluster, now_ms: u64) {
    let policy = cluster.policy();
    let limit_ms = HealthReport::stall_ms_max(policy);
    let broken_links = broken_links(cluster);
    let count = |id: &NodeId| broken_links.get(id).map_or(0, BTreeSet::len);
    let witnesses = cluster.members.values().filter(|member| member.is_witness()).count();
    let mut changes = Vec::new();
    for (id, member) in &mut cluster.members {
        let is_connected = member.is_reachable();
        let others = witnesses - usize::from(member.is_witness());
        let peers = broken_links.get(id).cloned().unwrap_or_default();
        // One broken connection does not say which of its ends is at fault.
        let has_the_most = peers.iter().all(|it| count(it) < peers.len());
        let has_the_fewest = peers.iter().all(|it| count(it) > peers.len());
        let is_isolated =
            peers.len() >= 2 && (has_the_most || 2 * peers.len() > others && !has_the_fewest);
        let health = &mut member.health;
        if !peers.is_subset(&health.broken_links) {
            health.suspect_since_ms = Some(now_ms);
        }
        health.suspect_since_ms.take_if(|_| peers.is_empty());
        health.broken_links = peers;
        health.isolated_since_ms = is_isolated.then(|| health.isolated_since_ms.unwrap_or(now_ms));
        let is_partitioned =
            health.isolated_since_ms.is_some_and(|ms| now_ms >= ms + policy.node_timeout_ms);
        // The fault that partitions a node may stop its heartbeats too, while the NameNode's small probes get through.
        let problem = (member.load.health.problem(limit_ms).filter(|_| is_connected))
            .or(is_partitioned.then_some(HealthProblem::Partitioned))
            .or((is_connected && health.stalls.is_stalling(now_ms, limit_ms))
                .then_some(HealthProblem::Stalling));
        if problem != health.problem() {
            health.problem = problem.map(|problem| (problem, now_ms));
            changes.push((member.node().clone(), problem, is_connected));
        }
    }
    let mut ranked = Vec::from_iter(cluster.members.iter().filter(|_| !broken_links.is_empty()));
    ranked.sort_by_key(|(_, member)| std::cmp::Reverse(member.health.broken_links.len()));
    // One more, since a member is not asked to try itself.
    cluster.observed.suspects =
        ranked.into_iter().take(SUSPECTS_MAX + 1).map(|(id, _)| id.clone()).collect();
    for (node, problem, is_connected) in changes {
        match problem {
            Some(problem) => cluster.log_warning(format!("{node}: unhealthy: {problem}")),
            None if is_connected => cluster.log_info(format!("{node}: healthy again")),
            None => {}
        }
    }
}

/// Notes for each member the running members that it cannot reach. Returns whether anything has changed.
pub(crate) fn update_unreached(cluster: &mut Cluster, now_ms: u64) -> bool {
    let unreached = |from: &Member| -> BTreeSet<NodeId> {
        let is_running =
            |id: &&NodeId| cluster.members.get(*id).is_some_and(|it| it.is_running(now_ms));
        let reported =
            from.load.unreachable.iter().filter(|id| from.is_reachable() && **id != from.node().id);
        reported.filter(is_running).cloned().collect()
    };
    let all: Vec<_> = cluster.members.values().map(unreached).collect();
    let mut has_changed = false;
    for (member, unreached) in cluster.members.values_mut().zip(all) {
        has_changed |= member.health.unreached != unreached;
        member.health.unreached = unreached;
    }
    has_changed
}

/// Returns for each running member the [witnesses](Member::is_witness) that it cannot reach, or that cannot reach it.
fn broken_links(cluster: &Cluster) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
    let mut links: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (from, member) in &cluster.members {
        for (id, other) in member.health.unreached.iter().flat_map(|to| [(from, to), (to, from)]) {
            if cluster.members.get(other).is_some_and(Member::is_witness) {
                links.entry(id.clone()).or_default().insert(other.clone());
            }
        }
    }
    links
}

/// Returns the pairs of a member and another member that it cannot reach. Members whose own problem explains that are left out.
pub(crate) fn unexplained_broken_links(
    cluster: &Cluster,
) -> impl Iterator<Item = (&NodeId, &NodeId)> {
    let is_unexplained = |id: &NodeId| {
        cluster.members.get(id).is_some_and(|it| {
            !it.info.is_out_of_service
                && it.failure_checked_ms.is_none()
                && it.health.problem() != Some(HealthProblem::Partitioned)
        })
    };
    let reporters = cluster
        .members
        .iter()
        .filter(|(_, it)| !it.load.unreachable.is_empty() && it.is_reachable());
    let pairs =
        reporters.flat_map(|(from, it)| it.load.unreachable.iter().map(move |to| (from, to)));
    pairs.filter(move |(from, to)| is_unexplained(from) && is_unexplained(to))
}

/// Returns whether a member shows no sign of a problem, so that it may take over from an unhealthy one.
pub(crate) fn is_healthy(cluster: &Cluster, member: &Member) -> bool {
    // Far below the limit, since a fault that affects all nodes does not cross the limit on each at the same moment.
    let limit_ms = HealthReport::stall_ms_max(cluster.policy()) / 4;
    member.is_reachable()
        && member.health.problem.is_none()
        && member.health.isolated_since_ms.is_none()
        && member.load.health.problem(limit_ms).is_none()
}

/// Returns how many more bytes must be free on a member's disk before it takes over slots; 0 if it has enough room, or no disk.
///
/// The member needs room for the keys of the largest member. A demoted member has no files for its slots yet, so it needs that room twice:
/// for a snapshot, and for a log.
pub(crate) fn missing_disk_bytes(cluster: &Cluster, member: &Member) -> u64 {
    member.load.disk_space.map_or(0, |space| {
        let key_bytes = cluster.members.values().map(|it| it.load.memory_bytes).max().unwrap_or(0);
        let files = if member.demotion.is_some() { 2 } else { 1 };
        let needed = key_bytes.saturating_mul(files).saturating_add(LOG_SPACE_BYTES);
        needed.min(space.total_bytes / FREE_DISK_SHARE).saturating_sub(space.free_bytes)
    })
}

/// Returns whether a member has stalled far less than a stalling node does.
pub(crate) fn runs_smoothly(cluster: &Cluster, now_ms: u64, member: &Member) -> bool {
    let (_, stalled_ms) = member.health.stalls.recent(now_ms);
    stalled_ms < HealthReport::stall_ms_max(cluster.policy()) / 4
}

/// Returns whether an owner's request to remove a replica must be ignored, because the owner may be the node at fault. Without the
/// replica it would have the only copy of slots that it cannot serve. The owner repeats its request.
pub(crate) fn is_replica_protected(
    cluster: &Cluster,
    now_ms: u64,
    owner: &NodeId,
    replica: &NodeId,
) -> bool {
    let (Some(owner), Some(replica)) = (cluster.members.get(owner), cluster.members.get(replica))
    else {
        return false;
    };
    let is_being_checked = owner.health.suspect_since_ms.is_some_and(|ms| now_ms < ms + SUSPECT_CHECK_MS)
        // The owner has reported the broken connection after the last tick.
        || owner.load.unreachable.contains(&replica.node().id) && !owner.health.broken_links.contains(&replica.node().id);
    // A partitioned owner that keeps its slots serves them only without the replica. That is worth it if most members reach the owner.
    let keeps_serving = owner.health.problem() == Some(HealthProblem::Partitioned)
        && owner.has_share()
        && 2 * owner.health.broken_links.len()
            < cluster.members.values().filter(|it| it.is_witness()).count();
    let may_be_at_fault = (owner.health.fails_requests()
        || owner.health.isolated_since_ms.is_some())
        && !keeps_serving;
    (may_be_at_fault || is_being_checked) && is_healthy(cluster, replica)
}
