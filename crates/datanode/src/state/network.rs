//! What a node knows of its connections to the NameNode and to other DataNodes.

pub(crate) mod pending_changes;
pub(crate) mod unreachable_peers;

use std::sync::atomic::AtomicUsize;

use annulet_cluster::message::ToNameNode;
use annulet_net::secret::Secret;
use annulet_net::tls::TlsContext;
use annulet_resp::Error;
use annulet_ring::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};

use self::pending_changes::PendingConfigChanges;
use self::unreachable_peers::UnreachablePeers;
use super::near_cache::NearCache;
use super::node_lease::NodeLease;

/// Capacity of the queue of the control link. Senders wait when it is full.
pub(crate) const CONTROL_QUEUE_MESSAGES_MAX: usize = 256;

/// The credentials of a node, and the state of its connections within the cluster.
pub(crate) struct Network {
    pub(crate) secret: Secret,
    pub(crate) tls: TlsContext,
    /// Messages to the NameNode. While the control link is down they wait for the next link.
    pub(crate) control: mpsc::Sender<ToNameNode>,
    /// The state of the link to the NameNode.
    pub(crate) control_link: watch::Sender<ControlLinkState>,
    pub(crate) lease: NodeLease,
    /// Makes the control link send a heartbeat before its time.
    pub(crate) heartbeat_requested: Notify,
    /// Changes of the cluster's settings that clients of this node have asked for.
    pub(crate) config_changes: PendingConfigChanges,
    /// The number of connections that other nodes have opened to this one.
    pub(crate) peers_inbound: AtomicUsize,
    /// Other nodes that this one cannot reach.
    pub(crate) unreachable: UnreachablePeers,
    /// The members to which no client should be sent, by the NameNode's latest answer to a heartbeat. `None` before the first answer.
    pub(crate) unavailable: Mutex<Option<Vec<NodeId>>>,
    /// The database that `-OOM` errors advise to shard, by the NameNode's latest answer to a heartbeat.
    pub(crate) database_to_shard: Mutex<Option<u8>>,
    /// The replies that other nodes have leased to this one.
    pub(crate) near_cache: NearCache,
}

/// The state of the link to the NameNode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ControlLinkState {
    /// Not registered since the node started.
    New,
    /// The link is up.
    Linked,
    /// The link is broken.
    Unreachable,
    /// The NameNode refuses this running node because it knows another history of the cluster (R21). The node keeps its keys.
    Diverged,
    /// The NameNode refuses this node, which has never served a slot: it cannot start.
    Refused(String),
    /// The data directory cannot be loaded or written: the node cannot start.
    DiskFailed(String),
}

impl Network {
    pub(crate) fn new(secret: Secret, tls: TlsContext, control: mpsc::Sender<ToNameNode>) -> Self {
        Self {
            secret,
            tls,
            control,
            control_link: watch::Sender::new(ControlLinkState::New),
            lease: NodeLease::default(),
            heartbeat_requested: Notify::new(),
            config_changes: PendingConfigChanges::default(),
            peers_inbound: AtomicUsize::new(0),
            unreachable: UnreachablePeers::default(),
            unavailable: Mutex::default(),
            database_to_shard: Mutex::default(),
            near_cache: NearCache::default(),
        }
    }

    /// Returns whether the link to the NameNode is up, so that slots in doubt will be decided.
    pub(crate) fn has_namenode(&self) -> bool {
        *self.control_link.borrow() == ControlLinkState::Linked
    }

    /// Completes the error of a command that has waited in vain for another node. If the link to the NameNode is down, the error
    /// says so, because that is why no failover has ended the wait.
    #[cold]
    pub(crate) fn explain_wait(&self, mut error: Error) -> Error {
        if let Error::TryAgain { reason }
        | Error::Indeterminate { reason }
        | Error::ClusterDown { reason } = &mut error
            && !self.has_namenode()
        {
            reason
                .push_str(". No NameNode can be reached from this node, and a failover needs one");
        }
        error
    }
}
