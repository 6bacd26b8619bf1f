//! The election in etcd.
//!
//! Each NameNode keeps a key under its own lease. The oldest key leads: all others wait until it is gone, and every write of the
//! leader requires that key (R22). A term is the id of a lease.

use std::sync::Arc;
use std::time::Duration;

use annulet_net::{clock, leader, sanitize, task};

use super::{Candidate, ElectionBackend, StoreOpener, Term};
use crate::etcd::{Compare, Etcd, KeyValue, LeaseId, Operation, Transaction};
use crate::store::{EtcdKeys, EtcdLog, LogHead, LogStore};
use crate::{Config, RemoteError, StoreError, StoreService};

/// This NameNode's lease and key in etcd.
pub(crate) struct EtcdElection {
    etcd: Arc<dyn Etcd>,
    keys: EtcdKeys,
    /// The number of etcd's members in the settings.
    members: usize,
    ttl_s: u64,
    compacts: bool,
    lease: Option<CandidateLease>,
}

#[derive(Clone, Copy)]
struct CandidateLease {
    id: LeaseId,
    /// Whether the key of this lease was created.
    has_key: bool,
    /// Whether the lease has to be revoked.
    is_given_up: bool,
}

impl CandidateLease {
    fn term(self) -> Term {
        Term(self.id.0.cast_unsigned())
    }
}

impl ElectionBackend for EtcdElection {
    const SERVICE: StoreService = StoreService::Etcd;
    const POLL_INTERVAL: Duration = Duration::from_millis(200);
    const LISTS_STANDBYS: bool = true;

    fn endpoints(&self) -> usize {
        self.members
    }

    fn store_opener(&self) -> StoreOpener {
        let etcd = Arc::clone(&self.etcd);
        let keys = self.keys.clone();
        let compacts = self.compacts;
        Box::new(move |term, options| {
            let fence = keys.candidate(term.0);
            let log = EtcdLog::new(Arc::clone(&etcd), keys.clone(), fence, compacts);
            Box::new(LogStore::new(log, options))
        })
    }

    async fn poll(&mut self, candidate: &mut Candidate) -> Result<(), StoreError> {
        if self.lease.is_some_and(|it| candidate.has_resigned(it.term())) {
            self.give_up_lease(candidate);
        }
        self.revoke_if_given_up().await?;
        let etcd = Arc::clone(&self.etcd);
        let lease = match self.lease {
            Some(lease) => lease,
            None => {
                // A NameNode of another cluster must not become the leader.
                self.read(candidate, Vec::new()).await?;
                self.check_secret(candidate).await?;
                let id = task::on_disk(|| etcd.grant_lease(self.ttl_s)).await?;
                *self.lease.insert(CandidateLease { id, has_key: false, is_given_up: false })
            }
        };
        let fingerprint = candidate.fingerprint(&self.keys.head());
        if fingerprint != candidate.stored_fingerprint {
            // The secret may be in a rotation. The next NameNode that starts has to know the line that this one proves.
            let put = Operation::Put {
                key: self.keys.secret_fingerprint(),
                value: fingerprint.clone().into(),
                lease: None,
            };
            let transaction = Transaction { success: vec![put], ..Transaction::default() };
            task::on_disk(|| etcd.transaction(&transaction)).await?;
            candidate.stored_fingerprint = fingerprint;
        }
        // etcd renews the lease after this moment, so it ends there later than here.
        let sent_ms = clock::boot_millis();
        let ttl_s = task::on_disk(|| etcd.renew_lease(lease.id)).await?;
        if ttl_s == 0 {
            self.give_up_lease(candidate);
            return Ok(());
        }
        let key = self.keys.candidate(lease.term().0);
        let put = Operation::Put {
            key: key.clone(),
            value: candidate.address.clone().into(),
            lease: Some(lease.id),
        };
        let candidates =
            self.read(candidate, (!lease.has_key).then_some(put).into_iter().collect()).await;
        if candidates.is_err() && !candidate.state.borrow().has_lease() {
            // A key that is renewed but not read would be elected unnoticed, and block all others.
            self.give_up_lease(candidate);
        }
        let mut candidates = candidates?;
        self.lease = Some(CandidateLease { has_key: true, ..lease });
        candidates.sort_by_key(|it| it.create_revision);
        let position = candidates.iter().position(|it| it.key == key);
        candidate.publish(
            candidates.iter().map(|it| sanitize(&it.value)).collect(),
            (position == Some(0)).then_some(lease.term()),
            sent_ms.saturating_add(ttl_s.saturating_mul(1000)),
        );
        if position.is_none() {
            // The key was deleted. Creating it again would lift the fence.
            self.give_up_lease(candidate);
        }
        Ok(())
    }

    async fn withdraw(&mut self, candidate: &mut Candidate) -> Result<(), RemoteError> {
        self.give_up_lease(candidate);
        self.revoke_if_given_up().await
    }
}

impl EtcdElection {
    pub(crate) fn new(config: &Config, etcd: Arc<dyn Etcd>) -> Self {
        Self {
            etcd,
            keys: EtcdKeys::of(config),
            members: leader::split(config.etcd.as_deref().unwrap_or_default()).count(),
            ttl_s: config.etcd_lease_s,
            compacts: config.etcd_compact,
            lease: None,
        }
    }

    /// Compares the cluster secret with that of the NameNodes that have used the prefix.
    async fn check_secret(&self, candidate: &mut Candidate) -> Result<(), StoreError> {
        let key = self.keys.secret_fingerprint();
        let value = candidate.fingerprint(&self.keys.head()).into_bytes();
        let transaction = Transaction {
            compare: vec![Compare::Missing(key.clone())],
            success: vec![Operation::Put { key: key.clone(), value: value.clone(), lease: None }],
            failure: vec![Operation::get(&key)],
        };
        let response = task::on_disk(|| self.etcd.transaction(&transaction)).await?;
        let stored = response.entries.first().map_or(&value, |it| &it.value);
        candidate.check_fingerprint(&self.keys.head(), stored, format!("etcdctl del {key}"))
    }

    /// Runs `operations`, and returns the keys of all NameNodes after them. Also compares etcd's state with the file.
    async fn read(
        &self,
        candidate: &mut Candidate,
        mut operations: Vec<Operation>,
    ) -> Result<Vec<KeyValue>, StoreError> {
        operations.push(Operation::Read(self.keys.candidate(0)..self.keys.candidate(u64::MAX)));
        operations.push(Operation::get(&self.keys.head()));
        let transaction = Transaction { success: operations, ..Transaction::default() };
        let mut entries = task::on_disk(|| self.etcd.transaction(&transaction)).await?.entries;
        if let Some(head) = entries.pop_if(|it| it.key == self.keys.head()) {
            candidate.finish_import(&LogHead::parse(&self.keys, &head.value)?.state_id())?;
        }
        Ok(entries)
    }

    fn give_up_lease(&mut self, candidate: &Candidate) {
        if let Some(lease) = &mut self.lease {
            lease.is_given_up = true;
        }
        candidate.end_lease();
    }

    async fn revoke_if_given_up(&mut self) -> Result<(), RemoteError> {
        if let Some(lease) = self.lease.filter(|it| it.is_given_up) {
            task::on_disk(|| self.etcd.revoke_lease(lease.id)).await?;
            self.lease = None;
        }
        Ok(())
    }
}
