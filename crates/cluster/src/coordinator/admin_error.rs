//! The reasons for which the coordinator refuses a request to change the cluster.

use annulet_ring::NodeId;

use super::WEIGHT_MAX;
use crate::policy::PolicyError;
use crate::settings::SettingsLimitError;

/// Why the coordinator has refused to drain or forget a node, to rebalance, or to change settings. The message says what to do.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum AdminError {
    /// The coordinator makes no decisions at present, for this reason. For example, its store is stale.
    #[error("{0}")]
    DecisionsPaused(String),
    /// No member has this id.
    #[error("there is no node {0}; \"annulet nodes\" lists them")]
    UnknownNode(NodeId),
    /// This node cannot drain, because no other node could take its slots.
    #[error("{0} is the last DataNode: its keys would have nowhere to go; start another one first")]
    LastNode(NodeId),
    /// This node cannot be forgotten, because it is running.
    #[error("{0} has not failed; \"annulet drain {0}\" removes it without a loss")]
    NotFailed(NodeId),
    /// Forgetting a node now could make another node erase the last copy of some slots.
    #[error(
        "{holder} may have the last copy of some slots on its disk, and could erase it once {forgotten} is forgotten; restart {holder} with the same data directory first, or stop it to give those keys up"
    )]
    LastCopyAtRisk {
        /// The node that may have the last copy.
        holder: NodeId,
        /// The node that was to be forgotten.
        forgotten: NodeId,
    },
    /// A new cluster cannot rebalance before its slots are assigned.
    #[error("the cluster is still forming; every node gets its share then")]
    StillForming,
    /// This weight is 0 or above [`WEIGHT_MAX`].
    #[error("a weight of {0} is out of range; choose 1 to {WEIGHT_MAX}, 100 is usual")]
    InvalidWeight(u32),
    /// A setting of the replication policy has an invalid value.
    #[error(transparent)]
    InvalidPolicy(#[from] PolicyError),
    /// The settings would be too large.
    #[error(transparent)]
    SettingsLimit(#[from] SettingsLimitError),
}
