//! Reasons why a command has no reply yet, and the wait until its next try.

use annulet_net::{Backoff, clock};
use annulet_resp::Error;
use annulet_ring::Slot;

use crate::exec::stall;
use crate::node::Node;
use crate::peer::wire::OVERLOADED;
use crate::util::notify;

/// The reason why a command cannot run now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The slot is frozen or in doubt, here or at its owner, or it is moving to another owner.
    Unavailable,
    /// A cluster client was redirected here, and this node owns the slot once the NameNode has confirmed it.
    AwaitingCommit,
    /// No member owns the slot.
    NoOwner,
    /// The owner cannot be reached.
    Unreachable(String),
}

impl WaitReason {
    /// The error for the client when the deadline has passed. The command did not run.
    pub(crate) fn error(&self, slot: Slot) -> Error {
        match self {
            Self::Unavailable | Self::AwaitingCommit => Error::TryAgain {
                reason: format!(
                    "Slot {slot} is migrating, or waits for a replica; the command did not run"
                ),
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
/// The first and the longest pause between tries, in milliseconds.
const PAUSE_FIRST_MS: u64 = 5;
const PAUSE_MAX_MS: u64 = 100;

/// Retries a command that asks the owners of its slots by itself. Created before the first try, so that it misses no change.
pub(crate) struct Retry<'a> {
    node: &'a Node,
    changes: tokio::sync::watch::Receiver<u64>,
    backoff: Backoff,
    /// When the command fails unless its obstacle ends by itself, in boot milliseconds.
    pub(super) deadline: u64,
    remote_renewals: u32,
}

impl<'a> Retry<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        let deadline = clock::boot_millis() + node.settings.initial.forward_timeout_ms;
        let backoff = Backoff::new(PAUSE_FIRST_MS, PAUSE_MAX_MS);
        Self { node, changes: node.slots.changes(), backoff, deadline, remote_renewals: 0 }
    }

    /// Starts the timeout anew, because the command has made progress.
    pub(super) fn renew(&mut self) {
        self.deadline = clock::boot_millis() + self.node.settings.initial.forward_timeout_ms;
    }

    /// Waits for a change of the node, or for a short pause.
    ///
    /// # Errors
    /// The reply for the client, when the deadline has passed.
    pub(super) async fn wait(&mut self, slot: Slot, reason: &WaitReason) -> Result<(), Error> {
        // Asked before the wait, at whose end the slot may have reopened.
        let will_reopen = stall::will_reopen(self.node, slot);
        let pause = self.backoff.next_wait().min(notify::until(self.deadline));
        let _ = tokio::time::timeout(pause, self.changes.changed()).await;
        if clock::boot_millis() < self.deadline {
            return Ok(());
        }
        let ends_by_itself = match reason {
            WaitReason::Unavailable if will_reopen => true,
            WaitReason::Unavailable => {
                self.remote_renewals += 1;
                self.remote_renewals <= REMOTE_RENEWALS_MAX && self.node.network.has_namenode()
            }
            WaitReason::Unreachable(reason) => reason == OVERLOADED,
            WaitReason::AwaitingCommit | WaitReason::NoOwner => false,
        };
        self.renew();
        if ends_by_itself { Ok(()) } else { Err(reason.error(slot)) }
    }
}
