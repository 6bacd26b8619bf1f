//! The types that keep a reply from being sent too early.
//!
//! A command's reply may have to wait for two things: for the [reply gate](crate::durability), and for the command's messages to reach
//! the other nodes. A [`Hold`] names both.
//!
//! The layer `exec` never returns a reply without its hold. It returns a [`Gated`] value, which can be opened only by waiting. On the
//! fast path it returns an [`Executed`], and the caller gets the command's report only by matching the held case too.

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_resp::Error;

use crate::pubsub::PubSub;
use crate::state::stats::{CallReport, Completion};

/// Stands for the number of a command's last message while that message is still held, and so has no number.
pub(crate) const PUBLISHED_LATER: u64 = u64::MAX;

/// What has to happen before the reply to a command may be sent. The default waits for nothing.
#[must_use = "the reply must not be sent before this hold is released"]
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Hold {
    /// What the replicas and the log have to acknowledge.
    pub(crate) ticket: Ticket,
    /// The number of the last message that the command has published for other nodes, [`PUBLISHED_LATER`], or 0.
    pub(crate) last_message: u64,
}

/// The result of a command that has written its reply into the caller's buffer.
#[must_use = "a held reply must be taken out of the buffer"]
#[derive(Debug)]
pub(crate) enum Executed {
    /// The reply may be sent now.
    Sendable(CallReport),
    /// The reply must not be sent before the hold is released.
    Held(CallReport, Hold),
}

/// A value that must not be shown to a client before its hold is released.
#[must_use]
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gated<T> {
    value: T,
    hold: Hold,
}

impl Hold {
    /// Returns whether there is nothing to wait for.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.ticket.is_empty() && self.last_message == 0
    }

    /// Adds what the reply to another command waits for.
    #[inline]
    pub(crate) fn merge(&mut self, other: &Self) {
        self.ticket.merge(&other.ticket);
        self.last_message = self.last_message.max(other.last_message);
    }

    /// Waits until the reply may be sent. Cancel safe.
    ///
    /// The messages must have reached all nodes, because the client may publish its next message through any of them.
    pub(crate) async fn released(&self, pubsub: &PubSub) -> Result<(), NotAcknowledged> {
        pubsub.durability.wait(&self.ticket).await?;
        if self.last_message > 0 {
            pubsub.broker.arrived(self.last_message_number(pubsub)).await;
        }
        Ok(())
    }

    /// Returns the number of the command's last message, or 0. The ticket must have passed, so that the message has a number.
    pub(crate) fn last_message_number(&self, pubsub: &PubSub) -> u64 {
        match self.last_message {
            PUBLISHED_LATER => pubsub.release_messages().max(pubsub.broker.last_invalidation()),
            number => number,
        }
    }
}

impl Executed {
    /// Joins the result with its reply, which the caller has collected in a buffer of its own.
    pub(crate) fn with_reply(self, reply: bytes::BytesMut) -> Gated<Completion> {
        match self {
            Self::Sendable(report) => Gated::new(Completion { reply, report }, Hold::default()),
            Self::Held(report, hold) => Gated::new(Completion { reply, report }, hold),
        }
    }
}

impl<T> Gated<T> {
    pub(crate) fn new(value: T, hold: Hold) -> Self {
        Self { value, hold }
    }
}

impl Gated<Completion> {
    /// Waits until the reply may be sent, and returns it. If the reply may never be sent, an error takes its place.
    pub(crate) async fn pass(self, pubsub: &PubSub, is_write: bool) -> Completion {
        match self.hold.released(pubsub).await {
            Ok(()) => self.value,
            Err(failure) => Completion::error(&failure_error(failure, is_write), self.value.report),
        }
    }
}

/// Returns the error that a client gets instead of a held reply.
pub(crate) fn failure_error(failure: NotAcknowledged, is_write: bool) -> Error {
    use NotAcknowledged::{DiskFailed, ReplicaUnresponsive, Revoked};
    let reason = match (failure, is_write) {
        (Revoked | ReplicaUnresponsive, true) => "The command may or may not have run: a replica of its slot has not acknowledged it",
        (Revoked | ReplicaUnresponsive, false) => "The read could not be confirmed by the replicas of its slot",
        (DiskFailed, true) => "The command has run, and may be lost in a restart: the disk of its node is full or has failed",
        (DiskFailed, false) => "The read depends on a write that has not reached the disk",
    }
    .to_owned();
    if is_write { Error::Indeterminate { reason } } else { Error::TryAgain { reason } }
}
