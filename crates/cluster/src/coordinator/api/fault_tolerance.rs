//! The single points of failure of a cluster, as the status shows them.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::FailureDomain;
use serde::{Deserialize, Serialize};

/// A warning names at most this many machines or zones.
const NAMES_MAX: usize = 5;

/// Where a NameNode runs, and on which members of etcd it depends.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct NameNodeLocation {
    /// The announced `host:port`.
    pub address: String,
    /// The settings `zone` and `host`.
    #[serde(flatten, deserialize_with = "FailureDomain::deserialize_escaped")]
    pub domain: FailureDomain,
    /// IP addresses of the NameNode's machine, as its connections have shown them. IPv6 addresses stand in brackets.
    pub local_ips: BTreeSet<String>,
    /// The `host:port` of each member in the setting `etcd`; empty with another store.
    pub etcd: Vec<String>,
    /// Those members of `etcd` that did not answer the NameNode's last check.
    pub silent_etcd: Vec<String>,
    /// The scheduled backups of the NameNode's machine, if there are any.
    pub backups: Option<super::BackupReport>,
}

impl NameNodeLocation {
    /// Returns the names and IP addresses of the NameNode's machine, the setting `host` first.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let local_ips = self.local_ips.iter().map(String::as_str);
        [&*self.domain.host, host_of(&self.address)].into_iter().chain(local_ips)
    }
}

/// Which losses the cluster would survive in its present state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FaultTolerance {
    /// The number of machines that have copies of slots, or a NameNode.
    pub machines: usize,
    /// The number of zones that have copies of slots. The loss of a zone is considered only if there are two or more.
    pub zones: usize,
    /// One entry for each machine or zone and each cause. Empty: the cluster survives the loss of any one of them.
    pub single_points_of_failure: Vec<SinglePointOfFailure>,
}

impl FaultTolerance {
    /// Returns the machines and zones that are single points of failure, each once.
    pub fn names(&self) -> BTreeSet<(FailureScope, String)> {
        self.single_points_of_failure.iter().map(|it| (it.scope, it.name.clone())).collect()
    }

    /// Returns one warning for each scope and cause. What the operator has evidently chosen gets no warning: a cluster on one machine,
    /// and the loss of keys in a cluster without replicas.
    pub(crate) fn warnings(&self, replicas: usize) -> Vec<String> {
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for it in &self.single_points_of_failure {
            if self.machines > 1 && (replicas > 0 || it.cause != FailureCause::LastCopy) {
                let key = (it.scope, it.cause, &it.reason, &it.remedy);
                groups.entry(key).or_default().push(&it.name);
            }
        }
        let mut warnings = Vec::new();
        for ((scope, _, reason, remedy), names) in groups {
            let mut list = names[..names.len().min(NAMES_MAX)].join(" or ");
            if names.len() > NAMES_MAX {
                list += &format!(" or {} more", names.len() - NAMES_MAX);
            }
            let scope = scope.noun();
            warnings.push(format!(
                "the cluster would not survive the loss of {scope} {list}: {reason}; {remedy}"
            ));
        }
        warnings
    }
}

/// A machine or zone whose loss the cluster would not survive, with one cause of that.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SinglePointOfFailure {
    /// Whether `name` is a machine or a zone.
    pub scope: FailureScope,
    /// The `host` or the `zone` of the DataNodes there.
    pub name: String,
    /// What would prevent the recovery.
    pub cause: FailureCause,
    /// The cause, for people.
    pub reason: String,
    /// What an operator can do about the cause.
    pub remedy: String,
}

/// How much is lost at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureScope {
    /// All processes with the same `host` and `zone`.
    Machine,
    /// All processes with the same `zone`.
    Zone,
}

impl FailureScope {
    /// Returns "machine" or "zone".
    pub fn noun(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Zone => "zone",
        }
    }
}

/// What keeps a cluster from recovering after the loss of a machine or zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureCause {
    /// Some slots have no in-sync copy elsewhere.
    LastCopy,
    /// No NameNode is left to decide the failover.
    LastNamenode,
    /// A NameNode is left, but a surviving DataNode does not have its address.
    UnlistedStandby,
    /// etcd loses its quorum, so no NameNode can lead.
    EtcdQuorum,
    /// More than half of the DataNodes are silent, so the failure detector declares none of them dead.
    MostDatanodes,
    /// Too few DataNodes are left to rebuild the replicas that `min-replicas-to-write` requires.
    MinReplicasToWrite,
}

impl FailureCause {
    /// Returns the reason and the remedy, for a cluster that should have this many replicas of each slot.
    pub(crate) fn explain(self, scope: FailureScope, replicas: usize) -> (&'static str, String) {
        let noun = scope.noun();
        let elsewhere = match scope {
            FailureScope::Machine => "on another machine",
            FailureScope::Zone => "in another zone",
        };
        match self {
            Self::LastCopy if replicas == 0 => {
                ("its slots have no replicas", "set replicas to 1 or more".to_owned())
            }
            Self::LastCopy => (
                "some slots have no in-sync copy elsewhere",
                format!("wait until their replicas are in sync, or add a DataNode {elsewhere}"),
            ),
            Self::LastNamenode if scope == FailureScope::Machine => (
                "no NameNode would be left to fail over its slots",
                format!(
                    "start a stand-by NameNode {elsewhere}, or move the NameNode to a machine without DataNodes"
                ),
            ),
            Self::LastNamenode => (
                "no NameNode of another zone would be left to fail over its slots",
                format!("start a stand-by NameNode {elsewhere}, and set zone on every NameNode"),
            ),
            Self::UnlistedStandby => (
                "some DataNodes list only the NameNodes that run there",
                "list all NameNodes in the setting namenode of every DataNode".to_owned(),
            ),
            Self::EtcdQuorum => (
                "etcd would lose its quorum, so no NameNode could fail over its slots",
                format!(
                    "spread the members of etcd over three {noun}s, and start those members and NameNodes that are down"
                ),
            ),
            Self::MostDatanodes => (
                "more than half of the DataNodes would be silent, and nothing fails over then",
                format!(
                    "start the DataNodes that are down, or add DataNodes {elsewhere} until no {noun} has more than half"
                ),
            ),
            Self::MinReplicasToWrite => (
                "too few DataNodes would be left for min-replicas-to-write, so writes would be refused",
                format!("add a DataNode {elsewhere}, or lower min-replicas-to-write"),
            ),
        }
    }
}

pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}
