//! What a node reports about its spilled values.

use serde::{Deserialize, Serialize};

/// The state of a node's spill file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct SpillStats {
    /// The number of spilled values, also of replicas.
    pub values: u64,
    /// The memory that those values would take, in bytes.
    pub value_bytes: u64,
    /// Roughly how many more bytes of values fit into the file.
    pub free_bytes: u64,
    /// The size of the file in bytes.
    pub disk_bytes: u64,
    /// The setting `spill_max` in bytes.
    pub disk_bytes_max: u64,
    /// The number of values read from the file since the node started.
    pub reads: u64,
    /// The 99th percentile of the duration of those reads, in microseconds.
    pub read_p99_micros: u64,
    /// The number of those reads that have failed.
    pub read_errors: u64,
    /// Whether writes to the file fail for another reason than its size limit.
    pub is_unwritable: bool,
    /// Why a recent write to the file has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_error: Option<String>,
}
