//! The durable store of decisions. Nothing is published before it is stored here.

mod redb;

use std::path::PathBuf;

use annulet_cluster::coordinator::{Decision, DurableState, EpochConflict};

pub use self::redb::RedbStore;

/// Why the store cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has written to the store; the NameNode must end.
    #[error(transparent)]
    EpochConflict(#[from] EpochConflict),
    /// Another process has the file open.
    #[error("{} is in use by another process; is a NameNode running already? choose another --data-dir or stop it", path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The file's content is not valid.
    #[error("{} is corrupt: {reason}; restore it from a backup, or move it away and start again: the NameNode finds its cluster by the DataNodes that run", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The operating system cannot read or write the file.
    #[error("{} cannot be read or written: {reason}; if the file is damaged, move it away and start again: the NameNode finds its cluster by the DataNodes that run", path.display())]
    Unavailable {
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        reason: String,
    },
}

/// The store of a NameNode. It is a file now; the trait also fits a shared store (etcd), where a group is one
/// transaction.
pub trait MetaStore: Send {
    /// Returns the stored state, or `None` when the store is new.
    ///
    /// # Errors
    /// When it cannot be read.
    fn load(&mut self) -> Result<Option<DurableState>, StoreError>;

    /// Whether the store existed before it was opened but was empty: its cluster may still run.
    fn was_emptied(&self) -> bool {
        false
    }

    /// Applies a group of decisions in order, all or none. They are durable when this returns.
    ///
    /// # Errors
    /// [`StoreError::EpochConflict`] when a slot is at another epoch than its decision requires. After any other error
    /// nothing was applied, and the same group may be tried again.
    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError>;
}

/// A store in memory, for `annulet dev` and tests.
#[derive(Debug, Default)]
pub struct MemoryStore {
    stored: Option<DurableState>,
}

impl MetaStore for MemoryStore {
    fn load(&mut self) -> Result<Option<DurableState>, StoreError> {
        Ok(self.stored.clone())
    }

    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        let stored = self.stored.get_or_insert_default();
        // A conflict ends the NameNode, so that decisions applied before it do not matter.
        decisions.iter().try_for_each(|decision| stored.apply(decision)).map_err(StoreError::from)
    }
}
