//! A running NameNode: its port, its sessions, and the leader behind them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use annulet_cluster::coordinator::{LinkId, Options, RequestId};
use annulet_net::secret::Secret;
use annulet_net::tcp::{ReservedPort, TcpListener, TcpStream};
use annulet_net::tls::{TlsAcceptor, TlsContext};
use annulet_net::{ConnectionLimiter, clock, http, process, sanitize, task, tcp};
use annulet_resp::Error;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::election::{Election, ElectionBackend, ElectionState, EtcdElection, KubernetesElection};
use crate::etcd::Etcd;
use crate::isolation::IsolationDetector;
use crate::kubernetes::KubernetesApi;
use crate::leader::{Leader, LeaderHandle};
use crate::standbys::{self, NameNodeLocations};
use crate::{Config, ConfigError, MetaStore, Observer, StoreError, info, session};

/// The largest number of unauthenticated connections.
const UNAUTHENTICATED_MAX: usize = 512;
/// Pause after an accept that failed, mostly because there are no file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Pause after an elected NameNode could not begin to lead, since it may be elected again at once.
const FAILED_START_BACKOFF: Duration = Duration::from_millis(500);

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
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// State that all sessions share.
#[derive(Debug)]
pub(crate) struct ServerState {
    /// `None` on a stand-by.
    leader: Mutex<Option<LeaderHandle>>,
    /// Changes when the leader steps down. That ends all sessions, so none of them meets two leaders.
    step_downs: watch::Sender<()>,
    /// `None` with the embedded store.
    election: Option<watch::Receiver<ElectionState>>,
    pub(crate) local_address: SocketAddr,
    pub(crate) locations: NameNodeLocations,
    pub(crate) secret: Secret,
    /// Whether no secret is set. Clients may then read the state of a cluster that has no password.
    has_default_secret: bool,
    pub(crate) tls: TlsContext,
    pub(crate) tls_acceptor: TlsAcceptor,
    /// How long a connection may stay open without authentication.
    pub(crate) auth_timeout: Duration,
    pub(crate) started_ms: u64,
    links: AtomicU64,
    requests: AtomicU64,
    sessions: AtomicU64,
    /// Connections that have not authenticated or, if they need not, have not sent a request.
    unauthenticated: ConnectionLimiter,
    /// The number of all other connections.
    pub(crate) authenticated: AtomicUsize,
    /// The limit for `authenticated`, which only DataNodes may exceed.
    pub(crate) authenticated_max: usize,
}

impl ServerState {
    /// Returns the leader in this process; `None` on a stand-by.
    pub(crate) fn leader(&self) -> Option<LeaderHandle> {
        self.leader.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether a client may read the state of the cluster without a credential. A stand-by has only its INFO to show.
    pub(crate) fn allows_anonymous_reads(&self) -> bool {
        self.has_default_secret && self.leader().is_none_or(|it| it.publisher.access().is_open)
    }

    fn set_leader(&self, leader: Option<&Leader>) {
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) =
            leader.map(|it| it.handle.clone());
        match leader.map(|it| &it.handle.publisher) {
            Some(publisher) => tracing::info!(
                "NameNode of cluster {}, generation {}, on {}",
                publisher.cluster_id(),
                publisher.summary().generation,
                self.local_address
            ),
            None => self.step_downs.send_replace(()),
        }
    }

    /// Returns what this NameNode knows of the election; `None` with the embedded store.
    pub(crate) fn election(&self) -> Option<ElectionState> {
        let mut state = self.election.as_ref()?.borrow().clone();
        state.add_standbys(self.locations.all().iter().map(|it| sanitize(&it.address)));
        Some(state)
    }

    /// Returns the error with which a stand-by answers requests for the leader.
    pub(crate) fn not_leader_error(&self) -> Error {
        let election = self.election().unwrap_or_default();
        Error::Other(match (election.namenodes.first(), &election.error) {
            (Some(leader), _) if election.has_lease() && !election.is_own_address_first => {
                format!("NOTLEADER {leader} is the leader; this NameNode is a stand-by")
            }
            (_, Some(error)) => format!("NOTLEADER no leader is known: {error}"),
            (_, None) => "NOTLEADER no leader is known: an election is under way".to_owned(),
        })
    }

    pub(crate) fn next_link(&self) -> LinkId {
        LinkId(self.links.fetch_add(1, Ordering::Relaxed) + 1)
    }

    pub(crate) fn next_request(&self) -> RequestId {
        RequestId(self.requests.fetch_add(1, Ordering::Relaxed) + 1)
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
    observer: Observer,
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
        // The ports first: if one is taken, the store is not touched.
        let ports = Ports::open(&config)?;
        let mut leader = Leader::start(config.options(), store, ports.tls.clone()).await?;
        Self::serve(&config, ports, None, |shared, mut stopped| {
            shared.set_leader(Some(&leader));
            async move {
                tokio::select! {
                    result = leader.run() => result,
                    () = stop_request(&mut stopped) => leader.stop().await,
                }
            }
        })
    }

    /// Starts a NameNode with its store in etcd, on the current runtime. It is a stand-by until it is elected.
    ///
    /// # Errors
    /// When the address is taken, the embedded store in `data_dir` cannot be read, or a setting is invalid.
    pub fn start_on_etcd(config: &Config, etcd: Arc<dyn Etcd>) -> Result<Self, StartError> {
        let namenode =
            Self::start_in_election(config, |_| EtcdElection::new(config, Arc::clone(&etcd)))?;
        tokio::spawn(standbys::check_etcd_members(namenode.observer.0.clone(), etcd));
        Ok(namenode)
    }

    /// Starts a NameNode with its store in the objects of the Kubernetes API whose names begin with `name`, on the current runtime. It
    /// is a stand-by until it is elected.
    ///
    /// # Errors
    /// When the address is taken, the embedded store in `data_dir` cannot be read, or a setting is invalid.
    pub fn start_on_kubernetes(
        config: &Config,
        api: Arc<dyn KubernetesApi>,
        name: &str,
    ) -> Result<Self, StartError> {
        Self::start_in_election(config, |address| {
            KubernetesElection::new(config, api, name.to_owned(), address.to_owned())
        })
    }

    /// Starts a NameNode in an election. `backend` gets the address that the NameNode announces.
    fn start_in_election<B: ElectionBackend>(
        config: &Config,
        backend: impl FnOnce(&str) -> B,
    ) -> Result<Self, StartError> {
        let ports = Ports::open(config)?;
        let address = config.announced_address(ports.listener.local_addr()?);
        let (election, mut ended) =
            Election::start(config, backend(&address), address, &ports.secret)?;
        let options = config.options();
        Self::serve(config, ports, Some(election.state.clone()), |shared, mut stopped| async move {
            let result = tokio::select! {
                result = &mut ended => return result.unwrap_or(Ok(())),
                error = lead_when_elected(&shared, election, options) => Err(error),
                () = stop_request(&mut stopped) => Ok(()),
            };
            // The election's handle is dropped, so the lease is being revoked, and a stand-by need not wait for it.
            shared.set_leader(None);
            result.and(ended.await.unwrap_or(Ok(())))
        })
    }

    /// Accepts connections for as long as the future runs that `role` returns. That has to end when it is told to stop.
    fn serve<F: Future<Output = Result<(), StoreError>> + Send + 'static>(
        config: &Config,
        ports: Ports,
        election: Option<watch::Receiver<ElectionState>>,
        role: impl FnOnce(Arc<ServerState>, watch::Receiver<bool>) -> F,
    ) -> Result<Self, StartError> {
        let Ports { listener, metrics, secret, tls } = ports;
        let local_address = listener.local_addr()?;
        let ceiling = process::connections_max();
        let unauthenticated_max = UNAUTHENTICATED_MAX.min(ceiling / 4);
        let authenticated_max = config.maxclients.min(ceiling - unauthenticated_max);
        if authenticated_max < config.maxclients {
            tracing::warn!(
                "maxclients is reduced to {authenticated_max} by the limit of open files; raise it with ulimit -n or LimitNOFILE"
            );
        }
        let shared = Arc::new(ServerState {
            leader: Mutex::new(None),
            step_downs: watch::Sender::new(()),
            election,
            local_address,
            locations: NameNodeLocations::new(config, local_address),
            secret,
            has_default_secret: config.has_default_secret(),
            tls_acceptor: TlsAcceptor::new(&tls),
            tls,
            auth_timeout: Duration::from_millis(config.auth_timeout_ms),
            started_ms: clock::boot_millis(),
            links: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            sessions: AtomicU64::new(0),
            unauthenticated: ConnectionLimiter::new(unauthenticated_max),
            authenticated: AtomicUsize::new(0),
            authenticated_max,
        });
        let (stop, stopped) = watch::channel(false);
        let role = role(Arc::clone(&shared), stopped);
        if let Some(port) = metrics {
            http::serve(port, &shared.tls, stop.subscribe(), info::pages(&shared))?;
        }
        let observer = Observer(Arc::downgrade(&shared));
        let server = task::spawn(accept_during(role, shared, listener));
        Ok(Self { observer, local_address, stop, server })
    }

    /// Returns read-only access for other threads of this process.
    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Returns the address on which the NameNode listens.
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Waits until the NameNode ends by itself, which happens only when its store cannot be used any more.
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

/// The ports of a NameNode that is about to start, and the secret and certificates that protect them.
struct Ports {
    listener: TcpListener,
    metrics: Option<ReservedPort>,
    secret: Secret,
    tls: TlsContext,
}

impl Ports {
    fn open(config: &Config) -> Result<Self, StartError> {
        let secret = config.cluster_secret()?;
        let tls = config.load_tls().map_err(ConfigError::Tls)?;
        let listener = tcp::listen(&config.listen)?;
        let metrics = config.metrics_listen.as_deref().map(tcp::reserve).transpose()?;
        Ok(Self { listener, metrics, secret, tls })
    }
}

async fn stop_request(stopped: &mut watch::Receiver<bool>) {
    // An error means that the NameNode was dropped.
    let _ = stopped.wait_for(|stop| *stop).await;
}

/// Leads whenever this NameNode is elected. Returns the error that another election would not cure.
async fn lead_when_elected(
    shared: &ServerState,
    mut election: Election,
    options: Options,
) -> StoreError {
    let mut isolation = IsolationDetector::default();
    loop {
        let term = election.won().await;
        let start_version = election.state.borrow().start_version.unwrap_or_default();
        // An early verdict on the former leader's machine comes sooner only if the other DataNodes have registered by then.
        let former_leader =
            election.state.borrow().former_leader.clone().filter(|_| options.is_supervised);
        let options = Options { start_version, former_leader, ..options.clone() };
        let lead = async {
            let mut leader =
                Leader::start(options, election.store(term), shared.tls.clone()).await?;
            shared.set_leader(Some(&leader));
            let handle = leader.handle.clone();
            tokio::select! {
                biased;
                ended = leader.run() => Ok(ended.map(|()| "its event loop has ended".to_owned())?),
                reason = isolation.isolated(shared, &handle) => Ok::<_, StartError>(reason),
            }
        };
        // The event loop is not waited for: it may be in a request to the store, and what it decides reaches no connection any more.
        let reason = tokio::select! {
            () = election.lost(term) => "its lease is gone, or was not renewed in time".to_owned(),
            result = lead => match result {
                Err(StartError::Store(error @ (StoreError::SharedCorrupt { .. } | StoreError::UnknownFormat { .. } | StoreError::EpochConflict(_)))) => return error,
                Err(error) => error.to_string(),
                Ok(reason) => reason,
            },
        };
        let has_led = shared.leader().is_some();
        shared.set_leader(None);
        election.resign(term);
        tracing::warn!("the leader steps down: {reason}; DataNodes keep serving");
        if !has_led {
            tokio::time::sleep(FAILED_START_BACKOFF).await;
        }
    }
}

/// Accepts connections until `role` ends, and returns its result.
async fn accept_during(
    role: impl Future<Output = Result<(), StoreError>>,
    shared: Arc<ServerState>,
    listener: TcpListener,
) -> Result<(), StoreError> {
    let mut sessions = JoinSet::new();
    let mut role = std::pin::pin!(role);
    let mut reports = std::pin::pin!(standbys::report_locations(&shared));
    let result = loop {
        tokio::select! {
            stream = accept(&listener) => admit(&shared, &mut sessions, stream),
            Some(_) = sessions.join_next() => {}
            result = &mut role => break result,
            never = &mut reports => match never {},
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
    shared.locations.note_local_address(stream.local_addr());
    let address =
        stream.peer_addr().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |address| address.ip());
    let permit = shared.unauthenticated.acquire(address);
    let revoked = permit.revoked();
    let mut step_downs = shared.step_downs.subscribe();
    let shared = Arc::clone(shared);
    sessions.spawn(async move {
        tokio::select! {
            biased;
            () = revoked => {}
            _ = step_downs.changed() => {}
            () = session::run(shared, stream, permit) => {}
        }
    });
}
