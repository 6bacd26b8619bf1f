//! The part of etcd's API that NameNodes use: transactions, leases and compaction (<https://etcd.io/docs/v3.5/learning/api/>).

mod gateway;
#[cfg(any(test, annulet_sim))]
mod memory;

use std::fmt;
use std::ops::Range;

pub use self::gateway::{EtcdMember, EtcdRole, Gateway};
#[cfg(any(test, annulet_sim))]
pub use self::memory::MemoryEtcd;
use crate::RemoteError;

/// How an operator empties the etcd of `annulet server`, which `etcdctl` cannot reach without certificates.
pub const SUPERVISED_DELETION_STEP: &str = "stop annulet on the first three machines, move the folder etcd out of each data_dir, start annulet again, and run \"annulet recover\" on one of them";

/// The id of a lease. Keys that are attached to a lease are deleted when it expires or is revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId(pub i64);

/// A condition of a transaction.
#[derive(Debug, Clone)]
pub enum Compare {
    /// The key exists.
    Exists(String),
    /// The key does not exist.
    Missing(String),
    /// The key exists and has this value.
    Equal {
        /// The key.
        key: String,
        /// The value.
        value: Vec<u8>,
    },
}

/// An operation of a transaction.
#[derive(Debug, Clone)]
pub enum Operation {
    /// Reads the keys in a range.
    Read(Range<String>),
    /// Sets a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: Vec<u8>,
        /// The lease to which the key is attached.
        lease: Option<LeaseId>,
    },
    /// Deletes the keys in a range.
    Delete(Range<String>),
}

impl Operation {
    /// Returns an operation that reads one key.
    pub fn get(key: &str) -> Self {
        Self::Read(key.to_owned()..format!("{key}\0"))
    }
}

/// Operations that run atomically and are linearizable.
#[derive(Debug, Clone, Default)]
pub struct Transaction {
    /// The conditions.
    pub compare: Vec<Compare>,
    /// What runs if all conditions hold.
    pub success: Vec<Operation>,
    /// What runs otherwise.
    pub failure: Vec<Operation>,
}

/// The outcome of a transaction.
#[derive(Debug, Clone, Default)]
pub struct Response {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The revision of etcd after the transaction.
    pub revision: i64,
    /// What all reads have found, each in the order of the keys.
    pub entries: Vec<KeyValue>,
}

/// A key with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// The value.
    pub value: Vec<u8>,
    /// The revision at which the key was created.
    pub create_revision: i64,
}

/// A client of etcd. Each call blocks for a limited time, and returns a [`RemoteError`] if it has no answer by then.
#[allow(clippy::missing_errors_doc)]
pub trait Etcd: fmt::Debug + Send + Sync {
    /// Runs a transaction.
    fn transaction(&self, transaction: &Transaction) -> Result<Response, RemoteError>;

    /// Creates a lease that lasts at least `ttl_s` seconds.
    fn grant_lease(&self, ttl_s: u64) -> Result<LeaseId, RemoteError>;

    /// Renews a lease, and returns for how many seconds; 0 if it has ended.
    fn renew_lease(&self, lease: LeaseId) -> Result<u64, RemoteError>;

    /// Ends a lease. One that has ended already is no error.
    fn revoke_lease(&self, lease: LeaseId) -> Result<(), RemoteError>;

    /// Asks each member in the settings for its status, and returns the positions of those that do not answer, or have no leader.
    fn silent_members(&self) -> Vec<usize> {
        Vec::new()
    }

    /// Discards the history of all keys before a revision. One that is discarded already is no error.
    fn compact(&self, revision: i64) -> Result<(), RemoteError>;
}
