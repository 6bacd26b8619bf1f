//! Finds out whether the NameNode's store describes the cluster, and changes the [`Phase`] accordingly.

pub(super) mod data_loss;
pub(super) mod divergence;
pub(super) mod empty_store;
pub(super) mod node_reports;
pub(super) mod second_cluster;
pub(super) mod stale_store;

use self::empty_store::rebuild_reason;
use self::second_cluster::second_cluster_reason;
use crate::coordinator::api::{DurableState, StoreState, TopologyRank};
use crate::coordinator::state::{Cluster, HaltCause, Phase};
use crate::message::Refusal;

/// What the NameNode knows about its own start and about the origin of its store.
#[derive(Debug, Clone, Hash)]
pub(super) struct Recovery {
    started_ms: u64,
    /// The topology version that the store had at the start; `None` if it had no members.
    stored_version: Option<u64>,
    /// Whether a node follows this NameNode since its start.
    pub(super) obeyed: bool,
    /// Since when this process leads the cluster.
    pub(super) led_since_ms: u64,
    /// Whether no node of another cluster can stop this cluster any more (R26).
    is_established: bool,
    /// The highest topology whose members a rebuild has adopted.
    members_rank: TopologyRank,
    /// The store is empty: until this time it waits for nodes of its former cluster.
    survivors_until_ms: Option<u64>,
}

impl Recovery {
    pub(super) fn new(stored: &DurableState, now_ms: u64) -> Self {
        let has_members = stored.store_state == StoreState::Current && !stored.members.is_empty();
        Self {
            started_ms: now_ms,
            stored_version: has_members.then_some(stored.version),
            obeyed: false,
            led_since_ms: now_ms,
            is_established: stored.is_established,
            members_rank: stored.members_rank,
            survivors_until_ms: None,
        }
    }
}

/// Returns why nothing is decided and what to do, unless the NameNode only waits for its members after a start.
pub(super) fn pause_reason(cluster: &Cluster, phase: &Phase) -> Option<String> {
    match phase {
        Phase::Starting | Phase::Leading(_) => None,
        Phase::Rebuilding(rebuild) => Some(rebuild_reason(cluster, rebuild)),
        Phase::Halted(HaltCause::SecondCluster { cluster_id, survivor }) => {
            Some(second_cluster_reason(cluster, cluster_id, survivor))
        }
        Phase::Halted(HaltCause::StaleStore) => Some(format!(
            "the NameNode's store is stale: it is older than the cluster, so nothing fails over, joins or drains, and running DataNodes keep serving; unless another NameNode leads this cluster, {}; the NameNode then rebuilds its store from the DataNodes",
            cluster.options.store_deletion_step
        )),
    }
}

/// Returns the answer to all nodes if the NameNode has halted.
pub(super) fn halt_refusal(cluster: &Cluster, phase: &Phase) -> Option<(Refusal, String)> {
    match phase {
        Phase::Starting | Phase::Rebuilding(_) | Phase::Leading(_) => None,
        Phase::Halted(HaltCause::StaleStore) => {
            Some((Refusal::TryAgain, pause_reason(cluster, phase)?))
        }
        Phase::Halted(HaltCause::SecondCluster { cluster_id, .. }) => Some((
            Refusal::Suspended,
            format!(
                "this node is in a second cluster, which a NameNode with an empty store has begun beside cluster {cluster_id}; \"annulet status\" says what to do"
            ),
        )),
    }
}
