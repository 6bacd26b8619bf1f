//! The back-off between the attempts of a command that cannot run yet.

use annulet_net::{Backoff, clock};
use annulet_resp::Error;
use annulet_ring::{NodeRef, Slot};
use tokio::time::timeout;

use crate::exec::wait_reason::WaitReason;
use crate::node::Node;
use crate::util::notify;

/// A command's timeout restarts at most this many times while it waits for the NameNode to make its slot available, for example by a
/// failover. The timeout restarts only while this node is connected to the NameNode.
const RENEWALS_MAX: u32 = 12;
/// The first back-off delay before a command is retried, in milliseconds. Later delays grow up to [`PAUSE_MAX_MS`].
const PAUSE_FIRST_MS: u64 = 5;
const PAUSE_MAX_MS: u64 = 100;

/// The back-off and the deadline for retrying a command whose slots are unavailable. Create it before the first attempt, so that a
/// stalled command misses no change in the state or ownership of the slots.
pub(crate) struct Retry<'a> {
    node: &'a Node,
    changes: tokio::sync::watch::Receiver<u64>,
    backoff: Backoff,
    /// The time from which the timeout counts, in milliseconds since boot. It restarts while the slot is expected to become available.
    pub(super) since_ms: u64,
    renewals: u32,
    /// The owner of the slot when the latest attempt began, unless that was the first attempt.
    tried: Option<NodeRef>,
    /// The slot for which the command was waiting when it timed out.
    pub(super) failed_slot: Option<Slot>,
}

impl<'a> Retry<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        let since_ms = clock::boot_millis();
        let backoff = Backoff::new(PAUSE_FIRST_MS, PAUSE_MAX_MS);
        Self {
            node,
            changes: node.slots.changes(),
            backoff,
            since_ms,
            renewals: 0,
            tried: None,
            failed_slot: None,
        }
    }

    /// Returns the time at which the command times out, in milliseconds since boot.
    pub(super) fn deadline(&self) -> u64 {
        self.since_ms + self.node.settings.initial.forward_timeout_ms
    }

    /// Restarts the command's timeout, because the command has made progress.
    pub(super) fn renew(&mut self) {
        self.since_ms = clock::boot_millis();
    }

    /// Leaves some milliseconds in which the command has worked out of its timeout.
    pub(super) fn postpone(&mut self, worked_ms: u64) {
        self.since_ms += worked_ms;
    }

    /// Sleeps before the command's next attempt: for the back-off delay, or until the state or ownership of slots changes on this
    /// node. If the deadline has passed but `reason` is expected to go away, as in a migration or a failover, the timeout restarts.
    /// Unless the owner is unreachable, the end of a key lock or of a recalled lease ends the sleep too.
    ///
    /// # Errors
    /// Returns the error for the client if the deadline has passed and the timeout does not restart. A command that needs
    /// other slots gets [`Error::NeedsOtherSlots`] at once.
    pub(super) async fn wait(&mut self, slot: Slot, reason: &WaitReason) -> Result<(), Error> {
        if *reason == WaitReason::NeedsOtherSlots {
            return Err(Error::NeedsOtherSlots);
        }
        let pause = self.backoff.next_wait().min(notify::until(self.deadline()));
        let owner = self.node.topology.view().owner(slot).cloned();
        let _ = match reason {
            // Unlocked keys do not help here. APPLY wakes the queues of its slots even if it then fails at the reply gate, which would
            // end its own pause. So only the changes from now on count.
            WaitReason::Unreachable(_) => {
                timeout(pause, self.node.slots.state_changes().changed()).await
            }
            _ => timeout(pause, self.changes.changed()).await,
        };
        reason.note_delay(self.node, owner.as_ref(), self.since_ms);
        let next = self.node.topology.view().owner(slot).cloned();
        let tried = std::mem::replace(&mut self.tried, next);
        if clock::boot_millis() < self.deadline() {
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
            WaitReason::Overloaded | WaitReason::UnreadReplies => true,
            // An attempt to connect takes a while, and the slot may have got another owner meanwhile.
            WaitReason::Unreachable(_) => tried.is_some() && tried != self.tried,
            WaitReason::AwaitingCommit | WaitReason::NoOwner | WaitReason::NeedsOtherSlots => false,
        };
        if !ends_by_itself {
            self.failed_slot = Some(slot);
            return Err(reason.error(&self.node.network, slot));
        }
        self.renew();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::config::Config;
    use crate::state::stall::Stall;
    use crate::tests::member::Member;

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_key_lock_does_not_end_the_pause_after_a_gate_failure() {
        let member = Member::serving(1, Config::default());
        let gate_failure = WaitReason::Unreachable("the disk has failed".to_owned());
        for (reason, pauses) in [(WaitReason::Stalled(Stall::KeyLock), false), (gate_failure, true)]
        {
            let mut retry = Retry::new(&member.node);
            member.node.slots.wake_waiting();
            let began = Instant::now();
            retry.wait(Slot::FIRST, &reason).await.expect("the deadline has not passed");
            assert_eq!(Instant::now() > began, pauses);
        }
    }
}
