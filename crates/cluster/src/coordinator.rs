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
//! Invariants
//! - only [`Coordinator::step`] assigns epochs, each slot's rise strictly, and none is published before it is durable
//!   (R1, I3);
//! - a slot changes its owner only by a commit of the old one, or when the old one is dead or cannot serve, or when there was none;
//! - a commit names the attempt, the target with its incarnation, and the epoch of every slot, or it is void (R1);
//! - an incarnation that was declared dead, or that has left, never returns (R9);
//! - no member is declared dead because of silence alone: three probes have to fail;
//! - only an in-sync replica is promoted, and the last copy of a replicated slot is given up only when it is known to be gone (R8);
//! - a slot whose last copy is in a data directory waits for it (R19).

mod absence;
mod admin_error;
mod clocks;
mod demotion;
mod divergence;
mod drain;
mod durable_state;
mod empty_store;
mod event;
mod failover;
mod failure_detector;
mod fallback_replicas;
mod fault_tolerance;
mod handover;
mod health;
mod key_counts;
mod load_balancing;
mod member;
mod migrations;
mod node_losses;
mod node_reports;
mod overview;
mod placement;
mod plan;
mod rebalance;
mod refusals;
mod registration;
mod replicas;
mod restored_copies;
mod second_cluster;
mod settings;
mod sharding;
mod sharding_advice;
mod slot_table;
mod stale_store;
mod status;
mod step_output;

use std::collections::{BTreeMap, VecDeque};

use annulet_ring::{Epoch, Generation, NodeId, Ring, SLOT_COUNT, ShardedDatabases, SlotMap};

use crate::message::{ClusterId, ToNameNode};
use crate::policy::ClusterPolicy;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;
pub use absence::Absence;
use absence::TimedAbsence;
pub use admin_error::AdminError;
pub use demotion::HealthTotals;
use demotion::RelapseHistory;
pub use durable_state::{
    DEPARTED_NODES_MAX, Decision, DepartedNode, DurableState, EpochConflict, SlotRecord,
    StoreState, StoredMember, TopologyRank, record_departure,
};
use empty_store::Rebuild;
pub use event::{AdminReply, Effect, Event, LinkId, ProbeId, ProbeOutcome, RequestId};
use failure_detector::PendingProbes;
pub use fault_tolerance::{
    FailureCause, FailureScope, FaultTolerance, NameNodeLocation, SinglePointOfFailure,
};
pub use key_counts::KeyTotal;
use key_counts::LatestKeyCounts;
use load_balancing::LoadBalancer;
pub use load_balancing::{LoadPlan, SlotSwap};
use member::{HealthCheck, Member};
use node_losses::LossHistory;
pub use node_losses::{LossTotals, NodeLoss};
pub use overview::{Overview, PendingMigration};
use placement::DatabaseSizes;
use plan::{BootstrapState, MigrationPlan};
pub use rebalance::{PlannedMigration, RebalancePlan, SlotShare};
use refusals::RecentRefusals;
use registration::IdTakeover;
pub use replicas::ReplicationStatus;
use settings::PendingSettingsChange;
use sharding::PendingSwitch;
use slot_table::SlotTable;
use stale_store::Startup;
use status::PendingStatusRequest;
pub use status::{DatabaseRow, DepartedRow, MigrationProgress, NodeRow, Status};
use step_output::StepOutput;

/// The largest number of members: the number of the ring's arcs grows with its square.
pub const MEMBERS_MAX: usize = 1000;
/// The largest weight: a member's share may be this many times that of one with weight 1.
pub const WEIGHT_MAX: u32 = 10_000;
/// The largest number of slots in a batch; this many are in doubt when the NameNode fails in the middle of a commit.
/// 128, and in a simulation with few slots [`SLOTS_PER_BUSY_BATCH_MAX`].
pub const SLOTS_PER_BATCH_MAX: usize = match SLOT_COUNT / 128 {
    few if few < SLOTS_PER_BUSY_BATCH_MAX => SLOTS_PER_BUSY_BATCH_MAX,
    enough => enough,
};
/// The largest number of slots in a batch while its source is busy: writes to them wait while they change hands, so
/// that smaller batches affect fewer clients.
pub const SLOTS_PER_BUSY_BATCH_MAX: usize = 32;
/// The largest number of slots in a batch of a handover, which copies no entries and has only a few seconds.
pub const SLOTS_PER_HANDOVER_BATCH_MAX: usize = 4 * SLOTS_PER_BATCH_MAX;
/// Commands per second above which a source is busy.
pub const BUSY_COMMANDS_PER_SECOND: u64 = 1000;
/// Target for the bytes of a batch, estimated from the average slot of its source: less has to be repeated after a
/// failure.
pub const BATCH_BYTES: u64 = 16 * 1024 * 1024;
/// The largest number of batches that one source sends at a time: one is committed, one waits for its turn, one is
/// copied. More would cost memory for logs, and clients would wait longer for frozen slots.
pub const BATCHES_IN_FLIGHT_PER_SOURCE: usize = 3;
/// The largest number of batches that one target receives at a time, from all sources together. Each needs a connection
/// and reserved memory. Never below [`BATCHES_IN_FLIGHT_PER_SOURCE`].
pub const BATCHES_IN_FLIGHT_PER_TARGET: usize = 8;
const _: () = assert!(BATCHES_IN_FLIGHT_PER_TARGET >= BATCHES_IN_FLIGHT_PER_SOURCE);
/// A migration that takes longer is logged.
pub const MIGRATION_OVERDUE_MS: u64 = 120_000;
/// First backoff after a migration between two nodes was aborted; it doubles with each further one.
pub const MIGRATION_BACKOFF_FIRST_MS: u64 = 1000;
/// Longest backoff after a migration between two nodes was aborted.
pub const MIGRATION_BACKOFF_MAX_MS: u64 = 60_000;
/// Longest backoff of migrations during a drain, which may have little time.
pub const DRAIN_BACKOFF_MAX_MS: u64 = 4 * MIGRATION_BACKOFF_FIRST_MS;
/// A linked member without a heartbeat for this long is suspected, or earlier with a short node timeout.
pub const SILENCE_MS: u64 = 1000;
/// Pause between two health checks of a member that answers probes but has no link.
pub const RECHECK_MS: u64 = 1000;
/// Time for members to connect to a NameNode that has started or was suspended, before any is suspected.
pub const GRACE_MS: u64 = 1500;
/// After a start the NameNode waits for its members at most this long. When it rebuilds its store, members have at least this long to
/// report what they know. Nodes find a NameNode that was unreachable in less time.
pub const RECOVERY_WAIT_MS: u64 = 5000;
/// A longer pause between two ticks means that the NameNode itself was suspended.
pub const PROCESS_STALL_MS: u64 = 1000;
/// How long a probe may take.
pub const PROBE_TIMEOUT_MS: u64 = 150;
/// From the start of a probe to the start of the next one of the same health check.
pub const PROBE_INTERVAL_MS: u64 = 150;
/// The number of consecutive failed probes that prove a death.
pub const PROBE_FAILURES_MAX: u32 = 3;
/// The largest number of status requests that may wait for probes.
pub const STATUS_REQUESTS_MAX: usize = 64;

/// The options of a NameNode.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Options {
    /// How long a new cluster waits after the first registration, so that nodes that are started together share the
    /// slots.
    pub bootstrap_ms: u64,
    /// A new cluster waits no longer when this many nodes have registered; 0: it waits the whole time.
    pub bootstrap_nodes: usize,
    /// How often members send heartbeats, in milliseconds.
    pub heartbeat_ms: u64,
    /// The number of replicas and their mode, unless CONFIG SET has changed them.
    pub replication: ClusterPolicy,
    /// The names of those [`ClusterPolicy::SETTINGS`] that a file, a variable or a flag has given.
    pub explicit_settings: Vec<String>,
    /// The version of the store when this process started as a stand-by; `u64::MAX` if it leads from its start.
    pub start_version: u64,
    /// The sharded databases of a new cluster. An existing cluster keeps its own.
    pub sharded_databases: ShardedDatabases,
    /// Whether other machines can reach the NameNode. Then an empty store may be that of a machine that was set up again.
    pub is_on_network: bool,
    /// How an operator deletes the store, as an instruction for messages.
    pub store_deletion_step: String,
    /// Whether large settings may change only at a limited rate, because the store is shared with other applications.
    pub limits_settings_rate: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            bootstrap_ms: 1000,
            bootstrap_nodes: 0,
            heartbeat_ms: 200,
            replication: ClusterPolicy::default(),
            explicit_settings: Vec::new(),
            start_version: u64::MAX,
            sharded_databases: ShardedDatabases::default(),
            is_on_network: false,
            store_deletion_step: "delete the NameNode's store".to_owned(),
            limits_settings_rate: false,
        }
    }
}

/// The identity of this NameNode and its cluster.
#[derive(Debug, Clone, Hash)]
struct Identity {
    cluster_id: ClusterId,
    generation: Generation,
    /// Random number of this start.
    instance: u64,
    hash_seed: u64,
}

/// The state machine of a NameNode: decides about membership, slot ownership and migrations, without I/O.
#[derive(Debug, Clone, Hash)]
pub struct Coordinator {
    options: Options,
    identity: Identity,
    /// The topology version; rises with every published change.
    version: u64,
    epoch_floor: Epoch,
    timelines: TimelineHistory,
    members: BTreeMap<NodeId, Member>,
    /// The control links of members; messages on other links are ignored.
    links: BTreeMap<LinkId, NodeId>,
    departed: VecDeque<DepartedNode>,
    /// New processes of members, which wait until it is known whether the old process is running.
    takeovers: BTreeMap<NodeId, IdTakeover>,
    slots: SlotTable,
    /// The target owners of all slots.
    ring: Ring,
    /// The target replicas of all slots; `None` if slots should have none, and before the first plan.
    replica_targets: Option<SlotMap<Vec<NodeId>>>,
    bootstrap: BootstrapState,
    plan: MigrationPlan,
    balancer: LoadBalancer,
    database_sizes: DatabaseSizes,
    probes: PendingProbes,
    /// The members with the most broken connections at the last tick, the worst first; empty if no connection is broken.
    suspects: Vec<NodeId>,
    losses: LossHistory,
    key_counts: LatestKeyCounts,
    relapses: RelapseHistory,
    status_requests: Vec<PendingStatusRequest>,
    store_state: StoreState,
    /// Whether no node of another cluster can stop this cluster any more (R26).
    is_established: bool,
    /// Since when this process leads the cluster.
    led_since_ms: u64,
    refusals: RecentRefusals,
    startup: Startup,
    rebuild: Rebuild,
    /// The highest topology whose members a rebuild has adopted.
    members_rank: TopologyRank,
    /// The settings of the whole cluster.
    settings: Settings,
    /// Requested changes of settings that wait until decisions are allowed.
    pending_settings: Vec<PendingSettingsChange>,
    /// The switch of a database's mode whose administrator waits for an answer.
    switch: Option<PendingSwitch>,
    /// The store is empty: until this time it waits for nodes of its former cluster.
    survivors_until_ms: Option<u64>,
    /// When the copies that members have loaded from disk are looked at next.
    restored_check_ms: u64,
    /// When the synced positions of the members may be stored next.
    positions_due_ms: u64,
    /// The nodes that have failed or stopped recently, with the slots that they had.
    absences: BTreeMap<NodeId, TimedAbsence>,
    /// The time before which changes of the settings wait, in milliseconds.
    settings_due_ms: u64,
    /// This NameNode and its stand-bys; empty until their locations are reported.
    namenodes: Vec<NameNodeLocation>,
    /// The distance of this NameNode's wall clock from its boot clock, in milliseconds.
    clock_reading: Option<i64>,
    last_tick_ms: u64,
    output: StepOutput,
}

impl Coordinator {
    /// Creates the machine for a start. `stored.generation` is that of this start, and durable; `instance` is random.
    pub fn new(stored: DurableState, options: Options, instance: u64, now_ms: u64) -> Self {
        let is_current = stored.store_state == StoreState::Current;
        let is_new = is_current && stored.slots.iter().all(|it| it.epoch == Epoch::default());
        let awaits_members = is_current && !stored.members.is_empty();
        let member = |stored| Member::new(stored, now_ms + GRACE_MS);
        let absence = |(id, absence)| (id, TimedAbsence { absence, since_ms: now_ms });
        let mut coordinator = Self {
            options: Options {
                start_version: options.start_version.min(stored.version),
                ..options
            },
            identity: Identity {
                cluster_id: stored.cluster_id,
                generation: stored.generation,
                instance,
                hash_seed: stored.hash_seed,
            },
            version: stored.version,
            epoch_floor: stored.epoch_floor,
            timelines: stored.timelines,
            members: stored.members.into_iter().map(|(id, stored)| (id, member(stored))).collect(),
            links: BTreeMap::new(),
            departed: stored.departed,
            takeovers: BTreeMap::new(),
            slots: SlotTable::new(stored.slots),
            ring: stored.ring,
            replica_targets: None,
            bootstrap: BootstrapState::new(is_new),
            plan: MigrationPlan::default(),
            balancer: LoadBalancer::default(),
            database_sizes: DatabaseSizes::default(),
            probes: PendingProbes::default(),
            suspects: Vec::new(),
            losses: LossHistory::default(),
            key_counts: LatestKeyCounts::default(),
            relapses: RelapseHistory::default(),
            status_requests: Vec::new(),
            store_state: stored.store_state,
            is_established: stored.is_established,
            led_since_ms: now_ms,
            refusals: RecentRefusals::new(),
            startup: Startup {
                started_ms: now_ms,
                stored_version: awaits_members.then_some(stored.version),
                awaits_members,
                obeyed: false,
            },
            rebuild: Rebuild::new(now_ms),
            members_rank: stored.members_rank,
            settings: stored.settings,
            pending_settings: Vec::new(),
            switch: None,
            survivors_until_ms: None,
            restored_check_ms: 0,
            positions_due_ms: 0,
            absences: stored.absences.into_iter().map(absence).collect(),
            settings_due_ms: 0,
            namenodes: Vec::new(),
            clock_reading: None,
            last_tick_ms: now_ms,
            output: StepOutput::default(),
        };
        if let Some(reason) = coordinator.pause_reason() {
            coordinator.log_warning(reason);
        }
        if coordinator.options.is_on_network {
            coordinator.await_running_nodes(now_ms);
        }
        coordinator.log_ignored_modes();
        coordinator.plan_migrations();
        coordinator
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
        let is_heartbeat = |event: &Event| {
            matches!(event, Event::Message { message: ToNameNode::Heartbeat { .. }, .. })
        };
        let mut events = events.into_iter().peekable();
        while let Some(event) = events.next() {
            self.excuse_late_heartbeats(now_ms);
            self.detect_stall(now_ms);
            let is_tick = matches!(event, Event::Tick);
            let is_shared = is_heartbeat(&event);
            self.handle(now_ms, event);
            while is_shared
                && !self.output.is_topology_change()
                && let Some(heartbeat) = events.next_if(is_heartbeat)
            {
                self.handle(now_ms, heartbeat);
            }
            self.act_on_state(now_ms, is_tick);
            self.finish(effects);
        }
    }

    fn handle(&mut self, now_ms: u64, event: Event) {
        match event {
            Event::Tick => self.tick(now_ms),
            Event::Registered { link, registration } => self.register(now_ms, link, registration),
            Event::Message { link, message } => self.receive(now_ms, link, message),
            Event::LinkLost { link } => self.lose_link(now_ms, link),
            Event::ProbeAnswered { probe, outcome } => self.probe_answered(now_ms, probe, outcome),
            Event::NameNodesLocated(namenodes) => self.namenodes = namenodes,
            Event::Drain { request, id, stay } => self.drain_requested(request, &id, stay),
            Event::Forget { request, id } => self.forget_requested(request, &id),
            Event::ResetUsers { request } => self.reset_users_requested(request),
            Event::SwitchMode { request, switch } => self.switch_requested(now_ms, request, switch),
            Event::Rebalance { request, weights, dry_run } => {
                self.rebalance_requested(request, &weights, dry_run)
            }
            Event::Status { request } => self.status_requested(request),
        }
    }

    /// Makes the decisions that follow from the present state, whichever event has led to it.
    fn act_on_state(&mut self, now_ms: u64, is_tick: bool) {
        self.end_startup_wait(now_ms);
        self.finish_rebuild(now_ms);
        if !self.are_decisions_paused() {
            self.declare_failed_members_dead(now_ms);
            self.conclude_takeovers(now_ms);
            self.remove_forgotten_members();
            self.settle_restored_copies(now_ms);
        }
        if !self.are_decisions_paused() {
            self.cancel_aborted_swaps();
            self.finish_bootstrap(now_ms, is_tick);
            self.activate_joined_members();
            self.finish_drains();
            self.start_migrations(now_ms);
        }
        self.apply_pending_settings(now_ms);
        self.discard_removed_replicas();
        // This comes last, because any other decision of this step aborts a switch.
        self.advance_switch(now_ms);
    }

    fn tick(&mut self, now_ms: u64) {
        self.suspect(now_ms);
        self.probe_takeovers(now_ms);
        self.check_health(now_ms);
        if self.check_clocks() {
            self.replan();
        }
        if !self.are_decisions_paused() {
            self.update_demotions(now_ms);
            self.remove_restarting_replicas();
            self.update_absences(now_ms);
            self.store_synced_positions(now_ms);
        }
        self.promote_returned_replicas();
        self.resume_trimming();
        self.plan.is_rebalancing &= self.plan.done < self.plan.total;
        self.balance_load(now_ms);
        self.log_overdue_migrations(now_ms);
        self.update_key_counts(now_ms);
        self.establish_if_due(now_ms);
    }

    fn receive(&mut self, now_ms: u64, link: LinkId, message: ToNameNode) {
        if let ToNameNode::Register(registration) = message {
            return self.register(now_ms, link, registration);
        }
        // The link was replaced: its node uses another one now.
        let Some(member) = self.links.get(&link).and_then(|id| self.members.get_mut(id)) else {
            return;
        };
        member.heard_ms = Some(now_ms);
        let node = member.node().clone();
        match message {
            ToNameNode::Register(_) => {}
            ToNameNode::Heartbeat { sequence, version, load } => {
                member.clock.record(now_ms, load.unix_ms);
                self.record_stall(now_ms, &node.id, load.health);
                self.record_database_counts(&node, &load);
                self.heartbeat(link, &node, sequence, version, load);
                self.follow_restart(now_ms, &node.id)
            }
            // QUERY and REMOVE_REPLICA are repeated, and QUERY makes up for a lost COMMIT or ABORT.
            ToNameNode::Commit { .. }
            | ToNameNode::Abort { .. }
            | ToNameNode::Query { .. }
            | ToNameNode::RemoveReplica { .. }
                if self.are_decisions_paused() => {}
            ToNameNode::Commit { attempt, target, slots } => {
                self.commit(now_ms, link, &node, attempt, &target, &slots)
            }
            ToNameNode::Abort { attempt, reason, cause } => {
                self.abort(now_ms, &node, attempt, &reason, cause)
            }
            ToNameNode::Query { attempt, slots } => self.query(link, &node, attempt, &slots),
            ToNameNode::RemoveReplica { replica, slots, reason } => {
                self.replica_removal_requested(now_ms, &node, &replica, &slots, &reason)
            }
            ToNameNode::Leave { stay } => self.leave(link, &node.id, stay),
            ToNameNode::Change { number, settings, base_version } => {
                self.change_requested(link, number, settings, base_version)
            }
            ToNameNode::RestoredCopies { slots } => self.restored_copies_reported(&node.id, &slots),
        }
    }

    /// Returns the topology version.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the generation of this NameNode.
    pub fn generation(&self) -> Generation {
        self.identity.generation
    }

    /// Returns the id of the cluster.
    pub fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    /// Returns the target owners of all slots.
    pub fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Whether the node is a member that this NameNode has no link to.
    #[cfg(test)]
    pub(crate) fn is_unlinked(&self, node: &annulet_ring::NodeRef) -> bool {
        self.members
            .get(&node.id)
            .is_some_and(|member| member.node() == node && member.link.is_none())
    }
}

#[cfg(test)]
mod tests;
