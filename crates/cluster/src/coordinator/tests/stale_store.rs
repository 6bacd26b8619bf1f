//! Tests of a NameNode whose store is stale, or beside which another one runs (R10).

use super::*;

/// Creates a cluster of three in which `c` joined after a backup of the store was made; returns the backup too.
fn with_backup() -> (TestCluster, DurableState) {
    let mut world = TestCluster::of(&["a", "b"]);
    let copy = world.stored.clone();
    world.start("c");
    world.settle();
    (world, copy)
}

/// Starts the NameNode with a backup, which was started `starts` times before.
pub(super) fn restore(world: &mut TestCluster, copy: DurableState, starts: u64) {
    world.stored = copy;
    world.stored.generation.0 += starts;
    world.restart_name_node();
}

pub(super) fn owners(world: &TestCluster) -> Vec<Option<NodeRef>> {
    world.stored.slots.iter().map(|record| record.owner.clone()).collect()
}

/// Checks that the nodes still hold all their slots.
pub(super) fn assert_nothing_is_lost(world: &TestCluster, before: &[Option<NodeRef>]) {
    assert_eq!(owners(world), before);
    for process in world.processes.values() {
        let holds = |&slot: &Slot| before[slot.index()].as_ref() == Some(&process.node);
        assert_eq!(process.held(), Slot::all().filter(holds).collect(), "{}", process.node);
    }
}

#[test]
fn a_stale_store_stays_as_it_is_and_names_the_step_that_repairs_it() {
    let (mut world, copy) = with_backup();
    let before = owners(&world);
    restore(&mut world, copy.clone(), 0);
    world.connect("c");
    world.kill("c");
    // The second NameNode meets no node that shows the store to be stale.
    for names in [["a", "b", "d"], ["d", "e", "f"]] {
        names.iter().filter(|it| **it >= "d").for_each(|name| world.add_process(name));
        for name in names {
            world.connect(name);
            assert_eq!(world.process(name).refusal(), Some(Refusal::TryAgain));
        }
        world.run(2 * RECOVERY_WAIT_MS);
        assert!(world.drain("a", false).is_err() && world.rebalance(&[], false).is_err());
        assert!(super::failover::forget(&mut world, "a").is_err());
        let step = &world.options.store_deletion_step.clone();
        assert!(world.status().reasons[0].contains(step) && world.has_note(step));
        let generation = world.stored.generation;
        let store_state = StoreState::Stale;
        assert!(world.stored == DurableState { generation, store_state, ..copy.clone() });
        world.restart_name_node();
    }
    let node = world.node("a");
    let held = Slot::all().filter(|slot| before[slot.index()].as_ref() == Some(&node));
    assert_eq!(world.process("a").held(), held.collect());
}

#[test]
fn what_the_nodes_hold_counts_and_not_the_backup_however_often_it_was_started() {
    for starts in [0, 10] {
        let (mut world, copy) = with_backup();
        let before = owners(&world);
        let epochs = world.stored.slots.clone();
        restore(&mut world, copy, starts);
        for name in ["a", "b", "c"] {
            world.connect(name);
        }
        world.delete_stale_store();
        world.settle();
        assert_nothing_is_lost(&world, &before);
        world.assert_balanced(&["a", "b", "c"]);
        for slot in world.owned("c").iter() {
            assert!(world.epoch(slot) > epochs[slot].epoch, "above all that was ever issued");
        }
        assert!(world.process("a").view.generation() >= world.coordinator.generation());
    }
}

#[test]
fn two_name_nodes_on_copies_of_one_store_are_never_obeyed_at_the_same_time() {
    let (mut world, _) = with_backup();
    let copy = world.stored.clone();
    let before = owners(&world);
    world.restart_name_node();
    for name in ["a", "b", "c"] {
        world.connect(name);
    }
    world.settle();
    let first = world.coordinator.generation();
    // The other one has the same generation, and the nodes connect to it.
    restore(&mut world, copy, 0);
    assert_eq!(world.coordinator.generation(), first);
    for name in ["a", "b", "c"] {
        world.connect(name);
    }
    assert!(world.processes.values().all(|it| it.refusal() == Some(Refusal::TryAgain)));
    world.delete_stale_store();
    world.settle();
    assert!(
        world.coordinator.generation() > first,
        "the nodes obey this one, and the first one no more"
    );
    assert_nothing_is_lost(&world, &before);
}

/// A NameNode with a stale store: a slot has moved from `a` to `b`, which only `b` knows; `a` is in doubt.
fn with_a_migration_that_only_the_target_knows_of() -> (TestCluster, Slot) {
    let mut world = TestCluster::of(&["a"]);
    world.process("a").obedient = false;
    world.start("b");
    let copy = world.stored.clone();
    let (attempt, target, slots) = world.process("a").migrations()[0].clone();
    let at_epoch = world.process("a").at_epoch(&slots);
    let view = world.process("a").view.clone();
    world.send("a", ToNameNode::Commit { attempt, target, slots: at_epoch });
    world.process("a").view = view;
    restore(&mut world, copy, 0);
    (world, slots.iter().next().unwrap())
}

/// Connects the node in doubt, which repeats its request.
fn connect_and_ask(world: &mut TestCluster, slot: Slot) {
    world.connect("a");
    let (attempt, ..) = world.process("a").migrations()[0].clone();
    let slots = world.process("a").at_epoch(&SlotSet::from_iter([slot]));
    world.send("a", ToNameNode::Query { attempt, slots });
}

#[test]
fn nothing_is_decided_after_a_start_before_all_members_are_back() {
    let (mut world, slot) = with_a_migration_that_only_the_target_knows_of();
    connect_and_ask(&mut world, slot);
    world.run(2 * GRACE_MS);
    assert_eq!(world.epoch(slot), Epoch(1), "it knows nothing that shows the backup to be old");
    world.connect("b");
    world.delete_stale_store();
    world.run(200);
    assert!(world.owned("b").contains(slot), "what the target has heard counts");
    assert_eq!(world.processes["a"].view.owner(slot), Some(&world.node("b")));
}

#[test]
fn a_member_that_lives_but_is_absent_is_waited_for_so_long_and_its_epochs_are_never_issued_again() {
    let (mut world, slot) = with_a_migration_that_only_the_target_knows_of();
    let known = world.process("b").view.epoch(slot);
    connect_and_ask(&mut world, slot);
    world.run(RECOVERY_WAIT_MS);
    connect_and_ask(&mut world, slot);
    assert!(world.owned("a").contains(slot), "the one in doubt serves on");
    assert!(world.epoch(slot).0 > known.0 + 1000, "{}", world.epoch(slot));
    world.process("a").obedient = true;
    for name in ["b", "a"] {
        world.connect(name);
    }
    world.delete_stale_store();
    assert_eq!(
        world.processes["b"].view.owner(slot),
        Some(&world.node("a")),
        "and the other stops"
    );
    world.settle();
    world.assert_balanced(&["a", "b"]);
}

#[test]
fn a_member_that_died_while_the_name_node_was_down_is_replaced_after_the_grace() {
    let mut world = TestCluster::of_caches(&["a", "b"]);
    world.restart_name_node();
    world.process("a").running = false;
    world.connect("b");
    world.run(GRACE_MS);
    assert!(world.state("a").is_some());
    world.run(5000);
    assert_eq!(world.state("a"), None);
    world.assert_balanced(&["b"]);
}

#[test]
fn when_all_members_are_back_a_name_node_that_starts_waits_no_longer() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.restart_name_node();
    world.connect("a");
    world.start("c");
    assert!(
        world.process("a").migrations().is_empty(),
        "a newcomer waits for what is known of the others"
    );
    world.connect("b");
    assert!(!world.coordinator.are_decisions_paused());
    assert_eq!(world.stored.epoch_floor, Epoch::default(), "and no epoch is left out");
    world.run(TICK_MS);
    world.settle();
    world.assert_balanced(&["a", "b", "c"]);
}

#[test]
fn a_log_position_from_an_earlier_heartbeat_is_not_written_to_a_stale_store() {
    let (mut world, copy) = with_backup();
    restore(&mut world, copy, 0);
    // Node d is new, so its registration cannot reveal the stale store. That of c does.
    world.start("d");
    let load = Load { synced_position: 1000, ..Load::default() };
    world.send("d", ToNameNode::Heartbeat { sequence: 1, version: 1, load });
    world.connect("c");
    let halted = world.stored.clone();
    assert_eq!(halted.store_state, StoreState::Stale);
    world.run(2 * RECOVERY_WAIT_MS);
    assert!(world.stored == halted);
}

/// Connects a node without a data directory that has run beyond a partition, and checks that it is refused and keeps its copies.
fn assert_has_diverged(world: &mut TestCluster, name: &'static str, view: View) {
    (world.process(name).running, world.process(name).view) = (true, view);
    world.connect(name);
    assert_eq!(world.process(name).refusal(), Some(Refusal::DataLoss));
    assert!(world.status().warnings.iter().any(|it| it.contains("have diverged")));
}

#[test]
fn a_node_that_took_over_after_the_backup_keeps_its_keys_when_it_returns_late() {
    let mut world = TestCluster::replicated(&["a", "b"], 1);
    let backup = world.stored.clone();
    let view_of_b = world.process("b").view.clone();
    world.kill("b");
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
    let view_of_a = world.process("a").view.clone();
    world.kill("a");
    restore(&mut world, backup, 0);
    (world.process("b").running, world.process("b").view) = (true, view_of_b);
    world.connect("b");
    // The joins take the store's version beyond that of a.
    ["c", "d", "e"].into_iter().for_each(|name| world.start(name));
    world.run(2 * RECOVERY_WAIT_MS);
    assert_has_diverged(&mut world, "a", view_of_a);

    // The operator keeps the state of a, as the refusal describes.
    ["b", "c", "d", "e"].into_iter().for_each(|name| world.kill(name));
    world.lose_store();
    world.connect("a");
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!((world.owned("a").len(), world.emptied().len()), (SLOT_COUNT, 0));
}

#[test]
fn a_node_that_got_slots_after_the_backup_keeps_them_when_they_were_emptied_without_it() {
    let mut world = TestCluster::replicated(&["a", "b"], 2);
    let backup = world.stored.clone();
    world.start("c");
    world.settle();
    let view = world.process("c").view.clone();
    ["a", "b", "c"].into_iter().for_each(|name| world.kill(name));
    restore(&mut world, backup, 0);
    ["a", "b"].into_iter().for_each(|name| world.start(name));
    world.run(2 * RECOVERY_WAIT_MS);
    assert_has_diverged(&mut world, "c", view);
}

#[test]
fn a_late_member_shows_that_the_store_is_stale_after_the_store_has_passed_its_version() {
    let (mut world, _) = with_a_migration_that_only_the_target_knows_of();
    let late = world.registration("b");
    world.connect("a");
    world.run(2 * RECOVERY_WAIT_MS);
    while world.coordinator.version() <= late.version {
        world.start("c");
        world.kill("c");
        world.run(RECOVERY_WAIT_MS);
    }
    let Coordinator { cluster, recovery, .. } = &world.coordinator;
    let evidence = recovery::stale_store::stale_store_evidence(cluster, recovery, &late);
    assert_eq!(evidence, Some(format!("has applied version {}", late.version)));
}
