//! The election of a leader among the NameNodes that share a store.
//!
//! The leader holds a lease in the service that has the store, and the store refuses the writes of a former leader (R22). So the clock
//! only tells a leader when to step down, and safety does not depend on it.

mod etcd;
mod kubernetes;

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::coordinator::DurableState;
use annulet_net::secret::Secret;
use annulet_net::{clock, sanitize, task};
use tokio::sync::watch;

pub(crate) use self::etcd::EtcdElection;
pub(crate) use self::kubernetes::KubernetesElection;
use crate::store::{LogOptions, StateId};
use crate::{Config, MetaStore, RedbStore, RemoteError, StoreError, StoreService};

/// How often the leader checks whether it still has its lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often a service that stays unavailable is logged, in milliseconds.
const ERROR_LOG_INTERVAL_MS: u64 = 10_000;
/// The fingerprint that earlier releases stored for a cluster without a secret. The first NameNode with a secret replaces it.
const NO_SECRET_FINGERPRINT: &str = "none";

/// The id of one period in which one NameNode leads. It is never used for a second period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Term(pub(crate) u64);

/// A function that returns the store for the leader of a term.
pub(crate) type StoreOpener = Box<dyn Fn(Term, LogOptions) -> Box<dyn MetaStore> + Send + Sync>;

/// The part of the election that depends on the service.
pub(crate) trait ElectionBackend: Send + 'static {
    const SERVICE: StoreService;
    /// The pause between two calls of [`Self::poll`].
    const POLL_INTERVAL: Duration;
    /// Whether the service knows the stand-bys, and not only the leader.
    const LISTS_STANDBYS: bool;

    /// Returns the number of the service's addresses. Each request that fails moves on to the next address.
    fn endpoints(&self) -> usize;

    /// Returns the function that opens the store in this service.
    fn store_opener(&self) -> StoreOpener;

    /// Takes or renews the lease, reads who leads, and tells `candidate`. Any error but [`StoreError::Remote`] ends the NameNode.
    async fn poll(&mut self, candidate: &mut Candidate) -> Result<(), StoreError>;

    /// Gives up the lease, so that no stand-by has to wait until it expires.
    async fn withdraw(&mut self, candidate: &mut Candidate) -> Result<(), RemoteError>;
}

/// What this NameNode knows of the election.
#[derive(Debug, Clone, Default)]
pub(crate) struct ElectionState {
    /// The addresses of all NameNodes at the last successful poll, the leader first.
    pub(crate) namenodes: Vec<String>,
    /// Whether `namenodes` has the stand-bys. Else it has only the leader, until [`Self::add_standbys`] is called.
    pub(crate) lists_standbys: bool,
    /// Whether the leader's address is this NameNode's. The leader may be this NameNode's previous process, until its lease expires.
    pub(crate) is_own_address_first: bool,
    /// The address of the latest other leader that this NameNode has seen under its present lease.
    pub(crate) former_leader: Option<String>,
    /// This NameNode's term, if it was the leader at the last successful poll.
    pub(crate) elected: Option<Term>,
    /// The boot time in milliseconds until which this NameNode's lease lasts for certain. A stand-by in Kubernetes has no
    /// lease of its own, and each successful poll counts as a renewal.
    pub(crate) lease_until_ms: u64,
    /// Why the last poll has failed.
    pub(crate) error: Option<RemoteError>,
    /// The topology version that the store had when this process first read it.
    pub(crate) start_version: Option<u64>,
    store_options: LogOptions,
}

impl ElectionState {
    /// Whether this NameNode's lease was renewed in time.
    pub(crate) fn has_lease(&self) -> bool {
        clock::boot_millis() < self.lease_until_ms
    }

    /// Adds the other NameNodes behind the leader, unless the service has listed them.
    pub(crate) fn add_standbys(&mut self, addresses: impl Iterator<Item = String>) {
        if let (false, Some(leader)) = (self.lists_standbys, self.namenodes.first().cloned()) {
            self.namenodes.extend(addresses.filter(|it| *it != leader));
        }
    }

    /// Returns the term in which this NameNode may lead now.
    pub(crate) fn leading_term(&self) -> Option<Term> {
        self.elected.filter(|_| self.has_lease())
    }
}

/// The handle of a running election. Dropping it ends the candidacy.
pub(crate) struct Election {
    open_store: StoreOpener,
    pub(crate) state: watch::Receiver<ElectionState>,
    /// The last term in which this NameNode has led.
    resigned: watch::Sender<Option<Term>>,
}

/// The end of an election's thread: an error that needs an administrator, or `Ok` once the handle is dropped and the lease given up.
pub(crate) type ElectionEnd = tokio::sync::oneshot::Receiver<Result<(), StoreError>>;

impl Election {
    /// Enters the election as the NameNode at `address`. A store in `data_dir` is imported if the shared store is empty.
    ///
    /// # Errors
    /// When the store in `data_dir` cannot be read, or the thread cannot be spawned.
    pub(crate) fn start<B: ElectionBackend>(
        config: &Config,
        backend: B,
        address: String,
        secret: &Secret,
    ) -> Result<(Self, ElectionEnd), crate::StartError> {
        let mut file = RedbStore::open_existing(&config.data_dir)?;
        let import = file.as_mut().map(RedbStore::load).transpose()?.flatten().map(Arc::new);
        let store_options = LogOptions { import, had_state: false };
        let (state_sender, state) = watch::channel(ElectionState {
            store_options,
            lists_standbys: B::LISTS_STANDBYS,
            ..ElectionState::default()
        });
        let (resigned, resignations) = watch::channel(None);
        let open_store = backend.store_opener();
        let candidate = Candidate {
            service: B::SERVICE,
            address,
            secret: secret.clone(),
            former_secret: config.former_secret.clone(),
            stored_fingerprint: String::new(),
            file,
            state: state_sender,
            resigned: resignations,
        };
        let (ended, end) = tokio::sync::oneshot::channel();
        // Its own thread, since requests block, and the leader's may take longer than the lease.
        task::thread(
            "election",
            move || async move { drop(ended.send(candidate.run(backend).await)) },
        )?;
        Ok((Self { open_store, state, resigned }, end))
    }

    /// Waits until this NameNode is elected for a term in which it has not led yet. Never returns if the election has ended.
    pub(crate) async fn won(&mut self) -> Term {
        let resigned = *self.resigned.borrow();
        let new_term =
            |state: &ElectionState| state.leading_term().filter(|it| Some(*it) != resigned);
        let elected = self.state.wait_for(|it| new_term(it).is_some()).await.map(|it| it.elected);
        match elected {
            Ok(Some(term)) => term,
            _ => std::future::pending().await,
        }
    }

    /// Waits until another NameNode may have taken over from the leader of this term.
    pub(crate) async fn lost(&self, term: Term) {
        while self.state.borrow().leading_term() == Some(term) {
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
    }

    /// Returns the store for the leader of this term.
    pub(crate) fn store(&self, term: Term) -> Box<dyn MetaStore> {
        (self.open_store)(term, self.state.borrow().store_options.clone())
    }

    /// Ends a term, and becomes a candidate again. Writes of the old term that are still on their way then either
    /// precede the next leader's load, or fail.
    pub(crate) fn resign(&self, term: Term) {
        self.resigned.send_replace(Some(term));
    }
}

/// This NameNode's part in the election, as far as it is the same in every service.
pub(crate) struct Candidate {
    service: StoreService,
    address: String,
    secret: Secret,
    /// See [`Config::former_secret`].
    former_secret: Option<Secret>,
    /// The fingerprint of the secret that this NameNode has last seen in the store, or put there.
    stored_fingerprint: String,
    /// The embedded store, until the shared store has its state. It stays locked, so that no other NameNode runs on it.
    file: Option<RedbStore>,
    state: watch::Sender<ElectionState>,
    resigned: watch::Receiver<Option<Term>>,
}

impl Candidate {
    async fn run<B: ElectionBackend>(mut self, mut backend: B) -> Result<(), StoreError> {
        let mut was_connected = false;
        let mut refusals = 0;
        let mut logged_ms: Option<u64> = None;
        let outcome = loop {
            let error = match backend.poll(&mut self).await {
                Ok(()) => None,
                Err(StoreError::Remote(error)) => Some(error),
                Err(error) => break Err(error),
            };
            // Each failure moves on to the next endpoint. If all refuse at the start, the settings are wrong. Later it may be a
            // mistake in the service, which must not end a NameNode that others rely on.
            refusals =
                if let Some(RemoteError::Misconfigured(_)) = error { refusals + 1 } else { 0 };
            if let Some(error) =
                error.clone().filter(|_| !was_connected && refusals == backend.endpoints())
            {
                break Err(error.into());
            }
            let now_ms = clock::boot_millis();
            match &error {
                None => {
                    was_connected = true;
                    logged_ms
                        .take()
                        .inspect(|_| tracing::info!("{} is available again", B::SERVICE));
                }
                Some(error) if logged_ms.is_none_or(|it| now_ms >= it + ERROR_LOG_INTERVAL_MS) => {
                    logged_ms = Some(now_ms);
                    tracing::warn!("{error}; trying again");
                }
                Some(_) => {}
            }
            self.state.send_modify(|state| state.error = error);
            if let Ok(Err(_)) =
                tokio::time::timeout(B::POLL_INTERVAL, self.resigned.changed()).await
            {
                break Ok(());
            }
        };
        // If this fails, the lease expires by itself.
        let _ = backend.withdraw(&mut self).await;
        outcome
    }

    fn has_resigned(&self, term: Term) -> bool {
        *self.resigned.borrow() == Some(term)
    }

    /// Publishes the outcome of a poll in the [`ElectionState`].
    fn publish(&self, namenodes: Vec<String>, elected: Option<Term>, lease_until_ms: u64) {
        let is_new_leader = self.state.borrow().namenodes.first() != namenodes.first();
        match namenodes.first().filter(|_| is_new_leader && elected.is_none()) {
            Some(leader) if *leader == self.address => {
                tracing::info!("waiting for the lease of the previous process to expire")
            }
            Some(leader) => tracing::info!("stand-by; the leader is {leader}"),
            None => {}
        }
        self.state.send_modify(|state| {
            state.lease_until_ms = lease_until_ms;
            state.is_own_address_first = namenodes.first() == Some(&self.address);
            if !state.is_own_address_first {
                state.former_leader = namenodes.first().cloned().or(state.former_leader.take());
            }
            state.namenodes = namenodes;
            state.elected = elected;
            // Without a version so far, the shared store is empty.
            let import = state.store_options.import.as_ref();
            state.start_version.get_or_insert(import.map_or(0, |it| it.version));
        });
    }

    /// Publishes that this NameNode has no lease.
    fn end_lease(&self) {
        self.state.send_modify(|state| {
            state.elected = None;
            state.lease_until_ms = 0;
            state.former_leader = None;
        });
    }

    /// Returns the fingerprint that the store should have: that of the line of the cluster secret that this NameNode proves.
    fn fingerprint(&self, salt: &str) -> String {
        self.secret.fingerprints(salt).swap_remove(0)
    }

    /// Compares the cluster secret with the fingerprint in the store. The error names `command`, which deletes that fingerprint.
    fn check_fingerprint(
        &mut self,
        salt: &str,
        stored: &[u8],
        command: String,
    ) -> Result<(), StoreError> {
        let secrets = self.former_secret.iter().chain([&self.secret]);
        // A rotation may have ended while the service was unavailable.
        let others = [self.stored_fingerprint.clone(), NO_SECRET_FINGERPRINT.to_owned()];
        let mut known = secrets.flat_map(|it| it.recognized_fingerprints(salt)).chain(others);
        self.stored_fingerprint = known
            .find(|it| it.as_bytes() == stored)
            .ok_or(StoreError::OtherSecret { service: self.service, command })?;
        Ok(())
    }

    /// Notes that the shared store has a state, and retires the file if that state continues it.
    fn finish_import(&mut self, stored: &StateId) -> Result<(), StoreError> {
        let import = self.state.borrow().store_options.import.clone();
        if let (Some(file), Some(DurableState { cluster_id, generation, .. })) =
            (self.file.take(), import.as_deref())
        {
            if *cluster_id != stored.cluster_id || *generation >= stored.generation {
                return Err(StoreError::ImportConflict {
                    service: self.service,
                    path: file.path().to_owned(),
                    ours: format!("cluster {cluster_id} at generation {generation}"),
                    theirs: format!(
                        "cluster {} at generation {}",
                        sanitize(&stored.cluster_id),
                        stored.generation
                    ),
                });
            }
            let retired = file.retire()?;
            tracing::info!(
                "{} has the state of cluster {cluster_id} now; {} is no longer needed",
                self.service,
                retired.display()
            );
        }
        self.state.send_modify(|state| {
            state.store_options.import = None;
            state.store_options.had_state = true;
            state.start_version.get_or_insert(stored.version);
        });
        Ok(())
    }
}
