//! The reasons why a command cannot run yet, and the back-off between its attempts.

use annulet_net::{Backoff, clock};
use annulet_resp::Error;
use annulet_ring::Slot;

use crate::exec::call::NotRun;
use crate::node::Node;
use crate::state::stall::Stall;
use crate::util::notify;

/// The reason why a command cannot run now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The slot belongs to this node, and the command has to wait for it.
    Stalled(Stall),
    /// The command was forwarded, and has waited at the slot's owner until its deadline.
    StalledAtOwner(Stall),
    /// The node that was asked does not serve the slot now. Usually the slot is changing its owner.
    Unavailable,
    /// Too many commands are waiting at the slot's owner already.
    Overloaded,
    /// A cluster client was redirected to this node, which will own the slot as soon as the NameNode has committed its
    /// migration.
    AwaitingCommit,
    /// No member of the cluster owns the slot.
    NoOwner,
    /// The slot's owner cannot be reached, or takes no commands now. The text says why.
    Unreachable(String),
}

impl From<NotRun> for WaitReason {
    fn from(reason: NotRun) -> Self {
        match reason {
            NotRun::Stalled(stall) => Self::Stalled(stall),
            NotRun::NotOwner | NotRun::NeedsOffload => Self::Unavailable,
        }
    }
}

impl WaitReason {
    /// Returns the error for a command that has waited for this reason until its deadline. The command has not run.
    pub(crate) fn error(&self, slot: Slot) -> Error {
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
                Self::Unreachable("too many commands wait there".to_owned()).error(slot)
            }
            Self::NoOwner => Error::ClusterDown { reason: format!("Hash slot {slot} not served") },
            Self::Unreachable(reason) => Error::TryAgain {
                reason: format!(
                    "The owner of slot {slot} cannot be reached ({reason}); the command did not run"
                ),
            },
        }
    }
}

/// A command gets a new deadline this many times if its slot is closed for a reason that may not end by itself, and this node has a
/// link to the NameNode. The NameNode usually resolves such a case, but the slot's owner may be cut off from it.
const RENEWALS_MAX: u32 = 12;
/// The first delay between two attempts, in milliseconds. Later delays grow up to [`PAUSE_MAX_MS`].
const PAUSE_FIRST_MS: u64 = 5;
const PAUSE_MAX_MS: u64 = 100;

/// The back-off and the deadline of a command that contacts the owners of its slots from a task of its own. It must be created
/// before the first attempt, so that it notices every change of the slots after that attempt.
pub(crate) struct Retry<'a> {
    node: &'a Node,
    changes: tokio::sync::watch::Receiver<u64>,
    backoff: Backoff,
    /// The time at which the command fails, in boot milliseconds. It is renewed while the cause of the wait is known to end by
    /// itself.
    pub(super) deadline: u64,
    renewals: u32,
}

impl<'a> Retry<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        let deadline = clock::boot_millis() + node.settings.initial.forward_timeout_ms;
        let backoff = Backoff::new(PAUSE_FIRST_MS, PAUSE_MAX_MS);
        Self { node, changes: node.slots.changes(), backoff, deadline, renewals: 0 }
    }

    /// Restarts the command's timeout, because the command has made progress.
    pub(super) fn renew(&mut self) {
        self.deadline = clock::boot_millis() + self.node.settings.initial.forward_timeout_ms;
    }

    /// Waits until the node's slots change, or for the next back-off delay.
    ///
    /// # Errors
    /// Returns the error for the client when the deadline has passed.
    pub(super) async fn wait(&mut self, slot: Slot, reason: &WaitReason) -> Result<(), Error> {
        let pause = self.backoff.next_wait().min(notify::until(self.deadline));
        let _ = tokio::time::timeout(pause, self.changes.changed()).await;
        if clock::boot_millis() < self.deadline {
            return Ok(());
        }
        let ends_by_itself = match reason {
            WaitReason::Stalled(stall)
                if stall.ends_by_itself(self.node.network.has_namenode()) =>
            {
                true
            }
            WaitReason::Stalled(_) | WaitReason::StalledAtOwner(_) | WaitReason::Unavailable => {
                self.renewals += 1;
                self.renewals <= RENEWALS_MAX && self.node.network.has_namenode()
            }
            WaitReason::Overloaded => true,
            WaitReason::Unreachable(_) | WaitReason::AwaitingCommit | WaitReason::NoOwner => false,
        };
        self.renew();
        if ends_by_itself { Ok(()) } else { Err(reason.error(slot)) }
    }
}
