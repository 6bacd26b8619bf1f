//! Answers about the cluster: whether it is settled, its members, and the progress of migrations.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulet_ring::{Generation, NodeId, NodeRef, SLOT_COUNT, ShardedDatabases};
use serde::{Deserialize, Serialize};

use super::empty_store::SURVIVOR_WAIT_REASON;
use super::failure_detector::ProbePurpose;
use super::plan::BootstrapState;
use super::{
    AdminReply, Coordinator, DepartedNode, Effect, FaultTolerance, KeyTotal, NodeLoss, ProbeId,
    ReplicationStatus, RequestId, STATUS_REQUESTS_MAX, StoreState,
};
use crate::message::{
    Addresses, ClusterId, DatabaseLoad, HealthProblem, Load, MemberState, RecentErrors, Traffic,
};

/// Whether the cluster is settled, and why not.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Status {
    /// Whether every member answers, none is pending, no slot moves, and every slot is served.
    pub settled: bool,
    /// Why the cluster is not settled, one sentence each.
    pub reasons: Vec<String>,
    /// Problems that do not keep the cluster from being settled, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Information and advice about the modes of the databases, one sentence each. A healthy cluster may have notes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The cluster.
    pub cluster_id: ClusterId,
    /// The topology version.
    pub version: u64,
    /// The NameNode's generation.
    pub generation: Generation,
    /// Number of members.
    pub members: usize,
    /// Number of slots with an owner.
    pub slots_assigned: usize,
    /// The number of keys. It is absent after a start of the NameNode and after a loss, until all slots have been counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<KeyTotal>,
    /// Whether the NameNode's store is older than the cluster. The members and slots are then those of the store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_store_stale: bool,
    /// Progress of migrations.
    pub moves: MigrationProgress,
    /// Copies and their lag.
    #[serde(default)]
    pub replication: ReplicationStatus,
    /// Which machine or zone the cluster would not survive; absent while that is unknown, or some slots have no running copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault_tolerance: Option<FaultTolerance>,
    /// The databases whose keys are spread over all nodes.
    #[serde(default)]
    pub sharded_databases: ShardedDatabases,
    /// The unsharded databases that have an owner, by number.
    #[serde(default)]
    pub databases: Vec<DatabaseRow>,
    /// The hot keys of the cluster, and how its reads are served.
    #[serde(default)]
    pub traffic: Box<Traffic>,
    /// Recent deaths of members, newest first.
    #[serde(default)]
    pub losses: Vec<NodeLoss>,
    /// The settings that CONFIG SET has changed for the cluster.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// With a shared store: the addresses of all NameNodes, the leader first. With etcd, the stand-bys would take over in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namenodes: Vec<String>,
}

/// One unsharded database as `STATUS` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DatabaseRow {
    /// The database's number and size.
    #[serde(flatten)]
    pub load: DatabaseLoad,
    /// Whether the size is unknown, because no owner has reported it to this NameNode yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_uncounted: bool,
    /// The id of the node that owns the database. While the database waits for an owner, this is a node with a copy.
    pub node: String,
    /// The memory limit of that node in bytes; 0: none.
    pub memory_bytes_max: u64,
}

/// Numbers of slots that move, counted since the plan was last empty.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MigrationProgress {
    /// Number of slots that wait to be moved.
    pub planned: usize,
    /// Number of slots that are being copied or committed.
    pub under_way: usize,
    /// Number of slots that have moved.
    pub done: usize,
    /// Number of slots that wait, are being moved, or have moved.
    pub total: usize,
    /// Keys that all sources together sent in the last second.
    #[serde(default)]
    pub keys_per_second: u64,
    /// Bytes that all sources together sent in the last second.
    #[serde(default)]
    pub bytes_per_second: u64,
    /// Estimated time for the rest at this rate, if slots are moving.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds_left: Option<u64>,
}

/// One member as `NODES` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeRow {
    /// The node's id.
    pub id: String,
    /// The node's state.
    pub state: MemberState,
    /// What is wrong with the node although it sends heartbeats.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<HealthProblem>,
    /// Whether the node has lost its share of the slots because it is or was unhealthy.
    #[serde(default)]
    pub is_demoted: bool,
    /// Number of slots that the node owns.
    pub slots: usize,
    /// Number of slots of which the node is an in-sync replica.
    #[serde(default)]
    pub replica_slots: usize,
    /// The node's load, from its last heartbeat.
    #[serde(flatten)]
    pub load: Load,
    /// Time since the node's last heartbeat; not shown if there was none since the NameNode started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub heartbeat_age_ms: Option<u64>,
    /// Whether the node's link to the NameNode is open.
    pub connected: bool,
    /// The node's share of the slots relative to other members.
    pub weight: u32,
    /// The node's process id.
    pub pid: u32,
    /// The release that the node runs, as in `0.1.0`; empty until it has registered with this NameNode.
    #[serde(default)]
    pub release: String,
    /// The node's addresses.
    #[serde(flatten)]
    pub addresses: Addresses,
    /// The node's incarnation, 32 hexadecimal digits.
    pub incarnation: String,
}

impl NodeRow {
    /// Returns the number of keys on the node; `None` if it owns slots and has counted none of them yet.
    pub fn counted_keys(&self) -> Option<u64> {
        match (self.slots, self.load.counted_slots) {
            // The last heartbeat of a failed node still counts the slots that it has lost.
            (0, _) => Some(0),
            (_, 0) => None,
            _ => Some(self.load.keys),
        }
    }
}

/// A former member, as `DEPARTED` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DepartedRow {
    /// The node's id, which another process may have by now.
    pub id: String,
    /// The node's incarnation, 32 hexadecimal digits.
    pub incarnation: String,
    /// Whether the node was declared dead, and its keys are lost; else it left after a drain.
    pub dead: bool,
}

/// The most probes of one status request that are in progress at a time. A probe's timeout includes the time that the NameNode
/// spends on the other connections, so a thousand probes at once would make healthy members look silent.
const STATUS_PROBES_MAX: usize = 64;

/// A status request that waits for its probes.
#[derive(Debug, Clone, Hash)]
pub(super) struct PendingStatusRequest {
    request: RequestId,
    waiting: BTreeSet<ProbeId>,
    /// The members whose probes have not begun, with their peer addresses.
    queued: VecDeque<(String, NodeRef)>,
    silent: Vec<NodeRef>,
}

impl Coordinator {
    pub(super) fn status_requested(&mut self, request: RequestId) {
        if self.status_requests.len() >= STATUS_REQUESTS_MAX {
            let reason = format!("{STATUS_REQUESTS_MAX} status requests are pending; try again");
            return self.answer_status(request, &[], Some(reason));
        }
        let mut queued: VecDeque<_> = self
            .members
            .values()
            .map(|member| (member.info.addresses.peer.clone(), member.node().clone()))
            .collect();
        if queued.is_empty() {
            return self.answer_status(request, &[], None);
        }
        let waiting = queued
            .drain(..queued.len().min(STATUS_PROBES_MAX))
            .map(|(address, node)| self.probe(ProbePurpose::Status, address, node))
            .collect();
        self.status_requests.push(PendingStatusRequest {
            request,
            waiting,
            queued,
            silent: Vec::new(),
        });
    }

    pub(super) fn status_probed(&mut self, probe: ProbeId, node: &NodeRef, alive: bool) {
        let Some(index) =
            self.status_requests.iter().position(|round| round.waiting.contains(&probe))
        else {
            return;
        };
        let next = self.status_requests[index].queued.pop_front();
        let next = next.map(|(address, node)| self.probe(ProbePurpose::Status, address, node));
        let round = &mut self.status_requests[index];
        round.waiting.remove(&probe);
        round.waiting.extend(next);
        if !alive {
            round.silent.push(node.clone());
        }
        if round.waiting.is_empty() {
            let PendingStatusRequest { request, silent, .. } =
                self.status_requests.swap_remove(index);
            self.answer_status(request, &silent, None);
        }
    }

    fn answer_status(&mut self, request: RequestId, silent: &[NodeRef], unprobed: Option<String>) {
        let mut reasons = self.unsettled_reasons();
        // Members that were declared dead or have left meanwhile do not count.
        let silent: Vec<String> = silent
            .iter()
            .filter(|node| self.members.get(&node.id).is_some_and(|member| member.node() == *node))
            .map(|node| node.id.to_string())
            .collect();
        if !silent.is_empty() {
            let members = self.members.len();
            let answer = self.members.len() - silent.len();
            let verb = if silent.len() == 1 { "does" } else { "do" };
            reasons.push(format!(
                "{answer} of {members} members answer; {} {verb} not",
                silent.join(", ")
            ));
        }
        reasons.extend(unprobed);
        let status = self.status_with(reasons);
        self.then(Effect::AdminReply { request, answer: AdminReply::Status(status) });
    }

    /// Returns the status of a cluster that is unsettled for these reasons, if any.
    pub(super) fn status_with(&self, reasons: Vec<String>) -> Status {
        let fault_tolerance = self.fault_tolerance();
        let mut warnings = self.warnings();
        let replicas = self.policy().replicas;
        warnings.extend(fault_tolerance.iter().flat_map(|it| it.warnings(replicas)));
        let mut traffic = Box::<Traffic>::default();
        // The last heartbeat of a failed member is out of date.
        let live =
            self.members.values().filter(|it| it.link.is_some() && it.failure_checked_ms.is_none());
        live.for_each(|member| traffic.add(&member.load.traffic));
        let databases = self.databases();
        Status {
            namenodes: match self.namenodes.len() {
                ..=1 => Vec::new(),
                _ => self.namenodes.iter().map(|it| it.address.clone()).collect(),
            },
            settled: reasons.is_empty(),
            reasons,
            warnings,
            notes: self.sharding_notes(&databases),
            cluster_id: self.identity.cluster_id.clone(),
            version: self.version,
            generation: self.identity.generation,
            members: self.members.len(),
            slots_assigned: self.slots_assigned(),
            keys: self.key_counts.total,
            is_store_stale: self.store_state == StoreState::Stale,
            moves: self.migration_progress(),
            replication: self.replication_status(),
            fault_tolerance,
            sharded_databases: self.settings.sharded_databases(),
            databases,
            traffic,
            losses: self.recent_losses(),
            settings: self.settings.overrides(),
        }
    }

    /// Returns the unsharded databases with their owners. The size is from the owner's last heartbeat, or just after a
    /// migration or a failover from that of the previous owner.
    fn databases(&self) -> Vec<DatabaseRow> {
        let row = |db: u8| {
            let owner = self.slots.get(annulet_ring::Slot::of_database(db)?).holders().next()?;
            let owner = self.members.get(&owner.id)?;
            let load = self.key_counts.database(db);
            Some(DatabaseRow {
                load: load.unwrap_or(DatabaseLoad { db, keys: 0, bytes: 0 }),
                is_uncounted: load.is_none(),
                node: owner.node().id.to_string(),
                memory_bytes_max: owner.load.memory_bytes_max,
            })
        };
        let sharded = self.settings.sharded_databases();
        (0..annulet_ring::DATABASES).filter(|db| !sharded.contains(*db)).filter_map(row).collect()
    }

    /// Returns warnings about members that are full, refuse commands, run different releases, or cannot be reached by others.
    fn warnings(&self) -> Vec<String> {
        let lost = |from: &NodeId, to: &NodeId| {
            self.members.get(from).is_some_and(|member| member.load.unreachable.contains(to))
        };
        let mut warnings = Vec::from_iter(self.too_few_nodes_warning());
        warnings.extend(self.disk_warnings());
        warnings.extend(self.settings_warnings());
        warnings.extend(self.health_warnings());
        warnings.extend(self.clock_warnings());
        warnings.extend(self.refusal_warnings());
        warnings.extend(self.hidden_key_warnings());
        warnings.extend(self.sharding_warnings());
        let releases = self.members.values().map(|member| member.release.as_str());
        let releases: BTreeSet<&str> = releases.filter(|it| !it.is_empty()).collect();
        if releases.len() > 1 {
            warnings.push(format!(
                "the DataNodes run the releases {}; finish the upgrade before you use new features",
                Vec::from_iter(releases).join(" and ")
            ));
        }
        let has_cluster_port = |member: &super::Member| !member.info.addresses.cluster.is_empty();
        let serves_cluster_clients = self.members.values().any(has_cluster_port);
        for (from, member) in &self.members {
            warnings.extend(load_warnings(from, &member.load, self.slots.has_replicas()));
            if serves_cluster_clients && !has_cluster_port(member) {
                warnings.push(format!(
                    "the cluster port of {from} is off: cluster clients cannot reach its keys"
                ));
            }
            // The reasons name a member that is out of service.
            let is_in_service =
                |id: &NodeId| self.members.get(id).is_some_and(|it| !it.info.is_out_of_service);
            for to in
                member.load.unreachable.iter().filter(|to| is_in_service(from) && is_in_service(to))
            {
                match lost(to, from) {
                    true if from < to => {
                        warnings.push(format!("{from} and {to} cannot reach each other, so their clients get errors for the slots of the other; check the network between them"));
                    }
                    true => {}
                    false => warnings.push(format!("{from} cannot reach {to}, so its clients get errors for the slots of {to}; check the network between them")),
                }
            }
        }
        warnings
    }

    /// Returns whether the cluster is settled, as far as it is known without probes.
    pub fn looks_settled(&self) -> bool {
        // The reason for a failed member is slow to compute, since it counts slots. This runs for every group of events.
        self.members.values().all(|it| it.link.is_some() && it.failure_checked_ms.is_none())
            && self.unsettled_reasons().is_empty()
    }

    /// Returns why the cluster is not settled, as far as it is known without probes.
    pub fn unsettled_reasons(&self) -> Vec<String> {
        let mut reasons: Vec<String> = self.pause_reason().into_iter().collect();
        // The other reasons would follow from a store that does not describe the cluster.
        if self.halt_refusal().is_some() {
            return reasons;
        }
        if self.probes.is_partitioned {
            reasons.push(
                "most members are unreachable: this NameNode may be partitioned from them"
                    .to_owned(),
            );
        }
        match self.bootstrap {
            BootstrapState::Done if self.members.is_empty() => {
                reasons.push("no DataNode is left".to_owned())
            }
            BootstrapState::Empty if self.awaits_survivors(self.last_tick_ms) => {
                reasons.push(SURVIVOR_WAIT_REASON.to_owned());
            }
            BootstrapState::Empty => {
                reasons.push(
                    "no DataNode has joined yet; start one with \"annulet datanode\"".to_owned(),
                );
            }
            BootstrapState::WaitingUntil(_) => {
                reasons.push(format!(
                    "the cluster is forming; {} nodes have registered",
                    self.members.len()
                ));
            }
            BootstrapState::Done => {}
        }
        let unowned = SLOT_COUNT - self.slots.assigned();
        if unowned > 0 && !self.is_rebuilding() {
            reasons.push(format!("{unowned} slots have no owner"));
        }
        for member in self.members.values() {
            let id = &member.info.node.id;
            if member.link.is_none() {
                reasons.push(format!(
                    "{id} has no link to this NameNode, so no slot can migrate to or from it"
                ));
            } else if member.load.is_loading
                || (member.info.is_persistent && member.acknowledged == 0)
            {
                reasons.push(format!("{id} is loading"));
            }
            if member.info.is_restarting && member.failure_checked_ms.is_none() {
                reasons.push(format!("{id} is restarting"));
            }
            match member.info.state {
                MemberState::Joining => reasons.push(format!("{id} is joining")),
                MemberState::Draining => {
                    reasons.push(format!(
                        "{id} is draining; {} slots are left on it",
                        (self.slots.owned(id) + self.slots.replicated(id))
                            .max(member.restored.len())
                    ));
                }
                MemberState::Active | MemberState::Drained => {}
            }
        }
        reasons.extend(self.health_unsettled_reasons());
        reasons.extend(self.replication_unsettled_reasons());
        reasons.extend(self.switch_unsettled_reason());
        reasons.extend(self.absence_unsettled_reasons());
        for id in self.takeovers.keys() {
            reasons.push(format!("a new process claims the id {id}"));
        }
        let MigrationProgress { planned, under_way, .. } = self.migration_progress();
        if planned + under_way > 0 {
            reasons.push(format!("{} slots still to migrate", planned + under_way));
        }
        for ((from, to), backoff) in self.plan.blocked_pairs() {
            let reason = &backoff.reason;
            reasons.push(format!("the last migration from {from} to {to} was aborted: {reason}"));
        }
        reasons
    }

    /// Returns the progress of migrations.
    pub fn migration_progress(&self) -> MigrationProgress {
        let sum = |rate: fn(&Load) -> u64| self.members.values().map(|it| rate(&it.load)).sum();
        let bytes_per_second = sum(|load| load.sent_bytes_per_second);
        let left = self.bytes_to_migrate();
        MigrationProgress {
            planned: self.plan.planned(),
            under_way: self.plan.moving(),
            done: self.plan.done,
            total: self.plan.total,
            keys_per_second: sum(|load| load.sent_keys_per_second),
            bytes_per_second,
            seconds_left: (left > 0 && bytes_per_second > 0)
                .then(|| left.div_ceil(bytes_per_second)),
        }
    }

    /// Estimates how many bytes still have to be copied, from the average slot of each source.
    fn bytes_to_migrate(&self) -> u64 {
        let waiting = self.plan.waiting.iter().map(|((source, _), slots)| (source, slots.len()));
        let batches = self.plan.under_way.values();
        let under_way = batches.map(|batch| (&batch.source.id, batch.slots.len()));
        let bytes = |(source, slots): (&NodeId, usize)| {
            let used_bytes = self.members.get(source).map_or(0, |it| it.load.used_bytes);
            used_bytes / self.slots.owned(source).max(1) as u64 * slots as u64
        };
        waiting.chain(under_way).map(bytes).sum()
    }

    /// Returns every member, by id.
    pub fn nodes(&self, now_ms: u64) -> Vec<NodeRow> {
        let databases = self.databases();
        let databases_of = |id: &NodeId| {
            databases.iter().filter(|row| row.node == id.as_str()).map(|row| row.load).collect()
        };
        let row = |member: &super::Member| NodeRow {
            id: member.info.node.id.to_string(),
            state: member.info.state,
            problem: member.health.problem(),
            is_demoted: member.demotion.is_some(),
            slots: self.slots.owned(&member.info.node.id),
            replica_slots: self.slots.replicated(&member.info.node.id),
            load: Load { databases: databases_of(&member.info.node.id), ..member.load.clone() },
            heartbeat_age_ms: member.heard_ms.map(|heard_ms| now_ms.saturating_sub(heard_ms)),
            connected: member.link.is_some(),
            weight: member.info.weight,
            pid: member.info.pid,
            release: member.release.clone(),
            addresses: member.info.addresses.clone(),
            incarnation: member.info.node.inc.to_string(),
        };
        self.members.values().map(row).collect()
    }

    /// Returns former members, the latest last; only [`super::DEPARTED_NODES_MAX`] are stored.
    pub fn departed(&self) -> Vec<DepartedRow> {
        let row = |departed: &DepartedNode| DepartedRow {
            id: departed.node.id.to_string(),
            incarnation: departed.node.inc.to_string(),
            dead: departed.dead,
        };
        self.departed.iter().map(row).collect()
    }

    /// Returns the number of slots with an owner. A second cluster that has stopped serving has none.
    pub fn slots_assigned(&self) -> usize {
        match self.store_state {
            StoreState::SecondCluster { .. } => 0,
            StoreState::Current | StoreState::Stale => self.slots.assigned(),
            // The owners that have kept running serve as before.
            StoreState::Rebuilding => {
                let is_linked = |node: &NodeRef| {
                    self.members
                        .get(&node.id)
                        .is_some_and(|it| it.node() == node && it.link.is_some())
                };
                self.rebuild
                    .known
                    .values()
                    .filter(|it| it.owner.as_ref().is_some_and(is_linked))
                    .count()
            }
        }
    }
}

/// Returns the warnings that follow from the last heartbeat of a member.
fn load_warnings(id: &NodeId, load: &Load, is_replicated: bool) -> impl Iterator<Item = String> {
    let full = load.is_full.then(|| {
        format!("{id} is full, or nearly, of keys that are not evicted; remove keys, raise maxmemory or change maxmemory-policy")
    });
    let oom = load.oom_errors.map(|RecentErrors { count, seconds_ago }| {
        let errors = format!("OOM errors: {count}, the latest {seconds_ago} s ago");
        match is_replicated {
            true => format!("{id} refused writes because it or a node with its replicas was full ({errors}); compare the memory of the nodes with their maxmemory"),
            false => format!("{id} was full and refused writes ({errors})"),
        }
    });
    let spill = load.spill.as_deref();
    let unwritable = spill.and_then(|it| it.write_error.as_ref()).map(|error| {
        format!("{id} cannot spill more values ({error}), so its eviction policy applies; check its disk and free space, raise spill-max or add a node")
    });
    let unreadable = spill.map(|it| it.read_errors).filter(|count| *count > 0).map(|count| {
        format!("{id} could not read spilled values (errors: {count}); check its disk, and restart it if replicas or a data directory have its keys")
    });
    [full, oom, unwritable, unreadable].into_iter().flatten()
}
