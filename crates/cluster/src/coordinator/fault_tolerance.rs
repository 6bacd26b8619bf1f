//! Where the NameNodes of a cluster run.

use std::collections::BTreeSet;

use annulet_ring::FailureDomain;
use serde::{Deserialize, Serialize};

/// Where a NameNode runs, and on which members of etcd it depends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NameNodeLocation {
    /// The announced `host:port`.
    pub address: String,
    /// The settings `zone` and `host`.
    #[serde(flatten)]
    pub domain: FailureDomain,
    /// IP addresses of the NameNode's machine, as its connections have shown them. IPv6 addresses stand in brackets.
    pub local_ips: BTreeSet<String>,
    /// The `host:port` of each member in the setting `etcd`; empty with another store.
    pub etcd: Vec<String>,
}
