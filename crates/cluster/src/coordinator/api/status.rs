//! The answers about the cluster: its status, its members, and the progress of migrations.

use std::collections::BTreeMap;

use annulet_ring::{Generation, NodeId, ShardedDatabases, SlotSet};
use serde::{Deserialize, Serialize};

use super::fault_tolerance::FaultTolerance;
use crate::key_groups::{GroupRow, RefusedPattern};
use crate::message::{
    Addresses, ClusterId, DatabaseLoad, HealthProblem, Load, MemberState, Traffic,
};
use crate::policy::ReplicationMode;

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
    /// The patterns of the key groups in the sharded databases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupRow>,
    /// The patterns that the NameNode does not add by itself at present.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_patterns: Vec<RefusedPattern>,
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

/// The state of replication, as `STATUS` shows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// The number of replicas that each slot should have.
    pub replicas: usize,
    /// When writes are acknowledged.
    pub mode: ReplicationMode,
    /// The lowest number of in-sync replicas that a slot has.
    pub in_sync_min: usize,
    /// Number of slots with fewer in-sync replicas than `replicas`.
    pub under_replicated_slots: usize,
    /// Number of slots that are not served: their owner has failed or cannot serve, and no replica has taken over.
    pub unavailable_slots: usize,
    /// The most bytes of changes that a replica has not acknowledged, by the last heartbeats.
    pub lag_bytes: u64,
    /// Whether the mode is sync, and some replicas may still lack writes that were acknowledged before it was.
    pub is_catching_up: bool,
}

/// The number of keys in the cluster, from counts that have covered each slot exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyTotal {
    /// The number of keys in all databases.
    pub count: u64,
    /// For how many milliseconds the counts of the nodes have been incomplete; 0 if they are complete.
    pub age_ms: u64,
}

/// The death of a member, as `STATUS` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeLoss {
    /// The id of the node, which another process may have by now.
    pub node: String,
    /// Seconds since the node was declared dead.
    pub seconds_ago: u64,
    /// Number of slots that became empty.
    pub slots: usize,
    /// Number of slots that went back to an older copy from a disk, and so have lost their later writes.
    #[serde(default)]
    pub stale_slots: usize,
    /// An estimate of the keys in the slots that became empty; `None` if the node died before it reached this NameNode.
    pub keys: Option<u64>,
    /// The unsharded databases that had keys, and became empty.
    pub databases: Vec<u8>,
    /// Whether the cluster had async replicas at that time, which may have lacked the node's latest writes.
    #[serde(default)]
    pub had_async_replicas: bool,
    /// Whether the node has stayed a member, because its other slots have keys that the eviction policy keeps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_awaited: bool,
}

impl NodeLoss {
    /// Returns whether every slot of the node had another in-sync copy.
    pub fn is_failover(&self) -> bool {
        self.slots == 0 && self.stale_slots == 0
    }
}

/// Sums of all losses since the NameNode started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LossTotals {
    /// Number of members that were declared dead.
    pub dead_nodes: u64,
    /// An estimate of the keys in the slots that became empty.
    pub lost_keys: u64,
    /// Number of slots whose last in-sync copy was lost.
    pub lost_slots: u64,
}

/// The numbers of members that need attention.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HealthTotals {
    /// Number of members that send heartbeats and have a [problem](HealthProblem).
    pub unhealthy_nodes: usize,
    /// Number of members that are demoted.
    pub demoted_nodes: usize,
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
    /// Why the node's latest drain was cancelled, if it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_error: Option<String>,
    /// About how many bytes of keys the other nodes would evict if this node were drained now.
    #[serde(default)]
    pub drain_evicts_bytes: u64,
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

/// The cluster as `OVERVIEW` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overview {
    /// The status, as far as it is known without probes.
    pub status: Status,
    /// Every member, by id.
    pub nodes: Vec<NodeRow>,
    /// The slots of each owner.
    pub owners: BTreeMap<NodeId, SlotSet>,
    /// The migrations that are planned or under way, full syncs of replicas included.
    pub migrations: Vec<PendingMigration>,
    /// Number of members that were declared dead in this generation. The latest ones are in `status.losses`.
    pub dead_nodes: u64,
}

/// The slots that one node still has to send to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingMigration {
    /// The owner of the slots.
    pub source: NodeId,
    /// Their new owner or replica.
    pub target: NodeId,
    /// The slots.
    pub slots: SlotSet,
}
