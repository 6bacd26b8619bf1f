//! The election in the Kubernetes API (docs/internals/namenode.md#in-the-kubernetes-api).
//!
//! The leader is the holder of a Lease, and renews it. Kubernetes does not expire a Lease: a stand-by takes it when it has seen no
//! renewal for the Lease's duration, by its own clock. Every write of the Lease requires the version that was just read.
//!
//! Stand-bys only read the Lease. The leader knows them from their [reports](crate::standbys).

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use annulet_net::{clock, random, sanitize};
use serde_json::{Value, json};

use super::{Candidate, ElectionBackend, StoreOpener, Term};
use crate::kubernetes::{KubernetesApi, KubernetesObject, ObjectDetail, secret_value};
use crate::store::{FINGERPRINT_KEY, KubernetesLog, LogStore, StoreObjects, lease_holder};
use crate::{Config, RemoteError, StoreError, StoreService};

/// How often the leader renews the Lease within its duration.
const RENEWALS_PER_LEASE: u64 = 4;
/// How long a former leader leaves the Lease to the stand-bys, in milliseconds: two polls.
const RESIGNATION_PAUSE_MS: u64 = 1000;

/// This NameNode's part in the Lease.
pub(crate) struct KubernetesElection {
    objects: StoreObjects,
    address: String,
    lease_s: u64,
    /// The term in which this NameNode leads, or for which it will take the Lease.
    term: Term,
    /// The boot time in milliseconds before the last confirmed renewal in this term; `None` before the first one.
    renewed_ms: Option<u64>,
    /// Whether the head of the store has named this term as its writer.
    has_claimed_store: bool,
    /// The boot time in milliseconds before which this NameNode does not take the Lease.
    paused_until_ms: u64,
    /// The `spec` of the Lease as it was last read, and the boot time in milliseconds since which it is known.
    observed: (Value, u64),
}

impl ElectionBackend for KubernetesElection {
    const SERVICE: StoreService = StoreService::Kubernetes;
    const POLL_INTERVAL: Duration = Duration::from_millis(500);
    const LISTS_STANDBYS: bool = false;

    fn endpoints(&self) -> usize {
        1
    }

    fn store_opener(&self) -> StoreOpener {
        let objects = self.objects.clone();
        let address = self.address.clone();
        Box::new(move |term, options| {
            let log = KubernetesLog::new(objects.clone(), holder_identity(&address, term));
            Box::new(LogStore::new(log, options))
        })
    }

    async fn poll(&mut self, candidate: &mut Candidate) -> Result<(), StoreError> {
        if candidate.has_resigned(self.term) {
            self.resign(candidate)?;
        }
        if !candidate.state.borrow().store_options.had_state {
            self.check_head(candidate)?;
        }
        if candidate.stored_fingerprint != candidate.fingerprint(&self.objects.name) {
            self.check_secret(candidate)?;
        }
        // Stand-bys see a renewal only after this moment, so the lease expires for the leader first.
        let sent_ms = clock::boot_millis();
        let lease = self.objects.get_or_create(&self.objects.lease(), ObjectDetail::Full)?;
        let has_expired = self.has_expired(&lease.json["spec"]);
        let holder = lease_holder(&lease);
        let lease_ms = self.lease_s * 1000;
        let mut is_renewal = false;
        if holder == Some(&self.identity()) {
            if self.renewed_ms.is_none_or(|it| sent_ms >= it + lease_ms / RENEWALS_PER_LEASE) {
                self.hold(&lease, sent_ms)?;
                is_renewal = true;
            }
        } else if self.renewed_ms.is_some() {
            self.begin_term();
        } else if (holder.is_none() || has_expired) && sent_ms >= self.paused_until_ms {
            // A NameNode of another cluster, or of a release that cannot read the store, must not become the leader.
            self.check_head(candidate)?;
            self.check_secret(candidate)?;
            self.hold(&lease, sent_ms)?;
        }
        let leader = match self.renewed_ms {
            Some(_) => Some(self.address.clone()),
            None => holder.and_then(|it| it.rsplit_once('_')).map(|(address, _)| sanitize(address)),
        };
        let elected = self.renewed_ms.map(|_| self.term);
        candidate.publish(
            Vec::from_iter(leader),
            elected,
            self.renewed_ms.unwrap_or(sent_ms) + lease_ms,
        );
        // This comes last, so that a slow API server delays the renewal by as few requests as possible.
        if is_renewal && !self.check_head(candidate)? {
            self.resign(candidate)?;
        }
        Ok(())
    }

    async fn withdraw(&mut self, candidate: &mut Candidate) -> Result<(), RemoteError> {
        self.resign(candidate)
    }
}

impl KubernetesElection {
    /// Prepares the election for the NameNode at `address`, in the store `name`.
    pub(crate) fn new(
        config: &Config,
        api: Arc<dyn KubernetesApi>,
        name: String,
        address: String,
    ) -> Self {
        Self {
            objects: StoreObjects { api, name },
            address,
            lease_s: config.kubernetes_lease_s,
            term: Term(random::u64()),
            renewed_ms: None,
            has_claimed_store: false,
            paused_until_ms: 0,
            observed: (Value::Null, 0),
        }
    }

    fn identity(&self) -> String {
        holder_identity(&self.address, self.term)
    }

    /// Notes the `spec` of the Lease, and returns whether it has not changed for the duration that it states.
    fn has_expired(&mut self, spec: &Value) -> bool {
        let now_ms = clock::boot_millis();
        if self.observed.0 != *spec {
            self.observed = (spec.clone(), now_ms);
        }
        let duration_s = spec["leaseDurationSeconds"].as_u64().unwrap_or(self.lease_s);
        now_ms - self.observed.1 >= duration_s.saturating_mul(1000)
    }

    /// Takes or renews the Lease, unless it has changed since it was read at the boot time `read_ms`.
    fn hold(&mut self, lease: &KubernetesObject, read_ms: u64) -> Result<(), RemoteError> {
        let now = UNIX_EPOCH + Duration::from_micros(clock::unix_micros());
        let patch = json!({ "spec": {
            "holderIdentity": self.identity(),
            "leaseDurationSeconds": self.lease_s,
            "renewTime": humantime::format_rfc3339_micros(now).to_string(),
        }});
        if self.objects.api.patch(&self.objects.lease(), &lease.version, patch)?.is_some() {
            self.renewed_ms = Some(read_ms);
        }
        Ok(())
    }

    /// Ends the term, and frees the Lease if this NameNode holds it. If that fails, the Lease expires instead.
    fn resign(&mut self, candidate: &Candidate) -> Result<(), RemoteError> {
        candidate.end_lease();
        let identity = self.identity();
        self.begin_term();
        self.paused_until_ms = clock::boot_millis() + RESIGNATION_PAUSE_MS;
        let api = &self.objects.api;
        let object = self.objects.lease();
        let lease = api.get(&object, ObjectDetail::Full)?;
        if let Some(lease) = lease.filter(|it| lease_holder(it) == Some(&identity)) {
            api.patch(&object, &lease.version, json!({ "spec": { "holderIdentity": null } }))?;
        }
        Ok(())
    }

    fn begin_term(&mut self) {
        self.term = Term(random::u64());
        self.renewed_ms = None;
        self.has_claimed_store = false;
    }

    /// Reads the head of the store, and compares its state with the file. Returns false if this term has lost its store, for example
    /// because a Secret was deleted. An idle leader would not notice that otherwise, and the store would be rebuilt only after a
    /// failure, when some DataNodes may be missing.
    fn check_head(&mut self, candidate: &mut Candidate) -> Result<bool, StoreError> {
        let head = self.objects.read_head()?.map(|(head, _)| head).unwrap_or_default();
        if let Some(state) = &head.state {
            candidate.finish_import(state)?;
        }
        let is_writer = head.writer == self.identity();
        self.has_claimed_store |= is_writer;
        match is_writer {
            true => Ok(!self.objects.lacks_sampled_part(&head)?),
            false => Ok(!self.has_claimed_store),
        }
    }

    /// Compares the cluster secret with that of the NameNodes that have used the store. Then stores the fingerprint of the line that
    /// this NameNode proves: the secret may be in a rotation, and the next NameNode that starts has to know that line.
    fn check_secret(&self, candidate: &mut Candidate) -> Result<(), StoreError> {
        let object = self.objects.fingerprint();
        let salt = &self.objects.name;
        let own = candidate.fingerprint(salt);
        loop {
            let secret = self.objects.get_or_create(&object, ObjectDetail::Full)?;
            let stored = secret.data(FINGERPRINT_KEY);
            if let Some(stored) = &stored {
                let command = self.objects.delete_command(&format!("secret {}", object.name));
                candidate.check_fingerprint(salt, stored, command)?;
            }
            let patch = json!({ "data": { FINGERPRINT_KEY: secret_value(&own) } });
            if stored.as_deref() == Some(own.as_bytes())
                || self.objects.api.patch(&object, &secret.version, patch)?.is_some()
            {
                candidate.stored_fingerprint = own;
                return Ok(());
            }
        }
    }
}

/// Returns the name under which a NameNode holds the Lease and writes to the store.
fn holder_identity(address: &str, term: Term) -> String {
    format!("{address}_{:016x}", term.0)
}

#[cfg(test)]
mod tests;
