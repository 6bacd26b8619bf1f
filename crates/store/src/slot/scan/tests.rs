//! Scans of tables of various sizes and histories, and random keys.

use std::collections::{BTreeSet, HashMap};

use annulet_ring::Slot;
use proptest::prelude::*;

use super::*;
use crate::keyspace::Keyspace;

const NOW: UnixMillis = UnixMillis(1_000);

fn key(number: u32) -> Vec<u8> {
    format!("{{t}}{number}").into_bytes()
}

fn slot() -> Slot {
    Slot::of_key(b"{t}")
}

fn put(keyspace: &Keyspace<()>, number: u32) {
    keyspace.lock(slot()).entries().put(NOW, Db::default(), &key(number), b"", None);
}

fn remove(keyspace: &Keyspace<()>, number: u32) {
    keyspace.lock(slot()).entries().remove(NOW, Db::default(), &key(number));
}

/// Scans the whole slot, calls `between` after each step, and returns how often each key was returned.
fn walked(
    keyspace: &Keyspace<()>,
    mut between: impl FnMut(&Keyspace<()>, ScanStep),
) -> HashMap<Vec<u8>, u32> {
    let mut shown = HashMap::new();
    let mut position = 0;
    loop {
        let mut guard = keyspace.lock(slot());
        let step = guard.entries().scan(NOW, Db::default(), position, |key, _| {
            *shown.entry(key.to_vec()).or_default() += 1;
        });
        drop(guard);
        between(keyspace, step);
        match step.next {
            Some(next) => assert!(next > position, "a walk goes on"),
            None => return shown,
        }
        position = step.next.unwrap_or_default();
    }
}

#[test]
fn a_table_of_any_size_is_shown_whole_and_each_entry_once() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    let mut count = 0;
    for size in [0, 1, 3, 7, 28, 56, 57, 112, 113, 896, 1792, 3000, 14_336, 20_000] {
        (count..size).for_each(|number| put(&keyspace, number));
        count = size;
        let mut examined = 0;
        let shown = walked(&keyspace, |_, step| {
            assert!(step.examined <= STEP_BUCKETS_MAX, "{step:?}");
            examined += step.examined;
        });
        assert_eq!((shown.len(), examined), (size as usize, size as usize));
        assert!(shown.values().all(|times| *times == 1));
    }
}

#[test]
fn runs_of_any_length_show_each_entry_once_while_the_table_grows() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    for size in [5, 100, 3000] {
        (0..size).for_each(|number| put(&keyspace, number));
        let mut shown: HashMap<Vec<u8>, u32> = HashMap::new();
        let mut position = Some(0);
        for (added, wanted) in (size..).zip([1, usize::MAX, 70, usize::MAX].into_iter().cycle()) {
            let Some(at) = position else { break };
            let visit = |key: &[u8], _: EntryRef<'_>| *shown.entry(key.to_vec()).or_default() += 1;
            let run = keyspace.lock(slot()).entries().scan_many(
                NOW,
                Db::default(),
                at,
                wanted,
                |_| true,
                visit,
            );
            assert!(run.examined <= wanted.min(TABLE_ENTRIES_MAX) + STEP_BUCKETS_MAX, "{run:?}");
            position = run.next;
            put(&keyspace, added);
        }
        assert!((0..size).all(|number| shown.get(&key(number)) == Some(&1)));
    }
}

#[test]
fn a_run_without_a_filter_counts_exactly_the_keys_that_it_shows() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    (0..3000).for_each(|number| put(&keyspace, number));
    let mut position = Some(0);
    while let Some(at) = position {
        let mut shown = 0;
        let mut guard = keyspace.lock(slot());
        let run =
            guard.entries().scan_many(NOW, Db::default(), at, 20, |_| true, |_, _| shown += 1);
        assert_eq!((run.examined, run.live), (shown, shown));
        position = run.next;
    }
}

#[test]
fn a_filtered_scan_shows_each_accepted_key_once_and_counts_all_entries() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    (0..3000).for_each(|number| put(&keyspace, number));
    let accepted: BTreeSet<_> = (0..3000).step_by(7).map(key).collect();
    let mut shown = Vec::new();
    let mut live = 0;
    let mut position = Some(0);
    while let Some(at) = position {
        let filter = |key: &[u8]| accepted.contains(key);
        let visit = |key: &[u8], _: EntryRef<'_>| shown.push(key.to_vec());
        let mut guard = keyspace.lock(slot());
        let run = guard.entries().scan_many(NOW, Db::default(), at, 50, filter, visit);
        (live, position) = (live + run.live, run.next);
    }
    shown.sort();
    assert_eq!((shown, live), (Vec::from_iter(accepted), 3000));
}

#[test]
fn a_table_with_long_keys_is_not_visited_in_one_run() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    for number in 0..200 {
        entries.put(NOW, Db::default(), &[key(number), vec![0; 10_000]].concat(), b"", None);
    }
    let run = entries.scan_many(NOW, Db::default(), 0, usize::MAX, |_| true, |_, _| {});
    assert!(run.examined <= STEP_BUCKETS_MAX, "{run:?}");
}

#[test]
fn deleted_entries_leave_traces_in_the_table_that_hide_no_other() {
    let keyspace = Keyspace::new(7, |_| ());
    // Fill the table completely and refill it many times, which gives long searches and many deleted buckets.
    (0..3584).for_each(|number| put(&keyspace, number));
    for round in 0..6 {
        for number in (0..3584).filter(|number| number % 3 == round % 3) {
            remove(&keyspace, number + 3584 * (round / 3));
            put(&keyspace, number + 3584 * (round / 3 + 1));
        }
        let shown = walked(&keyspace, |_, _| {});
        assert_eq!(shown.len(), keyspace.lock(slot()).entries().total_len());
        assert!(shown.values().all(|times| *times == 1));
    }
}

#[test]
fn a_scan_may_go_on_in_a_copy_of_another_size() {
    let large = Keyspace::new(1, |_| ());
    let small = Keyspace::new(1, |_| ());
    (0..5000).for_each(|number| put(&large, number));
    (0..100).for_each(|number| put(&small, number));
    let mut shown: HashMap<Vec<u8>, u32> = HashMap::new();
    let mut position = Some(0);
    let mut steps = 0;
    while let Some(at) = position {
        let mut guard = if steps % 2 == 0 { large.lock(slot()) } else { small.lock(slot()) };
        let visit = |key: &[u8], _: EntryRef<'_>| *shown.entry(key.to_vec()).or_default() += 1;
        position = guard.entries().scan(NOW, Db::default(), at, visit).next;
        steps += 1;
    }
    assert!((0..100).all(|number| shown.get(&key(number)) == Some(&1)));
}

#[test]
fn other_databases_and_what_has_expired_are_looked_at_and_not_shown() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    let other = Db::new(3).expect("a database");
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    entries.put(NOW, Db::default(), &key(1), b"", None);
    entries.put(NOW, other, &key(2), b"", None);
    entries.put(NOW, Db::default(), &key(3), b"", Some(UnixMillis(1_001)));
    let mut shown = Vec::new();
    let later = UnixMillis(1_001);
    let step = entries.scan(later, Db::default(), 0, |key, _| shown.push(key.to_vec()));
    assert_eq!((shown, step), (vec![key(1)], ScanStep { next: None, examined: 3 }));
    assert_eq!(entries.sample(later, other, || 0), Some(key(2).as_slice()));
    assert_eq!(entries.sample(UnixMillis(1_001), Db::new(4).expect("a database"), || 5), None);
}

#[test]
fn every_entry_is_as_likely_to_be_drawn_as_any_other() {
    let keyspace = Keyspace::new(0x5eed, |_| ());
    (0..5).for_each(|number| put(&keyspace, number));
    let mut guard = keyspace.lock(slot());
    let entries = guard.entries();
    let mut state = 1_u64;
    let mut draw = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state >> 33
    };
    let mut drawn: HashMap<Vec<u8>, u32> = HashMap::new();
    for _ in 0..5000 {
        let key = entries.sample(NOW, Db::default(), &mut draw).expect("a key");
        *drawn.entry(key.to_vec()).or_default() += 1;
    }
    assert_eq!(drawn.len(), 5);
    assert!(drawn.values().all(|times| (850..1150).contains(times)), "{drawn:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    /// Keys below 500 stay; thousands of other keys are added and removed between the steps.
    #[test]
    fn what_stays_is_shown_once_while_the_table_grows_and_shrinks(
        seed in any::<u64>(),
        first in 500_u32..3000,
        changes in proptest::collection::vec((any::<bool>(), 0_u32..2000), 1..30),
    ) {
        let keyspace = Keyspace::new(seed, |_| ());
        (0..first).for_each(|number| put(&keyspace, number));
        let mut low = 500;
        let mut high = first;
        let mut changes = changes.into_iter().cycle();
        let mut steps = 0_u32;
        let shown = walked(&keyspace, |keyspace, _| {
            steps += 1;
            if steps > 40 {
                return;
            }
            match changes.next() {
                Some((true, count)) => {
                    (high..high + count).for_each(|number| put(keyspace, number));
                    high += count;
                }
                Some((false, count)) => {
                    let end = (low + count).min(high);
                    (low..end).for_each(|number| remove(keyspace, number));
                    low = end;
                }
                None => {}
            }
        });
        for number in 0..500 {
            prop_assert_eq!(shown.get(&key(number)), Some(&1));
        }
    }
}
