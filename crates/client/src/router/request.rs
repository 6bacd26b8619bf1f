//! A request in progress, and the replies by which a server refuses to run it.

use annulet_ring::Slot;
use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use super::Port;
use crate::command::Access;
use crate::reply_channel::{Outcome, ReplySender};
use crate::{Error, ServerError};

/// Limits the pause of a slot queue to 2 to the power of this, in ticks.
const PAUSE_DOUBLINGS_MAX: u32 = 6;

/// The node that has to run a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    /// The owner of this slot.
    Slot(Slot),
    /// Any node, on this port.
    Any(Port),
}

impl Target {
    pub(crate) fn slot(self) -> Option<Slot> {
        match self {
            Self::Slot(slot) => Some(slot),
            Self::Any(_) => None,
        }
    }
}

/// A request between its caller and its reply.
#[derive(Debug)]
pub(crate) struct Request {
    /// The request's number in the order of issue, assigned by the router.
    pub(crate) sequence: u64,
    pub(crate) target: Target,
    pub(crate) access: Access,
    /// The encoded request.
    pub(crate) wire: Bytes,
    pub(crate) reply_sender: ReplySender,
    /// Why the request was last returned without having run.
    pub(crate) retry_reason: Option<Error>,
    retries: u32,
    /// The request's part of the queue limit, released when it is dropped.
    _room: Option<OwnedSemaphorePermit>,
}

impl Request {
    pub(crate) fn new(
        target: Target,
        access: Access,
        wire: Bytes,
        reply_sender: ReplySender,
        room: Option<OwnedSemaphorePermit>,
    ) -> Self {
        let sequence = 0;
        let retry_reason = None;
        let retries = 0;
        Self { sequence, target, access, wire, reply_sender, retry_reason, retries, _room: room }
    }

    pub(crate) fn slot(&self) -> Option<Slot> {
        self.target.slot()
    }

    /// Notes that the request was returned without having run.
    pub(crate) fn record_retry(&mut self, why: Error) {
        self.reply_sender.mark_unsent();
        self.retry_reason = Some(why);
        self.retries += 1;
    }

    /// Whether the request was last returned because of a MOVED.
    pub(crate) fn was_moved(&self) -> bool {
        matches!(&self.retry_reason, Some(Error::Server(error)) if error.code == "MOVED")
    }

    /// Returns the pause before the request is sent again: none after the first MOVED, which names the owner.
    pub(crate) fn pause_ticks(&self) -> u32 {
        // Connections have a back-off of their own.
        if !matches!(self.retry_reason, Some(Error::Server(_))) {
            return 0;
        }
        match self.retries - u32::from(self.was_moved()) {
            0 => 0,
            again => 1 << (again - 1).min(PAUSE_DOUBLINGS_MAX),
        }
    }

    /// Ends the request with the reason for which it was returned.
    pub(crate) fn cancel(self) -> (ReplySender, Outcome) {
        (self.reply_sender, Err(self.retry_reason.unwrap_or(Error::Closed)))
    }
}

/// An error reply which means that the command did not run and can run later or elsewhere.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RetryableError {
    /// The node at this address owns the command's slot. Without a host, the host is that of the node that has replied.
    Moved(String),
    /// No node can run the command at the moment.
    Wait,
}

/// Parses an error reply as a refusal; `None` when it is the result of the command.
pub(crate) fn refusal(error: &ServerError) -> Option<RetryableError> {
    match error.code.as_str() {
        "MOVED" => {
            let (slot, address) = error.message.split_once(' ')?;
            slot.parse().ok().and_then(Slot::new)?;
            let (_, port) = address.rsplit_once(':')?;
            port.parse::<u16>().ok()?;
            Some(RetryableError::Moved(address.to_owned()))
        }
        "TRYAGAIN" | "CLUSTERDOWN" | "LOADING" => Some(RetryableError::Wait),
        _ => None,
    }
}
