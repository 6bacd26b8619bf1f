//! The figures that a node sends with each heartbeat.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, NodeId, Slot, SlotSet};
use serde::{Deserialize, Serialize};

use super::{CompressionStats, HealthReport, SpillStats, Traffic, Workload};
use crate::key_groups::{GroupLoad, GroupSamples};
use crate::node_lease::RenewalReport;
use crate::protection::ProtectionReport;
use crate::sharding::SwitchReport;

/// The load of a node, sent with each heartbeat. `NODES` shows all of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    /// Keys in the slots that the node serves.
    pub keys: u64,
    /// Number of slots that `keys` covers. Just after a failover, the node owns more slots than it has counted.
    pub counted_slots: u64,
    /// The [checksum](Self::checksum_of) of the slots that `keys` covers.
    pub counted_slots_checksum: u32,
    /// Bytes of the keys in the slots that the node serves, including their spilled values.
    pub used_bytes: u64,
    /// Bytes that count towards the memory limit: of all slots, and of the buffers of clients.
    pub memory_bytes: u64,
    /// The memory limit in bytes; 0: none.
    pub memory_bytes_max: u64,
    /// The limit from which the node's weight follows: see [`MemberInfo::maxmemory`](super::MemberInfo::maxmemory).
    pub maxmemory: u64,
    /// Number of keys evicted since the node started.
    pub evicted_keys: u64,
    /// Client connections.
    pub connections: u64,
    /// Whether the node may still owe replies to clients. Until then it does not leave after a drain.
    pub serves_clients: bool,
    /// Recent number of commands per second from clients and other nodes.
    pub commands_per_second: u64,
    /// How busy the node is, and which slots cause that.
    pub workload: Workload,
    /// The hot keys of the node, and how its reads are served.
    #[serde(skip_serializing_if = "Traffic::is_idle")]
    pub traffic: Box<Traffic>,
    /// The served slots that have more than four times the average size, and more than 1/64 of `used_bytes`. Evictable keys count too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oversized_slots: Vec<Slot>,
    /// Slots that the node is sending now.
    pub slots_leaving: u32,
    /// Slots that the node is receiving now.
    pub slots_arriving: u32,
    /// Keys sent in the last second.
    pub sent_keys_per_second: u64,
    /// Bytes of keys sent in the last second.
    pub sent_bytes_per_second: u64,
    /// Bytes that still fit before the node evicts keys; `None`: it has no limit, or its policies evict none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// Members to which the node cannot send data reliably, or some of them if there are many.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<NodeId>,
    /// The node's wall clock, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unix_ms: Option<u64>,
    /// When the node's TLS certificate expires, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_expires_at_s: Option<u64>,
    /// The stalls of the node's disk, workers and process.
    pub health: HealthReport,
    /// The unsharded databases that the node serves, empty ones too.
    pub databases: Vec<DatabaseLoad>,
    /// Whether keys that the eviction policies may keep take nearly all of the memory limit.
    pub is_full: bool,
    /// A slot that has the decisions of transactions and does not answer, so that keys of the node stay locked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_anchor: Option<u16>,
    /// The commands that the node has refused with `-OOM`, if the latest one is recent. Errors that it has only forwarded do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oom_errors: Option<RecentErrors>,
    /// The keys that the node cannot evict, and its room for such keys.
    #[serde(skip_serializing_if = "UnevictableMemory::is_unknown")]
    pub unevictable: UnevictableMemory,
    /// Whether the process ends soon, so that keys which do not move are lost.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
    /// Whether the node asks to hand its slots to their replicas, because it is about to stop and keeps its data directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// The node's setting `min-replicas-to-write`.
    pub min_replicas_to_write: usize,
    /// Bytes of changes that the node's slowest replica has not acknowledged.
    pub replication_lag_bytes: u64,
    /// Whether the node holds replies for its replicas, and these have everything that it acknowledged before it did so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replicates_synchronously: bool,
    /// Why the node cannot write to its data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_error: Option<String>,
    /// The space on the disk of the node's data directory, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_space: Option<DiskSpace>,
    /// The slots of which the node has kept its copy after it was removed from their replicas, each with the term of that copy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stale_replicas: Vec<(Epoch, SlotSet)>,
    /// The position up to which the node's log is durable.
    pub synced_position: u64,
    /// The values of the settings for eviction and durability that should be the same on all nodes, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Whether the node has a log in which the topology of this heartbeat is not durable yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unsynced_topology: bool,
    /// Whether clients get `-LOADING`, or find the ports not open yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_loading: bool,
    /// The node's report about the database that is being switched.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode_switch: Option<SwitchReport>,
    /// The key groups whose slots the node has.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupLoad>,
    /// The requests that the node has sampled since its previous heartbeat. The NameNode takes them out, so `NODES` shows none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_samples: Option<Box<GroupSamples>>,
    /// Whether a backup reads the node. A change of a key group would make it begin again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_backed_up: bool,
    /// The databases of which the node serves keys in the other mode, and does not delete them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hidden_databases: Vec<u8>,
    /// The node's compressed values, if it has ever had any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compression: Option<Box<CompressionStats>>,
    /// The node's spill file, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spill: Option<Box<SpillStats>>,
    /// Whether the node is about to close this link and to open another one. The close is then no sign that its process has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_reconnecting: bool,
    /// The node's slots that may hold keys which the eviction policy keeps.
    pub protection: ProtectionReport,
    /// The leases of other members that the node has renewed, or refuses to renew.
    #[serde(skip_serializing_if = "RenewalReport::is_empty")]
    pub renewals: RenewalReport,
}

impl Load {
    /// Returns the checksum of a set of slots. The checksums of disjoint sets add up to that of their union, with wrapping.
    pub fn checksum_of(slots: impl Iterator<Item = Slot>) -> u32 {
        let mix = |bits: u64| (bits ^ (bits >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let hash = |slot: Slot| (mix(mix(u64::from(slot.get()) + 1)) >> 32) as u32;
        slots.map(hash).fold(0, u32::wrapping_add)
    }
}

/// The memory of the keys that a node cannot evict. Slots are placed by it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnevictableMemory {
    /// Bytes that such keys may take; 0: not measured yet.
    pub limit_bytes: u64,
    /// Average bytes in a slot that is not among `large_slots`.
    pub slot_bytes: u64,
    /// Slots that are far above the average, such as those of unsharded databases.
    pub large_slots: Vec<SlotSize>,
}

impl UnevictableMemory {
    /// Estimates the bytes of the unevictable keys on a node that has this many slots.
    pub fn used_bytes(&self, slots: usize) -> u64 {
        let large = self.large_slots.iter().map(|size| size.bytes);
        large.fold(self.slot_bytes.saturating_mul(slots as u64), u64::saturating_add)
    }

    /// Returns whether the node has not measured its memory yet.
    pub fn is_unknown(&self) -> bool {
        self.limit_bytes == 0
    }
}

/// The space on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiskSpace {
    /// The bytes that the node may still write.
    pub free_bytes: u64,
    /// The size of the file system in bytes.
    pub total_bytes: u64,
}

/// The size of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotSize {
    /// The slot.
    pub slot: Slot,
    /// The memory of the unevictable keys.
    pub bytes: u64,
    /// The memory of the evictable keys, if the slot holds an unsharded database; else 0.
    #[serde(default)]
    pub evictable_bytes: u64,
}

impl SlotSize {
    /// Returns the bytes that the slot needs if none of a database's keys is evicted.
    pub fn total_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.evictable_bytes)
    }
}

/// The size of an unsharded database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DatabaseLoad {
    /// The number that SELECT takes.
    pub db: u8,
    /// Number of keys.
    pub keys: u64,
    /// Bytes of the database's slot, which also has its share of the sharded keys; 0 for an empty database.
    pub bytes: u64,
}

/// The error replies of a node with one error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RecentErrors {
    /// Number of replies since the node started, or since CONFIG RESETSTAT.
    pub count: u64,
    /// Seconds since the latest reply.
    pub seconds_ago: u64,
}
