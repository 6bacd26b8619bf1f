//! The reasons why a command cannot run yet, and what the client and the statistics learn of each.

use annulet_resp::Error;
use annulet_ring::{NodeRef, Slot};

use super::call::NotRun;
use super::latency::note_stall;
use crate::node::Node;
use crate::state::network::Network;
use crate::state::stall::Stall;
use crate::state::stats::CauseKind;

/// The reason why a command cannot run now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// This node owns the command's slot, but the slot is temporarily unavailable, for example in the last step of a migration.
    Stalled(Stall),
    /// The command was forwarded to the node that owns its slot, and the slot stayed unavailable there until the request's deadline.
    StalledAtOwner(Stall),
    /// The node that should run the command does not serve the command's slot now. Usually the slot is moving to another node.
    Unavailable,
    /// The node that owns the slot has refused the command, because too many commands or replies are queued there already.
    Overloaded,
    /// The command's connection has too many replies that the client has not read.
    UnreadReplies,
    /// A Redis Cluster client was redirected to this node for a slot that is migrating here. This node owns the slot only once the
    /// cluster's coordinator (the NameNode) has committed the migration.
    AwaitingCommit,
    /// The command uses keys outside its slots. Waiting does not help, because it has to run as an interactive transaction.
    NeedsOtherSlots,
    /// No member of the cluster owns the slot.
    NoOwner,
    /// The slot's owner cannot be reached, or takes no commands now. The text says why.
    Unreachable(String),
}

impl From<NotRun> for WaitReason {
    fn from(reason: NotRun) -> Self {
        match reason {
            NotRun::Stalled(stall) => Self::Stalled(stall),
            NotRun::NeedsOtherSlots => Self::NeedsOtherSlots,
            NotRun::NotOwner | NotRun::NeedsOffload => Self::Unavailable,
        }
    }
}

impl WaitReason {
    /// Returns the client's error (`-TRYAGAIN` or `-CLUSTERDOWN`) for a command that timed out for this reason without having run.
    pub(crate) fn error(&self, network: &Network, slot: Slot) -> Error {
        network.explain_wait(self.plain_error(slot))
    }

    /// Notes that a command has waited for this reason since `since_ms`, while its slot belonged to `owner`.
    pub(crate) fn note_delay(&self, node: &Node, owner: Option<&NodeRef>, since_ms: u64) {
        let owner = owner.map(|it| it.id.clone());
        let (kind, at) = match self {
            Self::Stalled(stall) => return note_stall(node, *stall, None, since_ms),
            Self::StalledAtOwner(stall) => return note_stall(node, *stall, owner, since_ms),
            Self::Unavailable | Self::AwaitingCommit => (CauseKind::Migration, owner),
            Self::Overloaded | Self::Unreachable(_) => (CauseKind::Node, owner),
            Self::NeedsOtherSlots => return,
            Self::UnreadReplies => (CauseKind::Memory, None),
            Self::NoOwner => (CauseKind::Failover, None),
        };
        node.stats.delays.note(kind, at, since_ms);
    }

    fn plain_error(&self, slot: Slot) -> Error {
        match self {
            Self::Stalled(stall) | Self::StalledAtOwner(stall) => Error::TryAgain {
                reason: format!("Slot {slot} {}; the command did not run", stall.description()),
            },
            Self::Unavailable | Self::AwaitingCommit => Error::TryAgain {
                reason: format!(
                    "Slot {slot} is changing its owner, or its owner cannot serve it now; the command did not run"
                ),
            },
            Self::Overloaded => {
                Self::Unreachable("too many commands or replies wait there".to_owned())
                    .plain_error(slot)
            }
            Self::UnreadReplies => Error::TryAgain {
                reason: "Earlier replies are unread; the command did not run".to_owned(),
            },
            Self::NeedsOtherSlots => Error::NeedsOtherSlots,
            Self::NoOwner => Error::ClusterDown { reason: format!("Hash slot {slot} not served") },
            Self::Unreachable(reason) => Error::TryAgain {
                reason: format!(
                    "The owner of slot {slot} cannot be reached ({reason}); the command did not run"
                ),
            },
        }
    }
}
