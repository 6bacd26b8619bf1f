//! Why a node cannot load or write its data directory.

use std::io;

use annulet_cluster::message::MalformedMessage;
use annulet_disk::DiskError;
use annulet_ring::Slot;
use annulet_store::{CorruptEffects, UnreadableValue};
use tokio::task::JoinError;

/// Why the data directory cannot be loaded, or why its log or a snapshot cannot be written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PersistenceError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    UnreadableValue(#[from] UnreadableValue),
    /// The thread that loads the directory has panicked or was cancelled.
    #[error(transparent)]
    Loader(#[from] JoinError),
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
    #[error("the log cannot be written")]
    LogFailed,
    #[error("a thread that wrote snapshot files has stopped")]
    WriterStopped,
    #[error(transparent)]
    Overflow(#[from] LoadOverflow),
}

/// The node has no room for the values of its data directory.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum LoadOverflow {
    #[error(
        "the data directory does not fit into the {limit_mb} MB of this machine or container; nothing was changed. Give the node more memory. If the values were compressed before, starting it with its former maxmemory and maxmemory-policy helps too"
    )]
    Memory { limit_mb: u64 },
    #[error(
        "the data directory does not fit into maxmemory, and its values cannot be spilled: {write_error}; nothing was changed. Check the disk of spill-dir and its free space, or raise maxmemory"
    )]
    SpillFile { write_error: String },
}

/// Why one record of the data directory cannot be loaded. The loader adds the name of the file to the text.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("a record in a directory that belongs to no cluster")]
    NoCluster,
    #[error("a checkpoint outside a snapshot")]
    StrayCheckpoint,
    #[error("slot {0}: {1} of a record in the block")]
    CorruptChanges(Slot, CorruptEffects),
    #[error(transparent)]
    MalformedTopology(#[from] MalformedMessage),
    #[error(transparent)]
    Overflow(#[from] LoadOverflow),
}
