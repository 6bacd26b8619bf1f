//! Reasons why a command has no reply yet.

use annulet_resp::Error;
use annulet_ring::Slot;

use crate::peer::wire::NO_ROOM;
use crate::state::node::Node;

/// The reason why a command cannot run now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The slot is frozen or in doubt, here or at its owner, or it is moving to another owner.
    Closed,
    /// A cluster client was redirected here, and this node owns the slot once the NameNode has confirmed it.
    Promised,
    /// No member owns the slot.
    NoOwner,
    /// The owner cannot be reached.
    Unreachable(String),
}

impl WaitReason {
    /// The error for the client when the deadline has passed. The command did not run.
    pub(crate) fn error(&self, slot: Slot) -> Error {
        match self {
            Self::Closed | Self::Promised => Error::TryAgain {
                reason: format!("Slot {slot} is being handed over; the command did not run"),
            },
            Self::NoOwner => Error::ClusterDown { reason: format!("Hash slot {slot} not served") },
            Self::Unreachable(reason) => Error::TryAgain {
                reason: format!(
                    "The owner of slot {slot} cannot be reached ({reason}); the command did not run"
                ),
            },
        }
    }
}

/// How often a command gets a new deadline for a slot that is closed on another node. That node may be cut off from the
/// NameNode, which this one cannot see.
const REMOTE_RENEWALS_MAX: u32 = 12;

/// Decides whether a command that asks owners by itself gets a new deadline.
#[derive(Default)]
pub(super) struct DeadlineRenewals(u32);

impl DeadlineRenewals {
    /// Returns whether the obstacle at `slot` ends by itself, so that the command should go on waiting.
    pub(super) fn grant(&mut self, node: &Node, slot: Slot, obstacle: &WaitReason) -> bool {
        match obstacle {
            WaitReason::Closed if node.will_reopen(slot) => true,
            WaitReason::Closed => {
                self.0 += 1;
                self.0 <= REMOTE_RENEWALS_MAX && node.has_namenode()
            }
            WaitReason::Unreachable(reason) => reason == NO_ROOM,
            WaitReason::Promised | WaitReason::NoOwner => false,
        }
    }
}
