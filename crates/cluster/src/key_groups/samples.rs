//! The samples of requests that a node sends with each heartbeat, for the learning of key groups.

use annulet_ring::PATTERN_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// What a node has sampled since its previous heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupSamples {
    /// The steps that the node has coordinated. The second sample has those that are [like a queue's](StepSample::is_queue_like).
    pub steps: [Sampled<StepSample>; 2],
    /// The commands that the node has run as an owner.
    pub calls: Sampled<CallSample>,
}

/// A random sample of some events.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sampled<T> {
    /// The number of all events.
    pub count: u64,
    /// The events that were drawn.
    pub items: Vec<T>,
}

impl<T> Default for Sampled<T> {
    fn default() -> Self {
        Self { count: 0, items: Vec::new() }
    }
}

/// A *step*: a script, a transaction or a command whose keys were in several slots. Steps that use only the commands of a cache, or a
/// key with a hash tag, are not sampled.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StepSample {
    /// The number of the database.
    pub db: u8,
    /// The [names](sampled_name) of its keys, without duplicates.
    pub keys: Vec<String>,
    /// Whether it is a script, or uses a list, a sorted set or a stream, as job queues do.
    pub is_queue_like: bool,
}

/// A command on a key of a sharded database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CallSample {
    /// The number of the database.
    pub db: u8,
    /// The [name](sampled_name) of the key.
    pub key: String,
    /// Whether the command reads a string or a hash.
    pub is_cache_read: bool,
}

/// Returns a key as text. If no pattern can name it exactly, returns its beginning and `*`.
pub fn sampled_name(key: &[u8]) -> String {
    let start = key[..key.len().min(PATTERN_BYTES_MAX - 1)].utf8_chunks().next();
    let start = start.and_then(|it| it.valid().split('*').next()).unwrap_or_default();
    format!("{start}{}", if start.len() < key.len() { "*" } else { "" })
}
