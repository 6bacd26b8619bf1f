//! The answer of a DataNode to `ACTIVITY`: what the dashboard needs and heartbeats do not carry.

use std::collections::BTreeMap;

use annulet_ring::Slot;
use serde::{Deserialize, Serialize};

/// The recent requests of one DataNode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Commands from clients and from other nodes since the node started.
    pub commands: u64,
    /// Commands from the node's own clients since it started.
    pub client_commands: u64,
    /// Lookups of reading commands that found their key, since the node started.
    pub hits: u64,
    /// Lookups of reading commands that did not find their key, since the node started.
    pub misses: u64,
    /// Keys that were evicted since the node started.
    pub evictions: u64,
    /// Milliseconds since the node started.
    pub uptime_ms: u64,
    /// A random number that the nodes of one process have in common, as those of `annulet dev` do.
    pub process: u64,
    /// The CPU time of the node's process in milliseconds.
    pub cpu_ms: u64,
    /// An estimate of the time that the node has spent on commands, by which the nodes of one process divide `cpu_ms`.
    pub work_micros: u64,
    /// A histogram of the latencies of the node's own clients: the number of requests in each bucket, by its upper bound in nanoseconds.
    /// CONFIG RESETSTAT empties it, and the next two fields too.
    pub latencies: BTreeMap<u64, u64>,
    /// The number of slow requests by their cause, such as `replica n3`.
    pub slow_requests: BTreeMap<String, u64>,
    /// The number of error replies by their code, such as `OOM`.
    pub errors: BTreeMap<String, u64>,
    /// The result of the scan that `ACTIVITY LARGEST-KEYS` keeps running.
    pub largest_keys: LargestKeys,
    /// The slots with the most commands in the last few seconds, the hottest first.
    pub hot_slots: Vec<HotSlot>,
    /// The slowest commands of the last five minutes, the slowest first.
    pub slow_commands: Vec<SlowCommand>,
}

impl Activity {
    /// Returns the JSON document that is sent.
    pub fn to_json(&self) -> Vec<u8> {
        // Numbers, strings and lists always serialize.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The keys that take the most memory on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargestKeys {
    /// The keys, the largest first.
    pub keys: Vec<LargeKey>,
    /// Milliseconds since the start of the scan that has found the keys; `None` while the first scan is incomplete.
    pub age_ms: Option<u64>,
}

/// A key with its size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The key, as [`printable`](annulet_ring::printable) spells it.
    pub key: String,
    /// The number of the key's database.
    pub db: u8,
    /// The slot of the key.
    pub slot: Slot,
    /// The reply of TYPE.
    pub value_type: String,
    /// The reply of MEMORY USAGE.
    pub bytes: u64,
}

/// A slot with many commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotSlot {
    /// The slot.
    pub slot: Slot,
    /// An estimate from sampled commands.
    pub commands_per_second: u64,
    /// A sampled key: the one with the majority of the samples, if there is one.
    pub key: String,
}

/// An entry of the slow log, without the values in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommand {
    /// When the command ended, in Unix seconds.
    pub at_seconds: u64,
    /// How long the client has waited, in microseconds.
    pub micros: u64,
    /// Why the command was slow, such as `node n2`.
    pub cause: String,
    /// The name of the command.
    pub name: String,
    /// The beginning of the first key; empty if there is none.
    pub key: String,
}
