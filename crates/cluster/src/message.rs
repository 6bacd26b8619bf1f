//! The messages of the control link between a DataNode and the NameNode.
//!
//! A message is one RESP array of two bulk strings, a verb and a JSON body: `["HEARTBEAT", "{...}"]`. The DataNode
//! opens the connection, its first message is REGISTER, and the link stays open for both directions.
//! An unknown verb or a malformed body closes the link. Unknown fields are ignored.

use std::collections::BTreeMap;
use std::fmt;

use annulet_ring::{Epoch, FailureDomain, Generation, NodeId, NodeRef, SlotSet};
use serde::{Deserialize, Serialize};

use crate::policy::ClusterPolicy;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;
pub(crate) use address::is_loopback;
pub use compression_stats::CompressionStats;
pub use disk_report::{CopyVersion, DiskReport};
pub use health_report::{HealthProblem, HealthReport};
pub use load::{DatabaseLoad, DiskSpace, Load, RecentErrors, SlotSize, UnevictableMemory};
pub use member_update::MemberUpdate;
pub use migration_order::{ImportRoom, MigrationOrder};
pub use refusal::Refusal;
pub use spill_stats::SpillStats;
pub use traffic::{HotKey, Traffic};
pub use version::{IncompatibleRelease, PROTOCOL_VERSION, RELEASE, UPGRADE_STEPS, check_protocol};
pub use workload::{SlotLoad, WORKLOAD_WINDOW_MS, Workload};

/// Identity of a cluster: 32 hexadecimal digits, drawn at random when it is created.
pub type ClusterId = String;

/// Identifies one attempt to move a batch of slots. Never used twice, since it has the NameNode's generation and a
/// counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AttemptId {
    /// The generation of the NameNode that started it.
    pub generation: Generation,
    /// Number of the attempt within the generation.
    pub number: u64,
}

impl fmt::Display for AttemptId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.generation, self.number)
    }
}

/// The addresses of a DataNode, each as `host:port`. Those of ports that are off are empty.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Addresses {
    /// The client port (default 7001).
    pub client: String,
    /// Cluster clients (client port + 100).
    pub cluster: String,
    /// Other nodes and the NameNode's probes (client port + 200).
    pub peer: String,
    /// Telnet drain port (client port + 300).
    pub drain: String,
    /// The port for clients that are configured for Redis Sentinel.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sentinel: String,
}

/// The registration of a DataNode when it opens the control link.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Registration {
    /// [`PROTOCOL_VERSION`] of the node.
    pub protocol: u32,
    /// The cluster to which the process already belongs, if it returns after a broken link.
    pub cluster_id: Option<ClusterId>,
    /// The node's id and incarnation; the latter is random at each start of the process.
    pub node: NodeRef,
    /// The node's addresses.
    pub addresses: Addresses,
    /// The node's setting `weight`; `None` if the weight follows `maxmemory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// See [`MemberInfo::maxmemory`].
    #[serde(default)]
    pub maxmemory: u64,
    /// Where the node runs.
    #[serde(flatten)]
    pub domain: FailureDomain,
    /// Process id, for people.
    pub pid: u32,
    /// The node's wall clock, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
    /// [`RELEASE`] of the node.
    pub release: String,
    /// The addresses at which the node looks for the leading NameNode, with commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namenodes: String,
    /// The node's own IP address on this link, unless it is a loopback address. It shows which NameNodes share the node's machine.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub local_ip: String,
    /// The node's end of this link. The NameNode's server removes it if the connection really comes from there, so the coordinator sees
    /// it only if a proxy or NAT is in between.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxied_address: Option<std::net::SocketAddr>,
    /// Seed of the key hash in that cluster, so that a NameNode that has lost its store can continue.
    #[serde(default)]
    pub hash_seed: Option<u64>,
    /// Highest slot epoch that the node has seen (R10): the NameNode never issues one at or below it.
    pub epoch_max: Epoch,
    /// Highest NameNode generation that the node has followed; it refuses NameNodes with a lower one.
    pub generation_max: Generation,
    /// Instance number of that NameNode; 0 if none.
    #[serde(default)]
    pub instance: u64,
    /// Whether this process has been linked to a NameNode at the same address before (R26).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_reconnect: bool,
    /// Whether a NameNode has suspended the node. An empty store does not adopt the cluster of such a node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_suspended: bool,
    /// Topology version that the node has applied; 0 for a fresh process.
    pub version: u64,
    /// The latest decisions that the node knows of, for all slots; empty for a fresh process (R10). Until its first
    /// configuration, a node with a data directory reports the topology from its disk.
    #[serde(default)]
    pub known: Vec<SlotsConfig>,
    /// The members of that version (R10).
    #[serde(default)]
    pub members: Vec<MemberInfo>,
    /// The settings of the cluster that it follows (R10).
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// The timeline history in the node's latest configuration (R21).
    #[serde(default, skip_serializing_if = "TimelineHistory::is_empty")]
    pub timelines: TimelineHistory,
    /// The [large slots](UnevictableMemory::large_slots) of the node. A new NameNode makes its first plan before any heartbeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub large_slots: Vec<SlotSize>,
    /// What the node's data directory holds; `None` if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskReport>,
}

impl Registration {
    /// Returns whether the node has the data directory that the process `predecessor` had, and no copy from before its start.
    pub fn has_directory_of(&self, predecessor: &NodeRef) -> bool {
        self.node.id == predecessor.id
            && self.disk.as_ref().is_some_and(|disk| disk.incarnations.contains(&predecessor.inc))
    }

    /// Returns whether the operator agrees that the node's data directory replaces that of the process `predecessor`.
    pub fn accepts_loss_of(&self, predecessor: &NodeRef) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.accepts_loss_of == Some(predecessor.inc))
    }

    /// Returns all epochs that the registration contains.
    pub fn epochs(&self) -> impl Iterator<Item = Epoch> {
        let known = self.known.iter().map(|part| part.epoch);
        known.chain([self.epoch_max])
    }
}

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The node has registered, and its share of slots has not arrived yet.
    Joining,
    /// The node owns its share.
    Active,
    /// The node's slots are moving away; it leaves when they are gone.
    Draining,
    /// The node owns no slots and stays a member, as requested.
    Drained,
}

impl MemberState {
    /// Returns the word for the state in JSON and in output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Drained => "drained",
        }
    }
}

/// The published data of a member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Id and incarnation.
    #[serde(flatten)]
    pub node: NodeRef,
    /// The node's addresses.
    #[serde(flatten)]
    pub addresses: Addresses,
    /// The node's state.
    pub state: MemberState,
    /// The node's share of the slots relative to other members.
    pub weight: u32,
    /// Whether the weight was set by an operator. Otherwise it follows `maxmemory`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_fixed_weight: bool,
    /// The node's memory limit in bytes; 0 if it has none. An automatic limit counts as if the node were alone on its machine.
    #[serde(default)]
    pub maxmemory: u64,
    /// Where the node runs.
    #[serde(flatten, deserialize_with = "FailureDomain::deserialize_escaped")]
    pub domain: FailureDomain,
    /// The node's process id.
    pub pid: u32,
    /// Whether the node has a data directory, so that its slots wait for it when it fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_persistent: bool,
    /// Whether the node has no slots and cannot answer other nodes. These do not wait for it, and it refuses the commands of its clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_service: bool,
    /// Whether the node is about to stop, and is expected to return with its data directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
}

impl MemberInfo {
    /// Returns whether the member has this id or the same peer address.
    pub fn shares_id_or_address(&self, id: &NodeId, addresses: &Addresses) -> bool {
        self.node.id == *id || self.addresses.peer == addresses.peer
    }
}

/// Slots with one epoch, one owner and the same replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotsConfig {
    /// The slots.
    pub slots: SlotSet,
    /// The epoch of each of them.
    pub epoch: Epoch,
    /// The owner; `None` while there is none.
    pub owner: Option<NodeRef>,
    /// The attempt whose commit made this node the owner; `None` when it became the owner in another way (bootstrap,
    /// crash), and therefore owns what it served before, or nothing. A target keeps what it has imported only under its
    /// own attempt. The attempt is part of the durable slot record, and an abort keeps it: it must be repeated by a
    /// NameNode that restarts between commit and publication, or whose target receives a later decision first.
    pub attempt: Option<AttemptId>,
    /// The epoch at which the slot was last given to a node without a migration, and so became empty. Entries from
    /// before are void, also if their node is the owner again: it may not have received the decisions in between.
    #[serde(default)]
    pub began: Epoch,
    /// The in-sync replicas. A slot that has some and no owner waits for one of them to return.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<NodeRef>,
    /// The epoch at which a replica was last promoted; 0 if none was since `began`.
    #[serde(default)]
    pub failover: Epoch,
    /// If this decision has left the slots without a running holder: the epoch of the last one that left them with one (R10).
    /// Slots that are emptied for a node with a data directory count as having a running holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Epoch>,
}

/// A committed configuration: complete, or a delta, which is the difference to an earlier version.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Config {
    /// Generation of the NameNode that sends it.
    pub generation: Generation,
    /// Random number of the NameNode's start: two that start from copies of one store have the same generation.
    /// A node refuses a configuration of its own generation from another instance.
    pub instance: u64,
    /// `None` for a complete configuration. Else this one contains the changes after that version.
    /// A node that has not reached that version closes the link and registers again.
    pub from_version: Option<u64>,
    /// The topology version after the configuration is applied.
    pub version: u64,
    /// The slots, each at most once.
    pub slots: Vec<SlotsConfig>,
    /// The members: all in a complete configuration, else those that have changed or departed.
    pub members: MemberUpdate,
    /// The settings of the whole cluster: all, or those that have changed.
    #[serde(default, skip_serializing_if = "Settings::is_empty")]
    pub settings: Settings,
    /// The number of replicas and their mode, in every configuration.
    #[serde(default)]
    pub replication: ClusterPolicy,
    /// The whole timeline history (R21). In a delta, this field is empty unless the history has changed.
    #[serde(default, skip_serializing_if = "TimelineHistory::is_empty")]
    pub timelines: TimelineHistory,
}

/// Slots and their epoch at the sender.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotsAtEpoch {
    /// The slots.
    pub slots: SlotSet,
    /// The slots' epoch.
    pub epoch: Epoch,
}

/// What the target of a migration receives, and becomes.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum MigrationKind {
    /// The target receives the entries and becomes the owner.
    #[default]
    Move,
    /// The target receives the entries and becomes an in-sync replica.
    FullSync,
    /// The target is an in-sync replica. It receives no entries and becomes the owner.
    Switchover,
}

/// Why a migration was aborted, as far as the NameNode acts on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AbortCause {
    /// A problem between the two nodes: migrations between them pause.
    #[default]
    #[serde(rename = "trouble")]
    Other,
    /// The target has no memory for the slots: all migrations to it pause.
    TargetFull,
}

/// A message from a DataNode to the NameNode.
#[allow(clippy::large_enum_variant, reason = "few messages are there at a time")]
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ToNameNode {
    /// `REGISTER`: opens the link.
    Register(Registration),
    /// `HEARTBEAT`: the node is running. It is sent every `heartbeat_ms`, and at once after a CONFIG was applied.
    Heartbeat {
        /// Counts from 1 on each link; returned in the grant.
        sequence: u64,
        /// Topology version that the node has applied, which confirms the CONFIG.
        version: u64,
        /// The node's load.
        load: Load,
    },
    /// `COMMIT`: the target of the attempt holds everything and should become the owner. The node is in doubt until the
    /// answer.
    Commit {
        /// The attempt.
        attempt: AttemptId,
        /// The target that has answered READY, with its incarnation.
        target: NodeRef,
        /// All slots of the batch with their epochs at the node.
        slots: Vec<SlotsAtEpoch>,
    },
    /// `ABORT`: the node has aborted the attempt before any COMMIT, and still owns the slots.
    Abort {
        /// The attempt.
        attempt: AttemptId,
        /// The reason as text for the log.
        reason: String,
        /// The reason as far as the NameNode acts on it.
        cause: AbortCause,
    },
    /// `QUERY`: the node is in doubt about these slots, or has aborted their migration after the freeze. The answer is a
    /// CONFIG with a higher epoch.
    ///
    /// That epoch makes the target drop its import, even if the NameNode has restarted and does not know the attempt.
    Query {
        /// The attempt.
        attempt: AttemptId,
        /// The slots, with the epochs at which the node has exported them.
        slots: Vec<SlotsAtEpoch>,
    },
    /// `REMOVE_REPLICA`: a replica cannot follow these slots. From their owner or from the replica, until a CONFIG shows the removal.
    RemoveReplica {
        /// The replica.
        replica: NodeRef,
        /// The slots.
        slots: SlotSet,
        /// The reason as text for the log.
        reason: String,
    },
    /// `LEAVE`: the node asks to be drained.
    Leave {
        /// Whether the node stays a member without slots instead of leaving.
        stay: bool,
    },
    /// `CHANGE`: change these settings of the whole cluster, all or none.
    Change {
        /// Returned in the answer.
        number: u64,
        /// Names and values.
        settings: BTreeMap<String, String>,
        /// The version from which the new value of a [versioned](crate::settings::VERSIONED) setting was derived. The change
        /// is refused if that setting has changed since.
        base_version: u64,
    },
    /// `RESTORED_COPIES`: the answer to `LIST_RESTORED`.
    RestoredCopies {
        /// The slots whose copies are still as the node has loaded them from disk.
        slots: SlotSet,
    },
}

/// A message from the NameNode to a DataNode.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum ToNode {
    /// `WELCOME`: the registration is accepted.
    Welcome {
        /// The cluster.
        cluster_id: ClusterId,
        /// The NameNode's generation.
        generation: Generation,
        /// Seed of the key hash, the same on every node, never shown to clients.
        hash_seed: u64,
        /// How often to send a heartbeat, in milliseconds.
        heartbeat_ms: u64,
        /// The complete configuration; `None` while the NameNode has lost it (R10): the node keeps its own.
        config: Option<Config>,
    },
    /// `REFUSED`: the registration is not accepted; the link closes.
    Refused {
        /// The reason as a code.
        refusal: Refusal,
        /// The reason as human-readable text, with what to do.
        reason: String,
    },
    /// `CONFIG`: a new configuration.
    Config(Config),
    /// `MOVE`: export these slots to the target, then request the commit.
    #[serde(rename = "MOVE")]
    Migrate(MigrationOrder),
    /// `GRANT`: answer to a heartbeat, which renews the node's [lease](crate::node_lease).
    /// It also confirms the [protected slots](crate::protection) of that heartbeat.
    Grant {
        /// The number of the heartbeat; 0 in a keepalive of a NameNode that waits for its disk.
        sequence: u64,
        /// Why clients should use another node: this one cannot serve, or is demoted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        problem: Option<HealthProblem>,
        /// The members to which the node should try to connect, because some node has a broken connection with them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        suspects: Vec<NodeId>,
        /// The members to which no client should be sent, because they have failed, cannot serve or are still loading.
        /// The list is empty for a node without a Sentinel port, until the cluster has had a Sentinel client.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unavailable: Vec<NodeId>,
        /// The unsharded database that the node's `-OOM` errors advise to shard, because other nodes have room for it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        database_to_shard: Option<u8>,
        /// The silent members whose [leases](crate::node_lease) the node must not renew, because they are about to lose slots.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        fenced: Vec<NodeRef>,
    },
    /// `LEAVING`: answer to LEAVE, also sent when an administrator has asked for the drain.
    Leaving {
        /// Why the node cannot leave, for example as the last one; `None`: it is draining.
        refused: Option<String>,
        /// Whether the node stays a member without slots.
        stay: bool,
        /// Approximate number of bytes of its keys that will be evicted, because the other members have no room for
        /// them.
        #[serde(default)]
        evicts_bytes: u64,
    },
    /// `CHANGED`: answer to CHANGE, after the configuration that contains the change.
    Changed {
        /// The number of the request.
        number: u64,
        /// Why nothing was changed; `None`: the change was made.
        refused: Option<String>,
    },
    /// `LIST_RESTORED`: asks which copies from disk the node still has as it has reported them; answered by `RESTORED_COPIES`.
    ///
    /// An owner may have attached some copies and written to them. So the NameNode asks after a reconnect and whenever a
    /// member is gone, and compares no version of the node's copies until it has the answer.
    #[serde(with = "wire::empty_body")]
    ListRestored,
    /// `DISCARD`: other nodes serve these slots, so the node's copies from disk are of no use.
    /// The node keeps each copy among its [stale replicas](Load::stale_replicas) until the slot has its replicas again.
    Discard {
        /// The slots.
        slots: SlotSet,
    },
    /// `DRAINED`: the node has no slots any more, and every other member knows it. It may stop. This also ends a handover.
    /// If the node and other members have data directories, one of those members has also synced that topology.
    #[serde(with = "wire::empty_body")]
    Drained,
}

/// A message that cannot be understood.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed control message {verb:?}: {reason}")]
pub struct MalformedMessage {
    /// The received verb, shortened.
    pub verb: String,
    /// What is wrong with the message.
    pub reason: String,
}

mod address;
mod compression_stats;
mod disk_report;
mod health_report;
mod load;
mod member_update;
mod migration_order;
mod refusal;
mod spill_stats;
mod traffic;
mod version;
mod wire;
mod workload;

/// Returns the member with this id, whatever its incarnation.
pub fn find<'a>(members: &'a [MemberInfo], id: &NodeId) -> Option<&'a MemberInfo> {
    members.iter().find(|member| member.node.id == *id)
}
