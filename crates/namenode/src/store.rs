//! The durable store of decisions. Nothing is published before it is stored here.

#[cfg(test)]
pub(crate) mod contract;
mod etcd;
mod kubernetes;
mod log;
mod redb;

use std::fmt;
use std::path::PathBuf;

use annulet_cluster::coordinator::{Decision, DurableState, EpochConflict};

pub(crate) use self::etcd::EtcdLog;
pub use self::etcd::{EtcdKeys, LogHead};
pub(crate) use self::kubernetes::{FINGERPRINT_KEY, KubernetesLog, StoreObjects, lease_holder};
pub(crate) use self::log::{LogOptions, LogStore, StateId};
pub use self::redb::RedbStore;
use crate::RemoteError;

/// Version of the stored state, in every kind of store.
const FORMAT: u32 = 14;
// The format also stands for the cluster's protocol: that keeps a NameNode from leading nodes that it would all refuse.
const _: () = assert!(FORMAT == 14 && annulet_cluster::message::PROTOCOL_VERSION == 32);
/// The formats that this release opens. Later formats have only added fields with defaults, and the first write stores [`FORMAT`].
const READABLE_FORMATS: std::ops::RangeInclusive<u64> = 8..=FORMAT as u64;

/// A service in which several NameNodes share a store and elect their leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreService {
    /// An etcd.
    Etcd,
    /// The API of the Kubernetes in which the NameNodes run.
    Kubernetes,
}

impl StoreService {
    /// Returns the command line option that puts the store there.
    fn flag(self) -> &'static str {
        match self {
            Self::Etcd => "--etcd",
            Self::Kubernetes => "--kubernetes-store",
        }
    }

    /// Returns the name of the setting that tells apart the stores of several clusters.
    fn setting(self) -> &'static str {
        match self {
            Self::Etcd => "etcd_prefix",
            Self::Kubernetes => "kubernetes_store",
        }
    }
}

impl fmt::Display for StoreService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Etcd => "etcd",
            Self::Kubernetes => "the Kubernetes API",
        })
    }
}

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
    #[error("this NameNode is no longer the leader")]
    Fenced,
    /// A request to etcd or to the Kubernetes API has failed.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// The content of a store that NameNodes share is not valid.
    #[error(
        "{location} cannot be used: {reason}; {remedy}; the NameNodes then rebuild the store from the running DataNodes"
    )]
    SharedCorrupt {
        /// The keys or objects, as in "the keys below /annulet/ in etcd".
        location: String,
        /// What is wrong with the content.
        reason: String,
        /// How the operator gives the NameNodes an empty store.
        remedy: String,
    },
    /// An incompatible release has written the store.
    #[error(
        "{location} has format {found}, and this release reads the formats 8 to {FORMAT}; run the release that wrote it"
    )]
    UnknownFormat {
        /// The file, or for example "the state in etcd".
        location: String,
        /// The format of the store.
        found: u64,
    },
    /// The shared store was created by a NameNode with another cluster secret.
    #[error(
        "the state in {service} belongs to a cluster with another secret; nothing was changed; check the secret, or choose another {setting}; if you have changed the secret on purpose, run \"{command}\"",
        setting = service.setting()
    )]
    OtherSecret {
        /// Where the store is.
        service: StoreService,
        /// The command that deletes the fingerprint of the secret.
        command: String,
    },
    /// The data directory is that of a NameNode with a shared store.
    #[error("{} shows that this NameNode has its store in {service}, or was about to move it there; start with {}; to do without {service}, stop all its NameNodes and delete that file", path.display(), service.flag())]
    Moved {
        /// Where the store is.
        service: StoreService,
        /// The marker file.
        path: PathBuf,
    },
    /// The file and the shared store both have a state, and the shared one does not continue the one in the file.
    #[error("{} has {ours}, but {service} has {theirs}; nothing was changed; to use the file, choose another {}; to use {service}, choose another data_dir", path.display(), service.setting())]
    ImportConflict {
        /// Where the shared store is.
        service: StoreService,
        /// The file.
        path: PathBuf,
        /// The cluster and the generation in the file.
        ours: String,
        /// The cluster and the generation in the shared store.
        theirs: String,
    },
}

/// The store of a NameNode: a file, keys in etcd, or Secrets in the Kubernetes API.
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

    /// Returns the least time from the beginning of one write to that of the next, in milliseconds. Decisions are collected meanwhile.
    fn write_interval_ms(&self) -> u64 {
        0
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
