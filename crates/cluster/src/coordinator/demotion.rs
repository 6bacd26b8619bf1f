//! Takes the slots and replicas from an [unhealthy](super::health) member, and gives them back when it has been healthy for a while.
//!
//! A *demoted* member stays a member and has no share of the slots. If it cannot serve, its healthy in-sync replicas are promoted at once.
//! If it only stalls, it hands its slots to their replicas by switchovers, which loses nothing in async mode either.
//!
//! A member without slots that does not answer other nodes is published as *out of service*. Otherwise it would delay every command that
//! involves all nodes.
//!
//! Invariants (R25)
//! - At most one member is demoted.
//! - A member is demoted only while slots have replicas and at least half of the other members are healthy.
//! - A demotion empties no slot: a slot without a healthy in-sync copy stays with the member until it has migrated.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, NodeRef, SlotSet};

use super::{Coordinator, Member};
use crate::message::{HealthProblem, HealthReport, MemberState};
use crate::mutant::{self, Mutant};
use crate::policy::ReplicationMode;

/// How long a member stays demoted after its first problem has ended, in milliseconds. The delay doubles with each relapse.
const DELAY_FIRST_MS: u64 = 5_000;
const DELAY_MAX_MS: u64 = 60_000;
/// A problem is no relapse if the member has had its slots back for this long, in milliseconds.
const RELAPSE_WINDOW_MS: u64 = 300_000;
/// The most characters of slot ranges in a sentence of the status.
const RANGES_CHARS_MAX: usize = 60;

/// The state of a demoted member.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Demotion {
    /// The member's latest problem.
    pub(super) cause: HealthProblem,
    /// For how long the member has to be healthy, in milliseconds.
    delay_ms: u64,
    /// When the demotion ends, unless the member has a problem before.
    until_ms: u64,
}

/// How often processes were recently demoted, or declared dead for their silence.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct RelapseHistory(BTreeMap<(NodeId, u64), Relapses>);

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Relapses {
    count: u32,
    latest_ms: u64,
}

impl RelapseHistory {
    /// Returns the entry of a process. One that rejoins keeps the low half of its incarnation, and one that restarts does not.
    fn of(&mut self, now_ms: u64, node: &NodeRef) -> &mut Relapses {
        self.0.retain(|_, it| it.count > 0 && now_ms < it.latest_ms + RELAPSE_WINDOW_MS);
        self.0.entry((node.id.clone(), node.inc.0 as u64)).or_default()
    }

    /// Counts a failure of a process, and returns the number of its recent ones.
    pub(super) fn add(&mut self, now_ms: u64, node: &NodeRef) -> u32 {
        let relapses = self.of(now_ms, node);
        *relapses = Relapses { count: relapses.count.saturating_add(1), latest_ms: now_ms };
        relapses.count
    }
}

/// The numbers of members that need attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HealthTotals {
    /// Number of members that send heartbeats and have a [problem](HealthProblem).
    pub unhealthy_nodes: usize,
    /// Number of members that are demoted: 0 or 1.
    pub demoted_nodes: usize,
}

impl Coordinator {
    /// Ends a demotion that is over, begins one if a member needs it, and replaces a demoted member that cannot serve.
    pub(super) fn update_demotions(&mut self, now_ms: u64) {
        if let Some(id) = self.demoted().map(|member| member.node().id.clone()) {
            self.continue_demotion(now_ms, &id);
        }
        let unhealthy = self.members.values().filter(|it| it.has_share());
        let candidate = unhealthy
            .filter_map(|member| Some((member.node().clone(), member.health.problem()?)))
            .filter(|(node, problem)| self.demotion_obstacle(now_ms, &node.id, *problem).is_none())
            .max_by_key(|(_, problem)| problem.is_outage());
        if let Some((node, problem)) = candidate.filter(|_| !mutant::is(Mutant::M31)) {
            let relapses = self.relapses.add(now_ms, &node);
            self.demote(now_ms, &node, problem, relapses);
            self.replace_if_unable_to_serve(&node.id);
            self.replan();
        }
        // These members leave anyway, so their failover is no cascade. Their migrations might never end.
        for id in self.draining() {
            if self.replace_if_unable_to_serve(&id) {
                self.replan();
            }
        }
        self.update_service_states();
    }

    /// Publishes which members are out of service.
    fn update_service_states(&mut self) {
        let stuck_ms = HealthReport::stall_ms_max(self.policy()) / 2;
        let has_changed = |member: &&Member| {
            let id = &member.node().id;
            // A node whose disk hangs still answers other nodes, unless a worker waits for that disk.
            let is_unresponsive = member.health.problem() == Some(HealthProblem::Partitioned)
                || member.health.has_outage() && member.load.health.worker_stall_ms >= stuck_ms;
            let is_out_of_service = is_unresponsive
                && !member.has_share()
                && self.slots.owned(id) + self.slots.replicated(id) == 0;
            is_out_of_service != member.info.is_out_of_service
        };
        let changed: Vec<NodeId> =
            self.members.values().filter(has_changed).map(|it| it.node().id.clone()).collect();
        for id in changed {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.info.is_out_of_service = !member.info.is_out_of_service;
            let info = member.info.clone();
            let stay = member.stay;
            self.put_member(&info, stay);
        }
    }

    /// Ends the demotion of a member that can serve, because the node `leaving` has no other node to give its slots to.
    pub(super) fn end_demotion_for_drain(&mut self, leaving: &NodeId) {
        let has_target =
            self.members.iter().any(|(id, member)| id != leaving && member.has_share());
        let demoted = self.demoted().filter(|it| it.node().id != *leaving && !it.is_impaired());
        if let Some(id) = demoted.filter(|_| !has_target).map(|it| it.node().id.clone()) {
            self.end_demotion(self.last_tick_ms, &id);
        }
    }

    /// Demotes a member that has just rejoined, if it was declared dead for its silence more than once. The caller makes a new plan.
    pub(super) fn demote_if_flapping(&mut self, now_ms: u64, node: &NodeRef) {
        let relapses = self.relapses.of(now_ms, node).count;
        if relapses >= 2
            && self.demotion_obstacle(now_ms, &node.id, HealthProblem::Stalling).is_none()
        {
            self.demote(now_ms, node, HealthProblem::Flapping, relapses);
        }
    }

    fn demoted(&self) -> Option<&Member> {
        self.members.values().find(|member| member.demotion.is_some())
    }

    /// Returns why a member with a problem must keep its slots; `None` if it may be demoted.
    fn demotion_obstacle(
        &self,
        now_ms: u64,
        id: &NodeId,
        problem: HealthProblem,
    ) -> Option<String> {
        if self.policy().replicas == 0 {
            return Some("slots have no replicas".to_owned());
        }
        // A member that only waits for the end of its delay gives way. One that stalls gives way to one that cannot serve.
        let keeps_place = |other: &&Member| match problem {
            HealthProblem::Stalling => !self.is_healthy(other),
            _ => other.is_impaired(),
        };
        if let Some(other) = self.demoted().filter(keeps_place) {
            return Some(format!("{} is demoted already", other.node().id));
        }
        // When the whole cluster is overloaded, some node is the first to cross the limit.
        let is_fit = |member: &&Member| {
            self.is_healthy(member)
                && (problem != HealthProblem::Stalling || self.runs_smoothly(now_ms, member))
        };
        let others = self.members.values().filter(|member| member.node().id != *id);
        let fit: Vec<&Member> = others.clone().filter(is_fit).collect();
        if 2 * fit.len() < others.count()
            || !fit.iter().any(|it| it.has_share() || it.demotion.is_some())
        {
            return Some("too few other nodes are healthy".to_owned());
        }
        let owned = self.owned_slots(id);
        (!owned.is_empty() && !self.has_successor(&owned, &fit))
            .then(|| "its slots have no healthy in-sync replica".to_owned())
    }

    /// Returns whether one of the `candidates` is an in-sync replica of one of the slots.
    fn has_successor(&self, slots: &SlotSet, candidates: &[&Member]) -> bool {
        slots.iter().any(|slot| {
            let replicas = &self.slots.get(slot).replicas;
            candidates.iter().any(|it| replicas.contains(it.node()) && it.is_live_holder(slot))
        })
    }

    fn owned_slots(&self, id: &NodeId) -> SlotSet {
        self.slots.slots_where(|record| record.owner.as_ref().is_some_and(|owner| owner.id == *id))
    }

    /// Takes away a member's share of the slots. The caller makes a new plan.
    fn demote(&mut self, now_ms: u64, node: &NodeRef, cause: HealthProblem, relapses: u32) {
        if let Some(other) = self.demoted().map(|member| member.node().id.clone()) {
            self.end_demotion(now_ms, &other);
        }
        self.begin_absence(&node.id);
        let factor = 2_u64.saturating_pow(relapses.saturating_sub(1));
        let delay_ms = DELAY_FIRST_MS.saturating_mul(factor).min(DELAY_MAX_MS);
        let Some(member) = self.members.get_mut(&node.id) else { return };
        member.demotion = Some(Demotion { cause, delay_ms, until_ms: now_ms + delay_ms });
        debug_assert_eq!(self.health_totals().demoted_nodes, 1);
        self.log_warning(format!(
            "{node}: demoted: {cause}; it gets its slots back when it has been healthy for {} s",
            delay_ms / 1000
        ));
        self.abort_where(|batch| batch.target == *node);
    }

    fn continue_demotion(&mut self, now_ms: u64, id: &NodeId) {
        let must_end = self.policy().replicas == 0 || !self.members.values().any(Member::has_share);
        let Some(member) = self.members.get_mut(id) else { return };
        let problem = member.health.problem();
        let is_leaving = matches!(member.info.state, MemberState::Draining | MemberState::Drained);
        let is_well = problem.is_none() && member.can_migrate();
        let Some(demotion) = &mut member.demotion else { return };
        demotion.cause = problem.unwrap_or(demotion.cause);
        if !is_well {
            demotion.until_ms = now_ms + demotion.delay_ms;
        }
        if now_ms >= demotion.until_ms || must_end || is_leaving {
            self.end_demotion(now_ms, id);
            self.replan();
        } else if self.replace_if_unable_to_serve(id) {
            self.replan();
        } else {
            self.remove_stalling_replicas(now_ms, id);
        }
    }

    /// Removes the replicas of a stalling member for whose replacements there is no free memory. Otherwise writes would wait for the
    /// member during its whole [absence](super::absence).
    fn remove_stalling_replicas(&mut self, now_ms: u64, id: &NodeId) {
        let is_stalling = |it: &&Member| it.health.problem() == Some(HealthProblem::Stalling);
        let member =
            self.members.get(id).filter(is_stalling).filter(|_| self.plan.is_rebuild_delayed);
        let Some(node) = member.map(|it| it.node().clone()) else { return };
        // Only a healthy owner may be left with one copy less.
        let stays = |it: &Member| self.is_healthy(it) && it.has_share();
        let refused = self.plan.waiting.iter().filter(|((source, target), _)| {
            self.plan.is_full(now_ms, target) && self.members.get(source).is_some_and(stays)
        });
        let slots = refused.flat_map(|(_, slots)| slots.iter());
        let slots = slots.filter(|&slot| self.slots.get(slot).replicas.contains(&node)).collect();
        self.remove_replicas(&node, &slots);
    }

    /// Gives a member its share of the slots back. The caller makes a new plan.
    fn end_demotion(&mut self, now_ms: u64, id: &NodeId) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.demotion = None;
        let node = member.node().clone();
        let relapses = self.relapses.of(now_ms, &node);
        *relapses = Relapses { count: relapses.count.max(1), latest_ms: now_ms };
        self.log_info(format!("{node}: its demotion has ended"));
        // Migrations that have failed because of its problem need not wait any longer.
        self.plan.reset_backoffs();
    }

    /// Takes a member that cannot serve out of the slots that have a healthy in-sync copy. Returns whether there were any.
    fn replace_if_unable_to_serve(&mut self, id: &NodeId) -> bool {
        let Some(member) = self.members.get(id) else { return false };
        let can_serve = member.health.problem().is_none_or(|it| it == HealthProblem::Stalling);
        let has_slots = self.slots.owned(id) + self.slots.replicated(id) > 0;
        let Some(since_ms) = member.health.problem_since_ms().filter(|_| !can_serve && has_slots)
        else {
            return false;
        };
        let node = member.node().clone();
        let healthy = self.members.values().filter(|it| self.is_healthy(it));
        let healthy: Vec<NodeRef> = healthy.map(|it| it.node().clone()).collect();
        self.fail_over(&node, since_ms, |successor| healthy.contains(successor))
    }

    /// Returns the numbers of unhealthy and of demoted members.
    pub fn health_totals(&self) -> HealthTotals {
        let members = self.members.values();
        HealthTotals {
            unhealthy_nodes: members.clone().filter(|it| it.health.problem().is_some()).count(),
            demoted_nodes: members.filter(|it| it.demotion.is_some()).count(),
        }
    }

    /// Returns a sentence for each member that cannot serve or is demoted.
    pub(super) fn health_unsettled_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        for (id, member) in &self.members {
            if let Some(Demotion { cause, delay_ms, until_ms }) = member.demotion {
                reasons.push(match member.health.problem() {
                    Some(_) => format!(
                        "{id} is demoted because {cause}; {}; it gets its slots back when it has been healthy for {} s, and \"annulet drain {id}\" removes it",
                        cause.advice(),
                        delay_ms / 1000
                    ),
                    None => format!(
                        "{id} was demoted because {cause}; it gets its slots back in {} s if it stays healthy",
                        until_ms.saturating_sub(self.last_tick_ms).div_ceil(1000)
                    ),
                });
            }
            if let Some(problem) = member.health.problem().filter(|it| it.is_outage()) {
                reasons.extend(self.outage_reason(member, problem));
            }
        }
        reasons
    }

    /// Returns which slots a member does not serve, why it is not replaced, and what to do.
    fn outage_reason(&self, member: &Member, problem: HealthProblem) -> Option<String> {
        let id = &member.node().id;
        let advice = problem.advice();
        if self.slots.owned(id) == 0 {
            return member
                .demotion
                .is_none()
                .then(|| format!("{id} cannot serve because {problem}; {advice}"));
        }
        let owned = self.owned_slots(id);
        let mut ranges = owned.to_string();
        if let Some(end) = ranges.get(..RANGES_CHARS_MAX).and_then(|start| start.rfind(',')) {
            ranges.replace_range(end.., ",...");
        }
        let obstacle = match member.demotion {
            Some(_) => None,
            None => self.demotion_obstacle(self.last_tick_ms, id, problem),
        };
        let obstacle = obstacle.as_deref().unwrap_or("they have no healthy in-sync replica");
        let healthy: Vec<&Member> =
            self.members.values().filter(|it| self.is_healthy(it)).collect();
        let remedy = match problem {
            _ if self.has_successor(&owned, &healthy) => {
                let caveat = match self.policy().mode {
                    ReplicationMode::Sync => "",
                    ReplicationMode::Async => ", and its last writes may be lost",
                };
                format!("; \"annulet drain {id}\" lets its healthy replicas take over{caveat}")
            }
            HealthProblem::Partitioned | HealthProblem::WorkerStuck => String::new(),
            _ => format!("; \"annulet drain {id}\" moves its keys to other nodes"),
        };
        // A restart would lose keys that are only in the node's memory.
        let advice =
            if problem == HealthProblem::WorkerStuck { "check its process" } else { advice };
        Some(format!(
            "{} slots ({ranges}) are not served by {id} because {problem}, and no node takes over because {obstacle}; {advice}{remedy}",
            owned.len()
        ))
    }

    /// Returns a warning for each member that stalls again and again, and keeps its slots.
    pub(super) fn health_warnings(&self) -> Vec<String> {
        let problem = HealthProblem::Stalling;
        let is_stalling =
            |it: &&Member| it.demotion.is_none() && it.health.problem() == Some(problem);
        let warning = |member: &Member| {
            let id = &member.node().id;
            let obstacle = self.demotion_obstacle(self.last_tick_ms, id, problem)?;
            let advice = problem.advice();
            Some(format!(
                "{id} stalls again and again, and keeps its slots because {obstacle}; {advice}"
            ))
        };
        self.members.values().filter(is_stalling).filter_map(warning).collect()
    }
}
