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
    let store = world.stored.clone();
    let backup = stop(&mut world, "a", 5);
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

/// Returns a cluster that has failed over to `a` on a backup of its store, and the directory of `b`, which had taken over from `a` before.
fn failed_over_in_both_histories() -> (TestCluster, DataDirectory) {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let a = stop(&mut world, "a", 5);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.stored = backup;
    world.restart_name_node();
    // a was only cut off.
    (world.process("a").running, world.process("a").view) = (true, a.view);
    world.connect("a");
    world.run(LONG_WAIT_MS);
    (world, b)
}

/// Checks that `a` keeps all slots over a restart of the NameNode, and that `b` keeps its disk.
fn assert_nothing_is_lost(world: &mut TestCluster) {
    assert!(!world.coordinator.are_decisions_paused());
    world.restart_name_node();
    world.connect("a");
    world.run(LONG_WAIT_MS);
    assert_eq!((world.process("a").refusal(), world.owned("a").len()), (None, SLOT_COUNT));
    assert_eq!((world.process("b").refusal(), discarded(world, "b")), (Some(Refusal::DataLoss), 0));
}

/// Deletes a stale store under which only `a` has restarted. That node has diverged: if it reports first, the others are refused and
/// nothing changes. Then follows the advice of the refusal, and lets the others report first.
fn rebuild_without_a(world: &mut TestCluster) {
    world.delete_stale_store();
    world.run(LONG_WAIT_MS);
    assert_eq!((world.process("b").refusal(), discarded(world, "b")), (Some(Refusal::DataLoss), 0));
    assert!(world.coordinator.are_decisions_paused());
    world.kill("a");
    world.lose_store();
    world.reconnect_all();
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
        assert_eq!(world.process("c").refusal(), Some(Refusal::DataLoss));
        assert_nothing_is_lost(&mut world);
        start(&mut world, "b", empty());
        start(&mut world, "c", empty());
        world.settle();
        world.assert_balanced(&["a", "b", "c"]);
    }
}

#[test]
fn two_histories_are_not_merged_by_a_name_node_without_its_store() {
    let (mut world, AbandonedHistory { b, c }) = restored_from_backups(2);
    world.lose_store();
    world.connect("a");
    start(&mut world, "c", c);
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    assert_nothing_is_lost(&mut world);
}

#[test]
fn the_history_that_reports_first_to_an_empty_store_does_not_erase_the_other() {
    let (mut world, AbandonedHistory { c, .. }) = restored_from_backups(2);
    world.lose_store();
    start(&mut world, "c", c);
    world.connect("a");
    world.run(LONG_WAIT_MS);
    assert_eq!(
        (world.process("a").refusal(), discarded(&world, "a")),
        (Some(Refusal::DataLoss), 0)
    );
    assert!(world.emptied().is_empty());
    world.kill("c");
    world.lose_store();
    world.connect("a");
    world.settle();
    assert!(world.owned("a").len() == SLOT_COUNT && world.emptied().is_empty());
}

#[test]
fn two_histories_are_merged_when_each_has_only_restored_its_own_slots() {
    for later_order in [None, Some(["a", "b"]), Some(["b", "a"])] {
        let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
        let slots = world.owned("b");
        let backup = world.stored.clone();
        let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
        world.restart_name_node();
        start(&mut world, "b", b);
        world.run(LONG_WAIT_MS);
        let b = stop(&mut world, "b", 9);
        world.stored = backup;
        world.restart_name_node();
        start(&mut world, "a", a);
        world.run(LONG_WAIT_MS);
        let a = stop(&mut world, "a", 9);
        if later_order.is_some() {
            world.lose_store();
        }
        for name in later_order.unwrap_or(["b", "a"]) {
            start(&mut world, name, if name == "a" { a.clone() } else { b.clone() });
        }
        if later_order.is_none() {
            world.delete_stale_store();
        }
        world.run(LONG_WAIT_MS);
        assert!(world.owned("b") == slots && world.emptied().is_empty(), "{later_order:?}");
        assert_eq!(world.owned("a").len(), SLOT_COUNT - slots.len());
    }
}

#[test]
fn a_late_node_gets_the_slots_that_have_waited_for_it() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let a = stop(&mut world, "a", 5);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 7);
    world.restart_name_node();
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    world.hold_after(0);
    start(&mut world, "b", b);
    rebuild_without_a(&mut world);
    world.run(LONG_WAIT_MS);
    assert_eq!((world.owned("b").len(), discarded(&world, "b")), (SLOT_COUNT, 0));
    assert!(world.emptied().is_empty());
}

#[test]
fn a_failover_in_each_history_is_a_fork() {
    let (mut world, b) = failed_over_in_both_histories();
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
    start(&mut world, "b", b);
    world.run(500);
    assert_nothing_is_lost(&mut world);
}

#[test]
fn later_incarnations_keep_their_slots_although_the_store_has_named_their_predecessors_again() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let a = stop(&mut world, "a", 5);
    world.hold_after(0);
    world.run(LONG_WAIT_MS);
    let [b, c] = ["b", "c"].map(|name| stop(&mut world, name, 7));
    start(&mut world, "b", b);
    start(&mut world, "c", c);
    world.run(LONG_WAIT_MS);
    let [b, c] = ["b", "c"].map(|name| stop(&mut world, name, 9));
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    start(&mut world, "c", c);
    rebuild_without_a(&mut world);
    world.run(LONG_WAIT_MS);
    assert!(world.emptied().is_empty());
    assert_eq!(world.owned("b").len() + world.owned("c").len(), SLOT_COUNT);
}

#[test]
fn a_late_node_is_refused_when_the_cluster_has_gone_on_with_an_older_directory() {
    let mut world = persistent(&["a"], 1, ReplicationMode::Sync);
    let older = stop(&mut world, "a", 5);
    start(&mut world, "a", older.clone());
    start(&mut world, "b", empty());
    world.settle();
    let [_, b] = ["a", "b"].map(|name| stop(&mut world, name, 9));
    world.lose_store();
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
    let store = world.stored.clone();
    let backup = stop(&mut world, "a", 5);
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
    start(&mut world, "b", b.clone());
    assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));

    // Without the store, the side that reports second is refused.
    for refused in ["b", "a"] {
        world.lose_store();
        if refused == "b" {
            world.connect("a");
        }
        start(&mut world, "b", b.clone());
        world.connect("a");
        world.connect("c");
        world.run(LONG_WAIT_MS);
        assert_eq!(world.process(refused).refusal(), Some(Refusal::DataLoss));
        assert_eq!(discarded(&world, "b"), 0);
    }
}

#[test]
fn a_name_node_on_a_backup_that_has_only_waited_for_its_nodes_has_forked_nothing() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    start(&mut world, "b", b);
    world.settle();
    world.process("a").disk.as_mut().unwrap().copies.clear();
    let b = stop(&mut world, "b", 5);
    world.run(LONG_WAIT_MS);
    let a = stop(&mut world, "a", 9);
    world.stored = backup;
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    assert!(world.stored.timelines.is_empty());
    start(&mut world, "a", a);
    world.delete_stale_store();
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    world.settle();
    world.assert_replicated(&["a", "b"], 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn a_node_that_had_no_slots_in_the_backup_and_was_declared_dead_keeps_its_disk() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    world.process("a").obedient = false;
    start(&mut world, "b", empty());
    let backup = world.stored.clone();
    world.process("a").obedient = true;
    world.connect("a");
    world.settle();
    let slots = world.owned("b");
    let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
    world.stored = backup;
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    for has_store in [true, false] {
        start(&mut world, "a", a.clone());
        start(&mut world, "b", b.clone());
        world.run(LONG_WAIT_MS);
        assert!(world.emptied().is_empty() && discarded(&world, "b") == 0);
        if has_store {
            assert_eq!(world.stored.store_state, StoreState::Stale);
            world.lose_store();
        }
    }
    assert_eq!(world.owned("b"), slots);
}

#[test]
fn a_replica_that_was_promoted_is_refused_when_a_restored_store_has_removed_it() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let slots = world.owned("a");
    let backup = world.stored.clone();
    let a = stop(&mut world, "a", 5);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.stored = backup;
    world.restart_name_node();
    // It was only cut off. So is b now, which answers probes and therefore keeps its own slots.
    (world.process("a").running, world.process("a").view) = (true, a.view);
    world.process("b").running = true;
    world.connect("a");
    world.run(LONG_WAIT_MS);
    world.remove_replica("a", "b", &slots);
    assert!(world.stored.timelines.is_empty());
    start(&mut world, "b", b);
    assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));
}

#[test]
fn a_diverged_directory_is_still_refused_when_its_node_has_rejoined_with_an_empty_one() {
    let (mut world, b) = failed_over_in_both_histories();
    start(&mut world, "b", empty());
    world.settle();
    start(&mut world, "b", b);
    assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));
    assert!(!world.coordinator.are_decisions_paused());
}

#[test]
fn a_report_is_refused_rather_than_emptying_the_slots_of_incarnations_that_cannot_be_members() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let [a, b, c] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    world.hold_after(0);
    start(&mut world, "b", b);
    start(&mut world, "c", c);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.kill("c");
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    world.delete_stale_store();
    assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));
    assert!(world.emptied().is_empty());
}

#[test]
fn a_node_is_refused_when_slots_on_its_disk_were_emptied_for_it_while_it_was_absent() {
    let mut world = TestCluster::of(&["a"]);
    start(&mut world, "b", empty());
    world.settle();
    let backup = world.stored.clone();
    world.drain("a", false).unwrap();
    world.settle();
    world.kill("a");
    let b = stop(&mut world, "b", 5);
    world.stored = backup;
    world.restart_name_node();
    // Another process at its address proves that the former member is gone.
    world.add_process("a");
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b.clone());
    assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));
    world.lose_store();
    start(&mut world, "b", b);
    world.settle();
    assert!(world.owned("b").len() == SLOT_COUNT && world.emptied().is_empty());
}

#[test]
fn a_promoted_replica_that_was_forgotten_in_a_rebuild_takes_no_slot_back() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let a = stop(&mut world, "a", 5);
    world.run(LONG_WAIT_MS);
    let b = stop(&mut world, "b", 9);
    world.lose_store();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    forget(&mut world, "b").unwrap();
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    world.run(500);
    assert_nothing_is_lost(&mut world);
}

#[test]
fn a_promotion_that_a_backup_lacks_is_not_undone_although_the_node_is_a_replica_there() {
    for is_late in [false, true] {
        let mut world = persistent(&["c"], 1, ReplicationMode::Sync);
        world.start("b");
        world.settle();
        let slots = world.owned("b");
        // The backup is from the middle of a timeline.
        world.leader().begin_timeline();
        let mut backup = DurableState {
            timelines: world.coordinator.cluster.timelines.clone(),
            ..world.stored.clone()
        };
        // If c is late, a NameNode on it has meanwhile decided about the slots of b, for example by aborting a migration.
        for slot in slots.iter().filter(|_| is_late) {
            backup.slots[slot].epoch = Epoch(1 << 24);
        }
        world.kill("b");
        world.run(LONG_WAIT_MS);
        assert_eq!(world.owned("c").len(), SLOT_COUNT);
        world.stored = backup;
        world.restart_name_node();
        // b was only cut off. So is c now, which answers probes.
        (world.process("b").running, world.process("b").view) = (true, View::default());
        world.connect("b");
        world.run(if is_late { LONG_WAIT_MS } else { 0 });
        world.hold_after(0);
        world.connect("c");
        if !is_late {
            world.delete_stale_store();
        }
        world.run(LONG_WAIT_MS);
        match is_late {
            true => assert_eq!(world.process("c").refusal(), Some(Refusal::DataLoss)),
            false => assert_eq!(world.owned("c").len(), SLOT_COUNT),
        }
    }
}

#[test]
fn no_slot_is_emptied_when_its_reported_holder_has_restarted_under_a_stale_store() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let slots = world.owned("b");
    let view = world.process("b").view.clone();
    world.hold_after(0);
    world.remove_replica("b", "a", &slots);
    // b is down before it learns that it is the only holder.
    world.process("b").view = view;
    let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    world.delete_stale_store();
    world.run(LONG_WAIT_MS);
    assert!(world.emptied().is_empty());
    assert_eq!(world.owned("b"), slots);
}
