//! The states of a node between its start and its stop: link to the NameNode, drain, client ports.

pub(crate) mod health;

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::message::ToNameNode::{self, Leave};
use parking_lot::Mutex;

/// The state of the link to the NameNode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ControlLinkState {
    /// Not registered since the node started.
    New,
    /// The link is up.
    Linked,
    /// The link is broken.
    Unreachable,
    /// The NameNode refuses this node, which has never served a slot: it cannot start.
    Refused(String),
    /// The data directory cannot be loaded or written: the node cannot start.
    DiskFailed(String),
}

/// Why a node has stopped serving clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SuspensionCause {
    /// The NameNode has refused the node's registration, with this reason.
    Refused(String),
    /// The topology says that the node is out of service.
    OutOfService,
}

/// Whether the NameNode has told the node to stop serving clients, and why.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// Whether there is a cause. Each command reads it.
    is_active: AtomicBool,
    cause: Mutex<Option<SuspensionCause>>,
}

impl Suspension {
    /// Suspends the node, or with `None` lets it serve again.
    pub(crate) fn set(&self, cause: Option<SuspensionCause>) {
        let mut current = self.cause.lock();
        self.is_active.store(cause.is_some(), Relaxed);
        *current = cause;
    }

    /// Returns whether the node is suspended.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Returns whether the node is suspended because the NameNode has refused it.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(*self.cause.lock(), Some(SuspensionCause::Refused(_)))
    }

    /// Returns why the node is suspended, if it is.
    pub(crate) fn reason(&self) -> Option<String> {
        self.cause.lock().clone().map(|cause| match cause {
            SuspensionCause::Refused(reason) => reason,
            SuspensionCause::OutOfService => {
                "This node is cut off from the other nodes or stuck; use another one, and see \"annulet status\"".to_owned()
            }
        })
    }
}

/// The state of a drain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum DrainState {
    /// No drain is under way.
    #[default]
    Staying,
    /// The NameNode has been asked.
    Requested { stay: bool },
    /// The slots migrate. About `evicts_bytes` bytes of keys will be evicted, for which the other nodes have no
    /// room.
    Leaving { stay: bool, evicts_bytes: u64 },
    /// The NameNode refused, with its reason.
    Refused(String),
    /// The node holds no slot any more.
    Drained { stay: bool },
}

impl DrainState {
    /// Whether the node stays up without slots afterwards.
    pub(crate) fn stays(&self) -> bool {
        match *self {
            Self::Requested { stay } | Self::Leaving { stay, .. } | Self::Drained { stay } => stay,
            Self::Staying | Self::Refused(_) => false,
        }
    }

    /// Whether the drain has ended.
    pub(crate) fn is_over(&self) -> bool {
        match self {
            Self::Refused(_) | Self::Drained { .. } => true,
            Self::Staying | Self::Requested { .. } | Self::Leaving { .. } => false,
        }
    }

    /// Notes that the NameNode has agreed. False: the state is unchanged.
    pub(crate) fn leaving(&mut self, stay: bool, evicts_bytes: u64) -> bool {
        let is_known = match *self {
            Self::Leaving { stay: known, .. } => known == stay,
            Self::Drained { stay: known } => !known,
            Self::Staying | Self::Requested { .. } | Self::Refused(_) => false,
        };
        if !is_known {
            *self = Self::Leaving { stay, evicts_bytes };
        }
        !is_known
    }

    /// The request that has to be repeated on a new link, because the NameNode may not have received it on the old one.
    pub(crate) fn pending_request(&self) -> Option<ToNameNode> {
        match *self {
            Self::Requested { stay } | Self::Leaving { stay, .. } => Some(Leave { stay }),
            Self::Staying | Self::Refused(_) | Self::Drained { .. } => None,
        }
    }
}

/// Whether a node serves clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ClientPortState {
    /// Clients are accepted, or will be once the ports are open.
    #[default]
    Open,
    /// The client ports are closed. Commands under way are answered, and no further one runs.
    Closing,
    /// No reply is owed any more.
    Closed,
}
