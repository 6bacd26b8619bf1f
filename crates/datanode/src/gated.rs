//! The types that keep a reply from being sent too early.
//!
//! A command's reply may have to wait for two things: for the [reply gate](crate::durability), and for the command's messages to reach
//! the other nodes. A [`Hold`] names both.
//!
//! The layer `exec` never returns a reply without its hold. It returns a [`Gated`] value, which can be opened only by waiting. On the
//! fast path it returns an [`Executed`], and the caller gets the command's report only by matching on a [`ReplyState`].

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_resp::Error;
use annulet_store::ColdBox;

use crate::pubsub::PubSub;
use crate::state::network::Network;
use crate::state::stats::{CallReport, Completion};

/// A placeholder for the sequence number of a command's last Pub/Sub message. A message gets its number only when it is sent, and it
/// may first have to wait until the replicas and the log have the command's writes.
pub(crate) const PUBLISHED_LATER: u64 = u64::MAX;

/// The conditions for sending a command's reply: the replicas and the log must have the writes that the reply depends on, and the
/// command's Pub/Sub messages must have reached all nodes. The default value has no conditions.
#[must_use = "the reply must not be sent before this hold is released"]
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Hold {
    /// The records that the replicas and the log must acknowledge before the reply is sent.
    pub(crate) ticket: Ticket,
    /// The sequence number of the last Pub/Sub message that must reach the other nodes before the reply is sent. It is 0 if there is
    /// no such message, and [`PUBLISHED_LATER`] if the message has no number yet.
    pub(crate) last_message: u64,
}

/// The result of a command that has written its reply into the caller's buffer.
#[must_use = "a held reply must be taken out of the buffer"]
#[derive(Debug)]
pub(crate) struct Executed {
    report: CallReport,
    /// Most commands have no hold. The box keeps this type small, so that it costs them only one comparison.
    hold: ColdBox<Hold>,
}

/// Whether the reply of an [`Executed`] command may be sent. Both cases carry the command's report, so that a caller who needs the
/// report has to handle the held case too.
#[must_use = "a held reply must be taken out of the buffer"]
pub(crate) enum ReplyState<'a> {
    /// The reply may be sent now.
    Ready(&'a CallReport),
    /// The caller must keep the reply from being sent until the hold is released.
    Held(&'a CallReport, &'a Hold),
}

/// A value, such as a reply, that a client must not see yet. It is paired with the conditions for showing it, for example that the
/// replicas have acknowledged a write.
#[must_use]
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gated<T> {
    value: T,
    hold: Hold,
}

impl Hold {
    /// Returns whether there are no conditions, so that the reply may be sent at once.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.ticket.is_empty() && self.last_message == 0
    }

    /// Adds the conditions of another command's reply, so that a single wait covers both replies.
    #[inline]
    pub(crate) fn merge(&mut self, other: &Self) {
        self.ticket.merge(&other.ticket);
        self.last_message = self.last_message.max(other.last_message);
    }

    /// Waits until the reply may be sent. Returns an error if the replicas or the log fail to acknowledge its writes. Cancel safe.
    ///
    /// This also waits until the command's Pub/Sub messages have reached all nodes. Otherwise the client's next message, published
    /// through another node, could overtake them.
    pub(crate) async fn released(&self, pubsub: &PubSub) -> Result<(), NotAcknowledged> {
        pubsub.durability.wait(&self.ticket).await?;
        if self.last_message > 0 {
            pubsub.broker.arrived(self.last_message_number(pubsub)).await;
        }
        Ok(())
    }

    /// Returns the sequence number of the command's last Pub/Sub message, or 0 if there is none. Call this only after the replicas and
    /// the log have acknowledged the command's writes, because the message may have no number before then.
    pub(crate) fn last_message_number(&self, pubsub: &PubSub) -> u64 {
        match self.last_message {
            PUBLISHED_LATER => pubsub.release_messages().max(pubsub.broker.last_invalidation()),
            number => number,
        }
    }
}

impl Executed {
    #[inline(always)]
    pub(crate) fn new(report: CallReport, hold: ColdBox<Hold>) -> Self {
        Self { report, hold }
    }

    /// Returns whether the command's reply may be sent now, together with the command's report.
    #[inline(always)]
    pub(crate) fn reply_state(&self) -> ReplyState<'_> {
        match self.hold.as_deref() {
            None => ReplyState::Ready(&self.report),
            Some(hold) => ReplyState::Held(&self.report, hold),
        }
    }

    /// Returns the command's report. The caller has taken the hold from [`reply_state`](Self::reply_state).
    pub(crate) fn into_report(self) -> CallReport {
        self.report
    }

    /// Combines this result with the bytes of the command's reply. The returned value gives out the reply only when it may be sent.
    pub(crate) fn with_reply(self, reply: bytes::BytesMut) -> Gated<Completion> {
        let Self { report, mut hold } = self;
        Gated::new(Completion { reply, report }, hold.take().map(|it| *it).unwrap_or_default())
    }
}

impl<T> Gated<T> {
    /// Pairs a value with the hold of the commands that have produced it.
    pub(crate) fn new(value: T, hold: Hold) -> Self {
        Self { value, hold }
    }

    /// Wraps a value that has already waited for its hold, such as the reply of an offloaded command. It opens at once.
    pub(crate) fn already_released(value: T) -> Self {
        Self::new(value, Hold::default())
    }

    /// Waits until a client may see the value, and returns it. Returns the error for the client instead if the replicas or the log
    /// fail to acknowledge the writes that the value depends on.
    pub(crate) async fn open(
        self,
        pubsub: &PubSub,
        network: &Network,
        is_write: bool,
    ) -> Result<T, Error> {
        self.hold
            .released(pubsub)
            .await
            .map_err(|failure| failure_error(network, failure, is_write))?;
        Ok(self.value)
    }
}

impl Gated<Completion> {
    /// Waits until the reply may be sent, and returns it. Returns an error reply instead if the replicas or the log fail to
    /// acknowledge the writes that the reply depends on.
    pub(crate) async fn pass(
        self,
        pubsub: &PubSub,
        network: &Network,
        is_write: bool,
    ) -> Completion {
        match self.hold.released(pubsub).await {
            Ok(()) => self.value,
            Err(failure) => {
                Completion::error(&failure_error(network, failure, is_write), self.value.report)
            }
        }
    }
}

/// Returns the error that replaces a reply if a replica or the disk has failed to acknowledge the data behind that reply. The error is
/// `-INDETERMINATE` for a write, and `-TRYAGAIN` for a read.
pub(crate) fn failure_error(network: &Network, failure: NotAcknowledged, is_write: bool) -> Error {
    use NotAcknowledged::{DiskFailed, ReplicaUnresponsive, Revoked, Unprotected};
    let reason = match (failure, is_write) {
        (Revoked, true) => "The command may or may not have run: its slot has lost its owner or a replica",
        (Revoked, false) => "The read could not be confirmed, because its slot has lost its owner or a replica",
        (Unprotected, true) => "The command has run, and may be lost: its node is cut off from the cluster",
        (Unprotected, false) => "The read depends on a write of a node that is cut off from the cluster",
        (ReplicaUnresponsive, true) => "The command may or may not have run: a replica of its slot has not acknowledged it",
        (ReplicaUnresponsive, false) => "The read could not be confirmed by the replicas of its slot",
        (DiskFailed, true) => "The command has run, and may be lost in a restart: the disk of its node is full or has failed",
        (DiskFailed, false) => "The read depends on a write that has not reached the disk",
    }
    .to_owned();
    let error = if is_write { Error::Indeterminate { reason } } else { Error::TryAgain { reason } };
    if failure == DiskFailed { error } else { network.explain_wait(error) }
}
