//! Tests of nodes from another history of the cluster (R21).

use super::*;

/// The directories of a history that was given up.
struct AbandonedHistory {
    /// It has joined, and owns slots.
    b: DataDirectory,
    /// It has joined last, and has no slots.
    c: DataDirectory,
}

/// Returns a cluster that runs on backups of the NameNode's store and of its only node `a`. The NameNode was restarted `starts` times
/// in the abandoned history, and `a` with it.
fn restored_from_backups(starts: usize) -> (TestCluster, AbandonedHistory) {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let (store, backup) = (world.stored.clone(), stop(&mut world, "a", 5));
    start(&mut world, "a", backup.clone());
    for _ in 0..starts {
        world.run(LONG_WAIT_MS);
        let a = stop(&mut world, "a", 5);
        world.restart_name_node();
        start(&mut world, "a", a);
    }
    start(&mut world, "b", empty());
    world.settle();
    let [_, b] = ["a", "b"].map(|name| stop(&mut world, name, 9));
    world.run(LONG_WAIT_MS);
    start(&mut world, "c", empty());
    let c = stop(&mut world, "c", 0);
    world.stored = store;
    world.restart_name_node();
    start(&mut world, "a", backup);
    world.run(LONG_WAIT_MS);
    assert!(world.owned("a").len() == SLOT_COUNT && c.report.copies.is_empty());
    (world, AbandonedHistory { b, c })
}

/// Checks that `a` keeps all slots over a restart of the NameNode, and that `b` keeps its disk.
fn assert_nothing_is_lost(world: &mut TestCluster) {
    world.restart_name_node();
    world.connect("a");
    world.run(LONG_WAIT_MS);
    assert_eq!((world.process("a").refusal(), world.owned("a").len()), (None, SLOT_COUNT));
    assert_eq!((world.process("b").refusal(), discarded(world, "b")), (Some(Refusal::DataLoss), 0));
}

#[test]
fn nodes_of_an_abandoned_history_change_nothing_whenever_they_register() {
    for (starts, is_early) in (0..3).flat_map(|starts| [(starts, true), (starts, false)]) {
        let (mut world, AbandonedHistory { b, c }) = restored_from_backups(starts);
        if is_early {
            world.restart_name_node();
        }
        start(&mut world, "c", c);
        start(&mut world, "b", b);
        world.connect("a");
        world.run(LONG_WAIT_MS);
        assert_nothing_is_lost(&mut world);
    }
}

#[test]
fn two_histories_are_not_merged_by_a_name_node_without_its_store() {
    let (mut world, AbandonedHistory { b, c }) = restored_from_backups(2);
    lose_store(&mut world);
    world.connect("a");
    start(&mut world, "c", c);
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    assert_nothing_is_lost(&mut world);
}

#[test]
fn the_history_that_reports_first_to_an_empty_store_does_not_erase_the_other() {
    let (mut world, AbandonedHistory { c, .. }) = restored_from_backups(2);
    lose_store(&mut world);
    start(&mut world, "c", c);
    world.connect("a");
    assert_eq!(world.process("a").refusal(), Some(Refusal::DataLoss));
}

#[test]
fn a_late_node_is_accepted_when_its_history_has_not_touched_the_restored_slots() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let (slots, backup) = (world.owned("b"), world.stored.clone());
    let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
    world.restart_name_node();
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    world.process("a").disk.as_mut().unwrap().copies.clear();
    start(&mut world, "b", b);
    world.connect("a");
    world.settle();
    assert!(world.owned("b") == slots && world.emptied().is_empty());
}

#[test]
fn a_late_node_is_refused_when_the_cluster_has_gone_on_with_an_older_directory() {
    let mut world = persistent(&["a"], 1, ReplicationMode::Sync);
    let older = stop(&mut world, "a", 5);
    start(&mut world, "a", older.clone());
    start(&mut world, "b", empty());
    world.settle();
    let [_, b] = ["a", "b"].map(|name| stop(&mut world, name, 9));
    lose_store(&mut world);
    start(&mut world, "a", older);
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    world.run(500);
    assert_eq!(
        (world.process("b").refusal(), discarded(&world, "b")),
        (Some(Refusal::DataLoss), 0)
    );
    world.settle();
}

#[test]
fn a_node_is_still_refused_when_the_cluster_has_issued_more_versions_than_it_knows() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let (store, backup) = (world.stored.clone(), stop(&mut world, "a", 5));
    // The backups were made while both ran, so the abandoned history has no timeline.
    world.process("a").running = true;
    world.connect("a");
    start(&mut world, "b", empty());
    world.settle();
    let [_, b] = ["a", "b"].map(|name| stop(&mut world, name, 9));
    world.stored = store;
    world.restart_name_node();
    start(&mut world, "a", backup);
    world.run(LONG_WAIT_MS);
    start(&mut world, "c", empty());
    world.settle();
    assert!(b.view.timelines().is_empty() && b.view.version() < world.coordinator.version());
    start(&mut world, "b", b);
    world.run(500);
    assert_eq!(
        (world.process("b").refusal(), discarded(&world, "b")),
        (Some(Refusal::DataLoss), 0)
    );
}
