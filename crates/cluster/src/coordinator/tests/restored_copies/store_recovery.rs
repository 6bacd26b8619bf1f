//! Tests of nodes with data directories when the NameNode's store is lost or stale (R10).

use super::*;
use crate::message::{Config, SlotsConfig};

#[test]
fn a_store_is_found_to_be_stale_although_it_has_issued_the_same_versions() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let slots = world.owned("a");
    let disk = stop(&mut world, "a", 5);
    start(&mut world, "a", disk);
    world.settle();
    let a = stop(&mut world, "a", 9);
    let b = stop(&mut world, "b", 9);
    world.stored = DurableState { version: a.view.version(), ..backup };
    world.restart_name_node();
    start(&mut world, "a", a);
    start(&mut world, "b", b);
    world.delete_stale_store();
    world.run(2 * RECOVERY_WAIT_MS);
    assert!(world.owned("a") == slots && world.emptied().is_empty());
}

#[test]
fn a_name_node_without_its_store_waits_for_every_disk_or_for_an_administrator() {
    for returns in [true, false] {
        let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
        let slots = world.owned("a");
        let a = stop(&mut world, "a", 5);
        let b = stop(&mut world, "b", 5);
        world.lose_store();
        start(&mut world, "a", a);
        world.run(2 * RECOVERY_WAIT_MS);
        let cost = format!("forget b\": {} slots would start empty", SLOT_COUNT - slots.len());
        assert!(world.coordinator.unsettled_reasons().iter().any(|it| it.contains(&cost)));
        match returns {
            true => start(&mut world, "b", b),
            false => assert_eq!(forget(&mut world, "b"), Ok(SLOT_COUNT - slots.len())),
        }
        world.settle();
        let owned = world.owned("a");
        assert!(
            slots.iter().all(|slot| owned.contains(slot)) && !world.emptied().intersects(&slots)
        );
        assert_eq!(world.emptied().len(), if returns { 0 } else { SLOT_COUNT - slots.len() });
    }
}

#[test]
fn a_node_that_is_forgotten_during_the_rebuild_leaves_its_slots_to_stale_copies() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    world.hold_after(0);
    let slots = world.owned("a");
    let mut stale = stop(&mut world, "b", 5);
    // It runs on without its replicas, and learns of that.
    world.process("b").running = true;
    world.connect("b");
    world.remove_replica("a", "b", &slots);
    stale.view = stop(&mut world, "b", 5).view;
    world.kill("a");
    world.lose_store();
    start(&mut world, "b", stale);
    world.run(2 * RECOVERY_WAIT_MS);
    let reasons = world.coordinator.unsettled_reasons().join("\n");
    let cost = format!("0 slots would start empty, and {} go back", slots.len());
    assert!(reasons.contains(&cost) && !reasons.contains("b has failed"), "{reasons}");
    assert_eq!(forget(&mut world, "a"), Ok(slots.len()));
    world.run(LONG_WAIT_MS);
    assert!(world.owned("b").len() == SLOT_COUNT && world.emptied().is_empty());
}

#[test]
fn an_owner_that_only_a_lower_topology_has_is_waited_for() {
    for names in [["a", "b"], ["b", "a"]] {
        let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
        let before_join = world.process("a").view.clone();
        start(&mut world, "c", empty());
        world.settle();
        let slots = world.owned("c");
        let kept = world.owned("a");
        let [mut a, b, c] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
        // It has followed a NameNode whose store did not know of the join.
        let own =
            before_join.decisions().into_iter().find(|it| it.slots.intersects(&kept)).unwrap();
        let later = SlotsConfig { slots: kept, epoch: Epoch(1000), ..own };
        let version = before_join.version() + 1;
        let from_version = Some(before_join.version());
        let config =
            Config { version, from_version, slots: vec![later], ..world.coordinator.full_config() };
        let config = Config { members: before_join.to_config().members, ..config };
        a.view = before_join.apply(&config).unwrap();
        world.lose_store();
        for name in names {
            start(&mut world, name, if name == "a" { a.clone() } else { b.clone() });
        }
        world.run(LONG_WAIT_MS);
        start(&mut world, "c", c);
        world.run(LONG_WAIT_MS);
        assert!(!world.emptied().intersects(&slots) && discarded(&world, "c") == 0);
    }
}

#[test]
fn a_directory_without_a_topology_waits_until_an_empty_store_has_its_cluster() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let a = stop(&mut world, "a", 5);
    world.lose_store();
    world.add_process("b");
    world.process("b").disk = Some(DiskReport::default());
    let registration = Registration { cluster_id: Some("c".repeat(32)), ..world.registration("b") };
    world.connect_as("b", registration.clone());
    assert_eq!(world.process("b").refusal(), Some(Refusal::TryAgain));
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    world.connect_as("b", registration);
    world.settle();
    assert!(!world.owned("b").is_empty() && world.emptied().is_empty());
}

#[test]
fn the_members_of_the_later_history_count_when_a_store_was_put_back_twice() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let backup = world.stored.clone();
    let a = stop(&mut world, "a", 5);
    // Only b knows of these versions.
    world.run(1000);
    start(&mut world, "b", empty());
    world.hold_after(0);
    let mut b = stop(&mut world, "b", 0);
    for _ in 0..5 {
        start(&mut world, "b", b);
        world.run(500);
        b = stop(&mut world, "b", 0);
    }
    world.stored = backup.clone();
    world.restart_name_node();
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    let a = stop(&mut world, "a", 9);
    assert!(a.view.version() < b.view.version());
    world.stored = backup;
    world.restart_name_node();
    start(&mut world, "b", b);
    start(&mut world, "a", a);
    world.delete_stale_store();
    world.run(LONG_WAIT_MS);
    assert!(world.owned("a").len() == SLOT_COUNT && world.emptied().is_empty());
}

#[test]
fn a_late_report_of_its_predecessor_does_not_cost_a_restarted_node_its_slots() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let first = stop(&mut world, "a", 5);
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", first.clone());
    world.run(500);
    // The second process ends before it has logged a topology, and only b learns of it.
    let second = DataDirectory { view: first.view, ..stop(&mut world, "a", 5) };
    start(&mut world, "b", empty());
    world.run(500);
    world.lose_store();
    start(&mut world, "a", second);
    world.run(500);
    world.hold_after(0);
    world.connect("b");
    world.connect("a");
    world.run(LONG_WAIT_MS);
    assert_eq!(world.process("b").refusal(), None);
    assert_eq!((world.process("a").refusal(), world.owned("a").len()), (None, SLOT_COUNT));
    assert!(world.emptied().is_empty());
}

#[test]
fn a_second_forget_during_the_rebuild_counts_the_slots_that_both_nodes_had() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    let shared = world.shared("b", "c").len() + world.shared("c", "b").len();
    let [a, ..] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    world.lose_store();
    start(&mut world, "a", a);
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(["b", "c"].map(|name| forget(&mut world, name)), [Ok(0), Ok(shared)]);
    assert!(shared > 0);
}

#[test]
fn a_rebuild_begins_again_after_a_restart_of_the_name_node() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let slots = world.owned("a");
    let [a, b] = ["a", "b"].map(|name| stop(&mut world, name, 5));
    world.lose_store();
    start(&mut world, "a", a.clone());
    world.kill("a");
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    world.run(LONG_WAIT_MS);
    start(&mut world, "b", b);
    world.settle();
    assert!(world.owned("a") == slots && world.emptied().is_empty());
    assert_eq!(world.stored.store_state, StoreState::Current);
}

#[test]
fn a_node_without_a_configuration_can_apply_the_one_that_ends_the_rebuild() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let a = stop(&mut world, "a", 5);
    start(&mut world, "a", a);
    world.settle();
    world.lose_store();
    world.connect("a");
    world.process("a").view = View::default();
    world.connect("b");
    world.run(GRACE_MS);
    assert_eq!(world.process("a").view.version(), world.coordinator.version());
}

#[test]
fn a_stale_disk_that_returns_first_to_a_stale_store_does_not_outrank_later_decisions() {
    for is_store_lost_later in [false, true] {
        let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
        let backup = world.stored.clone();
        let mut c = stop(&mut world, "c", 5);
        world.run(LONG_WAIT_MS);
        start(&mut world, "d", empty());
        world.settle();
        let owned = ["a", "b", "d"].map(|name| world.owned(name));
        let disks = ["a", "b", "d"].map(|name| (name, stop(&mut world, name, 9)));
        world.stored = backup;
        world.restart_name_node();
        world.hold_after(0);
        start(&mut world, "c", c.clone());
        world.run(LONG_WAIT_MS);
        if is_store_lost_later {
            c.view = world.process("c").view.clone();
            c.report.incarnations.push(world.node("c").inc);
            world.lose_store();
            start(&mut world, "c", c);
            // Its versions are from another history than theirs, so the others are refused if it reports first.
            start(&mut world, "a", disks[0].1.clone());
            assert_eq!(world.process("a").refusal(), Some(Refusal::DataLoss));
            world.lose_store();
        }
        disks.into_iter().for_each(|(name, disk)| start(&mut world, name, disk));
        match is_store_lost_later {
            true => world.connect("c"),
            false => world.delete_stale_store(),
        }
        world.run(LONG_WAIT_MS);
        assert!(["a", "b", "d"].map(|name| world.owned(name)) == owned, "{is_store_lost_later}");
        assert!(world.emptied().is_empty());
    }
}

#[test]
fn a_backup_from_before_the_nodes_had_disks_does_not_empty_their_slots() {
    let mut world = TestCluster::of(&["a"]);
    let backup = world.stored.clone();
    world.kill("a");
    start(&mut world, "a", empty());
    world.settle();
    let began = world.stored.slots[Slot::FIRST].began;
    let a = stop(&mut world, "a", 5);
    world.stored = backup;
    world.restart_name_node();
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    world.delete_stale_store();
    world.settle();
    assert_eq!((world.stored.slots[Slot::FIRST].began, discarded(&world, "a")), (began, 0));
}

#[test]
fn a_drained_node_is_not_waited_for_although_a_power_loss_has_cut_its_departure_from_the_logs() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    // That holds the drain at its last step.
    world.process("c").load.serves_clients = true;
    world.run(1000);
    world.drain("c", false).unwrap();
    world.run(LONG_WAIT_MS);
    assert_eq!(world.state("c"), Some(MemberState::Draining));
    let views = ["a", "b"].map(|name| world.process(name).view.clone());
    world.process("c").load.serves_clients = false;
    world.settle();
    assert_eq!(world.state("c"), None);
    world.kill("c");
    let directories = ["a", "b"].map(|name| (name, stop(&mut world, name, 5)));
    world.lose_store();
    for ((name, directory), view) in directories.into_iter().zip(views) {
        start(&mut world, name, DataDirectory { view, ..directory });
    }
    world.run(LONG_WAIT_MS);
    world.settle();
    world.assert_replicated(&["a", "b"], 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn a_draining_node_that_is_still_a_replica_is_waited_for() {
    let mut world = persistent(&["a", "b", "c"], 1, ReplicationMode::Sync);
    world.hold_after(0);
    world.drain("c", false).unwrap();
    while !world.owned("c").is_empty() {
        world.run(100);
        let commit = world.withheld.pop_front().unwrap();
        world.step(commit);
    }
    let [a, b, c] = ["a", "b", "c"].map(|name| stop(&mut world, name, 5));
    assert!(!c.report.copies.is_empty());
    world.lose_store();
    start(&mut world, "a", a);
    start(&mut world, "b", b);
    world.run(LONG_WAIT_MS);
    assert!(world.coordinator.are_decisions_paused());
}

#[test]
fn a_draining_node_with_a_stale_copy_is_waited_for_once_the_last_holder_is_forgotten() {
    let mut world = persistent(&["a", "b"], 1, ReplicationMode::Sync);
    let stale = stop(&mut world, "a", 5);
    world.run(1000);
    stop(&mut world, "b", 9);
    start(&mut world, "a", stale.clone());
    start(&mut world, "c", empty());
    world.run(1000);
    world.drain("a", false).unwrap();
    world.run(1000);
    let [mut a, c] = ["a", "c"].map(|name| stop(&mut world, name, 5));
    a.report.copies = stale.report.copies;
    world.lose_store();
    start(&mut world, "c", c);
    world.run(LONG_WAIT_MS);
    forget(&mut world, "b").unwrap();
    world.run(LONG_WAIT_MS);
    start(&mut world, "a", a);
    world.settle();
    assert!(world.emptied().is_empty());
}

#[test]
fn a_node_with_a_data_directory_leaves_only_when_another_has_synced_that_it_is_empty() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    world.start("memory");
    world.settle();
    world.process("a").load.has_unsynced_topology = true;
    world.drain("b", false).unwrap();
    world.run(LONG_WAIT_MS);
    assert_eq!((world.owned("b").len(), world.state("b")), (0, Some(MemberState::Draining)));
    world.process("a").load.has_unsynced_topology = false;
    world.settle();
    assert_eq!(world.state("b"), None);
}

#[test]
fn a_node_with_a_data_directory_does_not_leave_while_no_other_is_connected() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    world.process("b").load.serves_clients = true;
    world.run(1000);
    world.drain("b", false).unwrap();
    world.run(LONG_WAIT_MS);
    stop(&mut world, "a", 5);
    // It is only cut off, and answers probes.
    world.process("a").running = true;
    world.process("b").load.serves_clients = false;
    world.run(LONG_WAIT_MS);
    assert_eq!((world.owned("b").len(), world.state("b")), (0, Some(MemberState::Draining)));
    world.connect("a");
    world.settle();
    assert_eq!(world.state("b"), None);
}

#[test]
fn a_reported_holder_becomes_the_member_again_after_a_restart_during_the_rebuild() {
    let mut world = persistent(&["a", "b"], 0, ReplicationMode::Sync);
    let slots = world.owned("b");
    let before = stop(&mut world, "b", 5);
    start(&mut world, "b", before.clone());
    world.settle();
    // A power loss cuts the topologies that name the second process of b from its log.
    let b = DataDirectory { view: before.view, ..stop(&mut world, "b", 5) };
    let a = stop(&mut world, "a", 5);
    world.lose_store();
    start(&mut world, "a", a.clone());
    world.kill("a");
    world.restart_name_node();
    start(&mut world, "b", b);
    start(&mut world, "a", a);
    world.connect("b");
    world.settle();
    assert!(world.owned("b") == slots && world.emptied().is_empty());
}

#[test]
fn a_member_that_only_a_report_names_shows_that_the_store_is_stale() {
    for reuses_id in [false, true] {
        let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
        if reuses_id {
            start(&mut world, "c", empty());
            world.settle();
            world.drain("c", false).unwrap();
            world.settle();
            world.kill("c");
        }
        let backup = world.stored.clone();
        let before = world.process("a").view.clone();
        start(&mut world, "c", empty());
        world.settle();
        let slots = world.owned("c");
        let c = stop(&mut world, "c", 9);
        let mut a = stop(&mut world, "a", 5);
        // A power loss has left the source with the topology that names its target, and without the commits.
        let version = before.version() + 1;
        let members = a.view.to_config().members;
        a.view = View::default().apply(&Config { version, members, ..before.to_config() }).unwrap();
        a.report.copies = Slot::all()
            .map(|it| (it, CopyVersion { term: before.began(it), sequence: 5 }))
            .collect();
        // The restored store has issued that version again, for another node's join.
        world.stored = DurableState { version, ..backup };
        world.restart_name_node();
        start(&mut world, "a", a);
        world.delete_stale_store();
        world.run(2 * RECOVERY_WAIT_MS);
        assert!(world.coordinator.are_decisions_paused());
        start(&mut world, "c", c);
        world.settle();
        assert!(world.owned("c") == slots && world.emptied().is_empty());
    }
}

#[test]
fn an_old_directory_that_names_an_unknown_member_does_not_make_a_rebuilt_store_stale() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let a = stop(&mut world, "a", 5);
    // They get no slots, since those wait for the first node.
    ["x", "y"].into_iter().for_each(|name| start(&mut world, name, empty()));
    world.run(LONG_WAIT_MS);
    let x = stop(&mut world, "x", 0);
    stop(&mut world, "y", 0);
    world.lose_store();
    start(&mut world, "a", a);
    world.settle();
    // The cluster runs on, beyond the version of the old directory.
    world.stored.version += x.view.version();
    world.restart_name_node();
    world.connect("a");
    world.settle();
    start(&mut world, "x", x);
    world.run(LONG_WAIT_MS);
    assert!(!world.coordinator.are_decisions_paused() && !world.owned("x").is_empty());
}

#[test]
fn a_node_without_slots_that_has_joined_a_restored_backup_does_not_make_the_current_store_stale() {
    let mut world = persistent(&["a"], 0, ReplicationMode::Sync);
    let mut current = world.stored.clone();
    let a = world.process("a").view.clone();
    world.hold_after(0);
    ["x", "y"].into_iter().for_each(|name| start(&mut world, name, empty()));
    let x = stop(&mut world, "x", 0);
    stop(&mut world, "y", 0);
    world.process("a").view = a;
    current.version = x.view.version();
    world.stored = current;
    world.restart_name_node();
    world.connect("a");
    start(&mut world, "x", x);
    world.run(LONG_WAIT_MS);
    assert!(!world.coordinator.are_decisions_paused());
}

#[test]
fn a_machine_that_was_set_up_again_joins_by_itself_if_other_nodes_have_all_its_slots() {
    for replicas in [0, 1] {
        let mut world = persistent(&["a", "b", "c"], replicas, ReplicationMode::Sync);
        world.options.is_on_network = true;
        world.kill("a");
        world.lose_store();
        start(&mut world, "a", empty());
        world.run(RECOVERY_WAIT_MS - TICK_MS);
        for _ in 0..10 {
            world.reconnect_all();
            world.run(1000);
        }
        assert!(world.emptied().is_empty());
        if replicas == 0 {
            assert!(world.status().reasons[0].contains("annulet forget a"));
            continue;
        }
        world.settle();
        world.assert_replicated(&["a", "b", "c"], 1);
    }
}
