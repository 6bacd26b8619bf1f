//! The etcd of a run with two NameNodes. Requests may time out, and then may have run, may run later, or are lost.
//!
//! Every group of decisions that it commits is passed on to the [`Disk`], where the checkers find it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_cluster::coordinator::{Decision, DurableState};
use annulet_namenode::etcd::{
    Etcd, KeyValue, LeaseId, MemoryEtcd, Operation, Response, Transaction,
};
use annulet_namenode::{EtcdKeys, LogHead, MetaStore, RemoteError};
use annulet_net::sim::{self, Random};

use crate::disk::Disk;

/// The stream of random numbers for the outcomes of requests.
const ETCD_STREAM: u64 = 0xe7_cd01;
/// Percentage of requests that time out while etcd is overloaded.
const TIMEOUT_PERCENT: u64 = 50;
/// The longest time after which a transaction that has timed out still runs, in milliseconds.
const LATE_MS_MAX: u64 = 5_000;
/// The setting `etcd_prefix`.
pub(crate) const PREFIX: &str = "/annulet";

/// A handle to the etcd of a run.
#[derive(Debug, Clone)]
pub(crate) struct SimEtcd(Arc<Mutex<EtcdState>>);

/// The content of etcd, and its faults.
#[derive(Debug)]
pub(crate) struct EtcdState {
    memory: MemoryEtcd,
    disk: Disk,
    random: Random,
    leases: BTreeMap<LeaseId, Lease>,
    leases_granted: i64,
    /// Transactions that have timed out, with the time at which they run.
    late: Vec<(Duration, Transaction)>,
    /// Whether there is no quorum: nothing runs, and no lease expires.
    pub(crate) is_down: bool,
    /// Whether many requests time out.
    pub(crate) is_overloaded: bool,
    /// The hosts that cannot reach etcd.
    pub(crate) cut_off: BTreeSet<u32>,
}

#[derive(Debug)]
struct Lease {
    ttl: Duration,
    expires: Duration,
}

/// The keys of the store at one time.
pub(crate) type EtcdBackup = BTreeMap<String, KeyValue>;

impl SimEtcd {
    pub(crate) fn new(seed: u64, disk: Disk) -> Self {
        Self(Arc::new(Mutex::new(EtcdState {
            memory: MemoryEtcd::default(),
            disk,
            random: Random::new(seed, ETCD_STREAM),
            leases: BTreeMap::new(),
            leases_granted: 0,
            late: Vec::new(),
            is_down: false,
            is_overloaded: false,
            cut_off: BTreeSet::new(),
        })))
    }

    /// Locks the state. Nothing else runs meanwhile.
    pub(crate) fn state(&self) -> MutexGuard<'_, EtcdState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a request other than a transaction. One that times out has run, or is lost.
    fn request<T>(&self, run: impl FnOnce(&mut EtcdState) -> T) -> Result<T, RemoteError> {
        let mut state = self.state();
        match state.outcome() {
            Outcome::Answered => return Ok(run(&mut state)),
            Outcome::Unanswered => drop(run(&mut state)),
            Outcome::Late | Outcome::Lost => {}
        }
        Err(timeout())
    }
}

/// What becomes of a request.
enum Outcome {
    Answered,
    /// It runs, and its response is lost.
    Unanswered,
    /// It times out, and runs later.
    Late,
    Lost,
}

fn timeout() -> RemoteError {
    RemoteError::Unavailable("the request to etcd has timed out".to_owned())
}

fn is_election_key(key: &str) -> bool {
    key.contains("/election/")
}

impl EtcdState {
    /// Lets leases expire, and runs the late transactions that are due.
    pub(crate) fn step(&mut self, now: Duration) {
        if self.is_down {
            // A new leader of etcd gives every lease its full time again.
            return self.leases.values_mut().for_each(|it| it.expires = now + it.ttl);
        }
        for (lease, _) in self.leases.extract_if(.., |_, it| it.expires <= now) {
            tracing::info!(?lease, "a lease in etcd has expired");
            self.memory.revoke_lease(lease);
        }
        for (_, transaction) in self.late.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            let succeeded = self.run(&transaction).is_ok_and(|it| it.succeeded);
            tracing::info!(succeeded, "a late transaction has reached etcd");
        }
    }

    /// Returns the host name of the NameNode with the oldest key in the election.
    pub(crate) fn leader(&self) -> Option<String> {
        let candidates = self.memory.entries.values().filter(|it| is_election_key(&it.key));
        let address =
            String::from_utf8_lossy(&candidates.min_by_key(|it| it.create_revision)?.value);
        address.split(':').next().map(str::to_owned)
    }

    pub(crate) fn backup(&self) -> EtcdBackup {
        let mut entries = self.memory.entries.clone();
        entries.retain(|key, _| !is_election_key(key));
        entries
    }

    /// Replaces all keys by those of a backup. All leases and connections end.
    pub(crate) fn restore(&mut self, backup: EtcdBackup) {
        for lease in std::mem::take(&mut self.leases).into_keys() {
            self.memory.revoke_lease(lease);
        }
        self.late.clear();
        self.memory.entries = backup;
    }

    /// Chooses the outcome of a request of the running host.
    fn outcome(&mut self) -> Outcome {
        let host = sim::host();
        let is_unreachable = self.is_down || self.cut_off.contains(&host) || sim::is_paused(host);
        if is_unreachable {
            return if self.random.percent(10) { Outcome::Late } else { Outcome::Lost };
        }
        if !self.is_overloaded || !self.random.percent(TIMEOUT_PERCENT) {
            return Outcome::Answered;
        }
        match self.random.below(3) {
            0 => Outcome::Unanswered,
            1 => Outcome::Late,
            _ => Outcome::Lost,
        }
    }

    /// Runs a transaction, and records the group of decisions that it commits.
    fn run(&mut self, transaction: &Transaction) -> Result<Response, RemoteError> {
        let keys = EtcdKeys::new(PREFIX);
        let commits = transaction
            .success
            .iter()
            .any(|it| matches!(it, Operation::Put { key, .. } if *key == keys.head()));
        if commits && self.disk.content().full {
            return Err(RemoteError::Unavailable("database space exceeded".to_owned()));
        }
        let response = self.memory.transaction(transaction)?;
        if commits
            && response.succeeded
            && let Err(reason) = self.record_commit(&keys)
        {
            self.disk.content().violations.push(format!("R22: {reason}"));
        }
        Ok(response)
    }

    /// Applies the last group of the log to the disk, which must then have the state that the whole log leads to.
    fn record_commit(&mut self, keys: &EtcdKeys) -> Result<(), Box<dyn std::error::Error>> {
        let value = |key: String| self.memory.entries.get(&key).map_or(&[][..], |it| &it.value);
        let head = LogHead::parse(keys, value(keys.head()))?;
        let log: Vec<u8> =
            (head.first..head.end).flat_map(|it| value(keys.chunk(it))).copied().collect();
        let groups: Vec<Vec<Decision>> =
            serde_json::Deserializer::from_slice(&log).into_iter().collect::<Result<_, _>>()?;
        let mut state = DurableState::default();
        groups.iter().flatten().try_for_each(|decision| state.apply(decision))?;
        self.disk.apply(groups.last().ok_or("the log in etcd is empty")?)?;
        match self.disk.content().stored == Some(state) {
            true => Ok(()),
            false => Err("the log in etcd has lost decisions that were committed".into()),
        }
    }
}

impl Etcd for SimEtcd {
    fn transaction(&self, transaction: &Transaction) -> Result<Response, RemoteError> {
        let mut state = self.state();
        match state.outcome() {
            Outcome::Answered => return state.run(transaction),
            Outcome::Unanswered => drop(state.run(transaction)),
            Outcome::Late => {
                let at = sim::elapsed() + Duration::from_millis(state.random.below(LATE_MS_MAX));
                state.late.push((at, transaction.clone()));
            }
            Outcome::Lost => {}
        }
        Err(timeout())
    }

    fn grant_lease(&self, ttl_s: u64) -> Result<LeaseId, RemoteError> {
        self.request(|state| {
            state.leases_granted += 1;
            let lease = LeaseId(state.leases_granted);
            let ttl = Duration::from_secs(ttl_s);
            state.leases.insert(lease, Lease { ttl, expires: sim::elapsed() + ttl });
            state.memory.grant_lease(lease);
            lease
        })
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<u64, RemoteError> {
        self.request(|state| {
            state.leases.get_mut(&lease).map_or(0, |lease| {
                lease.expires = sim::elapsed() + lease.ttl;
                lease.ttl.as_secs()
            })
        })
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), RemoteError> {
        self.request(|state| {
            state.leases.remove(&lease);
            state.memory.revoke_lease(lease);
        })
    }

    fn compact(&self, _revision: i64) -> Result<(), RemoteError> {
        self.request(|_| ())
    }
}
