//! Tests of nodes that restart with a data directory (R19).

mod divergence;
mod handover;
mod store_recovery;

use super::failover::forget;
use super::*;
use crate::message::CopyVersion;
use crate::policy::ReplicationMode;

/// Longer than every timeout of the failure detector, in milliseconds.
const LONG_WAIT_MS: u64 = 20_000;

/// What a stopped node has on its disk.
#[derive(Clone)]
struct DataDirectory {
    report: DiskReport,
    view: View,
}

fn persistent(names: &[&'static str], replicas: usize, mode: ReplicationMode) -> TestCluster {
    let mut world = TestCluster::with(Options {
        replication: ClusterPolicy { replicas, mode, ..ClusterPolicy::default() },
        ..Options::default()
    });
    names.iter().for_each(|name| start(&mut world, name, empty()));
    world.settle();
    world
}

fn empty() -> DataDirectory {
    DataDirectory { report: DiskReport::default(), view: View::default() }
}

fn start(
    world: &mut TestCluster,
    name: &'static str,
    DataDirectory { mut report, view }: DataDirectory,
) {
    world.add_process(name);
    report.incarnations.push(world.node(name).inc);
    (world.process(name).disk, world.process(name).view) = (Some(report), view);
    world.connect(name);
}

/// Kills a node whose copies all have this sequence number.
fn stop(world: &mut TestCluster, name: &'static str, sequence: u64) -> DataDirectory {
    world.kill(name);
    let FakeNode { node, view, disk, .. } = world.process(name);
    let held = Slot::all()
        .filter(|&slot| view.owner(slot) == Some(node) || view.replicas(slot).contains(node));
    let copies =
        held.map(|slot| (slot, CopyVersion { term: view.began(slot), sequence })).collect();
    DataDirectory { report: DiskReport { copies, ..disk.clone().unwrap() }, view: view.clone() }
}

fn discarded(world: &TestCluster, name: &str) -> usize {
    let slots =
        |message: &ToNode| if let ToNode::Discard { slots } = message { slots.len() } else { 0 };
    world.processes[name].inbox.iter().map(slots).sum()
}

#[test]
fn the_status_lists_the_databases_that_wait_for_a_failed_node() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    let databases = world.status().databases.len();
    let [a, _, c] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    start(&mut world, "a", a);
    start(&mut world, "c", c);
    world.run(LONG_WAIT_MS);
    let mut slots = (1..annulet_ring::DATABASES).filter_map(Slot::of_database);
    assert!(slots.any(|slot| world.coordinator.cluster.slots.get(slot).owner.is_none()));
    assert_eq!(world.status().databases.len(), databases);
}

#[test]
fn slots_wait_for_the_disk_of_a_failed_node_and_return_to_it() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let slots = world.owned("a");
    let disk = stop(&mut world, "a", 5);
    world.run(LONG_WAIT_MS);
    assert_eq!(world.coordinator.replication_status().unavailable_slots, slots.len());
    start(&mut world, "a", disk);
    world.settle();
    assert_eq!(world.owned("a"), slots);
    assert!(world.emptied().is_empty() && world.moved.iter().all(|&moves| moves == 0));
    assert_eq!(world.coordinator.loss_totals(), LossTotals::default());
}

#[test]
fn equal_copies_keep_their_roles_and_else_the_highest_version_wins() {
    for sequence_of_b in [5, 6] {
        let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
        let slots = world.owned("a");
        let a = stop(&mut world, "a", 5);
        let b = stop(&mut world, "b", sequence_of_b);
        world.restart_name_node();
        world.hold_after(0);
        start(&mut world, "a", a);
        world.run(LONG_WAIT_MS);
        assert!(world.owned("a").is_empty(), "the first to return does not win");
        start(&mut world, "b", b);
        world.run(500);
        if sequence_of_b == 5 {
            assert_eq!(world.owned("a"), slots);
            world.assert_replicated(&["a", "b"], 1);
        } else {
            assert_eq!((world.owned("b").len(), discarded(&world, "a")), (SLOT_COUNT, SLOT_COUNT));
            assert!(world.stored.slots.iter().all(|record| record.replicas.is_empty()));
        }
    }
}

#[test]
fn nodes_that_serve_slots_from_their_disks_are_active_while_another_is_missing() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    let [a, b, _] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    assert_eq!([world.state("a"), world.state("b")], [Some(MemberState::Active); 2]);
}

#[test]
fn a_restored_replica_that_is_removed_is_discarded() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let a = stop(&mut world, "a", 5);
    let b = stop(&mut world, "b", 5);
    world.hold_after(0);
    start(&mut world, "a", a);
    start(&mut world, "b", b);
    world.run(500);
    let slots = world.shared("a", "b");
    assert!(!slots.is_empty() && discarded(&world, "b") == 0);
    world.remove_replica("a", "b", &slots);
    assert_eq!(discarded(&world, "b"), slots.len());
}

#[test]
fn a_copy_in_memory_wins_over_one_from_disk() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    world.hold_after(0);
    let disk = stop(&mut world, "a", 99);
    start(&mut world, "a", disk);
    world.run(500);
    assert_eq!((world.owned("b").len(), discarded(&world, "a")), (SLOT_COUNT, SLOT_COUNT));
    assert_eq!(world.state("a"), Some(MemberState::Joining), "not ready before its sync");
    assert!(world.stored.slots.iter().all(|record| record.replicas.is_empty()));
}

#[test]
fn a_copy_from_disk_that_an_owner_has_attached_since_its_report_wins_over_that_owners_disk() {
    for is_report_late in [false, true] {
        let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
        world.hold_after(0);
        world.process("a").mute = true;
        let b = stop(&mut world, "b", 5);
        start(&mut world, "b", b);
        world.run(500);
        assert_eq!(discarded(&world, "b"), 0, "the owner has not been heard since");
        let report = world.registration("b");
        if is_report_late {
            world.disconnect("b");
        }
        // The owner attaches the copies and writes to them, and its own disk loses most of that.
        world.process("b").disk.as_mut().unwrap().copies.clear();
        let a = stop(&mut world, "a", 6);
        start(&mut world, "a", a);
        world.run(500);
        if is_report_late {
            world.connect_as("b", report);
            world.run(500);
        }
        assert_eq!((world.owned("b").len(), discarded(&world, "a")), (SLOT_COUNT, SLOT_COUNT));
    }
}

#[test]
fn a_restored_copy_waits_for_the_other_in_sync_one_or_for_an_administrator() {
    for returns in [true, false] {
        let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
        // The first one has lost writes that it had synced, and the NameNode had not heard of them.
        let a = stop(&mut world, "a", 5);
        let b = stop(&mut world, "b", 9);
        world.hold_after(0);
        start(&mut world, "a", a);
        world.run(LONG_WAIT_MS);
        assert!(world.owned("a").is_empty());
        assert_eq!(world.coordinator.replication_status().unavailable_slots, SLOT_COUNT);
        let reasons = world.coordinator.unsettled_reasons();
        assert!(reasons.iter().any(|it| it.contains("annulet forget b")), "{reasons:?}");
        match returns {
            true => start(&mut world, "b", b),
            false => assert_eq!(forget(&mut world, "b"), Ok(0)),
        }
        world.run(500);
        assert_eq!(world.owned(if returns { "b" } else { "a" }).len(), SLOT_COUNT);
        assert!(world.emptied().is_empty());
    }
}

#[test]
fn a_stale_copy_is_kept_and_only_an_administrator_promotes_it() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let stale = stop(&mut world, "a", 5);
    world.run(1000);
    stop(&mut world, "b", 9);
    start(&mut world, "a", stale);
    world.run(LONG_WAIT_MS);
    assert_eq!((world.owned("a").len(), discarded(&world, "a")), (0, 0));
    let preview = format!("0 slots would start empty, and {SLOT_COUNT} go back");
    assert!(world.coordinator.unsettled_reasons().iter().any(|it| it.contains(&preview)));
    assert_eq!(forget(&mut world, "b"), Ok(SLOT_COUNT));
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
    assert!(world.emptied().is_empty() && world.has_note("older copies"));
    assert_eq!(world.status().losses[0].stale_slots, SLOT_COUNT);
    assert_eq!(world.coordinator.loss_totals().lost_slots, SLOT_COUNT as u64);
}

#[test]
fn a_node_that_was_declared_dead_keeps_its_disk_while_the_other_copy_is_down() {
    for returns in [true, false] {
        let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
        let a = stop(&mut world, "a", 5);
        world.run(LONG_WAIT_MS);
        let b = stop(&mut world, "b", 9);
        // a was only cut off.
        world.process("a").running = true;
        world.connect("a");
        assert_eq!(world.process("a").refusal(), Some(Refusal::Suspended));
        assert!(world.status().warnings.iter().any(|it| it.contains("may have the last copy")));
        world.process("a").inbox.clear();
        if returns {
            start(&mut world, "b", b);
            world.run(LONG_WAIT_MS);
            world.connect("a");
            assert_eq!(world.process("a").refusal(), Some(Refusal::DeclaredDead));
        } else {
            world.run(2000);
            let error = forget(&mut world, "b").unwrap_err().to_string();
            assert!(error.contains("restart a"), "{error}");
            start(&mut world, "a", a);
            world.run(LONG_WAIT_MS);
            forget(&mut world, "b").unwrap();
            assert!(world.owned("a").len() == SLOT_COUNT && world.emptied().is_empty());
        }
    }
}

#[test]
fn a_drain_does_not_take_a_stale_copy_away_from_a_slot_that_waits() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let stale = stop(&mut world, "a", 5);
    world.run(1000);
    stop(&mut world, "b", 9);
    start(&mut world, "a", stale);
    start(&mut world, "c", empty());
    world.run(1000);
    assert_eq!(world.drain("a", false), Ok(()));
    world.run(LONG_WAIT_MS);
    assert_eq!(forget(&mut world, "b"), Ok(SLOT_COUNT));
    world.settle();
    assert!(world.emptied().is_empty() && world.owned("c").len() == SLOT_COUNT);
}

#[test]
fn a_node_without_a_directory_does_not_restart_slots_empty_that_may_be_on_other_disks() {
    let mut world = persistent(&["a"], 1, ReplicationMode::Sync);
    world.start("b");
    world.settle();
    let stale = stop(&mut world, "a", 5);
    world.run(1000);
    world.kill("b");
    world.restart_name_node();
    for disk in [Some(stale), None] {
        world.start("b");
        world.run(LONG_WAIT_MS);
        assert_eq!(world.process("b").refusal(), Some(Refusal::DataLoss));
        world.kill("b");
        disk.into_iter().for_each(|disk| start(&mut world, "a", disk));
    }
    world.run(LONG_WAIT_MS);
    assert_eq!(forget(&mut world, "b"), Ok(SLOT_COUNT));
    world.start("b");
    world.settle();
    assert!(world.emptied().is_empty());
}

#[test]
fn an_empty_or_older_directory_takes_the_place_of_the_last_copy_only_with_consent() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let slots = world.owned("a");
    let mut older = stop(&mut world, "a", 5);
    start(&mut world, "a", older.clone());
    world.settle();
    stop(&mut world, "a", 9);
    let before = world.stored.slots.clone();
    let newest = world.node("a").inc;
    for disk in [Some(empty()), Some(older.clone()), None] {
        match disk {
            Some(disk) => start(&mut world, "a", disk),
            None => world.start("a"),
        }
        world.run(500);
        assert_eq!(world.process("a").refusal(), Some(Refusal::DataLoss));
        assert!(world.stored.slots == before);
    }
    older.report.accepts_loss_of = Some(newest);
    start(&mut world, "a", older.clone());
    world.settle();
    assert!(world.owned("a") == slots && world.emptied().is_empty());
    assert_eq!(discarded(&world, "a"), 0);
    assert_eq!(world.status().losses[0].stale_slots, slots.len());

    // The consent does not cover what the node has stored since.
    stop(&mut world, "a", 9);
    start(&mut world, "a", older);
    world.run(500);
    assert_eq!(world.process("a").refusal(), Some(Refusal::DataLoss));
}

#[test]
fn an_older_directory_does_not_replace_the_copies_of_a_replica_that_is_down() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let older = stop(&mut world, "a", 5);
    let b = stop(&mut world, "b", 5);
    start(&mut world, "a", older.clone());
    start(&mut world, "b", b);
    world.settle();
    stop(&mut world, "a", 9);
    let b = stop(&mut world, "b", 9);
    world.hold_after(0);
    start(&mut world, "a", older);
    world.run(LONG_WAIT_MS);
    assert!(world.owned("a").is_empty());
    start(&mut world, "b", b);
    world.run(500);
    assert_eq!((world.owned("b").len(), discarded(&world, "a")), (SLOT_COUNT, SLOT_COUNT));
}

#[test]
fn status_says_what_it_costs_to_forget_all_failed_holders() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    ["a", "b"].into_iter().for_each(|name| world.kill(name));
    world.run(LONG_WAIT_MS);
    let cost = format!("{SLOT_COUNT} more would if the other failed nodes are forgotten too");
    assert!(world.coordinator.unsettled_reasons().iter().any(|it| it.contains(&cost)));
}

#[test]
fn consent_to_a_loss_does_not_make_an_older_directory_win_over_other_copies() {
    for is_in_sync in [true, false] {
        let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
        let mut older = stop(&mut world, "a", 5);
        let b = stop(&mut world, "b", 5);
        start(&mut world, "a", older.clone());
        start(&mut world, "b", b);
        world.settle();
        world.hold_after(0);
        let b = stop(&mut world, "b", 8);
        world.run(if is_in_sync { 0 } else { 1000 });
        stop(&mut world, "a", 9);
        older.report.accepts_loss_of = Some(world.node("a").inc);
        let mut starts = [("a", older), ("b", b)];
        // A stale copy has to be there when the consent is given.
        starts.rotate_left(usize::from(!is_in_sync));
        for (name, disk) in starts {
            start(&mut world, name, disk);
            world.run(LONG_WAIT_MS);
        }
        assert_eq!(world.owned("b").len(), SLOT_COUNT);
    }
}

#[test]
fn a_slot_also_waits_for_an_owner_that_has_failed_again_before_its_promotion() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Async);
    let slots = world.owned("a");
    let mut a = stop(&mut world, "a", 9);
    let b = stop(&mut world, "b", 5);
    for _ in 0..2 {
        start(&mut world, "a", a);
        world.run(500);
        a = stop(&mut world, "a", 9);
    }
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    assert!(!world.owned("b").intersects(&slots));
}

#[test]
fn a_copy_that_was_made_while_the_node_ran_is_refused_also_by_a_restarted_name_node() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let load = Load { synced_position: 1000, ..Load::default() };
    world.send("a", ToNameNode::Heartbeat { sequence: 1, version: 1, load });
    world.run(TICK_MS);
    let mut disk = stop(&mut world, "a", 5);
    world.restart_name_node();
    for (position, refusal) in [(999, Some(Refusal::DataLoss)), (1000, None)] {
        disk.report.log_position = Some(position);
        start(&mut world, "a", disk.clone());
        world.run(500);
        assert_eq!(world.process("a").refusal(), refusal);
    }
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
}

#[test]
fn an_administrator_can_give_up_most_machines_although_they_stay_silent() {
    let mut world = persistent(&["a", "b", "c"], 2, ReplicationMode::Sync);
    let [a, ..] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    ["b", "c"].into_iter().for_each(|name| world.process(name).mute = true);
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    assert!(world.coordinator.unsettled_reasons().iter().any(|it| it.contains("annulet forget c")));
    assert_eq!(["b", "c"].map(|name| forget(&mut world, name)), [Ok(0), Ok(0)]);
    world.run(500);
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
}

#[test]
fn a_cluster_is_not_settled_while_a_node_is_loading() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    world.process("a").load.is_loading = true;
    world.run(1000);
    assert_eq!(world.status().reasons, ["a is loading"]);
}
