//! The contract of [`MetaStore`], as tests that the test module of each store instantiates.

pub(crate) mod faults;
pub(crate) mod samples;

use std::collections::HashSet;
use std::mem::discriminant;
use std::sync::Arc;

use annulet_cluster::coordinator::{DEPARTED_NODES_MAX, Decision, DepartedNode, DurableState};
use annulet_ring::{Epoch, SLOT_COUNT};

use self::faults::{Fate, Faults};
use self::samples::{groups, large_group, largest_settings, node, raise, slots};
use super::{LogOptions, MetaStore, StoreError};

/// A place for one store. The default is a new, empty place.
pub(crate) trait StoreFixture: Default {
    /// Returns the store of a new leader, not loaded yet.
    fn open(&self) -> Box<dyn MetaStore>;

    /// Deletes the store, as its [`MetaStore::deletion_step`] says.
    fn delete(&self);
}

/// A place for a store that several NameNodes share. Clones are the same place.
pub(crate) trait SharedStoreFixture: StoreFixture + Clone + Send + 'static {
    /// Elects a new leader, and returns its store, not loaded yet.
    fn open_with(&self, options: LogOptions) -> Box<dyn MetaStore>;

    /// Returns the faults of the requests of all leaders.
    fn faults(&self) -> &Faults;
}

/// Declares a test for each of these functions of this module.
macro_rules! tests {
    ($fixture:ty: $($name:ident),* $(,)?) => {$(
        #[test]
        fn $name() {
            $crate::store::contract::$name::<$fixture>();
        }
    )*};
}

/// Declares the tests of every store for a [`StoreFixture`].
macro_rules! store_tests {
    ($fixture:ty) => {
        $crate::store::contract::tests!($fixture:
            every_kind_of_decision_is_loaded_again,
            a_conflict_leaves_nothing_of_its_group,
            only_the_latest_departed_are_remembered,
            the_largest_settings_fit_beside_a_record_for_each_slot,
            a_deleted_store_is_empty_and_can_be_filled_again,
        );
    };
}

/// Declares the further tests for a [`SharedStoreFixture`].
macro_rules! shared_store_tests {
    ($fixture:ty) => {
        $crate::store::contract::tests!($fixture:
            a_group_of_unknown_outcome_is_applied_once_when_it_is_repeated,
            a_late_request_of_a_former_leader_changes_nothing,
            a_leader_that_is_paused_in_a_write_changes_nothing_when_it_resumes,
            a_leader_that_is_paused_in_its_load_does_not_disturb_its_successor,
            a_leader_does_not_write_to_a_store_that_was_deleted,
            an_empty_store_is_filled_with_the_imported_state,
        );
    };
}

pub(crate) use {shared_store_tests, store_tests, tests};

/// Returns the state after the first sample group and then `further` groups.
pub(crate) fn state_after(further: &[Vec<Decision>]) -> Option<DurableState> {
    let mut state = DurableState::default();
    groups()[0].iter().chain(further.iter().flatten()).for_each(|it| state.apply(it).unwrap());
    Some(state)
}

/// Returns a new place with the first sample group, and the store of its leader.
pub(crate) fn started<F: StoreFixture>() -> (F, Box<dyn MetaStore>) {
    let fixture = F::default();
    let mut store = fixture.open();
    assert!(store.load().unwrap().is_none());
    store.apply(&groups()[0]).unwrap();
    (fixture, store)
}

/// Checks that a new leader loads the state after these groups, and returns its store. The states are too large to print.
#[track_caller]
pub(crate) fn take_over(
    fixture: &impl StoreFixture,
    expected: &[Vec<Decision>],
) -> Box<dyn MetaStore> {
    let mut store = fixture.open();
    assert!(store.load().unwrap() == state_after(expected), "another state was loaded");
    store
}

pub(crate) fn every_kind_of_decision_is_loaded_again<F: StoreFixture>() {
    let kinds: HashSet<_> = groups().iter().flatten().map(discriminant).collect();
    assert!(
        DurableState::default().to_decisions().iter().all(|it| kinds.contains(&discriminant(it)))
    );
    let (fixture, _) = started::<F>();
    // The large group makes a log write a checkpoint, so each decision is loaded from a group and from a checkpoint.
    let further = [&groups()[1..], &[large_group(1), large_group(2), raise(1, 3)]].concat();
    for (count, group) in further.iter().enumerate() {
        take_over(&fixture, &further[..count]).apply(group).unwrap();
    }
    take_over(&fixture, &further);
}

pub(crate) fn a_conflict_leaves_nothing_of_its_group<F: StoreFixture>() {
    let (fixture, mut store) = started::<F>();
    groups()[1..].iter().for_each(|group| store.apply(group).unwrap());
    let group = [slots("1", 1, 2, None), Decision::Version(99), slots("5", 1, 9, None)];
    match store.apply(&group) {
        Err(StoreError::EpochConflict(it)) => {
            assert_eq!((it.slot.get(), it.expected, it.found), (5, Epoch(1), Epoch(2)));
        }
        other => panic!("no conflict: {other:?}"),
    }
    drop(store);
    take_over(&fixture, &groups()[1..]);
}

pub(crate) fn only_the_latest_departed_are_remembered<F: StoreFixture>() {
    let (fixture, mut store) = started::<F>();
    let departed = |number| {
        let node = node(&format!("n{number}"));
        Decision::Departed(DepartedNode {
            is_restarting: false,
            node,
            dead: false,
            is_persistent: false,
        })
    };
    let group: Vec<Decision> = (0..DEPARTED_NODES_MAX + 3).map(departed).collect();
    store.apply(&group[..5]).unwrap();
    store.apply(&group[5..]).unwrap();
    drop(store);
    let kept = fixture.open().load().unwrap().unwrap().departed;
    assert_eq!(kept.len(), DEPARTED_NODES_MAX);
    assert_eq!(kept[0].node.id.to_string(), "n3");
}

pub(crate) fn the_largest_settings_fit_beside_a_record_for_each_slot<F: StoreFixture>() {
    let (fixture, mut store) = started::<F>();
    let further = [raise(SLOT_COUNT, 0), vec![largest_settings(0)]];
    further.iter().for_each(|group| store.apply(group).unwrap());
    drop(store);
    take_over(&fixture, &further);
}

pub(crate) fn a_deleted_store_is_empty_and_can_be_filled_again<F: StoreFixture>() {
    let (fixture, mut store) = started::<F>();
    store.apply(&large_group(0)).unwrap();
    drop(store);
    fixture.delete();
    let mut store = fixture.open();
    assert!(store.load().unwrap().is_none());
    store.apply(&groups()[0]).unwrap();
    drop(store);
    take_over(&fixture, &[]);
}

/// Runs `test` for a small and for a large group, with the positions 0, 1, ... of a fault until it returns false: the group has no
/// request at that position.
fn for_each_request(test: impl Fn(Vec<Decision>, usize) -> bool) {
    for (group, requests_min) in [(raise(1, 0), 1), (large_group(0), 3)] {
        let requests = (0..).take_while(|&position| test(group.clone(), position)).count();
        assert!(requests >= requests_min, "{requests}");
    }
}

pub(crate) fn a_group_of_unknown_outcome_is_applied_once_when_it_is_repeated<
    F: SharedStoreFixture,
>() {
    for (is_delayed, runs_before_retry) in [(false, false), (true, true), (true, false)] {
        for_each_request(|group, position| {
            let (fixture, mut store) = started::<F>();
            fixture
                .faults()
                .plan(position, if is_delayed { Fate::Delayed } else { Fate::Unanswered });
            let outcome = store.apply(&group);
            if fixture.faults().cancel() {
                return false;
            }
            assert!(matches!(outcome, Err(StoreError::Remote(_))), "{outcome:?}");
            if runs_before_retry {
                fixture.faults().run_delayed();
            }
            store.apply(&group).unwrap();
            store.apply(&raise(1, 1)).unwrap();
            fixture.faults().run_delayed();
            take_over(&fixture, &[group, raise(1, 1)]);
            true
        });
    }
}

/// Returns the group of a successor. It is written to where an unfinished large group of the former leader was to go.
fn group_of_successor() -> Vec<Decision> {
    vec![largest_settings(7)]
}

pub(crate) fn a_late_request_of_a_former_leader_changes_nothing<F: SharedStoreFixture>() {
    for successor_writes in [vec![], vec![group_of_successor()]] {
        for_each_request(|group, position| {
            let (fixture, mut former) = started::<F>();
            fixture.faults().plan(position, Fate::Delayed);
            let _ = former.apply(&group);
            if fixture.faults().cancel() {
                return false;
            }
            let mut successor = take_over(&fixture, &[]);
            successor_writes.iter().for_each(|it| successor.apply(it).unwrap());
            fixture.faults().run_delayed();
            assert!(matches!(former.apply(&group), Err(StoreError::Fenced)));
            take_over(&fixture, &successor_writes);
            true
        });
    }
}

pub(crate) fn a_leader_that_is_paused_in_a_write_changes_nothing_when_it_resumes<
    F: SharedStoreFixture,
>() {
    for_each_request(|group, position| {
        let (fixture, mut former) = started::<F>();
        let place = fixture.clone();
        let succeed = move || take_over(&place, &[]).apply(&group_of_successor()).unwrap();
        fixture.faults().plan(position, Fate::Overtaken(Box::new(succeed)));
        let outcome = former.apply(&group);
        if fixture.faults().cancel() {
            return false;
        }
        assert!(outcome.is_err());
        assert!(matches!(former.apply(&group), Err(StoreError::Fenced)));
        take_over(&fixture, &[group_of_successor()]);
        true
    });
}

pub(crate) fn a_leader_that_is_paused_in_its_load_does_not_disturb_its_successor<
    F: SharedStoreFixture,
>() {
    for position in 0.. {
        let (fixture, _) = started::<F>();
        let mut former = fixture.open();
        let place = fixture.clone();
        let (sender, successor) = std::sync::mpsc::channel();
        let succeed = move || sender.send(take_over(&place, &[])).unwrap();
        fixture.faults().plan(position, Fate::Overtaken(Box::new(succeed)));
        let loaded = former.load();
        if fixture.faults().cancel() {
            return assert!(position > 0);
        }
        assert!(matches!(loaded.and_then(|_| former.apply(&raise(2, 0))), Err(StoreError::Fenced)));
        successor.recv().unwrap().apply(&raise(1, 0)).unwrap();
        take_over(&fixture, &[raise(1, 0)]);
    }
}

pub(crate) fn a_leader_does_not_write_to_a_store_that_was_deleted<F: SharedStoreFixture>() {
    for group in [raise(1, 0), large_group(0)] {
        let (fixture, mut store) = started::<F>();
        fixture.delete();
        assert!(matches!(store.apply(&group), Err(StoreError::Fenced)));
        let mut next = fixture.open_with(LogOptions { import: None, had_state: true });
        assert!(next.load().unwrap().is_none() && next.was_emptied());
    }
}

pub(crate) fn an_empty_store_is_filled_with_the_imported_state<F: SharedStoreFixture>() {
    let fixture = F::default();
    let imported = state_after(&groups()[1..]);
    let import = imported.clone().map(Arc::new);
    let mut store = fixture.open_with(LogOptions { import, had_state: false });
    assert!(store.load().unwrap() == imported);
    store.apply(&raise(1, 1)).unwrap();
    take_over(&fixture, &[&groups()[1..], &[raise(1, 1)]].concat());
}
