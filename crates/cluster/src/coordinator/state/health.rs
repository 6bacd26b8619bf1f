//! What the NameNode has observed about the health of a member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{Hash, Hasher};

use annulet_ring::{NodeId, NodeRef};

use crate::message::{HealthProblem, HealthReport};

/// How long a stall is remembered, in milliseconds.
pub(crate) const STALL_WINDOW_MS: u64 = 20_000;
/// The fewest stalls that make a node a stalling one.
const STALLS_MIN: usize = 3;
/// A node has stopped stalling when it has had no stall for this long, in milliseconds.
const STALL_FREE_MS: u64 = 5_000;
/// A problem is no relapse if the member has had its slots back for this long, in milliseconds.
const RELAPSE_WINDOW_MS: u64 = 300_000;

/// What the NameNode knows about the health of a member.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct MemberHealth {
    /// The member's present problem, and when it was found.
    pub(crate) problem: Option<(HealthProblem, u64)>,
    pub(crate) links: MemberLinks,
    pub(crate) stalls: StallHistory,
}

impl MemberHealth {
    pub(crate) fn problem(&self) -> Option<HealthProblem> {
        self.problem.map(|(problem, _)| problem)
    }

    /// Returns when the present problem was found, in milliseconds.
    pub(crate) fn problem_since_ms(&self) -> Option<u64> {
        self.problem.map(|(_, since_ms)| since_ms)
    }

    /// Returns whether requests for the member's slots fail.
    pub(crate) fn fails_requests(&self) -> bool {
        self.problem().is_some_and(HealthProblem::fails_requests)
    }

    /// Returns whether the member serves neither reads nor writes reliably.
    pub(crate) fn has_outage(&self) -> bool {
        self.problem().is_some_and(HealthProblem::is_outage)
    }
}

/// The state of a member's links to the other members, as of the last tick.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct MemberLinks {
    /// The running members that the member cannot reach.
    pub(crate) unreached: BTreeSet<NodeId>,
    /// The [witnesses](super::Member::is_witness) that the member cannot reach, or that cannot reach it.
    pub(crate) broken: BTreeSet<NodeId>,
    /// When the latest of the broken links broke.
    pub(crate) last_broke_ms: Option<u64>,
    /// Since when the member has had so many broken links that the fault is its own.
    pub(crate) isolated_since_ms: Option<u64>,
}

/// The recent stalls of a member.
#[derive(Debug, Clone, Default)]
pub(crate) struct StallHistory {
    /// The end and the length of each stall in milliseconds, oldest first. There is one for each heartbeat at most.
    pub(crate) stalls: VecDeque<(u64, u64)>,
    /// When the last heartbeat arrived; `None` if this NameNode has stalled since.
    pub(crate) heartbeat_ms: Option<u64>,
    /// The report in the last heartbeat.
    pub(crate) report: Option<HealthReport>,
}

/// The nodes of the model check never stall, so it need not tell states apart by the times of their heartbeats.
impl Hash for StallHistory {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl StallHistory {
    /// Returns the number of stalls within the window, and their total length in milliseconds.
    pub(crate) fn recent(&self, now_ms: u64) -> (usize, u64) {
        let recent = self.stalls.iter().filter(|(end_ms, _)| now_ms < end_ms + STALL_WINDOW_MS);
        recent.fold((0, 0), |(count, sum), (_, length)| (count + 1, length.saturating_add(sum)))
    }

    pub(crate) fn is_stalling(&self, now_ms: u64, limit_ms: u64) -> bool {
        let (count, total_ms) = self.recent(now_ms);
        let goes_on = self.stalls.back().is_some_and(|(end_ms, _)| now_ms < end_ms + STALL_FREE_MS);
        count >= STALLS_MIN && total_ms >= limit_ms && goes_on
    }
}

/// The state of a demoted member.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct Demotion {
    /// The member's latest problem.
    pub(crate) cause: HealthProblem,
    /// For how long the member has to be healthy, in milliseconds.
    pub(crate) delay_ms: u64,
    /// When the demotion ends, unless the member has a problem before.
    pub(crate) until_ms: u64,
}

/// How often processes were recently demoted, or declared dead for their silence.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct RelapseHistory(BTreeMap<(NodeId, u64), Relapses>);

impl RelapseHistory {
    /// Returns the entry of a process. One that rejoins keeps the low half of its incarnation, and one that restarts does not.
    pub(crate) fn of(&mut self, now_ms: u64, node: &NodeRef) -> &mut Relapses {
        self.0.retain(|_, it| it.count > 0 && now_ms < it.latest_ms + RELAPSE_WINDOW_MS);
        self.0.entry((node.id.clone(), node.inc.0 as u64)).or_default()
    }

    /// Counts a failure of a process, and returns the number of its recent ones.
    pub(crate) fn add(&mut self, now_ms: u64, node: &NodeRef) -> u32 {
        let relapses = self.of(now_ms, node);
        *relapses = Relapses { count: relapses.count.saturating_add(1), latest_ms: now_ms };
        relapses.count
    }
}

#[derive(Debug, Clone, Copy, Default, Hash)]
pub(crate) struct Relapses {
    pub(crate) count: u32,
    pub(crate) latest_ms: u64,
}
