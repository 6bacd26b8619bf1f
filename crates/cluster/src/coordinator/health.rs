//! Finds members that send heartbeats and still cannot serve, or stall again and again. [`super::demotion`] acts on that.
//!
//! | problem | evidence |
//! |---|---|
//! | the disk hangs or has failed, or a worker is stuck | the node's watchdog reports it for twice the node timeout |
//! | the node is partitioned | it has had no connection with most of the other members for the node timeout |
//! | the node stalls again and again | three or more stalls within 20 s add up to twice the node timeout |
//!
//! Nodes report the members that they fail to reach. Not all nodes talk to each other, so both ends of a broken connection become
//! *suspects*, to which every member tries to connect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use annulet_ring::NodeId;

use super::{Coordinator, Member};
use crate::message::{HealthProblem, HealthReport, ToNode};
use crate::settings::SENTINEL_CLIENTS;

/// How long a stall is remembered, in milliseconds.
const STALL_WINDOW_MS: u64 = 20_000;
/// The fewest stalls that make a node a stalling one.
const STALLS_MIN: usize = 3;
/// A node has stopped stalling when it has had no stall for this long, in milliseconds.
const STALL_FREE_MS: u64 = 5_000;
/// A heartbeat that is late by this many milliseconds counts as a stall. One TCP retransmission takes less.
const LATE_HEARTBEAT_MS: u64 = 300;
/// A pause between two ticks that makes heartbeats late through no fault of their senders, in milliseconds.
const LATE_TICK_MS: u64 = 200;
/// How long the other members need to try a new suspect and to report the outcome, in milliseconds.
const SUSPECT_CHECK_MS: u64 = 1_500;
/// The most suspects that a member is asked to try.
const SUSPECTS_MAX: usize = 16;

/// What the NameNode knows about the health of a member.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct MemberHealth {
    /// The member's present problem, and when it was found.
    problem: Option<(HealthProblem, u64)>,
    /// The number of [witnesses](Member::is_witness) with which the member has a broken connection.
    broken_links: usize,
    /// Since when the member has had a broken connection.
    suspect_since_ms: Option<u64>,
    /// Since when the member has had broken connections with most of the others.
    isolated_since_ms: Option<u64>,
    stalls: StallHistory,
}

/// The recent stalls of a member.
#[derive(Debug, Clone, Default)]
struct StallHistory {
    /// The end and the length of each stall in milliseconds, oldest first. There is one for each heartbeat at most.
    stalls: VecDeque<(u64, u64)>,
    /// When the last heartbeat arrived; `None` if this NameNode has stalled since.
    heartbeat_ms: Option<u64>,
    /// The report in the last heartbeat.
    report: Option<HealthReport>,
}

/// The nodes of the model check never stall, so it need not tell states apart by the times of their heartbeats.
impl Hash for StallHistory {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl StallHistory {
    /// Returns the number of stalls within the window, and their total length in milliseconds.
    fn recent(&self, now_ms: u64) -> (usize, u64) {
        let recent = self.stalls.iter().filter(|(end_ms, _)| now_ms < end_ms + STALL_WINDOW_MS);
        recent.fold((0, 0), |(count, sum), (_, length)| (count + 1, length.saturating_add(sum)))
    }

    fn is_stalling(&self, now_ms: u64, limit_ms: u64) -> bool {
        let (count, total_ms) = self.recent(now_ms);
        let goes_on = self.stalls.back().is_some_and(|(end_ms, _)| now_ms < end_ms + STALL_FREE_MS);
        count >= STALLS_MIN && total_ms >= limit_ms && goes_on
    }
}

impl MemberHealth {
    pub(super) fn problem(&self) -> Option<HealthProblem> {
        self.problem.map(|(problem, _)| problem)
    }

    /// Returns when the present problem was found, in milliseconds.
    pub(super) fn problem_since_ms(&self) -> Option<u64> {
        self.problem.map(|(_, since_ms)| since_ms)
    }

    /// Returns whether the member serves neither reads nor writes reliably.
    pub(super) fn has_outage(&self) -> bool {
        self.problem().is_some_and(HealthProblem::is_outage)
    }
}

impl Member {
    /// Returns whether a broken connection with this member says something about its other end.
    fn is_witness(&self) -> bool {
        self.can_migrate() && !self.info.is_out_of_service
    }
}

impl Coordinator {
    /// Keeps a pause of this NameNode from counting as a stall of its members. Must be called before an event is handled.
    pub(super) fn excuse_late_heartbeats(&mut self, now_ms: u64) {
        if now_ms > self.last_tick_ms + LATE_TICK_MS {
            self.members.values_mut().for_each(|member| member.health.stalls.heartbeat_ms = None);
        }
    }

    /// Records the stall that a member has had since its last heartbeat, if any.
    pub(super) fn record_stall(&mut self, now_ms: u64, id: &NodeId, report: HealthReport) {
        let timeout_ms = self.policy().node_timeout_ms;
        let Some(member) = self.members.get_mut(id) else { return };
        let history = &mut member.health.stalls;
        let before = history.report.replace(report).unwrap_or(report);
        let gap_ms = history.heartbeat_ms.replace(now_ms).map_or(0, |then_ms| now_ms - then_ms);
        let late_ms = gap_ms.saturating_sub(self.options.heartbeat_ms);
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
    pub(super) fn check_health(&mut self, now_ms: u64) {
        let policy = self.policy();
        let limit_ms = HealthReport::stall_ms_max(policy);
        let broken_links = self.broken_links();
        let witnesses = self.members.values().filter(|member| member.is_witness()).count();
        let mut changes = Vec::new();
        for (id, member) in &mut self.members {
            let is_connected = member.can_migrate();
            let others = witnesses - usize::from(member.is_witness());
            let health = &mut member.health;
            health.broken_links = broken_links.get(id).copied().unwrap_or(0);
            // One broken connection does not say which of its ends is at fault.
            let is_isolated = health.broken_links >= 2 && 2 * health.broken_links > others;
            let since = |since_ms: Option<u64>| since_ms.unwrap_or(now_ms);
            health.suspect_since_ms =
                (health.broken_links > 0).then(|| since(health.suspect_since_ms));
            health.isolated_since_ms = is_isolated.then(|| since(health.isolated_since_ms));
            let is_partitioned =
                health.isolated_since_ms.is_some_and(|ms| now_ms >= ms + policy.node_timeout_ms);
            let problem = (member.load.health.problem(limit_ms))
                .or(is_partitioned.then_some(HealthProblem::Partitioned))
                .or(health.stalls.is_stalling(now_ms, limit_ms).then_some(HealthProblem::Stalling))
                .filter(|_| is_connected);
            if problem != health.problem() {
                health.problem = problem.map(|problem| (problem, now_ms));
                changes.push((member.node().clone(), problem, is_connected));
            }
        }
        let mut ranked = Vec::from_iter(self.members.iter().filter(|_| !broken_links.is_empty()));
        ranked.sort_by_key(|(_, member)| std::cmp::Reverse(member.health.broken_links));
        // One more, since a member is not asked to try itself.
        self.suspects =
            ranked.into_iter().take(SUSPECTS_MAX + 1).map(|(id, _)| id.clone()).collect();
        if !changes.is_empty() && self.members.values().any(|member| !member.has_share()) {
            // Slots that leave a member avoid the targets that have a problem.
            self.replan();
        }
        for (node, problem, is_connected) in changes {
            match problem {
                Some(problem) => self.log_warning(format!("{node}: unhealthy: {problem}")),
                None if is_connected => self.log_info(format!("{node}: healthy again")),
                None => {}
            }
        }
    }

    /// Counts for each connected member the [witnesses](Member::is_witness) that it cannot reach, or that cannot reach it.
    fn broken_links(&self) -> BTreeMap<NodeId, usize> {
        let is_connected = |id: &NodeId| self.members.get(id).is_some_and(Member::can_migrate);
        let mut pairs = BTreeSet::new();
        for (from, member) in self.members.iter().filter(|(_, member)| member.can_migrate()) {
            let others =
                member.load.unreachable.iter().filter(|to| *to != from && is_connected(to));
            pairs.extend(others.map(|to| (from.min(to), from.max(to))));
        }
        let mut counts = BTreeMap::new();
        for (id, other) in pairs.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]) {
            if self.members.get(other).is_some_and(Member::is_witness) {
                *counts.entry(id.clone()).or_default() += 1;
            }
        }
        counts
    }

    /// Returns whether a member shows no sign of a problem, so that it may take over from an unhealthy one.
    pub(super) fn is_healthy(&self, member: &Member) -> bool {
        // Far below the limit, since a fault that affects all nodes does not cross the limit on each at the same moment.
        let limit_ms = HealthReport::stall_ms_max(self.policy()) / 4;
        member.can_migrate()
            && member.health.problem.is_none()
            && member.health.isolated_since_ms.is_none()
            && member.load.health.problem(limit_ms).is_none()
    }

    /// Returns whether a member has stalled far less than a stalling node does.
    pub(super) fn runs_smoothly(&self, now_ms: u64, member: &Member) -> bool {
        let (_, stalled_ms) = member.health.stalls.recent(now_ms);
        stalled_ms < HealthReport::stall_ms_max(self.policy()) / 4
    }

    /// Returns whether an owner's request to remove a replica must be ignored, because the owner may be the node at fault. Without the
    /// replica it would have the only copy of slots that it cannot serve. The owner repeats its request.
    pub(super) fn is_replica_protected(
        &self,
        now_ms: u64,
        owner: &NodeId,
        replica: &NodeId,
    ) -> bool {
        let (Some(owner), Some(replica)) = (self.members.get(owner), self.members.get(replica))
        else {
            return false;
        };
        let is_being_checked =
            owner.health.suspect_since_ms.is_some_and(|ms| now_ms < ms + SUSPECT_CHECK_MS);
        (owner.health.has_outage() || owner.health.isolated_since_ms.is_some() || is_being_checked)
            && self.is_healthy(replica)
    }

    /// Returns the answer to a member's heartbeat.
    pub(super) fn grant(&self, id: &NodeId, sequence: u64) -> ToNode {
        let member = self.members.get(id);
        // If the cluster is split in halves, each node serves half of the slots, and clients have no better one.
        let has_alternative = || self.members.values().any(|it| self.is_healthy(it));
        let outage = member
            .and_then(|it| it.health.problem())
            .filter(|it| it.is_outage() && has_alternative());
        let problem = outage.or(member.and_then(|it| it.demotion).map(|it| it.cause));
        // A suspect tries all others, since a firewall may block only the connections that it opens.
        let is_suspect = member.is_some_and(|it| it.health.broken_links > 0);
        let is_worth_trying = |other: &&NodeId| {
            *other != id
                && self
                    .members
                    .get(*other)
                    .is_some_and(|it| is_suspect || it.health.broken_links > 0)
        };
        let suspects =
            self.suspects.iter().filter(is_worth_trying).take(SUSPECTS_MAX).cloned().collect();
        let is_unavailable = |member: &&Member| {
            member.failure_checked_ms.is_some()
                || member.load.is_loading
                || member.health.has_outage() && has_alternative()
        };
        // The list can name every member, and only nodes that choose masters for Sentinel clients need it.
        let chooses_masters = member.is_some_and(|it| !it.info.addresses.sentinel.is_empty())
            || self.settings.get(SENTINEL_CLIENTS).is_some();
        let unavailable = match chooses_masters {
            true => self
                .members
                .values()
                .filter(is_unavailable)
                .map(|it| it.node().id.clone())
                .collect(),
            false => Vec::new(),
        };
        ToNode::Grant { sequence, problem, suspects, unavailable }
    }
}
