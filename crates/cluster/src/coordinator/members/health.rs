//! Finds members that send heartbeats and still cannot serve, or stall again and again. The leader demotes them.
//!
//! | problem | evidence |
//! |---|---|
//! | the disk hangs, is full or has failed, or a worker is stuck | the node's watchdog reports it for twice the node timeout |
//! | the node is partitioned | it has been [isolated](super::links) for the node timeout |
//! | the node stalls again and again | three or more stalls within 20 s add up to twice the node timeout |

use annulet_ring::NodeId;

use crate::coordinator::state::{Cluster, Member, STALL_WINDOW_MS};
use crate::message::{HealthProblem, HealthReport};

/// A heartbeat that is late by this many milliseconds counts as a stall. One TCP retransmission takes less.
const LATE_HEARTBEAT_MS: u64 = 300;
/// A pause between two ticks that makes heartbeats late through no fault of their senders, in milliseconds.
const LATE_TICK_MS: u64 = 200;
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
    let mut changes = Vec::new();
    for member in cluster.members.values_mut() {
        let is_connected = member.is_reachable();
        let health = &mut member.health;
        let is_partitioned =
            health.links.isolated_since_ms.is_some_and(|ms| now_ms >= ms + policy.node_timeout_ms);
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
    for (node, problem, is_connected) in changes {
        match problem {
            Some(problem) => cluster.log_warning(format!("{node}: unhealthy: {problem}")),
            None if is_connected => cluster.log_info(format!("{node}: healthy again")),
            None => {}
        }
    }
}

/// Returns whether a member shows no sign of a problem, so that it may take over from an unhealthy one.
pub(crate) fn is_healthy(cluster: &Cluster, member: &Member) -> bool {
    // Far below the limit, since a fault that affects all nodes does not cross the limit on each at the same moment.
    let limit_ms = HealthReport::stall_ms_max(cluster.policy()) / 4;
    member.is_reachable()
        && member.health.problem.is_none()
        && member.health.links.isolated_since_ms.is_none()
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
