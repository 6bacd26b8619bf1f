//! Tests of planned restarts.

use super::*;
use crate::coordinator::tests::settings::change;

const FOUR: [&str; 4] = ["a", "b", "c", "d"];

/// Lets nodes go through a handover, and returns the directory of the first one.
fn hand_over(world: &mut TestCluster, names: &[&'static str]) -> DataDirectory {
    let view = world.processes[names[0]].view.clone();
    for serves_clients in [true, false] {
        for name in names {
            world.process(name).load =
                Load { is_restarting: true, serves_clients, ..Load::default() };
        }
        world.run(1000);
    }
    // The node keeps the copies that it had before.
    world.process(names[0]).view = view;
    stop(world, names[0], 5)
}

#[test]
fn a_planned_restart_has_no_failover_and_changes_no_other_copy() {
    for (names, replicas) in [(&FOUR[..2], 1), (&FOUR[..], 1), (&FOUR[..], 2)] {
        let mut world = persistent(names, replicas, ReplicationMode::Sync);
        let sorted = |mut ids: Vec<NodeId>| {
            ids[1..].sort();
            ids
        };
        let before: Vec<_> = world.layout().into_iter().map(sorted).collect();
        let disk = hand_over(&mut world, &["a"]);
        assert!(world.processes["a"].has_drained());
        world.run(5000);
        assert_eq!(
            world.migrated(MigrationKind::Move) + world.migrated(MigrationKind::FullSync),
            0
        );
        assert_eq!(world.status().reasons.len(), usize::from(names.len() > 2));
        world.take_orders();

        world.hold_after(0);
        start(&mut world, "a", disk);
        world.run(1000);
        assert_eq!(discarded(&world, "a"), 0);
        world.let_go();
        world.settle();
        assert_eq!(world.take_orders(), [("a".to_owned(), true)].into());
        assert!(world.layout().into_iter().map(sorted).eq(before));
        assert!(world.stored.slots.iter().all(|record| record.failover == Epoch::default()));
        assert_eq!(world.coordinator.loss_totals(), LossTotals::default());
    }
}

#[test]
fn a_node_keeps_the_slots_whose_replica_is_stopping_too() {
    let mut world = persistent(&FOUR, 1, ReplicationMode::Sync);
    let shared = world.shared("b", "a");
    // The heartbeat of `a` comes first.
    hand_over(&mut world, &["a", "b"]);
    let still_shared = world.shared("b", "a");
    assert!(!shared.is_empty() && shared.iter().all(|slot| still_shared.contains(slot)));
}

#[test]
fn the_replicas_of_a_node_that_has_stopped_are_rebuilt_when_it_is_forgotten() {
    let mut world = persistent(&FOUR, 1, ReplicationMode::Sync);
    hand_over(&mut world, &["a"]);
    assert!(world.status().reasons[0].contains("no new replicas are made"));
    assert_eq!(forget(&mut world, "a"), Ok(0));
    world.settle();
    world.assert_replicated(&FOUR[1..], 1);
}

#[test]
fn the_replicas_of_a_node_that_crashes_during_a_planned_restart_are_rebuilt() {
    let mut world = persistent(&["a", "b", "c", "d", "e"], 2, ReplicationMode::Sync);
    hand_over(&mut world, &["a"]);
    stop(&mut world, "b", 5);
    world.run(LONG_WAIT_MS);
    assert_eq!(world.coordinator.replication_status().in_sync_min, 1);
}

#[test]
fn the_absence_of_a_node_that_is_back_ends_although_a_source_of_its_copies_is_down() {
    let mut world = persistent(&FOUR, 1, ReplicationMode::Sync);
    change(&mut world, "c", &[("replica-rebuild-delay", "15000")]);
    let disk = hand_over(&mut world, &["a"]);
    stop(&mut world, "b", 5);
    start(&mut world, "a", disk);
    world.run(LONG_WAIT_MS);
    assert!(world.stored.absences.is_empty());
}

#[test]
fn a_second_restart_has_the_whole_delay() {
    let mut world = persistent(&FOUR, 1, ReplicationMode::Sync);
    change(&mut world, "c", &[("replica-rebuild-delay", "15000")]);
    let disk = hand_over(&mut world, &["a"]);
    world.run(10_000);
    world.hold_after(0);
    start(&mut world, "a", disk);
    hand_over(&mut world, &["a"]);
    world.run(10_000);
    assert!(!world.stored.absences.is_empty());
}

#[test]
fn a_node_without_a_disk_does_not_start_empty_while_a_stopped_one_has_its_slots() {
    let mut world = persistent(&["a"], 1, ReplicationMode::Sync);
    world.start("b");
    world.settle();
    change(&mut world, "b", &[("replica-rebuild-delay", "0")]);
    hand_over(&mut world, &["a"]);
    world.kill("b");
    world.start("b");
    world.run(LONG_WAIT_MS);
    assert!(world.emptied().is_empty());
}
