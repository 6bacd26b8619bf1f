//! What a node reports about its compressed values.

use serde::{Deserialize, Serialize};

/// What compression saves and costs on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct CompressionStats {
    /// The number of compressed values, also of replicas.
    pub values: u64,
    /// How many more bytes of memory those values would take if they were plain.
    pub saved_bytes: u64,
    /// The CPU time for compression and decompression since the node started, in milliseconds.
    pub cpu_ms: u64,
}
