//! Tests of failovers, and of slots that wait for their last copy (R8).

use super::failure_detector::silence;
use super::*;

const THREE: [&str; 3] = ["a", "b", "c"];
const FOUR: [&str; 4] = ["a", "b", "c", "d"];

pub(super) fn forget(world: &mut TestCluster, name: &str) -> Result<usize, AdminError> {
    let request = RequestId(0);
    world.step(Event::Forget { request, id: NodeId::new(name).unwrap() });
    match world.answers.remove(&request) {
        Some(AdminReply::Forget(result)) => result,
        other => panic!("no answer to the request: {other:?}"),
    }
}

/// Creates a cluster of four with one replica; returns the slots that only `a` and `b` hold too.
fn with_pair() -> (TestCluster, SlotSet) {
    let world = TestCluster::replicated(&FOUR, 1);
    let mut slots = world.shared("a", "b");
    slots.union_with(&world.shared("b", "a"));
    assert!(!slots.is_empty());
    (world, slots)
}

fn unavailable(world: &TestCluster) -> usize {
    world.coordinator.replication_status().unavailable_slots
}

/// Checks that each slot which a node owned `before` belongs to its first replica, by a failover.
fn assert_promoted(world: &TestCluster, before: &DurableState, failed: &NodeRef) {
    for slot in Slot::all().filter(|&slot| before.slots[slot].owner.as_ref() == Some(failed)) {
        let old = &before.slots[slot];
        let new = &world.stored.slots[slot];
        assert_eq!(new.owner.as_ref(), old.replicas.first());
        assert!(new.failover > old.epoch && new.began == old.began, "{new:?}");
    }
}

#[test]
fn the_replicas_of_a_killed_node_take_over_and_are_rebuilt() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let before = world.stored.clone();
    world.hold_after(0);
    world.kill("a");
    world.run(500);
    assert_promoted(&world, &before, &world.node("a"));
    assert_eq!(world.state("a"), None);
    world.let_go();
    world.settle();
    world.assert_copies_on(&["b", "c"], 1);
    assert!(world.emptied().is_empty() && world.has_note("no slot is lost"));
}

#[test]
fn a_paused_node_is_replaced_and_refused_when_it_goes_on() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let before = world.stored.clone();
    world.hold_after(0);
    silence(&mut world, &["a"], true);
    world.run(SILENCE_MS + 600);
    assert_promoted(&world, &before, &world.node("a"));
    silence(&mut world, &["a"], false);
    world.connect("a");
    assert_eq!(world.process("a").refusal(), Some(Refusal::DeclaredDead));
}

#[test]
fn a_node_that_restarts_at_once_does_not_get_its_slots_back_empty() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let before = world.stored.clone();
    let old = world.node("a");
    world.hold_after(0);
    world.kill("a");
    world.start("a");
    world.run(TICK_MS);
    assert_promoted(&world, &before, &old);
    world.let_go();
    world.settle();
    world.assert_replicated(&THREE, 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn two_replicas_survive_two_nodes_that_are_killed_together() {
    let mut world = TestCluster::replicated(&FOUR, 2);
    world.kill("a");
    world.kill("b");
    world.settle();
    world.assert_copies_on(&["c", "d"], 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn slots_whose_copies_are_all_silent_wait_until_one_returns() {
    for (returning, other) in [("a", "b"), ("b", "a")] {
        let (mut world, slots) = with_pair();
        let before = world.stored.slots.clone();
        silence(&mut world, &["a", "b"], true);
        world.run(10_000);
        assert!(
            slots.iter().all(|slot| world.stored.slots[slot].holders().eq(before[slot].holders()))
        );
        assert_eq!(unavailable(&world), slots.len(), "all others are served");
        assert!(!world.status().settled && world.has_note("annulet forget a"));

        silence(&mut world, &[returning], false);
        world.settle();
        assert_eq!(world.state(other), None);
        world.assert_copies_on(&[returning, "c", "d"], 1);
        assert!(world.emptied().is_empty());
    }
}

#[test]
fn a_refused_connection_empties_no_replicated_slot() {
    let (mut world, slots) = with_pair();
    world.kill("a");
    world.kill("b");
    world.run(10_000);
    assert_eq!(unavailable(&world), slots.len());
    assert!(world.emptied().is_empty());
    let status = world.coordinator.replication_status();
    assert_eq!((status.in_sync_min, status.under_replicated_slots), (0, slots.len()));
}

#[test]
fn a_promoted_slot_starts_empty_only_after_the_node_lease_of_its_former_owner() {
    for restarts_name_node in [false, true] {
        let (mut world, slots) = with_pair();
        world.run(5000);
        world.hold_after(0);
        let lease_ms = crate::node_lease::node_lease_ms(ClusterPolicy::default());
        world.kill("a");
        world.run(300);
        assert_eq!(world.state("a"), None);
        if restarts_name_node {
            world.restart_name_node();
            world.reconnect_all();
        }
        let old = world.node("b");
        world.kill("b");
        world.start("b");
        world.run(lease_ms - 300);
        world.connect("b");
        world.run(TICK_MS);
        assert_eq!(world.process("b").refusal(), Some(Refusal::TryAgain));
        assert!(world.emptied().is_empty());
        // A new NameNode suspects no member at first.
        if !restarts_name_node {
            let held =
                Slot::all().filter(|it| world.stored.slots[*it].holders().any(|it| *it == old));
            assert_eq!(SlotSet::from_iter(held), slots, "its other slots have failed over");
        }
        world.run(5000);
        world.connect("b");
        world.let_go();
        world.settle();
        assert_eq!(world.emptied(), slots);
    }
}

#[test]
fn a_slot_whose_owner_has_restarted_waits_for_its_silent_replica() {
    let (mut world, slots) = with_pair();
    world.hold_after(0);
    silence(&mut world, &["b"], true);
    world.kill("a");
    world.start("a");
    world.run(5000);
    assert_eq!(unavailable(&world), slots.len());
    silence(&mut world, &["b"], false);
    world.let_go();
    world.settle();
    world.assert_replicated(&FOUR, 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn slots_start_empty_when_all_their_holders_have_restarted() {
    let (mut world, slots) = with_pair();
    world.kill("a");
    world.kill("b");
    world.start("a");
    world.run(2000);
    assert!(world.emptied().is_empty());
    world.start("b");
    world.settle();
    world.assert_replicated(&FOUR, 1);
    assert_eq!(world.emptied(), slots);
    assert_eq!(world.coordinator.loss_totals().lost_slots, slots.len() as u64);
}

#[test]
fn slots_start_empty_when_all_their_holders_are_forgotten() {
    let (mut world, slots) = with_pair();
    assert!(forget(&mut world, "a").unwrap_err().to_string().contains("has not failed"));
    assert!(forget(&mut world, "x").unwrap_err().to_string().contains("there is no node"));
    world.kill("a");
    world.kill("b");
    world.run(2000);
    assert_eq!(forget(&mut world, "a"), Ok(0), "b may still return");
    assert_eq!(forget(&mut world, "b"), Ok(slots.len()));
    world.settle();
    world.assert_replicated(&["c", "d"], 1);
    assert_eq!(world.emptied(), slots);
}

#[test]
fn the_only_node_of_a_replicated_cluster_is_waited_for() {
    let mut world = TestCluster::replicated(&["a"], 1);
    world.kill("a");
    world.run(5000);
    world.start("b");
    world.run(1000);
    assert_eq!(unavailable(&world), SLOT_COUNT);
    world.process("a").running = true;
    world.connect("a");
    world.settle();
    world.assert_replicated(&["a", "b"], 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn the_target_of_an_unfinished_full_sync_is_not_promoted() {
    let mut world = TestCluster::replicated(&["a"], 1);
    world.hold_after(0);
    world.start("b");
    world.kill("a");
    world.run(2000);
    world.let_go();
    assert_eq!((world.owned("a").len(), unavailable(&world)), (SLOT_COUNT, SLOT_COUNT));
}

#[test]
fn a_node_that_dies_while_the_name_node_is_away_is_replaced_afterwards() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.restart_name_node();
    world.kill("a");
    ["b", "c"].into_iter().for_each(|name| world.connect(name));
    world.settle();
    world.assert_copies_on(&["b", "c"], 1);
    assert!(world.emptied().is_empty());
}

#[test]
fn slots_go_on_waiting_after_a_restart_of_the_name_node() {
    let (mut world, slots) = with_pair();
    world.kill("a");
    world.kill("b");
    world.start("a");
    world.run(2000);
    world.restart_name_node();
    ["a", "c", "d"].into_iter().for_each(|name| world.connect(name));
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(unavailable(&world), slots.len());
    world.process("b").running = true;
    world.connect("b");
    world.settle();
    world.assert_replicated(&FOUR, 1);
    assert!(world.emptied().is_empty());
}
