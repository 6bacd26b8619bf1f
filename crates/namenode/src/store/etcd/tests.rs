//! Tests of the store on an etcd in memory whose requests fail before or after they have run.

use std::collections::VecDeque;
use std::sync::Mutex;

use annulet_cluster::coordinator::{Decision, SlotRecord};
use annulet_ring::{Epoch, Slot, SlotSet};

use super::*;
use crate::etcd::{LeaseId, MemoryEtcd};
use crate::store::{LogOptions, LogStore};
use crate::{MetaStore, RemoteError};

/// What becomes of a transaction.
#[derive(Debug, Clone, Copy)]
enum Fate {
    Answered,
    /// It runs, and its response is lost.
    Unanswered,
    /// It times out, and runs when the test says so.
    Delayed,
}

#[derive(Debug, Default)]
struct FlakyEtcd {
    memory: Mutex<MemoryEtcd>,
    /// The fates of the next transactions.
    fates: Mutex<VecDeque<Fate>>,
    delayed: Mutex<Vec<Transaction>>,
    compactions: Mutex<Vec<i64>>,
}

impl Etcd for FlakyEtcd {
    fn transaction(&self, transaction: &Transaction) -> Result<Response, RemoteError> {
        match self.fates.lock().unwrap().pop_front().unwrap_or(Fate::Answered) {
            Fate::Answered => return self.memory.lock().unwrap().transaction(transaction),
            Fate::Unanswered => drop(self.memory.lock().unwrap().transaction(transaction)),
            Fate::Delayed => self.delayed.lock().unwrap().push(transaction.clone()),
        }
        Err(RemoteError::Unavailable("timeout".to_owned()))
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
    fn elect(self: &Arc<Self>, number: u64) -> LogStore<EtcdLog> {
        let keys = EtcdKeys::new("/test");
        let mut memory = self.memory.lock().unwrap();
        let key = keys.candidate(number);
        let success = vec![
            Operation::Delete(keys.candidate(0)..key.clone()),
            Operation::Put { key: key.clone(), value: Vec::new(), lease: None },
        ];
        memory.transaction(&Transaction { success, ..Transaction::default() }).unwrap();
        LogStore::new(EtcdLog::new(Arc::clone(self) as _, keys, key, true), LogOptions::default())
    }

    fn run_delayed(&self) {
        for transaction in self.delayed.lock().unwrap().drain(..) {
            self.memory.lock().unwrap().transaction(&transaction).unwrap();
        }
    }
}

/// Returns an etcd with a cluster, and the store of its first leader.
fn started() -> (Arc<FlakyEtcd>, LogStore<EtcdLog>) {
    let etcd = Arc::new(FlakyEtcd::default());
    let mut store = etcd.elect(1);
    assert_eq!(store.load().unwrap(), None);
    store.apply(&[Decision::Identity { cluster_id: "c".to_owned(), hash_seed: 7 }]).unwrap();
    (etcd, store)
}

/// Returns one decision for each of the first `count` slots, which raises its epoch from `from`. Each gets another record.
fn raise(count: usize, from: u64) -> Vec<Decision> {
    let decision = |slot: Slot| Decision::Slots {
        slots: SlotSet::from_iter([slot]),
        expected: Epoch(from),
        record: SlotRecord {
            epoch: Epoch(from + 1),
            began: Epoch(slot.index() as u64),
            ..SlotRecord::default()
        },
    };
    Slot::all().take(count).map(decision).collect()
}

/// Enough decisions for three chunks.
const MANY: usize = 5000;

#[test]
fn a_group_of_unknown_outcome_is_applied_once_when_it_is_repeated() {
    for (count, position) in [(1, 0), (MANY, 0), (MANY, 1), (MANY, 2)] {
        for (fate, runs_before_retry) in
            [(Fate::Unanswered, false), (Fate::Delayed, true), (Fate::Delayed, false)]
        {
            let (etcd, mut store) = started();
            etcd.fates
                .lock()
                .unwrap()
                .extend(vec![Fate::Answered; position].into_iter().chain([fate]));
            assert!(matches!(store.apply(&raise(count, 0)), Err(StoreError::Remote(_))));
            if runs_before_retry {
                etcd.run_delayed();
            }
            store.apply(&raise(count, 0)).unwrap();
            store.apply(&raise(1, 1)).unwrap();
            etcd.run_delayed();
            assert_eq!(etcd.elect(2).load().unwrap(), store.state, "{count} {position} {fate:?}");
        }
    }
}

#[test]
fn a_former_leader_writes_nothing_and_its_unfinished_group_does_not_count() {
    let (etcd, mut old) = started();
    let before = old.state.clone();
    etcd.fates.lock().unwrap().extend([Fate::Answered, Fate::Answered, Fate::Delayed]);
    old.apply(&raise(MANY, 0)).unwrap_err();
    let mut new = etcd.elect(2);
    assert_eq!(new.load().unwrap(), before);
    etcd.run_delayed();
    assert!(matches!(old.apply(&raise(MANY, 0)), Err(StoreError::Fenced)));
    new.apply(&raise(1, 0)).unwrap();
    assert_eq!(etcd.elect(3).load().unwrap(), new.state);
}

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
                store = etcd.elect(round + 2);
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
        let error = etcd.elect(2).load().unwrap_err();
        assert!(matches!(error, StoreError::SharedCorrupt { .. }), "{error}");
    }
}
