//! The coordinator, which is the state machine of the NameNode: members, owners of slots, and migrations.
//!
//! [`Coordinator::step`] handles one event and has no side effects. The NameNode carries out the effects in order, and
//! none that follows a [`Effect::Persist`] before that is durable.
//!
//! ```text
//!               register               its share has arrived            drain             no slot is left
//!   (unknown) -----------> Joining ---------------------------> Active -------> Draining -----------------> (gone)
//!                             \______________ drain ________________________________^  \___ stay ___> Drained
//!                    three probes fail, in any state: dead, its slots go to their replicas, or empty to the ring successors
//! ```
//!
//! A step has three parts. The event changes facts. If they have changed, the planner makes a new plan. Then the migrations of the plan
//! start. Each folder uses only the folders below it:
//!
//! | folder | what it does |
//! |---|---|
//! | `report` | describes the cluster, and changes nothing |
//! | `requests` | accepts or refuses nodes, and the requests of administrators |
//! | `recovery` | detects a stale store or a second cluster, and rebuilds an empty store |
//! | `leading` | fails over, demotes, drains, and waits for absent nodes |
//! | `mover` | starts, commits and aborts the migrations of the plan |
//! | `planner` | says where each slot should be, and why |
//! | `members` | turns heartbeats and probes into facts |
//! | `state` | holds the facts and the phases |
//! | `api` | defines the events, effects and answers |
//!
//! Invariants
//! - only [`Coordinator::step`] assigns epochs, each slot's rise strictly, and none is published before it is durable
//!   (R1, I3);
//! - a slot changes its owner only by a commit of the old one, or when the old one is dead or cannot serve, or when there was none;
//! - a commit names the attempt, the target with its incarnation, and the epoch of every slot, or it is void (R1);
//! - an incarnation that was declared dead, or that has left, never returns (R9);
//! - no member is declared dead because of silence alone: three probes have to fail;
//! - only an in-sync replica is promoted, and the last copy of a replicated slot is given up only when it is known to be gone (R8);
//! - a slot whose last copy is in a data directory waits for it (R19).

mod api;
mod invariants;
mod leading;
mod members;
mod mover;
mod planner;
mod recovery;
mod report;
mod requests;
mod state;

use annulet_ring::{Generation, NodeId, Ring};

pub use self::api::*;
use self::leading::grouping::GroupLearner;
use self::leading::load_balancing::LoadBalancer;
use self::leading::rebalance::{RebalanceRequest, begin_rebalance, describe_rebalance};
use self::leading::sharding::PendingSwitch;
use self::leading::{
    failover, handover, load_balancing, replica_removal, restored_copies, settings, sharding,
};
use self::members::failure_detector::{FailureDetector, ProbePurpose};
pub use self::members::failure_detector::{PROCESS_STALL_MS, RECHECK_MS, SILENCE_MS};
use self::members::{clocks, failure_detector, health, heartbeat, key_counts, links};
pub use self::mover::limits::*;
use self::mover::outcomes;
use self::recovery::Recovery;
use self::recovery::{empty_store, second_cluster, stale_store};
use self::report::Snapshot;
use self::report::{status, unsettled};
use self::requests::admin;
use self::requests::refusals::RecentRefusals;
use self::requests::registration::Registrar;
use self::requests::settings::{PendingSettingsChange, SettingsQueue};
pub use self::requests::status::STATUS_REQUESTS_MAX;
use self::requests::status::{ProbedStatus, StatusRequests};
use self::state::{Cluster, Phase, clock_reading};
pub use self::state::{DRAIN_BACKOFF_MAX_MS, MIGRATION_BACKOFF_FIRST_MS, MIGRATION_BACKOFF_MAX_MS};
use crate::key_groups::GroupChange;
use crate::message::{Config, ToNameNode};
use crate::mutant;
use crate::policy::ClusterPolicy;
use crate::settings::Settings;
use crate::sharding::{ModeSwitch, SwitchProgress};

/// The state machine of a NameNode: decides about membership, slot ownership and migrations, without I/O.
#[derive(Debug, Clone, Hash)]
pub struct Coordinator {
    cluster: Cluster,
    phase: Phase,
    recovery: Recovery,
    detector: FailureDetector,
    balancer: LoadBalancer,
    refusals: RecentRefusals,
    status_requests: StatusRequests,
    settings_queue: SettingsQueue,
    /// The switch of a database's mode or key group that is under way.
    switch: Option<PendingSwitch>,
    learner: GroupLearner,
    /// The requested rebalances, at most one for each connection. They wait here while the phase is `Starting`.
    rebalances: Vec<RebalanceRequest>,
    /// This NameNode and its stand-bys; empty until their locations are reported.
    namenodes: Vec<NameNodeLocation>,
}

impl Coordinator {
    /// Creates the machine for a start. `stored.generation` is that of this start, and durable; `instance` is random.
    pub fn new(stored: DurableState, options: Options, instance: u64, now_ms: u64) -> Self {
        let phase = Phase::at_start(&stored, now_ms);
        let mut recovery = Recovery::new(&stored, now_ms);
        let mut cluster = Cluster::new(stored, options, instance, now_ms);
        if let Some(reason) = recovery::pause_reason(&cluster, &phase) {
            cluster.log_warning(reason);
        }
        if cluster.options.is_on_network {
            empty_store::await_running_nodes(&mut cluster, &mut recovery, now_ms);
        }
        if !phase.is_rebuilding() {
            sharding::log_ignored_modes(&mut cluster);
            failure_detector::suspect_former_leaders_machine(&mut cluster, now_ms);
        }
        Self {
            cluster,
            phase,
            recovery,
            detector: FailureDetector::default(),
            balancer: LoadBalancer::default(),
            refusals: RecentRefusals::default(),
            status_requests: StatusRequests::default(),
            settings_queue: SettingsQueue::default(),
            switch: None,
            learner: GroupLearner::default(),
            rebalances: Vec::new(),
            namenodes: Vec::new(),
        }
    }

    /// Handles one event: changes the state and appends the effects. `now_ms` must never go back.
    pub fn step(&mut self, now_ms: u64, event: Event, effects: &mut Vec<Effect>) {
        self.step_all(now_ms, [event], effects);
    }

    /// Handles events in their order, each as [`Self::step`] does, except that consecutive heartbeats share one step.
    ///
    /// The end of a step visits every member several times. Without the sharing, the work for heartbeats would grow with the square of
    /// the members, and a NameNode that has fallen behind would not catch up.
    pub fn step_all(
        &mut self,
        now_ms: u64,
        events: impl IntoIterator<Item = Event>,
        effects: &mut Vec<Effect>,
    ) {
        let mut events = events.into_iter().peekable();
        while let Some(event) = events.next() {
            health::excuse_late_heartbeats(&mut self.cluster, now_ms);
            failure_detector::detect_stall(&mut self.cluster, now_ms);
            let was_halted = self.phase.is_halted();
            let is_tick = matches!(event, Event::Tick);
            let is_shared = event.is_heartbeat();
            self.handle(now_ms, event);
            while is_shared
                && !self.cluster.output.is_topology_change()
                && let Some(heartbeat) = events.next_if(Event::is_heartbeat)
            {
                self.handle(now_ms, heartbeat);
            }
            self.act_on_facts(now_ms, is_tick);
            // A mutant has to be found by what clients see, and not by an assertion.
            if cfg!(debug_assertions) && !mutant::is_any() {
                invariants::check_invariants(&self.cluster, &self.phase, was_halted);
            }
            self.cluster.finish(self.phase.is_rebuilding(), effects);
        }
    }

    fn handle(&mut self, now_ms: u64, event: Event) {
        let Self { cluster, phase, recovery, detector, .. } = self;
        match event {
            Event::Tick => self.tick(now_ms),
            Event::Registered { link, registration }
            | Event::Message { link, message: ToNameNode::Register(registration) } => {
                self.registrar().register(now_ms, link, registration)
            }
            Event::Message { link, message } => self.receive(now_ms, link, message),
            Event::LinkLost { link } | Event::LinkReset { link } => {
                let is_orderly = matches!(event, Event::LinkLost { .. });
                failure_detector::lose_link(cluster, detector, now_ms, link, is_orderly)
            }
            Event::ProbeAnswered { probe, outcome } => self.probe_answered(now_ms, probe, outcome),
            Event::NameNodesLocated(namenodes) => self.namenodes = namenodes,
            Event::Drain { request, id, stay } => {
                admin::drain_requested(cluster, phase, request, &id, stay)
            }
            Event::Forget { request, id } => {
                let result = admin::forget_requested(cluster, phase, recovery, &self.refusals, &id);
                self.answer(request, AdminReply::Forget(result));
            }
            Event::ResetUsers { request } => {
                let result = admin::reset_users_requested(cluster, phase);
                self.answer(request, AdminReply::ResetUsers(result));
            }
            Event::SwitchMode { request, switch } => self.switch_requested(now_ms, request, switch),
            Event::ChangeGroup { request, change } => {
                self.group_change_requested(now_ms, request, change)
            }
            Event::CancelSwitch { db } => sharding::cancel_switch(cluster, &mut self.switch, db),
            Event::Rebalance { request, weights, dry_run } => {
                self.rebalances.push(RebalanceRequest { request, weights, dry_run })
            }
            Event::Status { request } => {
                let probed = self.status_requests.begin(cluster, detector, request);
                self.answer_status(probed);
            }
        }
    }

    /// Changes the phase and makes the decisions that follow from the facts, whichever event has led to them.
    fn act_on_facts(&mut self, now_ms: u64, is_tick: bool) {
        let Self { cluster, phase, recovery, detector, .. } = self;
        stale_store::end_startup_wait(cluster, phase, recovery, now_ms);
        empty_store::finish_rebuild(cluster, phase, recovery, now_ms);
        if let Some(leader) = &mut phase.leader(cluster) {
            for (id, reason) in failure_detector::failed_members(leader.cluster, detector, now_ms) {
                failover::handle_failure(leader, now_ms, &id, &reason);
            }
            // This may halt the NameNode.
            self.registrar().conclude_takeovers(now_ms);
        }
        let rebalances = self.begin_rebalances(now_ms);

        let Self { cluster, phase, .. } = self;
        if let Some(leader) = &mut phase.leader(cluster) {
            settings::restore_explicit_settings(leader);
        }
        self.settings_queue.apply(cluster, phase, now_ms);
        if let Some(leader) = &mut phase.leader(cluster) {
            leading::reconcile(leader, now_ms, is_tick);
            // This comes last, because a decision of this step about a member or a slot aborts a switch.
            if let Some((change, error)) =
                sharding::advance_switch(leader, &mut self.switch, now_ms)
            {
                self.learner.change_ended(now_ms, change, error);
            } else if is_tick
                && let Some(begun) = self.learner.tick(leader, now_ms, self.switch.is_none())
            {
                self.switch = Some(begun);
            }
        } else if let Some(switch) = self.switch.take() {
            sharding::abandon_switch(cluster, switch);
        }
        for (request, by_load) in rebalances {
            let described = describe_rebalance(&self.cluster, by_load);
            self.answer(request, AdminReply::Rebalance(Ok(described)));
        }
    }

    fn tick(&mut self, now_ms: u64) {
        let Self { cluster, phase, recovery, detector, .. } = self;
        failure_detector::suspect(cluster, detector, now_ms);
        failure_detector::probe_takeovers(cluster, detector, now_ms);
        let have_links_changed = links::update_links(cluster, now_ms);
        health::check_health(cluster, now_ms);
        clocks::check_clocks(cluster);
        if let Some(leader) = &mut phase.leader(cluster) {
            leader.migrations.is_queue_outdated |= have_links_changed;
            leading::tick(leader, now_ms);
            second_cluster::establish_if_due(leader, recovery, now_ms);
        }
        key_counts::update_key_counts(cluster, now_ms);
        if load_balancing::is_sample_due(cluster, &self.balancer, now_ms) {
            let is_settled = self.looks_settled();
            if let Some(leader) = &mut self.phase.leader(&mut self.cluster) {
                load_balancing::balance_load(leader, &mut self.balancer, now_ms, is_settled);
            }
        }
    }

    fn receive(&mut self, now_ms: u64, link: LinkId, message: ToNameNode) {
        let Self { cluster, phase, .. } = self;
        // The link was replaced: its node uses another one now.
        let Some(member) = cluster.links.get(&link).and_then(|id| cluster.members.get_mut(id))
        else {
            return;
        };
        member.heard_ms = Some(now_ms);
        let node = member.node().clone();
        match (message, &mut phase.leader(cluster)) {
            (ToNameNode::Heartbeat { sequence, version, mut load }, _) => {
                load.group_samples
                    .take()
                    .into_iter()
                    .for_each(|it| self.learner.add_samples(now_ms, *it));
                heartbeat::record_heartbeat(cluster, now_ms, &node, version, load);
                cluster.send(link, heartbeat::grant(cluster, &node.id, sequence));
                if let Some(leader) = &mut phase.leader(cluster) {
                    handover::follow_restart(leader, now_ms, &node.id);
                }
            }
            (ToNameNode::Leave { stay }, _) => {
                admin::leave_requested(cluster, phase, link, &node.id, stay)
            }
            (ToNameNode::Change { number, settings, base_version }, _) => self
                .settings_queue
                .push(cluster, PendingSettingsChange { link, number, settings, base_version }),
            (ToNameNode::RestoredCopies { slots }, leader) => {
                if let Some(leader) = leader {
                    leader.timers.restored_check_ms = 0;
                }
                restored_copies::restored_copies_reported(cluster, &node.id, &slots);
            }
            (ToNameNode::Commit { attempt, target, slots }, Some(leader)) => {
                outcomes::commit(leader, now_ms, link, &node, attempt, &target, &slots)
            }
            (ToNameNode::Abort { attempt, reason, cause }, Some(leader)) => {
                outcomes::abort(leader, now_ms, &node, attempt, &reason, cause)
            }
            (ToNameNode::Query { attempt, slots }, Some(leader)) => {
                outcomes::query(leader, link, &node, attempt, &slots)
            }
            (ToNameNode::RemoveReplica { replica, slots, reason }, Some(leader)) => {
                replica_removal::replica_removal_requested(
                    leader, now_ms, &node, &replica, &slots, &reason,
                )
            }
            // QUERY and REMOVE_REPLICA are repeated, and QUERY makes up for a lost COMMIT or ABORT.
            (
                ToNameNode::Commit { .. }
                | ToNameNode::Abort { .. }
                | ToNameNode::Query { .. }
                | ToNameNode::RemoveReplica { .. },
                None,
            ) => {}
            // `handle` has taken the registrations.
            (ToNameNode::Register(_), _) => {}
        }
    }

    fn probe_answered(&mut self, now_ms: u64, probe: ProbeId, outcome: ProbeOutcome) {
        let Self { cluster, detector, .. } = self;
        let Some((purpose, node)) = detector.end_probe(probe) else { return };
        let lives = matches!(&outcome, ProbeOutcome::Alive(found) if *found == node);
        match purpose {
            ProbePurpose::Suspicion if lives => {
                failure_detector::clear_suspicion(cluster, now_ms, &node)
            }
            ProbePurpose::Suspicion => {
                failure_detector::probe_failed(cluster, detector, now_ms, &node, outcome)
            }
            ProbePurpose::IdTakeover => self.registrar().takeover_probed(&node, lives, outcome),
            ProbePurpose::Status => {
                let probed =
                    self.status_requests.probed(cluster, detector, probe, (!lives).then_some(node));
                self.answer_status(probed);
            }
        }
    }

    /// Returns why an administrator's switch cannot begin now, if it cannot.
    fn obstacle_to_switch(&mut self) -> Option<String> {
        sharding::yield_to_administrator(&mut self.cluster, &mut self.switch);
        self.unsettled_reasons().into_iter().next()
    }

    fn group_change_requested(&mut self, now_ms: u64, request: RequestId, change: GroupChange) {
        let begun = match self.obstacle_to_switch() {
            Some(reason) => Err(AdminError::NotSettled(reason)),
            None => sharding::begin_regroup(&mut self.cluster, now_ms, Some(request), change)
                .map_err(AdminError::from),
        };
        match begun {
            Ok(Some(pending)) => self.switch = Some(pending),
            outcome => self.answer(request, AdminReply::SwitchMode(outcome.map(|_| None))),
        }
    }

    fn switch_requested(&mut self, now_ms: u64, request: RequestId, switch: ModeSwitch) {
        let unsettled = self.obstacle_to_switch();
        match &mut admin::require_leader(&mut self.cluster, &mut self.phase) {
            Ok(leader) => sharding::switch_requested(
                leader,
                &mut self.switch,
                now_ms,
                request,
                switch,
                unsettled,
            ),
            Err(paused) => {
                let error = AdminError::NotSettled(unsettled.unwrap_or_else(|| paused.to_string()));
                self.answer(request, AdminReply::SwitchMode(Err(error)));
            }
        }
    }

    /// Begins the waiting rebalances. Returns those that are answered when this step has made its plan, each with its swaps.
    fn begin_rebalances(&mut self, now_ms: u64) -> Vec<(RequestId, LoadPlan)> {
        let mut begun = Vec::new();
        if matches!(self.phase, Phase::Starting) {
            return begun;
        }
        for RebalanceRequest { request, weights, dry_run } in std::mem::take(&mut self.rebalances) {
            if dry_run && self.phase.is_leading() {
                // A dry run is a real rebalance of a copy, of which only the answer is kept.
                let mut effects = Vec::new();
                self.clone().step(
                    now_ms,
                    Event::Rebalance { request, weights, dry_run: false },
                    &mut effects,
                );
                effects.retain(
                    |it| matches!(it, Effect::AdminReply { request: id, .. } if *id == request),
                );
                effects.into_iter().for_each(|answer| self.cluster.then(answer));
                continue;
            }
            let is_settled = self.looks_settled();
            let leader = admin::require_leader(&mut self.cluster, &mut self.phase);
            match leader.and_then(|mut it| {
                begin_rebalance(&mut it, &mut self.balancer, &weights, is_settled)
            }) {
                Ok(by_load) => begun.push((request, by_load)),
                Err(error) => self.answer(request, AdminReply::Rebalance(Err(error))),
            }
        }
        begun
    }

    fn answer_status(&mut self, probed: Option<ProbedStatus>) {
        let Some(ProbedStatus { request, problem }) = probed else { return };
        let mut reasons = self.unsettled_reasons();
        reasons.extend(problem);
        self.answer(
            request,
            AdminReply::Status(Box::new(status::status_with(&self.snapshot(), reasons))),
        );
    }

    fn answer(&mut self, request: RequestId, answer: AdminReply) {
        self.cluster.then(Effect::AdminReply { request, answer });
    }

    fn registrar(&mut self) -> Registrar<'_> {
        let Self { cluster, phase, recovery, detector, refusals, .. } = self;
        Registrar { cluster, phase, recovery, detector, refusals }
    }

    fn snapshot(&self) -> Snapshot<'_> {
        let Self {
            cluster, phase, recovery, detector, refusals, switch, learner, namenodes, ..
        } = self;
        Snapshot { cluster, phase, recovery, detector, refusals, switch, learner, namenodes }
    }

    /// Waits for the nodes of an earlier cluster if the store is empty, for [`RECOVERY_WAIT_MS`] at most. New nodes are refused meanwhile.
    pub fn await_running_nodes(&mut self, now_ms: u64) {
        empty_store::await_running_nodes(&mut self.cluster, &mut self.recovery, now_ms);
    }

    /// Records the NameNode's own wall time, in milliseconds since 1970. It decides between two equally large groups of clocks.
    pub fn record_wall_clock(&mut self, now_ms: u64, unix_ms: u64) {
        self.cluster.observed.clock_reading = Some(clock_reading(now_ms, unix_ms));
    }

    /// Returns the topology version.
    pub fn version(&self) -> u64 {
        self.cluster.version
    }

    /// Returns the generation of this NameNode.
    pub fn generation(&self) -> Generation {
        self.cluster.identity.generation
    }

    /// Returns the id of the cluster.
    pub fn cluster_id(&self) -> &str {
        &self.cluster.identity.cluster_id
    }

    /// Returns the target owners of all slots.
    pub fn ring(&self) -> &Ring {
        self.cluster.ring()
    }

    /// Returns the cluster's policy: the NameNode's options, with the changes of CONFIG SET.
    pub fn policy(&self) -> ClusterPolicy {
        self.cluster.policy()
    }

    /// Returns the settings that the nodes have reported, while the store is being rebuilt. They are not published until then.
    pub fn reported_settings(&self) -> Option<&Settings> {
        match &self.phase {
            Phase::Rebuilding(rebuild) => Some(&rebuild.settings),
            Phase::Starting | Phase::Leading(_) | Phase::Halted(_) => None,
        }
    }

    /// Returns the present complete configuration.
    pub fn full_config(&self) -> Config {
        self.cluster.full_config()
    }

    /// Returns whether the cluster is settled, as far as it is known without probes.
    pub fn looks_settled(&self) -> bool {
        unsettled::looks_settled(&self.snapshot())
    }

    /// Returns why the cluster is not settled, as far as it is known without probes.
    pub fn unsettled_reasons(&self) -> Vec<String> {
        unsettled::unsettled_reasons(&self.snapshot())
    }

    /// Returns the state of the cluster. Unlike a status request, it sends no probes.
    pub fn overview(&self, now_ms: u64) -> Overview {
        status::overview(&self.snapshot(), now_ms)
    }

    /// Returns how far the switch of a database's mode has come.
    pub fn switch_progress(&self) -> SwitchProgress {
        sharding::switch_progress(&self.cluster, &self.switch)
    }

    /// Returns every member, by id.
    pub fn nodes(&self, now_ms: u64) -> Vec<NodeRow> {
        status::nodes(&self.cluster, now_ms)
    }

    /// Returns former members, the latest last; only [`DEPARTED_NODES_MAX`] are stored.
    pub fn departed(&self) -> Vec<DepartedRow> {
        status::departed(&self.cluster)
    }

    /// Returns the number of slots with an owner. A second cluster that has stopped serving has none.
    pub fn slots_assigned(&self) -> usize {
        status::slots_assigned(&self.cluster, &self.phase)
    }

    /// Returns the progress of migrations.
    pub fn migration_progress(&self) -> MigrationProgress {
        status::migration_progress(&self.cluster, &self.phase)
    }

    /// Returns the numbers of copies, and their lag.
    pub fn replication_status(&self) -> ReplicationStatus {
        status::replication_status(&self.cluster, &self.phase)
    }

    /// Returns which losses the cluster would survive; `None` while that is unknown, or some slots have no running copy.
    pub fn fault_tolerance(&self) -> Option<FaultTolerance> {
        report::fault_tolerance::fault_tolerance(&self.snapshot())
    }

    /// Returns the numbers of unhealthy and of demoted members.
    pub fn health_totals(&self) -> HealthTotals {
        status::health_totals(&self.cluster)
    }

    /// Returns the sums of all losses since this NameNode started.
    pub fn loss_totals(&self) -> LossTotals {
        self.cluster.observed.losses.totals
    }

    /// Returns for each member by how many milliseconds its wall clock is ahead of the median.
    pub fn clock_offsets_ms(&self) -> Vec<(NodeId, i64)> {
        self.cluster.members.iter().map(|(id, it)| (id.clone(), it.clock.offset_ms)).collect()
    }

    /// Whether the NameNode is in another phase than `Leading`.
    #[cfg(test)]
    pub(crate) fn are_decisions_paused(&self) -> bool {
        !self.phase.is_leading()
    }

    /// Whether the node has failed its health check, and stays a member because slots wait for it.
    #[cfg(test)]
    pub(crate) fn has_failed(&self, node: &annulet_ring::NodeRef) -> bool {
        self.cluster.member(node).is_some_and(|it| it.failure_checked_ms.is_some())
    }

    /// Whether the node is a member that this NameNode has no link to.
    #[cfg(test)]
    pub(crate) fn is_unlinked(&self, node: &annulet_ring::NodeRef) -> bool {
        self.cluster.member(node).is_some_and(|it| it.link.is_none())
    }
}

#[cfg(test)]
mod tests;
