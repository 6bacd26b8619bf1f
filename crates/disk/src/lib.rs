//! The data directory of a DataNode. Every call blocks, and nothing here starts work by itself. The format is described in
//! `docs/internals/file-format.md`.
//!
//! - [`DataDirectory`]: the lock, the [`Identity`], and [loading](DataDirectory::load).
//! - [`LogWriter`]: appends [records](Record) to the write-ahead log.
//! - [`SnapshotWriter`]: replaces one of the snapshot files.
//! - [`open_value_store`]: the spill file, which is no part of the data directory.
//!
//! A *position* counts the bytes of all records that were ever logged. A snapshot names the position at which each of its slots was
//! complete, and loading applies the log from there on.
//!
//! Invariants
//! - A snapshot file gets its name only when it is durable, and the log is up to the last of its positions.
//! - A log file is removed only when no slot's snapshot is older than its end.
//! - Only the newest log file can have a torn tail.

mod block;
mod directory;
mod error;
mod load;
mod log;
mod record;
mod snapshot;
mod spill_file;
#[cfg(test)]
mod tests;

// The tests include the fuzz target, which uses this crate by its name.
#[cfg(test)]
extern crate self as annulet_disk;

pub use directory::{ClusterIdentity, DataDirectory, DiskUsage, Identity};
pub use error::DiskError;
pub use load::{LoadProgress, LogEnd, TornTail};
pub use log::{LogWriter, PendingSync};
pub use record::{NO_TERM, Record};
pub use snapshot::{SNAPSHOT_FILES, SnapshotWriter, slots_of_snapshot};
pub use spill_file::{SPILL_FILE_BYTES_MIN, open_value_store};
