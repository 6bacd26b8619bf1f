//! Values on disk: what a stub keeps, when its space is freed, and how it is exported.

use std::io;
use std::sync::{Arc, Mutex};

use annulet_store::value::{Hash, HashEdit};
use annulet_store::{
    CommitAttempt, Db, DbKind, DumpDecoder, Effect, Entries, EvictionGoal, EvictionOrder,
    EvictionRule, Evictor, ExportProgress, KeyLock, Keyspace, LedgerRecord, MemoryValueStore,
    ResidentKeys, SpillArea, SpilledEntries, SpilledValue, StoredValue, TransactionId, UnixMillis,
    ValueStore,
};

use crate::{DAWN, contents, db, key, keyspace, slot};

struct Spilling {
    keyspace: Keyspace<()>,
    area: Arc<SpillArea>,
    store: Arc<MemoryValueStore>,
}

impl Spilling {
    fn new(store_bytes: u64) -> Self {
        let store = Arc::new(MemoryValueStore::new(store_bytes));
        let area = SpillArea::new(store.clone(), 100);
        Self { keyspace: keyspace().with_spill_area(Some(area.clone())), area, store }
    }

    fn spill(&self, entries: &mut Entries<'_>) {
        entries.spill_all();
        self.area.flush().unwrap();
    }
}

fn value(number: usize, bytes: usize) -> Vec<u8> {
    number.to_le_bytes().into_iter().cycle().take(bytes).collect()
}

fn loaded_string(entries: &mut Entries<'_>, number: usize) -> Vec<u8> {
    entries.load(db(0), &key(number)).unwrap();
    entries.peek(DAWN, db(0), &key(number)).unwrap().value().as_string().unwrap().to_vec()
}

fn set_field(entries: &mut Entries<'_>, number: usize, field: &[u8]) {
    let edit = HashEdit::Set { field, value: b"value", keeps_deadline: false };
    entries.edit::<Hash>(DAWN, db(0), &key(number)).unwrap().apply(edit);
}

#[test]
fn spilling_and_loading_are_no_writes_and_no_accesses() {
    let node = Spilling::new(u64::MAX);
    let later = UnixMillis(50_000);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    entries.put(DAWN, db(0), &key(0), &value(0, 5000), None);
    entries.put(DAWN, db(0), &key(1), b"too small", None);
    let bytes = entries.entry_bytes();
    node.spill(entries);
    assert!(entries.entry_bytes() < 300 && entries.spilled_bytes() >= 5000);
    assert_eq!((node.area.values(), node.area.bytes()), (1, entries.spilled_bytes()));
    entries.set_expiry(DAWN, db(0), &key(0), UnixMillis(99_000));
    assert_eq!(loaded_string(entries, 0), value(0, 5000));
    assert_eq!((entries.sequence(), entries.entry_bytes(), entries.spilled_bytes()), (3, bytes, 0));
    let entry = entries.peek(later, db(0), &key(0)).unwrap();
    assert_eq!((entry.idle(later), entry.expires_at()), (50, Some(UnixMillis(99_000))));
}

#[test]
fn every_way_to_drop_a_value_frees_its_space() {
    let node = Spilling::new(u64::MAX);
    let drops: [fn(&mut Entries<'_>); 6] = [
        |entries| _ = entries.remove(DAWN, db(0), &key(0)),
        |entries| entries.put(DAWN, db(0), &key(0), b"new", None),
        |entries| _ = entries.expire_due(UnixMillis(2000), usize::MAX),
        |entries| drop(entries.flush(None)),
        |entries| drop(entries.detach()),
        |entries| entries.load(db(0), &key(0)).unwrap(),
    ];
    let mut guard = node.keyspace.lock(slot());
    for drop_value in drops {
        let entries = &mut guard.entries();
        entries.put(DAWN, db(0), &key(0), &value(0, 1000), Some(UnixMillis(1000)));
        node.spill(entries);
        assert!(node.store.size_bytes() >= 1000);
        drop_value(entries);
        node.area.flush().unwrap();
        assert_eq!([node.store.size_bytes(), node.area.bytes(), entries.spilled_bytes()], [0; 3]);
    }
}

#[test]
fn a_value_that_the_store_refuses_stays_readable_and_is_written_later() {
    let node = Spilling::new(1500);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    entries.put(DAWN, db(0), &key(0), &value(0, 1000), None);
    node.spill(entries);
    entries.put(DAWN, db(0), &key(1), &value(1, 1000), None);
    entries.spill_all();
    assert!(node.area.flush().is_err());
    let spilled = entries.spilled(db(0), &key(1)).unwrap().clone();
    assert!(spilled.try_pin().is_some() && node.area.buffered_bytes() == 1000);
    entries.remove(DAWN, db(0), &key(0));
    node.area.flush().unwrap();
    assert!(spilled.try_pin().is_none());
    assert_eq!(loaded_string(entries, 1), value(1, 1000));
}

#[test]
fn an_unreadable_value_is_an_error_that_names_its_key() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    entries.put(DAWN, db(0), &key(7), &value(0, 1000), None);
    node.spill(entries);
    node.store.remove(&[entries.spilled(db(0), &key(7)).unwrap().id()]).unwrap();
    assert!(entries.load(db(0), &key(7)).unwrap_err().0.contains("{tag}7"));
    let mut spilled = SpilledEntries::default();
    entries.export_all(&mut Vec::new(), &mut spilled);
    assert!(spilled.append_to(&mut Vec::new()).is_err());
    assert_eq!(entries.total_len(), 1);
}

#[test]
fn an_intent_removes_a_key_whose_value_is_unreadable_and_applies_its_other_effects() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    (0..20).for_each(|field| set_field(entries, 0, &[field; 10]));
    entries.begin_trial();
    for (number, field) in [(0, b"a"), (1, b"b"), (0, b"c")] {
        set_field(entries, number, field);
    }
    let effects = entries.end_trial(DAWN);
    // A replica may have spilled the value before it got the intent.
    node.spill(entries);
    node.store.remove(&[entries.spilled(db(0), &key(0)).unwrap().id()]).unwrap();
    let id = TransactionId { origin: 1, number: 1 };
    let attempt = CommitAttempt {
        id,
        topology: 1,
        arrival: 1,
        anchor: slot(),
        patience_ms: 1,
        is_move: false,
    };
    let locks = [KeyLock::new(None, true)].into();
    let payload = Vec::new();
    entries.open_ledger_record(LedgerRecord { attempt, is_slow: false, locks, payload, effects });
    assert!(entries.apply_intent(id, DAWN).is_some());
    let exists = |number| entries.peek(DAWN, db(0), &key(number)).is_some();
    assert_eq!([0, 1].map(exists), [false, true]);
}

#[test]
fn a_hash_keeps_its_order_and_one_with_field_deadlines_stays_in_memory() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    for (number, fields) in [(0, 20), (1, 3000), (2, 20)] {
        (0..fields).for_each(|field| set_field(entries, number, field.to_string().as_bytes()));
    }
    // Removals leave more pages than the same fields would get in a new table.
    for field in 0..1400 {
        entries
            .edit::<Hash>(DAWN, db(0), &key(1))
            .unwrap()
            .apply(HashEdit::Remove { field: field.to_string().as_bytes() });
    }
    let expiring = HashEdit::SetDeadline { field: b"1", deadline: Some(UnixMillis(1000)) };
    entries.edit::<Hash>(DAWN, db(0), &key(2)).unwrap().apply(expiring);
    let names = |entries: &mut Entries<'_>| {
        [0, 1].map(|number| {
            entries.load(db(0), &key(number)).unwrap();
            let hash =
                entries.peek(DAWN, db(0), &key(number)).unwrap().value().view::<Hash>().unwrap();
            hash.iter(DAWN).map(|field| field.name.to_vec()).collect::<Vec<_>>()
        })
    };
    let before = names(entries);
    node.spill(entries);
    assert_eq!(
        [0, 1, 2].map(|number| entries.spilled(db(0), &key(number)).is_some()),
        [true, true, false]
    );
    assert_eq!(names(entries), before);
}

#[test]
fn a_rollback_restores_the_stub() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    entries.put(DAWN, db(0), &key(0), &value(0, 9000), None);
    node.spill(entries);
    let before = (entries.entry_bytes(), entries.spilled_bytes());
    entries.begin_undo();
    entries.load(db(0), &key(0)).unwrap();
    entries.append(DAWN, db(0), &key(0), b"more");
    drop(entries.flush(None));
    entries.rollback(DAWN);
    node.area.flush().unwrap();
    assert_eq!((entries.entry_bytes(), entries.spilled_bytes()), before);
    assert_eq!(loaded_string(entries, 0), value(0, 9000));
}

#[test]
fn an_export_sends_what_changes_and_is_spilled_between_its_chunks_in_bounded_chunks() {
    const KEYS: usize = 200;
    let source = Spilling::new(u64::MAX);
    let target = Spilling::new(u64::MAX);
    let mut from = source.keyspace.lock(slot());
    let mut to = target.keyspace.lock(slot());
    let from = &mut from.entries();
    let to = &mut to.entries();
    (0..KEYS).for_each(|number| from.put(DAWN, db(0), &key(number), &value(number, 1000), None));
    from.start_export();
    for round in 0.. {
        source.spill(from);
        let mut chunk = Vec::new();
        let mut spilled = SpilledEntries::default();
        let progress = from.export_chunk(5000, &mut chunk, &mut spilled).unwrap();
        if round < 60 {
            // After the unlock, and before the values are read.
            let number = round * 37 % KEYS;
            from.load(db(0), &key(number)).unwrap();
            match round % 3 {
                0 => _ = from.append(DAWN, db(0), &key(number), b"more"),
                1 => _ = from.remove(DAWN, db(0), &key(number)),
                _ => from.put(
                    DAWN,
                    db(0),
                    &key(number),
                    &value(round, if round == 5 { 200_000 } else { 900 }),
                    None,
                ),
            }
            source.spill(from);
        }
        spilled.append_to(&mut chunk).unwrap();
        assert!(chunk.len() < 11_000 || chunk.len() > 64 * 1024, "{} bytes", chunk.len());
        to.apply(&chunk, UnixMillis(0)).unwrap();
        target.spill(to);
        if progress == ExportProgress::UpToDate && round >= 60 {
            break;
        }
    }
    for number in 0..KEYS {
        [&mut *from, &mut *to]
            .into_iter()
            .for_each(|entries| entries.load(db(0), &key(number)).unwrap());
    }
    assert_eq!(contents(to), contents(from));
}

#[test]
fn a_dump_shows_the_spilled_values_of_its_first_moment() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let entries = &mut guard.entries();
    (0..300).for_each(|number| entries.put(DAWN, db(0), &key(number), &value(number, 2000), None));
    node.spill(entries);
    let mut decoder = DumpDecoder::default();
    let mut dumped = Vec::new();
    let mut token = entries.begin_dump(DAWN, DbKind::Sharded, 1, u64::MAX).unwrap();
    for round in 0.. {
        let _pins: Vec<_> = entries.spilled_for_dump(token).iter().map(SpilledValue::pin).collect();
        let mut chunk = Vec::new();
        token = entries.dump_chunk(DAWN, DbKind::Sharded, token, &mut chunk).unwrap();
        dumped.extend(decoder.decode(&chunk, token == 0).unwrap());
        if token == 0 {
            break;
        }
        entries.put(DAWN, db(0), &key(round), &value(0, 500), None);
        node.spill(entries);
    }
    assert_eq!(dumped.len(), 300);
    for number in 0..300 {
        let entry = dumped.iter().find(|entry| entry.key == key(number)).unwrap();
        assert_eq!(entry.value().as_string().unwrap(), value(number, 2000));
    }
}

struct FirstKey;

impl ResidentKeys for FirstKey {
    fn contains(&self, _: Db, name: &[u8]) -> bool {
        name == key(0)
    }
}

#[test]
fn the_spiller_takes_cold_values_but_no_resident_one_and_removes_no_key() {
    let node = Spilling::new(u64::MAX);
    let now = UnixMillis(1_000_000);
    for number in 0..4000 {
        let written_at = if number % 2 == 0 { DAWN } else { now };
        node.keyspace.lock(slot()).entries().put(
            written_at,
            db(0),
            &key(number),
            &value(number, 1000),
            None,
        );
    }
    let mut spiller = Evictor::spiller(1, Arc::new(FirstKey));
    let rule =
        EvictionRule { volatile_only: false, skips_spilled: false, first: EvictionOrder::Coldest };
    while node.area.values() < 1999 {
        let goal = EvictionGoal { bytes: 50_000, samples: 16 };
        assert!(
            !spiller
                .round(&node.keyspace, rule, now, |slot| Some(node.keyspace.lock(slot)), goal)
                .is_exhausted
        );
    }
    let mut guard = node.keyspace.lock(slot());
    let entries = guard.entries();
    assert_eq!(entries.total_len(), 4000);
    let is_spilled = |number: &usize| entries.spilled(db(0), &key(*number)).is_some();
    assert!((1..4000).step_by(2).filter(is_spilled).count() < 500);
    assert!(!is_spilled(&0));
}

#[test]
fn effects_are_split_by_the_size_of_the_spilled_values_that_they_change() {
    let node = Spilling::new(u64::MAX);
    let mut guard = node.keyspace.lock(slot());
    let mut entries = guard.entries();
    let mut effects = Vec::new();
    for number in 0..10 {
        entries.put(DAWN, db(0), &key(number), &value(number, 1000), None);
        Effect::Append { db: db(0), key: &key(number), suffix: b"!" }.encode(&mut effects);
    }
    node.spill(&mut entries);
    let part = |bytes_max| {
        let inputs = entries.spilled_for_effects(&effects, bytes_max);
        (inputs.values.len(), Effect::decode(&effects[..inputs.effect_bytes]).count())
    };
    assert_eq!([1, 3500, u64::MAX].map(part), [(1, 1), (3, 3), (10, 10)]);
}

#[test]
fn the_spiller_is_not_exhausted_while_the_ranks_of_its_candidates_fall() {
    for keys in (1100..4000).step_by(300) {
        let node = Spilling::new(u64::MAX);
        for number in 0..keys {
            let key = format!("key:{number}").into_bytes();
            node.keyspace.lock(db(0).slot_of(&key)).entries().put(
                DAWN,
                db(0),
                &key,
                &[0; 200],
                None,
            );
        }
        let mut spiller = Evictor::spiller(1, Arc::new(FirstKey));
        let rule = EvictionRule {
            volatile_only: false,
            skips_spilled: false,
            first: EvictionOrder::Coldest,
        };
        for round in 0..200 {
            // A clock that goes back changes the ranks as a new half-life does.
            let now = UnixMillis(DAWN.0 + 900 * (10 - round % 10));
            let lock = |slot| Some(node.keyspace.lock(slot));
            let goal = EvictionGoal { bytes: 1000, samples: 16 };
            assert!(
                !spiller.round(&node.keyspace, rule, now, lock, goal).is_exhausted,
                "{keys} keys"
            );
        }
    }
}

/// A store whose writes or removals fail while an error is set.
struct FaultyStore {
    store: MemoryValueStore,
    write_error: Mutex<Option<io::ErrorKind>>,
    removal_error: Mutex<Option<io::ErrorKind>>,
}

impl ValueStore for FaultyStore {
    fn write(&self, values: Vec<StoredValue>) -> io::Result<()> {
        self.write_error
            .lock()
            .unwrap()
            .map_or_else(|| self.store.write(values), |it| Err(it.into()))
    }

    fn read(&self, id: u64) -> io::Result<Vec<u8>> {
        self.store.read(id)
    }

    fn remove(&self, ids: &[u64]) -> io::Result<()> {
        self.removal_error
            .lock()
            .unwrap()
            .map_or_else(|| self.store.remove(ids), |it| Err(it.into()))
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}

#[test]
fn a_store_stays_unwritable_until_a_write_succeeds_or_finds_it_full_even_if_no_value_waits() {
    for later_error in [None, Some(io::ErrorKind::StorageFull)] {
        let store = Arc::new(FaultyStore {
            store: MemoryValueStore::new(u64::MAX),
            write_error: Mutex::new(Some(io::ErrorKind::Other)),
            removal_error: Mutex::default(),
        });
        let area = SpillArea::new(store.clone(), 100);
        let keyspace = keyspace().with_spill_area(Some(area.clone()));
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        entries.put(DAWN, db(0), &key(0), &value(0, 1000), None);
        entries.spill_all();
        assert!(area.flush().is_err() && area.is_unwritable());
        // This drops the value that waits, as an aborted migration does.
        entries.put(DAWN, db(0), &key(0), b"short", None);
        assert!(area.flush().is_err() && area.is_unwritable());
        assert_eq!(area.buffered_bytes(), 0);
        *store.write_error.lock().unwrap() = later_error;
        assert!(area.flush().is_ok() && !area.is_unwritable());
        assert_eq!(store.size_bytes(), 0);
    }
}

#[test]
fn a_failed_removal_is_repeated_unless_the_value_is_damaged() {
    for (error, is_damaged) in [(io::ErrorKind::InvalidData, true), (io::ErrorKind::Other, false)] {
        let store = Arc::new(FaultyStore {
            store: MemoryValueStore::new(u64::MAX),
            write_error: Mutex::default(),
            removal_error: Mutex::new(Some(error)),
        });
        let area = SpillArea::new(store.clone(), 100);
        let keyspace = keyspace().with_spill_area(Some(area.clone()));
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        for (number, is_written) in [(0, true), (1, is_damaged)] {
            entries.put(DAWN, db(0), &key(0), &value(number, 1000), None);
            entries.spill_all();
            assert_eq!((area.flush().is_ok(), area.is_unwritable()), (is_written, !is_written));
        }
        *store.removal_error.lock().unwrap() = None;
        area.flush().unwrap();
        assert!(!area.is_unwritable());
        assert_eq!(store.size_bytes() / 1000, if is_damaged { 2 } else { 1 });
        assert_eq!((area.buffered_bytes(), loaded_string(&mut entries, 0)), (0, value(1, 1000)));
    }
}

#[test]
fn a_rule_that_skips_spilled_keys_is_exhausted_when_only_they_are_left() {
    let node = Spilling::new(u64::MAX);
    let now = UnixMillis(1_000_000);
    let lock = |slot| Some(node.keyspace.lock(slot));
    let put = |number, written_at| {
        node.keyspace.lock(slot()).entries().put(
            written_at,
            db(0),
            &key(number),
            &value(number, 4000),
            None,
        );
    };
    (0..5000).for_each(|number| put(number, DAWN));
    node.spill(&mut node.keyspace.lock(slot()).entries());
    (5000..5500).for_each(|number| put(number, now));
    let mut evictor = Evictor::new(db(0).kind(), 1);
    let goal = EvictionGoal { bytes: 50_000, samples: 5 };
    for (skips_spilled, kept) in [(true, 5000), (false, 0)] {
        let rule =
            EvictionRule { volatile_only: false, skips_spilled, first: EvictionOrder::Coldest };
        while !evictor.round(&node.keyspace, rule, now, lock, goal).is_exhausted {}
        // There are more stubs than a round looks at.
        assert!(evictor.round(&node.keyspace, rule, now, lock, goal).is_exhausted);
        assert_eq!(node.area.values(), kept);
        assert_eq!(node.keyspace.lock(slot()).entries().total_len() as u64, kept);
    }
}

#[test]
fn stubs_hide_no_volatile_key_after_changes_of_their_deadlines_and_a_rolled_back_flush() {
    let node = Spilling::new(u64::MAX);
    let deadline = UnixMillis(99_000);
    let mut guard = node.keyspace.lock(slot());
    let mut entries = guard.entries();
    (0..5000).for_each(|number| entries.put(DAWN, db(0), &key(number), &[0; 200], Some(deadline)));
    node.spill(&mut entries);
    entries.clear_expiry(DAWN, db(0), &key(0));
    entries.remove(DAWN, db(0), &key(1));
    entries.begin_undo();
    entries.load(db(0), &key(2)).unwrap();
    drop(entries.flush(None));
    entries.rollback(DAWN);
    entries.load(db(0), &key(3)).unwrap();
    drop(guard);
    let mut evictor = Evictor::new(db(0).kind(), 1);
    let goal = EvictionGoal { bytes: 50_000, samples: 5 };
    let rule =
        EvictionRule { volatile_only: true, skips_spilled: true, first: EvictionOrder::Coldest };
    let mut round =
        || evictor.round(&node.keyspace, rule, DAWN, |slot| Some(node.keyspace.lock(slot)), goal);
    // With too high a count the loaded key would stay. With too low a one, a round would end among the stubs.
    while !round().is_exhausted {}
    assert!(round().is_exhausted);
    assert_eq!(node.keyspace.lock(slot()).entries().total_len(), 4998);
}
