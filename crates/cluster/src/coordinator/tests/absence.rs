//! Tests of the wait for a node that has failed.

use super::failover::forget;
use super::settings::change;
use super::*;
use crate::message::UnevictableMemory;

const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];

impl TestCluster {
    /// Returns the ids of the owner and the replicas of each slot.
    pub(super) fn layout(&self) -> Vec<Vec<NodeId>> {
        let ids = |record: &SlotRecord| record.holders().map(|it| it.id.clone()).collect();
        self.stored.slots.iter().map(ids).collect()
    }

    /// Takes the migrations that were ordered since the last call: their targets, and whether these may evict.
    pub(super) fn take_orders(&mut self) -> BTreeSet<(String, bool)> {
        let order = |message| match message {
            ToNode::Migrate(MigrationOrder { target, room, .. }) => {
                Some((target.id.to_string(), room != crate::message::ImportRoom::Free))
            }
            _ => None,
        };
        self.processes.values_mut().flat_map(|it| it.inbox.drain(..)).filter_map(order).collect()
    }
}

/// Returns a cluster of full nodes, one of which has crashed.
fn full_after_a_crash() -> TestCluster {
    let mut world = TestCluster::replicated(&FIVE[..3], 1);
    world.failing_targets = ["b", "c"].map(|it| (world.node(it), AbortCause::TargetFull)).into();
    world.kill("a");
    world.run(2000);
    let orders = world.take_orders();
    assert!(!orders.is_empty() && orders.iter().all(|(_, may_evict)| !may_evict), "{orders:?}");
    world
}

#[track_caller]
fn assert_rebuilt_by_eviction(world: &mut TestCluster) {
    world.failing_targets.clear();
    world.run(400);
    assert!(world.take_orders().iter().any(|(_, may_evict)| *may_evict));
    world.settle();
    assert_eq!(world.coordinator.replication_status().under_replicated_slots, 0);
}

#[test]
fn a_failover_moves_no_slot_between_the_others_until_the_delay_is_over() {
    let mut world = TestCluster::replicated(&FIVE, 1);
    change(&mut world, "b", &[("replica-rebuild-delay", "20000")]);
    let held = world.layout().iter().filter(|it| it.iter().any(|id| id.as_str() == "a")).count();
    world.kill("a");
    world.settle();
    assert_eq!(world.migrated(MigrationKind::FullSync), held);
    assert!(world.moved.iter().all(|&moves| moves == 0));
    world.run(20_000);
    world.assert_replicated(&FIVE[1..], 1);
}

#[test]
fn a_node_that_returns_or_is_replaced_gets_its_place_and_no_other_node_gets_a_slot() {
    for (name, waits_ms) in [("a", 0), ("a", 3000), ("f", 3000)] {
        let mut world = TestCluster::replicated(&FIVE, 1);
        let owned = world.owned("a");
        world.kill("a");
        world.run(waits_ms);
        world.take_orders();
        world.start(name);
        world.settle();
        world.run(1000);
        assert_eq!(world.take_orders(), [(name.to_owned(), true)].into());
        assert_eq!(world.owned(name), owned);
        world.assert_replicated(&[name, "b", "c", "d", "e"], 1);
        assert!(world.stored.absences.is_empty());
    }
}

#[test]
fn full_nodes_evict_nothing_for_a_node_that_returns_even_if_the_name_node_restarts() {
    let before = TestCluster::replicated(&FIVE[..3], 1).layout();
    let mut world = full_after_a_crash();
    world.restart_name_node();
    world.reconnect_all();
    world.run(3000);
    let reasons = world.status().reasons.join("\n");
    assert!(
        reasons.contains("for a to return") && reasons.contains("annulet forget a"),
        "{reasons}"
    );
    world.start("a");
    world.settle();
    assert!(world.take_orders().iter().all(|(target, may_evict)| target == "a" || !may_evict));
    assert!(world.layout() == before);
}

#[test]
fn refusals_during_the_wait_do_not_discard_a_plan_that_memory_has_limited() {
    let mut world = full_after_a_crash();
    // The slots have no sizes here, so a new packing would reset this mark.
    world.leader().plan.placement.is_limited = true;
    world.run(8 * MIGRATION_BACKOFF_FIRST_MS);
    assert!(world.migrations().backoffs.is_refusing(&world.node("b").id));
    assert!(world.leader().plan.placement.is_limited);
}

#[test]
fn a_returned_node_that_refuses_its_former_copies_does_not_stay_joining() {
    let mut world = TestCluster::replicated(&FIVE[..3], 1);
    for name in &FIVE[..3] {
        world.process(name).load.unevictable =
            UnevictableMemory { limit_bytes: 1 << 40, slot_bytes: 1000, large_slots: Vec::new() };
    }
    world.kill("a");
    world.settle();
    world.add_process("a");
    world.failing_targets.insert(world.node("a"), AbortCause::TargetFull);
    world.connect("a");
    world.run(16 * MIGRATION_BACKOFF_FIRST_MS);
    assert!(world.status().settled, "{:?}", world.status().reasons);
}

#[test]
fn the_wait_ends_after_the_delay() {
    let mut world = full_after_a_crash();
    change(&mut world, "b", &[("replica-rebuild-delay", "1000")]);
    assert_rebuilt_by_eviction(&mut world);
}

#[test]
fn the_wait_ends_on_forget() {
    let mut world = full_after_a_crash();
    assert_eq!(forget(&mut world, "a"), Ok(0));
    assert_rebuilt_by_eviction(&mut world);
    assert!(matches!(forget(&mut world, "a"), Err(AdminError::UnknownNode(_))));
}

#[test]
fn forget_does_not_end_the_wait_while_decisions_are_paused() {
    let mut world = full_after_a_crash();
    world.stored.store_state = StoreState::Stale;
    world.restart_name_node();
    let before = world.stored.clone();
    assert!(matches!(forget(&mut world, "a"), Err(AdminError::DecisionsPaused(_))));
    assert!(world.stored == before);
}

#[test]
fn the_wait_ends_when_writes_need_the_replicas() {
    let mut world = full_after_a_crash();
    world.process("b").load.min_replicas_to_write = 1;
    assert_rebuilt_by_eviction(&mut world);
}

#[test]
fn a_drain_avoids_a_node_whose_disk_has_failed() {
    let mut world = TestCluster::of(&FIVE[..3]);
    world.process("b").load.disk_error = Some("No space left on device".to_owned());
    world.run(400);
    world.drain("a", false).unwrap();
    world.run(1000);
    assert!(world.processes["a"].has_drained());
    assert!(
        world.processes["a"].migrations().iter().all(|(_, target, _)| target.id.as_str() == "c")
    );
}

#[test]
fn a_returning_node_does_not_take_back_what_a_joining_node_has_got() {
    let mut world = TestCluster::replicated(&["a", "b", "c"], 1);
    world.remove_replica("a", "a", &SlotSet::all());
    world.start("d");
    world.remove_replica("c", "b", &SlotSet::all());
    world.settle();
    world.assert_replicated(&["a", "b", "c", "d"], 1);
    assert_eq!(world.moved.iter().max(), Some(&1));
}
