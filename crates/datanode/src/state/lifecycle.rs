//! The states of a node between its start and its stop: loading, suspension, drain and client ports.

pub(crate) mod health;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use annulet_cluster::message::ToNameNode::{self, Leave};
use annulet_net::{clock, random};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use self::health::Health;
use super::clients::Clients;

/// Why a node that has started will never open its client ports.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum OpenError {
    /// The NameNode has refused the node, and has sent this reason.
    #[error("{0}")]
    Refused(String),
    /// The data directory cannot be used. The text names the file and says what to do.
    #[error("{0}")]
    Disk(String),
    /// A client port cannot be opened.
    #[error(transparent)]
    Listen(std::sync::Arc<std::io::Error>),
}

/// Where a node is between its start and its stop.
#[derive(Default)]
pub(crate) struct Lifecycle {
    /// The `run_id` of INFO: 40 random hexadecimal digits.
    pub(crate) run_id: String,
    pub(crate) started_at_millis: u64,
    /// Whether the node has a data directory of an earlier process, and does not serve clients yet.
    pub(crate) is_loading: AtomicBool,
    /// Whether the client ports have begun to listen. Setting it is a [change](super::slots::LocalSlots::changes).
    pub(crate) has_opened_ports: AtomicBool,
    /// Whether the node still serves clients.
    pub(crate) client_ports: watch::Sender<ClientPortState>,
    pub(crate) suspension: Suspension,
    pub(crate) health: Health,
    /// Notified when this node loses slots without its consent. Other nodes then retry what they have forwarded to it.
    pub(crate) deposed: watch::Sender<()>,
    /// The state of a drain.
    pub(crate) drain: watch::Sender<DrainState>,
    /// The number of drain connections that wait for their last line.
    pub(crate) drain_sessions: AtomicUsize,
    /// Notified when a client has sent SHUTDOWN.
    pub(crate) shutdown_requested: Notify,
    /// Whether the process ends after its drain, even if the drain fails.
    pub(crate) is_stopping: AtomicBool,
    /// Whether the node hands its slots to their replicas, because its process ends and its data directory stays.
    pub(crate) is_restarting: AtomicBool,
    /// The latest topology version for which this node has switched all Sentinel clients that have to leave it.
    pub(crate) sentinel_switched_version: AtomicU64,
    /// Set once, when the log is closed and the process is about to end. The peer port then accepts no connection. A link that another
    /// node has opened holds a receiver from before its handshake until its end or that node's failure.
    /// So no request is under way once all receivers are gone.
    pub(crate) is_closing_links: watch::Sender<bool>,
    /// Set once, when the node stops. All tasks then end.
    pub(crate) stop: watch::Sender<bool>,
}

impl Lifecycle {
    /// Creates the state of a node that starts now.
    pub(crate) fn start() -> Self {
        Self {
            run_id: format!("{:032x}{:08x}", random::u128(), random::u64() as u32),
            started_at_millis: clock::unix_millis(),
            ..Self::default()
        }
    }

    /// Returns whether clients get `-LOADING`.
    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        self.is_loading.load(Relaxed)
    }

    /// Returns whether the node has been told to stop.
    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    /// Waits until the node stops.
    pub(crate) async fn stopped(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
    }

    /// Runs `work`, and drops it when the node stops. Returns `None` in that case.
    pub(crate) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.stopped() => None,
            output = work => Some(output),
        }
    }

    /// Stops the node. Its clients still get the replies that are under way.
    pub(crate) fn halt(&self, clients: &Clients) {
        self.stop.send_replace(true);
        clients.close_all();
    }
}

/// Why a node has stopped serving clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SuspensionCause {
    /// The NameNode has refused the node's registration, with this reason.
    Refused(String),
    /// The topology says that the node is out of service.
    OutOfService,
}

/// Whether the node refuses its clients, and why.
#[derive(Debug, Default)]
pub(crate) struct Suspension {
    /// Whether there is a cause, or the node is cut off. Each command reads it. Written while `cause` is locked.
    is_active: AtomicBool,
    /// What the NameNode has told the node.
    cause: Mutex<Option<SuspensionCause>>,
    /// Whether the node has been without a lease for longer than a command waits. Written while `cause` is locked.
    is_cut_off: AtomicBool,
}

impl Suspension {
    /// Suspends the node, or with `None` lets it serve again.
    pub(crate) fn set(&self, cause: Option<SuspensionCause>) {
        let mut current = self.cause.lock();
        self.is_active.store(cause.is_some() || self.is_cut_off.load(Relaxed), Relaxed);
        *current = cause;
    }

    /// Suspends the node because it has no lease, or ends that. Returns whether this is a change.
    pub(crate) fn set_cut_off(&self, is_cut_off: bool) -> bool {
        let cause = self.cause.lock();
        self.is_active.store(cause.is_some() || is_cut_off, Relaxed);
        self.is_cut_off.swap(is_cut_off, Relaxed) != is_cut_off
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
        let state = match self.cause.lock().clone() {
            Some(SuspensionCause::Refused(reason)) => return Some(reason),
            Some(SuspensionCause::OutOfService) => "is cut off from the other nodes or stuck",
            None if self.is_cut_off.load(Relaxed) => {
                "reaches neither the NameNode nor a majority of the nodes"
            }
            None => return None,
        };
        Some(format!("This node {state}; use another one, and see \"annulet status\""))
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
