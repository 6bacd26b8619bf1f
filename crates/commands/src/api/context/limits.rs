//! The settings of a node that commands on keys read.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::api::database::DatabaseModes;

/// One command, script or transaction may load half of `maxmemory` from the spill file, or this many bytes if that is more.
const LOAD_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The limits of a context that was given none.
pub(super) static DEFAULT_LIMITS: CommandLimits = CommandLimits::new(0);

/// The settings that commands on keys read. A context refers to them, so that only a command that needs one loads it.
#[derive(Debug)]
pub struct CommandLimits {
    /// The node's memory limit in bytes; 0: none. RESTORE and SORT build no larger value.
    pub maxmemory: AtomicU64,
    /// The length in bytes up to which a string may grow, by the node's buffer budget.
    pub string_bytes_max: AtomicU64,
    /// The temporary memory that one command may take, in bytes, by the node's buffer budget.
    pub temporary_bytes_max: AtomicU64,
    /// The setting `stream-node-max-entries`.
    pub stream_node_max_entries: AtomicU64,
    /// Which databases are sharded.
    pub databases: DatabaseModes,
}

impl CommandLimits {
    /// Returns the defaults with a memory limit in bytes.
    pub const fn new(maxmemory: u64) -> Self {
        Self {
            maxmemory: AtomicU64::new(maxmemory),
            stream_node_max_entries: AtomicU64::new(100),
            databases: DatabaseModes::new(),
            string_bytes_max: AtomicU64::new(u64::MAX),
            temporary_bytes_max: AtomicU64::new(u64::MAX),
        }
    }

    /// Returns the bytes of spilled values that one request may load.
    pub fn load_bytes_max(&self) -> u64 {
        match self.maxmemory.load(Relaxed) {
            0 => u64::MAX,
            max => LOAD_BYTES_MIN.max(max / 2).min(self.temporary_bytes_max.load(Relaxed)),
        }
    }
}
