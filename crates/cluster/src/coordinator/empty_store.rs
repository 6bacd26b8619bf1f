//! A NameNode whose store was emptied or deleted takes its cluster over from the nodes that are still running.
//!
//! It adopts the identity of the first node that belongs to a cluster, as long as none has registered. Everything else
//! is then missing as in a stale store, and is restored in the same way (see [`super::stale_store`]).

use super::plan::BootstrapState;
use super::{Coordinator, Decision, RECOVERY_WAIT_MS};
use crate::message::Registration;

impl Coordinator {
    /// Notes that the store existed before this start and is empty: nodes of its cluster may still be running. Until
    /// one of them registers, but for [`RECOVERY_WAIT_MS`] at most, nodes without a cluster are refused, since they
    /// would begin a new one.
    pub fn await_running_nodes(&mut self, now_ms: u64) {
        self.survivors_until_ms = Some(now_ms + RECOVERY_WAIT_MS);
    }

    /// Whether a node without a cluster has to register again later.
    pub(super) fn is_too_early(&self, now_ms: u64, registration: &Registration) -> bool {
        registration.cluster_id.is_none()
            && self.survivors_until_ms.is_some_and(|until_ms| now_ms < until_ms)
    }

    /// Whether a node has to register again when another one has brought its cluster: it has joined one just before a power loss, and
    /// its data directory has no topology.
    pub(super) fn lacks_topology(&self, registration: &Registration) -> bool {
        let Registration { cluster_id, version, disk, .. } = registration;
        self.has_no_cluster()
            && *version == 0
            && disk.is_some()
            && cluster_id.as_ref().is_some_and(|theirs| *theirs != self.identity.cluster_id)
    }

    fn has_no_cluster(&self) -> bool {
        self.bootstrap == BootstrapState::Empty && self.members.is_empty()
    }

    /// Adopts the identity of the node's cluster, unless this NameNode already has one that other nodes know.
    pub(super) fn adopt_cluster(&mut self, registration: &Registration) {
        let Registration { node, cluster_id: Some(cluster_id), hash_seed: Some(seed), .. } =
            registration
        else {
            return;
        };
        if !self.has_no_cluster()
            || registration.version == 0
            || *cluster_id == self.identity.cluster_id
        {
            return;
        }
        self.identity.cluster_id.clone_from(cluster_id);
        self.identity.hash_seed = *seed;
        self.bootstrap = BootstrapState::Done;
        self.survivors_until_ms = None;
        self.persist(Decision::Identity { cluster_id: cluster_id.clone(), hash_seed: *seed });
        self.log_info(format!(
            "{node} belongs to cluster {cluster_id}, and this NameNode's store is empty: it takes that cluster over from its nodes"
        ));
    }
}
