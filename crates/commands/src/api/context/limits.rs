//! The settings of a node that commands on keys read.

use std::sync::atomic::AtomicU64;

/// The limits of a context that was given none.
pub(super) static DEFAULT_LIMITS: CommandLimits = CommandLimits::new(0);

/// The settings that commands on keys read. A context refers to them, so that only a command that needs one loads it.
#[derive(Debug)]
pub struct CommandLimits {
    /// The node's memory limit in bytes; 0: none. RESTORE and SORT build no larger value.
    pub maxmemory: AtomicU64,
    /// The setting `stream-node-max-entries`.
    pub stream_node_max_entries: AtomicU64,
}

impl CommandLimits {
    /// Returns the defaults with a memory limit in bytes.
    pub const fn new(maxmemory: u64) -> Self {
        Self { maxmemory: AtomicU64::new(maxmemory), stream_node_max_entries: AtomicU64::new(100) }
    }
}
