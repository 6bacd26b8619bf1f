//! Tests of the store on an etcd in memory whose requests fail before or after they have run.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use annulet_cluster::coordinator::Decision;

use super::*;
use crate::etcd::{LeaseId, MemoryEtcd};
use crate::store::contract::faults::Faults;
use crate::store::contract::samples::raise;
use crate::store::contract::{self, SharedStoreFixture, StoreFixture};
use crate::store::{LogOptions, LogStore};
use crate::{MetaStore, RemoteError};

#[derive(Debug, Default)]
struct FlakyEtcd {
    memory: Arc<Mutex<MemoryEtcd>>,
    faults: Faults,
    leaders: AtomicU64,
    compactions: Mutex<Vec<i64>>,
}

impl Etcd for FlakyEtcd {
    fn transaction(&self, transaction: &Transaction) -> Result<Response, RemoteError> {
        let memory = Arc::clone(&self.memory);
        let transaction = transaction.clone();
        self.faults.request(move || memory.lock().unwrap().transaction(&transaction))
    }

    fn grant_lease(&self, _: u64) -> Result<LeaseId, RemoteError> {
        unreachable!("the store has no lease of its own")
    }

    fn renew_lease(&self, _: LeaseId) -> Result<u64, RemoteError> {
        unreachable!("the store has no lease of its own")
    }

    fn revoke_lease(&self, _: LeaseId) -> Result<(), RemoteError> {
        unreachable!("the store has no lease of its own")
    }

    fn compact(&self, revision: i64) -> Result<(), RemoteError> {
        self.compactions.lock().unwrap().push(revision);
        Ok(())
    }
}

impl FlakyEtcd {
    /// Removes the former leader's key, and returns the store of a new leader, not loaded yet.
    fn elect(self: &Arc<Self>, options: LogOptions) -> LogStore<EtcdLog> {
        let keys = EtcdKeys::new("/test");
        let mut memory = self.memory.lock().unwrap();
        let key = keys.candidate(self.leaders.fetch_add(1, Ordering::Relaxed) + 1);
        let success = vec![
            Operation::Delete(keys.candidate(0)..key.clone()),
            Operation::Put { key: key.clone(), value: Vec::new(), lease: None },
        ];
        memory.transaction(&Transaction { success, ..Transaction::default() }).unwrap();
        LogStore::new(EtcdLog::new(Arc::clone(self) as _, keys, key, true), options)
    }
}

impl StoreFixture for Arc<FlakyEtcd> {
    fn open(&self) -> Box<dyn MetaStore> {
        self.open_with(LogOptions::default())
    }

    fn delete(&self) {
        self.memory.lock().unwrap().entries.clear();
    }
}

impl SharedStoreFixture for Arc<FlakyEtcd> {
    fn open_with(&self, options: LogOptions) -> Box<dyn MetaStore> {
        Box::new(self.elect(options))
    }

    fn faults(&self) -> &Faults {
        &self.faults
    }
}

contract::store_tests!(Arc<FlakyEtcd>);
contract::shared_store_tests!(Arc<FlakyEtcd>);

/// Returns an etcd with a cluster, and the store of its first leader.
fn started() -> (Arc<FlakyEtcd>, LogStore<EtcdLog>) {
    let etcd = Arc::new(FlakyEtcd::default());
    let mut store = etcd.elect(LogOptions::default());
    assert_eq!(store.load().unwrap(), None);
    store.apply(&[Decision::Identity { cluster_id: "c".to_owned(), hash_seed: 7 }]).unwrap();
    (etcd, store)
}

/// Enough decisions for three chunks.
const MANY: usize = 5000;

#[test]
fn a_leader_does_not_write_to_an_etcd_that_was_restored_from_a_backup() {
    let (etcd, mut store) = started();
    let backup = etcd.memory.lock().unwrap().clone();
    store.apply(&raise(1, 0)).unwrap();
    *etcd.memory.lock().unwrap() = backup;
    assert!(matches!(store.apply(&raise(1, 1)), Err(StoreError::Fenced)));
}

#[test]
fn keys_bytes_and_history_stay_bounded_also_when_the_leader_changes() {
    for (count, groups) in [(1, 3 * LOG_CHUNKS_MAX), (MANY, 20)] {
        let (etcd, mut store) = started();
        for round in 0..groups {
            if round % (groups / 7) == 0 {
                let state = store.state.clone();
                store = etcd.elect(LogOptions::default());
                assert_eq!(store.load().unwrap(), state);
            }
            store.apply(&raise(count, round)).unwrap();
            let memory = etcd.memory.lock().unwrap();
            assert!(memory.entries.len() as u64 <= LOG_CHUNKS_MAX + 2);
            assert!(
                memory.entries.values().map(|it| it.value.len()).sum::<usize>() < 2 * LOG_BYTES_MAX
            );
        }
        assert!(etcd.compactions.lock().unwrap().len() >= 2);
    }
}

#[test]
fn damaged_keys_are_reported() {
    let keys = EtcdKeys::new("/test");
    for (key, value) in
        [(keys.chunk(1), None), (keys.chunk(1), Some("[")), (keys.head(), Some("other"))]
    {
        let (etcd, mut store) = started();
        store.apply(&raise(1, 0)).unwrap();
        let mut memory = etcd.memory.lock().unwrap();
        match value {
            Some(value) => memory.entries.get_mut(&key).unwrap().value = value.into(),
            None => drop(memory.entries.remove(&key)),
        }
        drop(memory);
        let error = etcd.elect(LogOptions::default()).load().unwrap_err();
        assert!(matches!(error, StoreError::SharedCorrupt { .. }), "{error}");
    }
}

#[test]
fn the_head_of_format_8_is_read_and_written_as_it_was_recorded() {
    let recorded = r#"{"format":8,"cluster_id":"c","generation":2,"version":3,"first":4,"end":5,"writer":"w"}"#;
    let corrupt = |reason| panic!("{reason}");
    let head: LogHead =
        parse_head(StoreService::Etcd, recorded.as_bytes(), corrupt).expect("a head");
    assert_eq!(serde_json::to_string(&head).expect("JSON"), recorded);
}
