//! Change records: a replica that applies them has the owner's entries after each one.

use std::sync::{Arc, Mutex};

use annulet_store::{ChangeRecord, ChangeSink, Effect, UnixMillis};
use proptest::prelude::*;

use crate::undo::{fingerprint, operations};
use crate::{DAWN, db, key, keyspace, slot};

/// The effects of each record.
#[derive(Debug, Default)]
struct Records(Mutex<Vec<Vec<u8>>>);

impl ChangeSink for Records {
    fn append(&self, record: ChangeRecord<'_>, _: bool) {
        self.0.lock().unwrap().push(record.effects.to_vec());
    }
}

impl Records {
    fn take(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn the_writes_under_one_lock_are_one_record_and_rolled_back_ones_are_none(
        rounds in prop::collection::vec((operations(), any::<[bool; 3]>()), 1..10),
    ) {
        let records = Arc::new(Records::default());
        let owner = keyspace().with_change_sink(records.clone());
        let replica = keyspace();
        owner.lock(slot()).set_replicated(true);
        let mut now = DAWN;
        for (operations, [commits, checks_out, expires]) in rounds {
            now.0 += 1_000;
            let mut guard = owner.lock(slot());
            if expires {
                guard.entries().expire_due(now, usize::MAX);
            }
            let mut owned = checks_out.then(|| guard.check_out());
            let mut entries = owned.as_mut().map_or_else(|| guard.entries(), |it| it.entries());
            entries.begin_undo();
            operations.iter().for_each(|it| it.run(&mut entries, now));
            if commits { entries.commit() } else { entries.rollback(now) }
            prop_assert!(owned.is_none_or(|owned| guard.check_in(owned).is_ok()));
            drop(guard);

            let records = records.take();
            let mut replica = replica.lock(slot());
            prop_assert!(records.len() <= usize::from(commits) + usize::from(expires));
            for effects in records {
                replica.entries().apply(&effects, UnixMillis(0)).unwrap();
            }
            prop_assert!(fingerprint(&owner.lock(slot()).entries()) == fingerprint(&replica.entries()));
        }
    }
}

#[test]
fn only_large_records_and_those_of_a_checkout_are_marked_as_offloaded() {
    #[derive(Debug, Default)]
    struct Marks(Mutex<Vec<bool>>);
    impl ChangeSink for Marks {
        fn append(&self, record: ChangeRecord<'_>, _: bool) {
            self.0.lock().unwrap().push(record.offloaded.is_some());
        }
    }
    let marks = Arc::new(Marks::default());
    let owner = keyspace().with_change_sink(marks.clone());
    let mut guard = owner.lock(slot());
    guard.set_replicated(true);
    guard.entries().put(DAWN, db(0), &key(0), b"before", None);
    let mut owned = guard.check_out();
    owned.entries().put(DAWN, db(0), &key(0), b"slow", None);
    assert!(guard.check_in(owned).is_ok());
    guard.seal(&[]);
    guard.entries().put(DAWN, db(0), &key(0), b"after", None);
    guard.seal(&[]);
    guard.entries().put(DAWN, db(0), &key(0), &vec![0; 1 << 20], None);
    drop(guard);
    assert_eq!(*marks.0.lock().unwrap(), [false, true, false, true]);
}

#[test]
fn a_copy_of_a_large_value_is_replicated_by_its_name() {
    let records = Arc::new(Records::default());
    let owner = keyspace().with_change_sink(records.clone());
    let replica = keyspace();
    let value = vec![7; 1 << 20];
    for keyspace in [&owner, &replica] {
        keyspace.lock(slot()).entries().put(DAWN, db(0), &key(0), &value, None);
    }
    assert!(records.take().is_empty(), "a slot without replicas makes no record");

    let mut guard = owner.lock(slot());
    guard.set_replicated(true);
    guard.entries().put_copy((db(0), &key(0)), db(1), &key(1), |entries| {
        entries.put(DAWN, db(1), &key(1), &value, None);
    });
    guard.seal(&[]);
    let effects = records.take().concat();
    let mut replica = replica.lock(slot());
    assert!(effects.len() < 100);
    replica.entries().apply(&effects, UnixMillis(0)).unwrap();
    assert!(fingerprint(&guard.entries()) == fingerprint(&replica.entries()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn the_log_and_the_export_of_a_persistent_replica_have_its_entries(
        rounds in prop::collection::vec((operations(), 0..100_000_usize), 1..10),
    ) {
        let [sent, logged] = [(); 2].map(|()| Arc::new(Records::default()));
        let owner = keyspace().with_change_sink(sent.clone());
        let replica = keyspace().with_change_sink(logged.clone());
        owner.lock(slot()).set_replicated(true);
        replica.lock(slot()).set_persistent();
        let mut snapshot = Vec::new();
        for (operations, chunk_bytes) in rounds {
            operations.iter().for_each(|it| it.run(&mut owner.lock(slot()).entries(), DAWN));
            let mut replica = replica.lock(slot());
            let mut entries = replica.entries();
            sent.take().iter().for_each(|effects| _ = entries.apply(effects, UnixMillis(77)).unwrap());
            if !entries.is_exporting() {
                entries.start_export();
            }
            entries.export_chunk(chunk_bytes, &mut snapshot, &mut Default::default()).unwrap();
        }
        snapshot.extend(crate::sent(&mut replica.lock(slot()).entries()));

        for effects in [logged.take().concat(), snapshot] {
            let loaded = keyspace();
            loaded.lock(slot()).entries().apply(&effects, UnixMillis(0)).unwrap();
            prop_assert!(fingerprint(&loaded.lock(slot()).entries()) == fingerprint(&replica.lock(slot()).entries()));
        }
    }
}

#[test]
fn effects_that_do_not_fit_are_not_logged() {
    let records = Arc::new(Records::default());
    let replica = keyspace().with_change_sink(records.clone());
    replica.lock(slot()).set_persistent();
    let mut effects = Vec::new();
    Effect::WriteAt { db: db(0), key: &key(1), offset: 5, part: b"x" }.encode(&mut effects);
    assert!(replica.lock(slot()).entries().apply(&effects, UnixMillis(0)).is_err());
    assert!(records.take().is_empty());
}
