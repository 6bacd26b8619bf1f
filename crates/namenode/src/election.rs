//! The election of a leader among the NameNodes that share an etcd.
//!
//! Each NameNode keeps a key under its own lease. The oldest key leads: all others wait until it is gone, and every write of the
//! leader requires that key (R22). So the clock only tells a leader when to step down, and safety does not depend on it.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::coordinator::DurableState;
use annulet_net::secret::Secret;
use annulet_net::{clock, leader, sanitize, task};
use tokio::sync::watch;

use crate::etcd::{Compare, Etcd, EtcdError, KeyValue, LeaseId, Operation, Transaction};
use crate::store::{EtcdKeys, EtcdStore, EtcdStoreOptions, LogHead};
use crate::{Config, MetaStore, RedbStore, StoreError};

/// How often the lease is renewed and the other NameNodes are read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often an etcd that stays unavailable is logged, in milliseconds.
const ERROR_LOG_INTERVAL_MS: u64 = 10_000;

/// What this NameNode knows of the election.
#[derive(Debug, Clone, Default)]
pub(crate) struct ElectionState {
    /// The addresses of all NameNodes at the last successful poll, the leader first.
    pub(crate) namenodes: Vec<String>,
    /// Whether the oldest key has this NameNode's address: its own, or that of its previous process until that lease expires.
    pub(crate) is_own_address_first: bool,
    /// This NameNode's lease, if its key was the oldest at the last successful poll.
    pub(crate) elected: Option<LeaseId>,
    /// The boot time in milliseconds until which this NameNode's lease lasts for certain.
    pub(crate) lease_until_ms: u64,
    /// Why the last poll has failed.
    pub(crate) error: Option<EtcdError>,
    store_options: EtcdStoreOptions,
}

impl ElectionState {
    /// Whether etcd has renewed this NameNode's lease in time.
    pub(crate) fn has_lease(&self) -> bool {
        clock::boot_millis() < self.lease_until_ms
    }

    /// Returns the lease under which this NameNode may lead now.
    pub(crate) fn leading_lease(&self) -> Option<LeaseId> {
        self.elected.filter(|_| self.has_lease())
    }
}

/// The handle of a running election. Dropping it ends the candidacy.
#[derive(Debug)]
pub(crate) struct Election {
    etcd: Arc<dyn Etcd>,
    keys: EtcdKeys,
    pub(crate) state: watch::Receiver<ElectionState>,
    /// The last lease under which this NameNode has led.
    resigned: watch::Sender<Option<LeaseId>>,
}

/// The end of an election's thread: an error that needs an administrator, or `Ok` once the handle is dropped and the lease revoked.
pub(crate) type ElectionEnd = tokio::sync::oneshot::Receiver<Result<(), StoreError>>;

impl Election {
    /// Enters the election as the NameNode at `address`. A store in `data_dir` is imported if etcd is empty.
    ///
    /// # Errors
    /// When that store cannot be read, or the thread cannot be spawned.
    pub(crate) fn start(
        config: &Config,
        etcd: Arc<dyn Etcd>,
        address: String,
        secret: Option<&Secret>,
    ) -> Result<(Self, ElectionEnd), crate::StartError> {
        let mut file = RedbStore::open_existing(&config.data_dir)?;
        let import = file.as_mut().map(RedbStore::load).transpose()?.flatten().map(Arc::new);
        let store_options =
            EtcdStoreOptions { import, had_state: false, compacts: config.etcd_compact };
        let (state_sender, state) =
            watch::channel(ElectionState { store_options, ..ElectionState::default() });
        let (resigned, resignations) = watch::channel(None);
        let keys = EtcdKeys::new(&config.etcd_prefix);
        let candidate = Candidate {
            etcd: Arc::clone(&etcd),
            keys: keys.clone(),
            address,
            secret: secret.cloned(),
            stored_fingerprint: String::new(),
            etcd_members: leader::split(config.etcd.as_deref().unwrap_or_default()).count(),
            ttl_s: config.etcd_lease_s,
            lease: None,
            file,
            state: state_sender,
            resigned: resignations,
        };
        let (ended, end) = tokio::sync::oneshot::channel();
        // Its own thread, since requests block, and the leader's may take longer than the lease.
        task::thread("election", move || async move { drop(ended.send(candidate.run().await)) })?;
        Ok((Self { etcd, keys, state, resigned }, end))
    }

    /// Waits until this NameNode is elected under a lease with which it has not led yet. Never returns if the election has ended.
    pub(crate) async fn won(&mut self) -> LeaseId {
        let resigned = *self.resigned.borrow();
        let new_lease =
            |state: &ElectionState| state.leading_lease().filter(|it| Some(*it) != resigned);
        let elected = self.state.wait_for(|it| new_lease(it).is_some()).await.map(|it| it.elected);
        match elected {
            Ok(Some(lease)) => lease,
            _ => std::future::pending().await,
        }
    }

    /// Waits until another NameNode may have taken over from the leader with this lease.
    pub(crate) async fn lost(&self, lease: LeaseId) {
        while self.state.borrow().leading_lease() == Some(lease) {
            tokio::time::sleep(POLL_INTERVAL / 4).await;
        }
    }

    /// Returns the store for the leader with this lease.
    pub(crate) fn store(&self, lease: LeaseId) -> Box<dyn MetaStore> {
        let options = self.state.borrow().store_options.clone();
        let fence = self.keys.candidate(lease.0.cast_unsigned());
        Box::new(EtcdStore::new(Arc::clone(&self.etcd), self.keys.clone(), fence, options))
    }

    /// Gives up a lease, and enters the election again behind all others. Writes under the old lease that are still on their way
    /// then either precede the next leader's load, or fail.
    pub(crate) fn resign(&self, lease: LeaseId) {
        self.resigned.send_replace(Some(lease));
    }
}

/// This NameNode's part in the election.
struct Candidate {
    etcd: Arc<dyn Etcd>,
    keys: EtcdKeys,
    address: String,
    secret: Option<Secret>,
    /// The fingerprint of the secret that this NameNode has last seen in etcd, or put there.
    stored_fingerprint: String,
    /// The number of etcd's members in the settings.
    etcd_members: usize,
    ttl_s: u64,
    lease: Option<CandidateLease>,
    /// The embedded store, until etcd has its state. It stays locked, so that no other NameNode runs on it.
    file: Option<RedbStore>,
    state: watch::Sender<ElectionState>,
    resigned: watch::Receiver<Option<LeaseId>>,
}

#[derive(Clone, Copy)]
struct CandidateLease {
    id: LeaseId,
    /// Whether the key of this lease was created.
    has_key: bool,
    /// Whether the lease has to be revoked.
    is_given_up: bool,
}

impl Candidate {
    async fn run(mut self) -> Result<(), StoreError> {
        let mut was_connected = false;
        let mut refusals = 0;
        let mut logged_ms: Option<u64> = None;
        let outcome = loop {
            let error = match self.poll().await {
                Ok(()) => None,
                Err(StoreError::Etcd(error)) => Some(error),
                Err(error) => break Err(error),
            };
            // Each failure moves on to the next member. If all refuse at the start, the settings are wrong. Later it may be a
            // mistake in etcd, which must not end a NameNode that others rely on.
            refusals = if let Some(EtcdError::Misconfigured(_)) = error { refusals + 1 } else { 0 };
            if let Some(error) =
                error.clone().filter(|_| !was_connected && refusals == self.etcd_members)
            {
                break Err(error.into());
            }
            let now_ms = clock::boot_millis();
            match &error {
                None => {
                    was_connected = true;
                    logged_ms.take().inspect(|_| tracing::info!("etcd is available again"));
                }
                Some(error) if logged_ms.is_none_or(|it| now_ms >= it + ERROR_LOG_INTERVAL_MS) => {
                    logged_ms = Some(now_ms);
                    tracing::warn!("{error}; trying again");
                }
                Some(_) => {}
            }
            self.state.send_modify(|state| state.error = error);
            if let Ok(Err(_)) = tokio::time::timeout(POLL_INTERVAL, self.resigned.changed()).await {
                break Ok(());
            }
        };
        self.give_up_lease();
        // If this fails, the lease expires by itself.
        let _ = self.revoke_if_given_up().await;
        outcome
    }

    /// Renews or replaces the lease, and reads who leads.
    async fn poll(&mut self) -> Result<(), StoreError> {
        if self.lease.is_some_and(|it| Some(it.id) == *self.resigned.borrow()) {
            self.give_up_lease();
        }
        self.revoke_if_given_up().await?;
        let etcd = Arc::clone(&self.etcd);
        let lease = match self.lease {
            Some(lease) => lease,
            None => {
                // A NameNode of another cluster must not become the leader.
                self.read(Vec::new()).await?;
                self.check_secret().await?;
                let id = task::on_disk(|| etcd.grant_lease(self.ttl_s)).await?;
                *self.lease.insert(CandidateLease { id, has_key: false, is_given_up: false })
            }
        };
        let fingerprint = self.fingerprints().swap_remove(0);
        if fingerprint != self.stored_fingerprint {
            // The secret may be in a rotation. The next NameNode that starts has to know the line that this one proves.
            let put = Operation::Put {
                key: self.keys.secret_fingerprint(),
                value: fingerprint.clone().into(),
                lease: None,
            };
            let transaction = Transaction { success: vec![put], ..Transaction::default() };
            task::on_disk(|| etcd.transaction(&transaction)).await?;
            self.stored_fingerprint = fingerprint;
        }
        // etcd renews the lease after this moment, so it ends there later than here.
        let sent_ms = clock::boot_millis();
        let ttl_s = task::on_disk(|| etcd.renew_lease(lease.id)).await?;
        if ttl_s == 0 {
            self.give_up_lease();
            return Ok(());
        }
        let key = self.keys.candidate(lease.id.0.cast_unsigned());
        let put = Operation::Put {
            key: key.clone(),
            value: self.address.clone().into(),
            lease: Some(lease.id),
        };
        let candidates = self.read((!lease.has_key).then_some(put).into_iter().collect()).await;
        if candidates.is_err() && !self.state.borrow().has_lease() {
            // A key that is renewed but not read would be elected unnoticed, and block all others.
            self.give_up_lease();
        }
        let mut candidates = candidates?;
        self.lease = Some(CandidateLease { has_key: true, ..lease });
        candidates.sort_by_key(|it| it.create_revision);
        let position = candidates.iter().position(|it| it.key == key);
        let namenodes: Vec<String> = candidates.iter().map(|it| sanitize(&it.value)).collect();
        let is_standby = position.is_some_and(|it| it > 0);
        if is_standby && self.state.borrow().namenodes.first() != namenodes.first() {
            match namenodes[0] == self.address {
                true => tracing::info!("waiting for the lease of the previous process to expire"),
                false => tracing::info!("stand-by; the leader is {}", namenodes[0]),
            }
        }
        self.state.send_modify(|state| {
            state.lease_until_ms = sent_ms.saturating_add(ttl_s.saturating_mul(1000));
            state.is_own_address_first = namenodes.first() == Some(&self.address);
            state.namenodes = namenodes;
            state.elected = (position == Some(0)).then_some(lease.id);
        });
        if position.is_none() {
            // The key was deleted. Creating it again would lift the fence.
            self.give_up_lease();
        }
        Ok(())
    }

    /// Returns the fingerprints of the lines of the cluster secret: at least one.
    fn fingerprints(&self) -> Vec<String> {
        self.secret
            .as_ref()
            .map_or_else(|| vec!["none".to_owned()], |it| it.fingerprints(&self.keys.head()))
    }

    /// Compares the cluster secret with that of the NameNodes that have used the prefix.
    async fn check_secret(&mut self) -> Result<(), StoreError> {
        let key = self.keys.secret_fingerprint();
        let fingerprints = self.fingerprints();
        let value = fingerprints[0].as_bytes();
        let transaction = Transaction {
            compare: vec![Compare::Missing(key.clone())],
            success: vec![Operation::Put { key: key.clone(), value: value.to_vec(), lease: None }],
            failure: vec![Operation::get(&key)],
        };
        let response = task::on_disk(|| self.etcd.transaction(&transaction)).await?;
        let stored = response.entries.first().map_or(value, |it| &it.value);
        // A rotation may have ended while etcd was unavailable.
        let known = fingerprints
            .iter()
            .chain([&self.stored_fingerprint])
            .find(|it| it.as_bytes() == stored);
        self.stored_fingerprint = known.ok_or(StoreError::OtherSecret { key })?.clone();
        Ok(())
    }

    /// Runs `operations`, and returns the keys of all NameNodes after them. Also compares etcd's state with the file.
    async fn read(&mut self, mut operations: Vec<Operation>) -> Result<Vec<KeyValue>, StoreError> {
        operations.push(Operation::Read(self.keys.candidate(0)..self.keys.candidate(u64::MAX)));
        operations.push(Operation::get(&self.keys.head()));
        let transaction = Transaction { success: operations, ..Transaction::default() };
        let mut entries = task::on_disk(|| self.etcd.transaction(&transaction)).await?.entries;
        if let Some(head) = entries.pop_if(|it| it.key == self.keys.head()) {
            self.finish_import(&LogHead::parse(&self.keys, &head.value)?)?;
        }
        Ok(entries)
    }

    /// Notes that etcd has a state, and retires the file if that state continues it.
    fn finish_import(&mut self, head: &LogHead) -> Result<(), StoreError> {
        let import = self.state.borrow().store_options.import.clone();
        if let (Some(file), Some(DurableState { cluster_id, generation, .. })) =
            (self.file.take(), import.as_deref())
        {
            if *cluster_id != head.cluster_id || *generation >= head.generation {
                return Err(StoreError::ImportConflict {
                    path: file.path().to_owned(),
                    ours: format!("cluster {cluster_id} at generation {generation}"),
                    theirs: format!(
                        "cluster {} at generation {}",
                        sanitize(&head.cluster_id),
                        head.generation
                    ),
                });
            }
            let retired = file.retire()?;
            tracing::info!(
                "etcd has the state of cluster {cluster_id} now; {} is no longer needed",
                retired.display()
            );
        }
        self.state.send_modify(|state| {
            state.store_options.import = None;
            state.store_options.had_state = true;
        });
        Ok(())
    }

    fn give_up_lease(&mut self) {
        if let Some(lease) = &mut self.lease {
            lease.is_given_up = true;
        }
        self.state.send_modify(|state| (state.elected, state.lease_until_ms) = (None, 0));
    }

    async fn revoke_if_given_up(&mut self) -> Result<(), EtcdError> {
        if let Some(lease) = self.lease.filter(|it| it.is_given_up) {
            task::on_disk(|| self.etcd.revoke_lease(lease.id)).await?;
            self.lease = None;
        }
        Ok(())
    }
}
