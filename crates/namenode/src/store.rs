//! The durable store of decisions. Nothing is published before it is stored here.

mod etcd;
mod redb;

use std::path::PathBuf;

use annulet_cluster::coordinator::{Decision, DurableState, EpochConflict};

pub use self::etcd::{EtcdKeys, LogHead};
pub(crate) use self::etcd::{EtcdStore, EtcdStoreOptions};
pub use self::redb::RedbStore;
use crate::etcd::EtcdError;

/// Version of the stored state, in the file and in etcd.
const FORMAT: u32 = 4;
// The format also stands for the cluster's protocol: that keeps a NameNode from leading nodes that it would all refuse.
const _: () = assert!(FORMAT == 4 && annulet_cluster::message::PROTOCOL_VERSION == 21);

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
    #[error("{} is corrupt: {reason}; move it away and start again: the NameNode finds its cluster by the DataNodes that run", path.display())]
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
    /// Another NameNode has taken over, or may do so; this one must step down.
    #[error("this NameNode is no longer the leader in etcd")]
    Fenced,
    /// A request to etcd has failed.
    #[error(transparent)]
    Etcd(#[from] EtcdError),
    /// The content of etcd is not valid.
    #[error(
        "the keys below {prefix} in etcd cannot be used: {reason}; choose another etcd_prefix for all NameNodes: they find their cluster by the DataNodes that run"
    )]
    EtcdCorrupt {
        /// The common beginning of the keys.
        prefix: String,
        /// What is wrong with the keys.
        reason: String,
    },
    /// An incompatible release has written the store.
    #[error(
        "{location} has format {found}, and this release reads format {FORMAT}; run the release that wrote it"
    )]
    UnknownFormat {
        /// The file, or "the state in etcd".
        location: String,
        /// The format of the store.
        found: u64,
    },
    /// The keys in etcd were created by a NameNode with another cluster secret.
    #[error(
        "the state in etcd belongs to a cluster with another secret; nothing was changed; check the secret, or choose another etcd_prefix; if you have changed the secret on purpose, run \"etcdctl del {key}\""
    )]
    OtherSecret {
        /// The key with the fingerprint of the secret.
        key: String,
    },
    /// The data directory is that of a NameNode on etcd.
    #[error("{} shows that this NameNode has its store in etcd, or was about to move it there; start with --etcd; to do without etcd, stop all its NameNodes and delete that file", path.display())]
    MovedToEtcd {
        /// The marker file.
        path: PathBuf,
    },
    /// The file and etcd both have a state, and the one in etcd does not continue the one in the file.
    #[error("{} has {ours}, but etcd has {theirs}; nothing was changed; to use the file, choose another etcd_prefix; to use etcd, choose another data_dir", path.display())]
    ImportConflict {
        /// The file.
        path: PathBuf,
        /// The cluster and the generation in the file.
        ours: String,
        /// The cluster and the generation in etcd.
        theirs: String,
    },
}

/// The store of a NameNode: a file, or keys in etcd.
pub trait MetaStore: Send {
    /// Returns the stored state, or `None` when the store is new.
    ///
    /// # Errors
    /// When it cannot be read.
    fn load(&mut self) -> Result<Option<DurableState>, StoreError>;

    /// Returns how an operator deletes the store, as an instruction for messages.
    fn deletion_step(&self) -> String {
        "restart the NameNode without its store".to_owned()
    }

    /// Whether the store existed before it was opened but was empty: its cluster may still run.
    fn was_emptied(&self) -> bool {
        false
    }

    /// Applies a group of decisions in order, all or none. They are durable when this returns.
    ///
    /// # Errors
    /// [`StoreError::EpochConflict`] when a slot is at another epoch than its decision requires, and [`StoreError::Fenced`] when
    /// another NameNode has taken over. After any other error the outcome is unknown: the next call must repeat the group.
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
