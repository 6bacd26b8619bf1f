//! A running NameNode: its port, its sessions, and the thread behind them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use annulet_cluster::coordinator::{Coordinator, Decision, DurableState, Event, LinkId};
use annulet_net::secret::Secret;
use annulet_net::tcp::{TcpListener, TcpStream};
use annulet_net::{ConnectionLimiter, clock, http, process, random, task, tcp};
use annulet_resp::{Error, Reply, Version};
use annulet_ring::Generation;
use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};

use crate::event_loop::{EffectDispatcher, EventLoop, INBOX_INPUTS_MAX, LoopInput};
use crate::publisher::TopologyPublisher;
use crate::{Config, MetaStore, StoreError, info, session};

/// How often the machine gets a tick.
const TICK: Duration = Duration::from_millis(50);
/// The largest number of unauthenticated connections.
const UNAUTHENTICATED_MAX: usize = 512;
/// Pause after an accept that failed, mostly because there are no file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why a NameNode cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address cannot be used.
    #[error(transparent)]
    Listen(#[from] io::Error),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
}

/// State that all sessions share.
#[derive(Debug)]
pub(crate) struct ServerState {
    pub(crate) inbox: mpsc::Sender<LoopInput>,
    pub(crate) publisher: Arc<TopologyPublisher>,
    pub(crate) local_address: SocketAddr,
    /// The cluster secret, if there is one.
    pub(crate) secret: Option<Secret>,
    /// How long a connection may stay open without authentication.
    pub(crate) auth_timeout: Duration,
    pub(crate) started_ms: u64,
    links: AtomicU64,
    sessions: AtomicU64,
    /// Connections that have not authenticated or, without a secret, have not sent a request.
    unauthenticated: ConnectionLimiter,
    /// The number of all other connections.
    pub(crate) authenticated: AtomicUsize,
    /// The limit for `authenticated`, which only DataNodes may exceed.
    pub(crate) authenticated_max: usize,
}

impl ServerState {
    pub(crate) fn next_link(&self) -> LinkId {
        LinkId(self.links.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn next_session(&self) -> u64 {
        self.sessions.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn connections(&self) -> usize {
        self.unauthenticated.count() + self.authenticated.load(Ordering::Relaxed)
    }
}

/// A running NameNode. It stops when this is dropped.
#[derive(Debug)]
pub struct NameNode {
    local_address: SocketAddr,
    stop: watch::Sender<bool>,
    server: JoinHandle<Result<(), StoreError>>,
}

impl NameNode {
    /// Starts a NameNode on the current runtime. Its new generation is durable in `store` before it serves any
    /// connection.
    ///
    /// # Errors
    /// When the address is taken, the store cannot be used, or a setting is invalid.
    pub async fn start(config: Config, store: Box<dyn MetaStore>) -> Result<Self, StartError> {
        let secret = config.cluster_secret().map_err(StartError::Config)?;
        // The port first: if it is taken, the store is not touched.
        let listener = tcp::listen(&config.listen)?;
        let metrics = config.metrics_listen.as_ref();
        let metrics = metrics.map(|address| tcp::reserve(address)).transpose()?;
        let local_address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let (inbox, inputs) = mpsc::channel(INBOX_INPUTS_MAX);
        let dispatcher = EffectDispatcher::new(inbox.clone(), stopped.clone());
        let options = config.options();
        let (event_loop, publisher) = task::blocking(move || {
            let mut store = store;
            let stored = next_generation(store.as_mut())?;
            let mut coordinator = Coordinator::new(stored, options, random::u64(), clock::boot_millis());
            if store.was_emptied() {
                tracing::warn!("the store exists but is empty: waiting for nodes that know the cluster; a new one begins if none comes");
                coordinator.await_running_nodes(clock::boot_millis());
            }
            let publisher =
                Arc::new(TopologyPublisher::new(coordinator.cluster_id().to_owned(), &coordinator.full_config()));
            Ok::<_, StoreError>((
                EventLoop { coordinator, store, replication_counted_at: None, publisher: Arc::clone(&publisher), dispatcher },
                publisher,
            ))
        })
        .await
        .map_err(io::Error::other)??;
        tracing::info!(
            "NameNode of cluster {}, generation {}, on {local_address}",
            event_loop.coordinator.cluster_id(),
            event_loop.coordinator.generation()
        );
        let ceiling = process::connections_max();
        let unauthenticated_max = UNAUTHENTICATED_MAX.min(ceiling / 4);
        let authenticated_max = config.maxclients.min(ceiling - unauthenticated_max);
        if authenticated_max < config.maxclients {
            tracing::warn!(
                "maxclients is reduced to {authenticated_max} by the limit of open files; raise it with ulimit -n or LimitNOFILE"
            );
        }
        let shared = Arc::new(ServerState {
            inbox,
            publisher,
            local_address,
            secret,
            auth_timeout: Duration::from_millis(config.auth_timeout_ms),
            started_ms: clock::boot_millis(),
            links: AtomicU64::new(0),
            sessions: AtomicU64::new(0),
            unauthenticated: ConnectionLimiter::new(unauthenticated_max),
            authenticated: AtomicUsize::new(0),
            authenticated_max,
        });
        if let Some(port) = metrics {
            http::serve(port, stop.subscribe(), info::pages(&shared))?;
        }
        let ended = spawn_event_loop(event_loop, inputs)?;
        let server = tokio::spawn(serve(shared, listener, ended, stopped));
        Ok(Self { local_address, stop, server })
    }

    /// Returns the address on which the NameNode listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Waits until the NameNode ends by itself, which happens only when another process has written to its store.
    ///
    /// # Errors
    /// The reason.
    pub async fn ended(&mut self) -> Result<(), StoreError> {
        (&mut self.server).await.unwrap_or(Ok(()))
    }

    /// Stops the NameNode: closes its connections and discards decisions that are not durable.
    ///
    /// # Errors
    /// When the NameNode had ended by itself before.
    pub async fn stop(mut self) -> Result<(), StoreError> {
        self.stop.send_replace(true);
        self.ended().await
    }
}

impl Drop for NameNode {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

/// Reads the store, or gives a new one its identity, and stores the generation of this start.
fn next_generation(store: &mut dyn MetaStore) -> Result<DurableState, StoreError> {
    let mut decisions = Vec::new();
    let mut stored = match store.load()? {
        Some(stored) => stored,
        None => {
            decisions.push(Decision::Identity {
                cluster_id: format!("{:032x}", random::u128()),
                hash_seed: random::u64(),
            });
            DurableState::default()
        }
    };
    decisions.push(Decision::Generation(Generation(stored.generation.0 + 1)));
    store.apply(&decisions)?;
    for decision in &decisions {
        stored.apply(decision)?;
    }
    Ok(stored)
}

/// Starts the machine on a thread of its own, since it waits for the disk.
fn spawn_event_loop(
    event_loop: EventLoop,
    inputs: mpsc::Receiver<LoopInput>,
) -> io::Result<oneshot::Receiver<Result<(), StoreError>>> {
    let (ended, end) = oneshot::channel();
    task::thread("naming", move || async move {
        // Fails only when the server is dropped.
        let _ = ended.send(event_loop.run(inputs).await);
    })?;
    Ok(end)
}

/// Accepts connections until the NameNode stops or the machine ends.
async fn serve(
    shared: Arc<ServerState>,
    listener: TcpListener,
    ended: oneshot::Receiver<Result<(), StoreError>>,
    mut stopped: watch::Receiver<bool>,
) -> Result<(), StoreError> {
    let mut sessions = JoinSet::new();
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ended = ended;
    let result = loop {
        tokio::select! {
            stream = accept(&listener) => admit(&shared, &mut sessions, stream),
            Some(_) = sessions.join_next() => {}
            // A busy machine reads the time with each group; it does not need the tick.
            _ = ticks.tick() => drop(shared.inbox.try_send(LoopInput::Event(Event::Tick))),
            result = &mut ended => break result.unwrap_or(Ok(())),
            () = async { drop(stopped.wait_for(|stop| *stop).await) } => {
                // Wakes the machine, which checks after each group whether to stop.
                drop(shared.inbox.try_send(LoopInput::Event(Event::Tick)));
                break (&mut ended).await.unwrap_or(Ok(()));
            }
        }
    };
    sessions.shutdown().await;
    result
}

async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            Err(error) => {
                tracing::warn!(%error, "a connection could not be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn admit(shared: &Arc<ServerState>, sessions: &mut JoinSet<()>, stream: TcpStream) {
    // With a secret, the new connection may belong to a node, which is always accepted.
    if shared.secret.is_none()
        && shared.authenticated.load(Ordering::Relaxed) >= shared.authenticated_max
    {
        return drop(sessions.spawn(refuse(stream)));
    }
    let address =
        stream.peer_addr().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
    let permit = shared.unauthenticated.acquire(address);
    let revoked = permit.revoked();
    let shared = Arc::clone(shared);
    sessions.spawn(async move {
        tokio::select! {
            biased;
            () = revoked => {}
            () = session::run(shared, stream, permit) => {}
        }
    });
}

async fn refuse(mut stream: TcpStream) {
    let mut text = BytesMut::new();
    Reply::new(&mut text, Version::Resp2).error(&Error::TooManyClients);
    // The error is sent only if the client reads it at once.
    let _ = tokio::time::timeout(TICK, stream.write_all(&text)).await;
}
