//! Starting, draining and stopping a DataNode.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulet_cluster::message::Addresses;
use annulet_commands::Mode;
use annulet_disk::{DataDirectory, open_value_store};
use annulet_net::tcp::{self, DetachedTcpStream, ReservedPort, TcpListener, TcpStream};
use annulet_net::{LogRateLimiter, http, task};
use annulet_ring::Slot;
use tokio::sync::{mpsc, watch};

use super::ports::{BoundPorts, ClientPort};
use super::{handshake, ports};
use crate::config::{Config, ConfigError};
use crate::info::metrics;
use crate::memory::{compression, spill};
use crate::node::{Node, NodeResources};
use crate::peer::scripts;
use crate::reconfiguration::{assignment, settings};
use crate::sentinel::{self, Sentinel};
use crate::session::ClientAcceptor;
use crate::state::acl::Acl;
use crate::state::lifecycle::OpenError;
use crate::state::lifecycle::{ClientPortState, DrainState};
use crate::state::network::CONTROL_QUEUE_MESSAGES_MAX;
use crate::state::network::ControlLinkState;
use crate::state::workers::Workers;
use crate::tasks::drain::shutdown;
use crate::tasks::resolver;
use crate::tasks::{
    control, credentials, drain, group_sizes, handover, housekeeping, mode_switch, near_cache,
    node_lease, reclaimer, replication, watchdog,
};
use crate::util::job_thread::JobThread;
use crate::{peer, session};

/// After a failed accept (no file descriptors left) the listener waits before it tries again.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a node that stops may spend on reporting the latest accesses to its log, in milliseconds.
const ACCESS_REPORT_MS_MAX: u64 = 200;
static NOT_ACCEPTED: LogRateLimiter = LogRateLimiter::new();
/// How often a stopping node that cannot drain checks whether a peer is left to wait for.
const PEER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a DataNode cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A port cannot be opened; the text names it.
    #[error(transparent)]
    Listen(#[from] io::Error),
    /// The data directory or the spill directory cannot be used; the text names the file and says what to do.
    #[error("{0}")]
    Disk(String),
    /// The NameNode refuses this node.
    #[error("the NameNode at {namenode} refused this node: {reason}")]
    Refused {
        /// The NameNode's address.
        namenode: String,
        /// The NameNode's reason.
        reason: String,
    },
}

/// Why a drain has not finished.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// The NameNode refused.
    #[error("{0}")]
    Refused(String),
    /// There is no link to the NameNode, which alone can give the slots to others.
    #[error("the NameNode at {namenode} is down, and only it can place this node's slots")]
    NameNodeUnreachable {
        /// The NameNode's address.
        namenode: String,
    },
    /// The timeout was reached.
    #[error("{left} after {seconds} s")]
    Timeout {
        /// What is left on the node.
        left: String,
        /// The timeout in seconds.
        seconds: u64,
    },
}

/// The log of a stopping node cannot be synced, so the last writes may be lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the log cannot be synced: {reason}")]
pub struct CloseError {
    reason: String,
}

/// A running DataNode.
pub struct DataNode {
    node: Arc<Node>,
    opened: watch::Receiver<Option<Result<(), OpenError>>>,
    /// True when the node has stopped and nothing needs it any more.
    ended: watch::Receiver<bool>,
}

impl std::fmt::Debug for DataNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataNode({})", self.node.topology.me())
    }
}

impl DataNode {
    /// Takes the node's ports and starts to register. The peer port opens at once, so that the NameNode's probes find
    /// this incarnation and the initial exports wait instead of failing. Client ports open when the node is registered and
    /// every slot of the cluster is served; see [`Self::opened`]. With the data directory of an earlier process they open at once, and
    /// answer `-LOADING` until then. Must be called inside the control runtime.
    ///
    /// # Errors
    /// When a setting cannot be used, or a port or the data directory cannot be had.
    pub fn start(config: Config, workers: Arc<Workers>) -> Result<Self, StartError> {
        let mut resolved = config.resolve()?;
        let ports = &resolved.listen;
        if config.has_default_secret() && !tcp::is_loopback(&ports.peer)? {
            return Err(ConfigError::NoSecret { listen: ports.peer.clone() }.into());
        }
        let secret = config.cluster_secret().map_err(ConfigError::from)?;
        if let Some(drain) = &ports.drain
            && !config.drain_allow_remote
            && !tcp::is_loopback(drain)?
        {
            return Err(ConfigError::RemoteDrainPort { listen: drain.clone() }.into());
        }
        let tls = config.load_tls(&resolved.announce.peer).map_err(ConfigError::from)?;
        let acl = Acl::load(&config)?;
        let BoundPorts { clients, peer, drain, metrics, sentinel } = BoundPorts::bind(ports)?;
        let directory = config.data_dir.as_deref().map(DataDirectory::open).transpose();
        let directory = directory.map_err(|error| StartError::Disk(error.to_string()))?;
        let identity = directory.as_ref().and_then(|it| it.initial_identity().cloned());
        if let Some(identity) = &identity {
            match config.id.clone() {
                None => resolved.id = identity.node_id.clone(),
                Some(value) if resolved.id != identity.node_id && identity.cluster.is_some() => {
                    return Err(ConfigError::IdOfDataDir {
                        value,
                        stored: identity.node_id.to_string(),
                    }
                    .into());
                }
                Some(_) => {}
            }
        }
        let (control, queue) = mpsc::channel(CONTROL_QUEUE_MESSAGES_MAX);
        let spill = config
            .spill_dir
            .as_deref()
            .map(|path| open_value_store(path, config.spill_max))
            .transpose();
        let spill = spill.map_err(|error| StartError::Disk(error.to_string()))?;
        let resources =
            NodeResources { secret, tls, acl, data_directory: directory, spill_store: spill };
        let node = Arc::new(Node::new(config, resolved, resources, workers, control));
        if let Some(cluster) = identity.and_then(|identity| identity.cluster) {
            node.lifecycle.is_loading.store(true, Ordering::Relaxed);
            credentials::recall_users(&node);
            assignment::join(&node, cluster.id, cluster.hash_seed);
        }
        node.scripts.info.get_or_init(|| metrics::script_info(&node));
        handshake::listen(&node, peer);
        let control_link = node.network.control_link.subscribe();
        let (opened, opened_seen) = watch::channel(None);
        if let Some(port) = metrics {
            let pages = metrics::pages(&node, opened_seen.clone());
            http::serve(port, &node.network.tls, node.lifecycle.stop.subscribe(), pages)
                .map_err(ports::naming("metrics_listen"))?;
        }
        let slot_work = JobThread::start()?;
        tokio::spawn(control::run(Arc::clone(&node), queue, slot_work));
        let keeper = Arc::clone(&node);
        task::thread("annulet-keeper", async move || {
            tokio::join!(biased; housekeeping::run(Arc::clone(&keeper)), mode_switch::run(Arc::clone(&keeper)), group_sizes::run(&keeper));
        })?;
        let reclaiming = Arc::clone(&node);
        task::thread("annulet-reclaim", async move || reclaimer::run(reclaiming).await)?;
        let compressing = Arc::clone(&node);
        task::background_thread("annulet-compress", async move || {
            compression::run(&compressing.memory, &compressing.lifecycle).await
        })?;
        if node.memory.spill.is_some() {
            let spilling = Arc::clone(&node);
            task::thread("annulet-spiller", async move || {
                spill::spiller::run(&spilling.memory, &spilling.lifecycle).await
            })?;
        }
        tokio::spawn(credentials::remember_users(Arc::clone(&node)));
        tokio::spawn(node_lease::run(Arc::clone(&node)));
        tokio::spawn(watchdog::run(Arc::clone(&node)));
        tokio::spawn(sentinel::switch_clients(Arc::clone(&node)));
        tokio::spawn(peer::retry_unreachable(Arc::clone(&node)));
        tokio::spawn(open(Arc::clone(&node), clients, drain, sentinel, control_link, opened));
        let (ended, ended_seen) = watch::channel(false);
        tokio::spawn(shutdown::run(Arc::clone(&node), ended));
        Ok(Self { node, opened: opened_seen, ended: ended_seen })
    }

    /// Returns a handle to read this node's state for as long as the node lives.
    #[cfg(annulet_sim)]
    pub fn inspector(&self) -> crate::sim_hooks::NodeInspector {
        crate::sim_hooks::NodeInspector(Arc::downgrade(&self.node))
    }

    /// Waits until the client ports are open.
    ///
    /// # Errors
    /// When the NameNode refuses the node, its data directory is damaged, or a port cannot be opened.
    pub async fn opened(&self) -> Result<(), StartError> {
        let mut opened = self.opened.clone();
        let outcome = opened.wait_for(Option::is_some).await.map(|outcome| outcome.clone());
        match outcome {
            Ok(Some(Ok(()))) => Ok(()),
            Ok(Some(Err(OpenError::Refused(reason)))) => {
                let reason = match &self.node.settings.initial.data_dir {
                    Some(path) => format!("{reason} (its data directory is {})", path.display()),
                    None => reason,
                };
                Err(StartError::Refused {
                    namenode: self.node.settings.initial.namenode.clone(),
                    reason,
                })
            }
            Ok(Some(Err(OpenError::Disk(reason)))) => Err(StartError::Disk(reason)),
            Ok(Some(Err(OpenError::Listen(error)))) => {
                Err(StartError::Listen(io::Error::other(error)))
            }
            Ok(None) | Err(_) => Err(StartError::Listen(io::Error::other(
                "the node stopped before its ports were open",
            ))),
        }
    }

    /// Moves all slots to other nodes before the process ends. Waits until none is left, for `timeout` at most.
    ///
    /// # Errors
    /// When the timeout is reached, or when the NameNode refuses or is down and no peer stays up to take the keys. The
    /// node continues to serve.
    pub async fn drain(&self, timeout: Duration) -> Result<(), DrainError> {
        self.node.lifecycle.is_stopping.store(true, Ordering::Relaxed);
        let mut state = self.node.lifecycle.drain.subscribe();
        let ended = async {
            drain::request(&self.node, false).await;
            tokio::select! {
                biased;
                _ = state.wait_for(|state| matches!(state, DrainState::Drained { .. })) => Ok(()),
                error = self.retry_while_a_peer_stays() => Err(error),
            }
        };
        tokio::time::timeout(timeout, ended).await.unwrap_or_else(|_| {
            if self.node.topology.slots_owned() == 0 {
                // Only clients and replicas are left, so no key is lost.
                let replicas = self.node.topology.slots_replicated();
                if replicas > 0 {
                    tracing::warn!(replicas, "stopping before these replicas were rebuilt on other nodes; \"annulet status\" shows what delays that");
                }
                return Ok(());
            }
            let left = drain::status(&self.node);
            let seconds = timeout.as_secs();
            Err(self.drain_obstacle().unwrap_or(DrainError::Timeout { left, seconds }))
        })
    }

    /// Repeats a drain that is refused. Returns when it cannot go on and two checks in a row have found no peer that
    /// stays up: then the whole cluster is stopping.
    async fn retry_while_a_peer_stays(&self) -> DrainError {
        let mut was_alone = false;
        let mut is_logged = false;
        loop {
            tokio::time::sleep(PEER_CHECK_INTERVAL).await;
            match self.drain_obstacle() {
                Some(error) if !peer::has_staying_peer(&self.node).await => {
                    if std::mem::replace(&mut was_alone, true) {
                        return error;
                    }
                }
                Some(error) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::warn!("the drain waits, since other nodes stay up: {error}");
                    }
                    was_alone = false;
                    drain::request(&self.node, false).await;
                }
                None => was_alone = false,
            }
        }
    }

    /// Returns why the drain cannot go on now.
    fn drain_obstacle(&self) -> Option<DrainError> {
        if let DrainState::Refused(reason) = &*self.node.lifecycle.drain.borrow() {
            return Some(DrainError::Refused(reason.clone()));
        }
        let namenode = self.node.settings.initial.namenode.clone();
        (!self.node.network.has_namenode()).then_some(DrainError::NameNodeUnreachable { namenode })
    }

    /// Waits until the node has left the cluster and nothing needs it any more. Returns one line that says so.
    pub async fn finished(&self) -> String {
        // An error means that the runtime has ended.
        let _ = self.ended.clone().wait_for(|ended| *ended).await;
        drain::final_message(&self.node)
    }

    /// Closes the connections of clients after the replies that are under way.
    pub async fn close_clients(&self) {
        shutdown::close_clients(&self.node).await;
    }

    /// Returns whether the node has a data directory.
    pub fn is_persistent(&self) -> bool {
        self.node.durability.persistence.is_some()
    }

    /// Hands the slots of a node with a data directory to their replicas, and closes its clients. [`Self::close`] must follow. When the node
    /// starts again, it gets its slots back, and receives only the changes that it has missed.
    pub async fn hand_over(&self) {
        handover::run(&self.node).await;
    }

    /// Prepares a node with a data directory for the end of its process, without a drain: closes the clients, syncs the log, lets the
    /// replicas catch up, and gives other nodes their last answers.
    ///
    /// # Errors
    /// When the log cannot be synced, with the reason.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.close_clients().await;
        let has_started = matches!(
            *self.node.network.control_link.borrow(),
            ControlLinkState::Linked | ControlLinkState::Unreachable | ControlLinkState::Diverged
        );
        let Some(log) =
            self.node.durability.log().filter(|_| has_started && !self.node.lifecycle.is_stopped())
        else {
            return Ok(());
        };
        // The next process evicts by what the log says about the keys. The report locks slots, so it has a thread of its own.
        let node = Arc::clone(&self.node);
        let _ =
            task::blocking(move || node.memory.report_accesses(Slot::all(), ACCESS_REPORT_MS_MAX))
                .await;
        let synced = log.close().await;
        // With the end of the log, the NameNode can tell this directory from an earlier copy.
        self.node.network.heartbeat_requested.notify_one();
        // The replicas take over, and in async mode they may lack acknowledged writes. No write begins any more.
        let replication = &self.node.durability.replication;
        let ticket = replication.ticket_for_writes();
        let caught_up = self.node.durability.wait(&ticket);
        let timeout = Duration::from_millis(self.node.settings.initial.replica_timeout_ms);
        if tokio::time::timeout(timeout, caught_up).await != Ok(Ok(()))
            && !replication.is_synchronous()
        {
            tracing::warn!("a replica lacks the last writes; they are lost if it takes over");
        }
        shutdown::close_links(&self.node).await;
        synced.map_err(|_| CloseError { reason: log.error().unwrap_or_default() })
    }

    /// Waits until a client sends SHUTDOWN.
    pub async fn shutdown_requested(&self) {
        self.node.lifecycle.shutdown_requested.notified().await;
    }

    /// Stops the node at once; keys that are not on its disk are lost.
    pub fn stop(&self) {
        self.node.lifecycle.halt(&self.node.clients);
    }

    /// Returns the announced addresses of the node's ports.
    pub fn addresses(&self) -> &Addresses {
        &self.node.settings.resolved.announce
    }
}

/// Serves the drain port when the node is registered, and opens the client ports and the Sentinel port when every slot is served.
async fn open(
    node: Arc<Node>,
    mut clients: Vec<ClientPort>,
    drain: Option<TcpListener>,
    sentinel: Option<ReservedPort>,
    mut control_link: watch::Receiver<ControlLinkState>,
    opened: watch::Sender<Option<Result<(), OpenError>>>,
) {
    let opens_early = |port: &mut ClientPort| {
        port.mode == Mode::Cluster || !node.settings.initial.opens_when_loaded
    };
    if node.lifecycle.is_loading()
        && let Err(error) = accept_clients(&node, clients.extract_if(.., opens_early).collect())
    {
        opened.send_replace(Some(Err(OpenError::Listen(Arc::new(error)))));
        return;
    }
    let registered = control_link
        .wait_for(|control_link| *control_link != ControlLinkState::New)
        .await
        .map(|control_link| control_link.clone());
    let failure = match registered {
        Ok(ControlLinkState::Refused(reason)) => Some(OpenError::Refused(reason)),
        Ok(ControlLinkState::DiskFailed(reason)) => Some(OpenError::Disk(reason)),
        Ok(_) | Err(_) => None,
    };
    if let Some(failure) = failure {
        opened.send_replace(Some(Err(failure)));
        return;
    }
    tokio::spawn(replication::leases::renew_all(Arc::clone(&node)));
    let replicating = Arc::clone(&node);
    node.workers.spawn(move |_| replication::run(replicating)).await;
    let caching = Arc::clone(&node);
    node.workers.spawn(move |worker| near_cache::run(caching, worker)).await;
    let resolving = Arc::clone(&node);
    node.workers.spawn(move |worker| resolver::run(resolving, worker)).await;
    let publishing = Arc::clone(&node);
    node.workers.spawn(move |worker| peer::pubsub_sender::run(publishing, worker)).await;
    let early = async {
        if let Some(drain) = drain {
            tokio::spawn(drain::listen(Arc::clone(&node), drain));
        }
        let mut changes = node.slots.changes();
        while !node.topology.view().is_assigned() {
            if changes.changed().await.is_err() {
                break;
            }
        }
        {
            let settings = node.settings.current.lock();
            node.memory.set_limit(&settings);
            node.memory.adapt_to_limit();
        }
        node.memory.warn_of_little_room();
        settings::warn_of_overrides(&node);
        credentials::start(&node).await;
        let syncing = Arc::clone(&node);
        node.workers.spawn(move |worker| scripts::sync(syncing, worker)).await;
        node.pubsub.broker.snapshots_received().await;
        node.lifecycle.is_loading.store(false, Ordering::Relaxed);
        accept_clients(&node, clients)?;
        node.network.heartbeat_requested.notify_one();
        if let Some(port) = sentinel {
            let listener = port.listen().map_err(ports::naming("sentinel_listen"))?;
            tokio::spawn(accept_sentinel_clients(Arc::clone(&node), listener));
        }
        Ok(())
    };
    let outcome = early.await.map_err(|error| OpenError::Listen(Arc::new(error)));
    if outcome.is_ok() {
        tracing::info!(address = %node.settings.resolved.announce.client, "open for clients");
    }
    opened.send_replace(Some(outcome));
}

fn accept_clients(node: &Arc<Node>, ports: Vec<ClientPort>) -> io::Result<()> {
    for port in ports {
        let mode = port.mode;
        accept(node, port.listen()?, mode);
    }
    node.lifecycle.has_opened_ports.store(true, Ordering::Relaxed);
    node.slots.changed();
    Ok(())
}

/// Accepts connections while the node serves clients, and gives each to the worker that has the fewest.
pub(crate) fn accept(node: &Arc<Node>, mut listener: TcpListener, mode: Mode) {
    let acceptor = Arc::new(ClientAcceptor::new(node, mode));
    let node = Arc::clone(node);
    let mut state = node.lifecycle.client_ports.subscribe();
    let mut stop = node.lifecycle.stop.subscribe();
    let address = listener.local_addr().map(|it| it.to_string()).unwrap_or_default();
    let accept = async move {
        loop {
            let next = tokio::select! {
                biased;
                _ = state.wait_for(|state| *state != ClientPortState::Open) => None,
                Some(stream) = next_connection(&node, &listener) => Some(stream),
            };
            let Some(stream) = next else {
                // A load balancer tries another node when a connection is refused.
                drop(listener);
                listener = reopen(&mut state, &address).await;
                continue;
            };
            let Ok(stream) = DetachedTcpStream::new(stream) else { continue };
            let acceptor = Arc::clone(&acceptor);
            let serve = move |worker| async move {
                // Fails only if the connection has broken on its way to the worker.
                if let Ok(stream) = stream.attach() {
                    session::serve(&acceptor, worker, stream).await;
                }
            };
            node.workers.spawn(serve).await;
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = accept => {}
        }
    });
}

/// Accepts connections at the Sentinel port until the node stops. The port stays open during a drain, and names other nodes then.
async fn accept_sentinel_clients(node: Arc<Node>, listener: TcpListener) {
    let sentinel = Sentinel::start(&node).await;
    while let Some(stream) = next_connection(&node, &listener).await {
        let Ok(stream) = DetachedTcpStream::new(stream) else { continue };
        let sentinel = Arc::clone(&sentinel);
        node.workers.spawn(move |_| sentinel::serve(sentinel, stream)).await;
    }
}

/// Waits until a drain is cancelled, and listens on a client port again.
async fn reopen(state: &mut watch::Receiver<ClientPortState>, address: &str) -> TcpListener {
    loop {
        let _ = state.wait_for(|state| *state == ClientPortState::Open).await;
        match tcp::listen(address) {
            Ok(listener) => return listener,
            Err(error) => NOT_ACCEPTED
                .log(|others| tracing::warn!(%error, others, "a client port cannot be reopened")),
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// Accepts one connection; `None` when the node has stopped.
pub(crate) async fn next_connection(node: &Node, listener: &TcpListener) -> Option<TcpStream> {
    loop {
        match node.lifecycle.until_stopped(listener.accept()).await? {
            // The connection is already broken: accept the next one.
            Ok((stream, _)) if tcp::tune(&stream).is_err() => {}
            Ok((stream, _)) => return Some(stream),
            Err(error) => {
                NOT_ACCEPTED.log(
                    |others| tracing::warn!(%error, others, "a connection could not be accepted"),
                );
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
