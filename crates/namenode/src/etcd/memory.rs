//! An etcd in memory, for tests and the simulator. Its user decides when leases expire.

use std::collections::BTreeMap;

use super::{Compare, KeyValue, LeaseId, Operation, RemoteError, Response, Transaction};

/// The keys and leases of an etcd.
#[derive(Debug, Clone, Default)]
pub struct MemoryEtcd {
    /// All keys.
    pub entries: BTreeMap<String, KeyValue>,
    /// The keys that are attached to each lease.
    leases: BTreeMap<LeaseId, Vec<String>>,
    revision: i64,
}

impl MemoryEtcd {
    /// Runs a transaction.
    ///
    /// # Errors
    /// When it names a lease that has ended; nothing is changed then.
    pub fn transaction(&mut self, transaction: &Transaction) -> Result<Response, RemoteError> {
        let succeeded = transaction.compare.iter().all(|compare| match compare {
            Compare::Exists(key) => self.entries.contains_key(key),
            Compare::Missing(key) => !self.entries.contains_key(key),
            Compare::Equal { key, value } => {
                self.entries.get(key).is_some_and(|it| it.value == *value)
            }
        });
        let operations = if succeeded { &transaction.success } else { &transaction.failure };
        if operations.iter().any(|it| matches!(it, Operation::Put { lease: Some(lease), .. } if !self.leases.contains_key(lease))) {
            return Err(RemoteError::Unavailable("requested lease not found".to_owned()));
        }
        self.revision += 1;
        let mut entries = Vec::new();
        for operation in operations.iter().cloned() {
            match operation {
                Operation::Read(keys) => {
                    entries.extend(self.entries.range(keys).map(|(_, it)| it.clone()))
                }
                Operation::Delete(keys) => self.entries.retain(|key, _| !keys.contains(key)),
                Operation::Put { key, value, lease } => {
                    let create_revision =
                        self.entries.get(&key).map_or(self.revision, |it| it.create_revision);
                    if let Some(keys) = lease.and_then(|it| self.leases.get_mut(&it)) {
                        keys.push(key.clone());
                    }
                    self.entries.insert(key.clone(), KeyValue { key, value, create_revision });
                }
            }
        }
        Ok(Response { succeeded, revision: self.revision, entries })
    }

    /// Creates a lease with an id that was never used.
    pub fn grant_lease(&mut self, lease: LeaseId) {
        self.leases.insert(lease, Vec::new());
    }

    /// Ends a lease and deletes its keys.
    pub fn revoke_lease(&mut self, lease: LeaseId) {
        for key in self.leases.remove(&lease).unwrap_or_default() {
            self.entries.remove(&key);
        }
    }
}
