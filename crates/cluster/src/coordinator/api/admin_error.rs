//! The reasons for which the coordinator refuses a request to change the cluster.

use annulet_ring::NodeId;

use super::options::WEIGHT_MAX;
use crate::policy::PolicyError;
use crate::settings::SettingsLimitError;

/// Why the coordinator has refused to drain or forget a node, to rebalance, to switch a database, or to change settings. The message says what to do.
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
    #[error("{0} has not failed; remove it with \"annulet drain {0}\"")]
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
    /// A database cannot be switched while the cluster changes, for this reason.
    #[error("the cluster is not settled: {0}; try again when \"annulet status\" shows that it is")]
    NotSettled(String),
    /// This database cannot be switched, because it has hidden keys in its other mode that the cluster keeps for the operator.
    #[error(
        "database {0} has keys that clients cannot see; \"annulet status\" says what to do first"
    )]
    HiddenKeys(u8),
    /// This database cannot be switched back yet.
    #[error(
        "the keys that database {0} had before its last switch are still being deleted; try again later"
    )]
    StillDiscarding(u8),
    /// Another decision has aborted a switch.
    #[error("the members or slots of the cluster have changed during the switch; try again")]
    SwitchInterrupted,
    /// A flush has aborted a switch.
    #[error("a client has flushed the database during the switch; try again")]
    FlushedDuringSwitch,
    /// The administrator has aborted a switch.
    #[error("the switch was cancelled")]
    SwitchCancelled,
    /// A database does not fit into its other mode.
    #[error(transparent)]
    SwitchCapacity(#[from] crate::sharding::CapacityError),
    /// A key group cannot be changed as requested.
    #[error(transparent)]
    Group(#[from] crate::key_groups::GroupError),
    /// This node has given up a switch, for a reason that says what to do.
    #[error("on {0}, {1}")]
    SwitchFailed(NodeId, String),
    /// This node has not reported in time during a switch.
    #[error(
        "{0} has not closed the database in time; look for a long script, a slow disk or a slow replica there, and try again"
    )]
    SwitchTimeout(NodeId),
    /// A setting of the replication policy has an invalid value.
    #[error(transparent)]
    InvalidPolicy(#[from] PolicyError),
    /// The settings would be too large.
    #[error(transparent)]
    SettingsLimit(#[from] SettingsLimitError),
}

impl AdminError {
    /// Returns the first word of the error reply. A refused switch has its own codes, since `ERR` may also mean an unknown outcome.
    pub fn code(&self) -> &'static str {
        match self {
            Self::StillDiscarding(_) | Self::FlushedDuringSwitch => "TRYAGAIN",
            Self::NotSettled(_)
            | Self::HiddenKeys(_)
            | Self::SwitchInterrupted
            | Self::SwitchCancelled
            | Self::SwitchCapacity(_)
            | Self::Group(_)
            | Self::SwitchFailed(..)
            | Self::SwitchTimeout(_) => "ABORTED",
            _ => "ERR",
        }
    }
}
