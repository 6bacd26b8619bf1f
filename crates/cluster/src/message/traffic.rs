//! The part of a heartbeat that shows operators the hot keys, and what the cluster does about them.

use std::cmp::Reverse;

use annulet_ring::Slot;
use serde::{Deserialize, Serialize};

/// A [`Traffic`] names at most this many keys.
const HOT_KEYS_MAX: usize = 5;

/// The traffic of one node or of the whole cluster, over the last [two seconds](super::WORKLOAD_WINDOW_MS).
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// The rate of `keyspace_hits` and `keyspace_misses` together. It includes the next two rates.
    pub reads_per_second: u64,
    /// The reads that have shared the reply to an identical read.
    pub coalesced_reads_per_second: u64,
    /// The reads that a near cache has answered.
    pub near_cache_hits_per_second: u64,
    /// The bytes between DataNodes in different zones. The node that has opened a connection counts both of its directions.
    pub cross_zone_bytes_per_second: u64,
    /// The keys with the most commands, the hottest first.
    pub hot_keys: Vec<HotKey>,
}

/// A key with many commands.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HotKey {
    /// The key, as [`printable`](annulet_ring::printable) spells it.
    pub key: String,
    /// The number that SELECT takes.
    pub db: u8,
    /// The key's slot.
    pub slot: Slot,
    /// The id of the key's owner.
    pub node: String,
    /// An estimate from sampled commands. It includes the reads that other nodes have coalesced or cached.
    pub commands_per_second: u64,
}

impl Traffic {
    /// Returns whether there is nothing to report.
    pub fn is_idle(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the traffic of another node.
    pub fn add(&mut self, other: &Self) {
        let add = |sum: &mut u64, rate| *sum = sum.saturating_add(rate);
        add(&mut self.reads_per_second, other.reads_per_second);
        add(&mut self.coalesced_reads_per_second, other.coalesced_reads_per_second);
        add(&mut self.near_cache_hits_per_second, other.near_cache_hits_per_second);
        add(&mut self.cross_zone_bytes_per_second, other.cross_zone_bytes_per_second);
        self.add_hot_keys(other.hot_keys.iter().cloned());
    }

    /// Adds keys, and keeps only the hottest.
    pub fn add_hot_keys(&mut self, keys: impl IntoIterator<Item = HotKey>) {
        self.hot_keys.extend(keys);
        self.hot_keys.sort_by_key(|key| Reverse(key.commands_per_second));
        self.hot_keys.truncate(HOT_KEYS_MAX);
    }
}
