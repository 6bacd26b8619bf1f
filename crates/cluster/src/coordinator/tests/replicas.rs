//! Tests of the number and the places of replicas.

use super::failure_detector::silence;
use super::settings::change;
use super::stale_store::restore;
use super::*;

impl TestCluster {
    /// Creates a settled cluster of these nodes, with this many replicas of each slot.
    pub(super) fn replicated(names: &[&'static str], replicas: usize) -> Self {
        let replication = ClusterPolicy { replicas, ..ClusterPolicy::default() };
        let mut world = Self::with(Options { replication, ..Options::default() });
        names.iter().for_each(|name| world.start(name));
        world.settle();
        world.copies_min = usize::MAX;
        world
    }

    /// Checks that these nodes own even shares, and that each slot has this many replicas on them.
    pub(super) fn assert_replicated(&self, names: &[&str], replicas: usize) {
        self.assert_balanced(names);
        self.assert_copies_on(names, replicas);
    }

    /// Checks that each slot has this many replicas, and that all its copies are on these nodes.
    pub(super) fn assert_copies_on(&self, names: &[&str], replicas: usize) {
        let nodes: Vec<NodeRef> = names.iter().map(|name| self.node(name)).collect();
        for record in self.stored.slots.iter() {
            assert_eq!(record.replicas.len(), replicas, "{record:?}");
            assert!(record.holders().all(|it| nodes.contains(it)), "{record:?}");
        }
    }

    /// Returns the slots of one owner that have a replica on another node.
    pub(super) fn shared(&self, owner: &str, replica: &str) -> SlotSet {
        let replica = self.node(replica);
        let slots = self.owned(owner);
        slots.iter().filter(|&slot| self.stored.slots[slot].replicas.contains(&replica)).collect()
    }

    /// Returns the slots that have become empty since the bootstrap.
    pub(super) fn emptied(&self) -> SlotSet {
        Slot::all().filter(|&slot| self.stored.slots[slot].began > Epoch(1)).collect()
    }

    /// Returns the number of slots that nodes were asked to migrate in this way.
    pub(super) fn migrated(&self, wanted: MigrationKind) -> usize {
        let slots = |message: &ToNode| match message {
            ToNode::Migrate(MigrationOrder { kind, slots, .. }) if *kind == wanted => slots.len(),
            _ => 0,
        };
        self.processes.values().flat_map(|process| &process.inbox).map(slots).sum()
    }

    pub(super) fn remove_replica(&mut self, sender: &str, replica: &str, slots: &SlotSet) {
        let replica = self.node(replica);
        let slots = slots.clone();
        let reason = "it lags".to_owned();
        self.send(sender, ToNameNode::RemoveReplica { replica, slots, reason });
    }
}

const THREE: [&str; 3] = ["a", "b", "c"];

#[test]
fn a_new_cluster_has_its_replicas_without_a_migration() {
    let world = TestCluster::replicated(&THREE, 1);
    world.assert_replicated(&THREE, 1);
    assert!(world.processes.values().all(|process| process.migrations().is_empty()));
    let status = world.coordinator.replication_status();
    assert_eq!((status.in_sync_min, status.under_replicated_slots), (1, 0));
}

#[test]
fn config_set_adds_and_removes_replicas_and_moves_no_slot() {
    let mut world = TestCluster::of(&THREE);
    for replicas in [1, 2, 0] {
        assert_eq!(change(&mut world, "a", &[("replicas", &replicas.to_string())]), Some(None));
        world.settle();
        world.assert_replicated(&THREE, replicas);
        assert_eq!(world.process("b").view.policy().replicas, replicas);
    }
    assert_eq!(world.migrated(MigrationKind::FullSync), 2 * SLOT_COUNT);
    assert_eq!(world.moved.iter().sum::<usize>(), 0);
    assert!(change(&mut world, "a", &[("replicas", "9")]).flatten().is_some());
}

#[test]
fn replicas_that_are_turned_off_during_their_full_syncs_do_not_stay() {
    let mut world = TestCluster::of(&THREE);
    world.hold_after(5);
    change(&mut world, "a", &[("replicas", "1")]);
    world.run(200);
    change(&mut world, "a", &[("replicas", "0")]);
    world.let_go();
    world.settle();
    world.assert_replicated(&THREE, 0);
}

#[test]
fn a_join_never_lowers_the_number_of_copies() {
    for replicas in [1, 2] {
        let mut world = TestCluster::replicated(&THREE, replicas);
        world.start("d");
        world.settle();
        world.assert_replicated(&["a", "b", "c", "d"], replicas);
        assert_eq!(world.copies_min, replicas + 1);
        let copied = world.migrated(MigrationKind::Move) + world.migrated(MigrationKind::FullSync);
        let share = (replicas + 1) * SLOT_COUNT / 4;
        assert!(copied <= share + share / 10, "{copied} slots are copied for a share of {share}");
    }
}

#[test]
fn a_drain_never_lowers_the_number_of_copies() {
    for replicas in [1, 2] {
        let mut world = TestCluster::replicated(&["a", "b", "c", "d"], replicas);
        world.drain("d", false).unwrap();
        world.settle();
        assert!(world.process("d").has_drained());
        world.assert_replicated(&THREE, replicas);
        assert_eq!(world.copies_min, replicas + 1);
        assert!(world.migrated(MigrationKind::Switchover) > 0);
    }
}

#[test]
fn a_join_during_a_drain_never_lowers_the_number_of_copies() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.hold_after(20);
    world.drain("a", false).unwrap();
    world.start("d");
    world.let_go();
    world.settle();
    world.assert_replicated(&["b", "c", "d"], 1);
    assert_eq!(world.copies_min, 2);
}

#[test]
fn too_few_nodes_settle_with_a_warning_until_another_one_joins() {
    let is_warned = |world: &mut TestCluster| {
        world.status().warnings.iter().any(|it| it.contains("needs 3 DataNodes"))
    };
    let mut world = TestCluster::replicated(&["a", "b"], 2);
    world.assert_replicated(&["a", "b"], 1);
    assert!(is_warned(&mut world));
    assert_eq!(world.status().replication.under_replicated_slots, SLOT_COUNT);
    world.start("c");
    world.settle();
    world.assert_replicated(&THREE, 2);
    assert!(!is_warned(&mut world));
}

#[test]
fn a_drain_that_leaves_too_few_nodes_copies_nothing_and_ends() {
    let mut world = TestCluster::replicated(&["a", "b"], 1);
    world.drain("b", false).unwrap();
    world.settle();
    assert!(world.process("b").has_drained());
    world.assert_replicated(&["a"], 0);
    assert_eq!(world.migrated(MigrationKind::Move), 0);
}

#[test]
fn a_replica_is_removed_on_request_and_rebuilt_after_a_backoff() {
    for sender in ["a", "b"] {
        let mut world = TestCluster::replicated(&THREE, 1);
        let slots = world.shared("a", "b");
        world.remove_replica("c", "b", &slots);
        assert_eq!(world.shared("a", "b"), slots, "only the owner and the replica may ask");
        world.remove_replica(sender, "b", &slots);
        world.run(MIGRATION_BACKOFF_FIRST_MS / 2);
        assert!(world.shared("a", "b").is_empty());
        assert_eq!(world.status().replication.under_replicated_slots, slots.len());
        world.settle();
        world.assert_replicated(&THREE, 1);
    }
}

/// Time in which all migrations that can succeed do so, after two aborts.
const FALLBACK_MS: u64 = 5 * MIGRATION_BACKOFF_FIRST_MS;

#[test]
fn another_node_takes_the_replicas_of_a_full_or_unreachable_one_until_that_recovers() {
    for cause in [AbortCause::TargetFull, AbortCause::Other] {
        let mut world = TestCluster::replicated(&THREE, 1);
        world.failing_targets.insert(world.node("b"), cause);
        world.remove_replica("a", "b", &world.shared("a", "b"));
        world.run(FALLBACK_MS);
        assert_eq!(world.shared("a", "c"), world.owned("a"));
        assert_eq!(world.status().replication.under_replicated_slots, 0);
        let reasons = world.coordinator.unsettled_reasons().join("\n");
        assert!(reasons.contains("from a to b was aborted"), "{reasons}");

        world.copies_min = usize::MAX;
        world.failing_targets.clear();
        world.settle();
        world.assert_replicated(&THREE, 1);
        assert!(!world.shared("a", "b").is_empty());
        assert_eq!(world.copies_min, 2);
    }
}

#[test]
fn a_replica_goes_to_the_first_node_that_recovers_when_all_have_failed() {
    for recovered in ["b", "c"] {
        let mut world = TestCluster::replicated(&THREE, 1);
        let targets = ["b", "c"].map(|name| (world.node(name), AbortCause::Other));
        world.failing_targets.extend(targets);
        world.remove_replica("a", "b", &world.shared("a", "b"));
        world.run(3 * FALLBACK_MS);
        assert_ne!(world.status().replication.under_replicated_slots, 0);
        world.failing_targets.remove(&world.node(recovered));
        world.run(MIGRATION_BACKOFF_MAX_MS);
        assert_eq!(world.status().replication.under_replicated_slots, 0);
    }
}

#[test]
fn the_copies_of_a_dead_node_are_rebuilt_although_one_survivor_is_unreachable() {
    let mut world = TestCluster::replicated(&["a", "b", "c", "d"], 1);
    world.failing_targets.insert(world.node("b"), AbortCause::Other);
    world.kill("d");
    world.run(2 * FALLBACK_MS);
    assert_eq!(world.state("d"), None);
    assert_eq!(world.status().replication.under_replicated_slots, 0);
}

#[test]
fn a_node_stays_joining_and_no_slot_moves_while_a_fallback_stands_in_for_it() {
    let mut world = TestCluster::replicated(&["a"], 1);
    world.add_process("b");
    world.failing_targets.insert(world.node("b"), AbortCause::Other);
    world.connect("b");
    world.start("c");
    world.run(2 * FALLBACK_MS);
    assert_eq!(world.status().replication.under_replicated_slots, 0);
    assert_eq!(world.state("b"), Some(MemberState::Joining));
    world.failing_targets.clear();
    world.settle();
    world.assert_replicated(&THREE, 1);
    assert!(world.moved.iter().all(|&moves| moves <= 1));
}

#[test]
fn a_full_fallback_delays_no_other_migration_to_it() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.failing_targets.insert(world.node("b"), AbortCause::Other);
    world.failing_targets.insert(world.node("c"), AbortCause::TargetFull);
    world.remove_replica("a", "b", &world.shared("a", "b").iter().take(1).collect());
    world.run(MIGRATION_BACKOFF_MAX_MS);
    assert!(world.has_note("aborted: TargetFull"));
    for source in ["a", "b"] {
        let route = state::Route {
            source: world.node(source).id,
            target: world.node("c").id,
            kind: MigrationKind::FullSync,
        };
        assert!(!world.migrations().backoffs.is_failing(&route));
    }
}

#[test]
fn a_drain_goes_on_if_a_fallback_takes_its_replicas_and_is_cancelled_if_there_is_none() {
    for (names, state) in [(&THREE[..], Some(MemberState::Active)), (&["a", "b", "c", "d"], None)] {
        let mut world = TestCluster::replicated(names, 1);
        world.failing_targets.insert(world.node("c"), AbortCause::TargetFull);
        world.fails_only_full_syncs = true;
        world.drain("b", false).unwrap();
        world.run(6 * FALLBACK_MS);
        assert_eq!((world.state("b"), world.copies_min), (state, 2));
    }
}

#[test]
fn a_drain_ends_although_one_of_the_fallbacks_stays_unreachable() {
    for refusing in ["d", "e"] {
        let mut world = TestCluster::replicated(&["a", "b", "c", "d", "e"], 1);
        world.failing_targets.insert(world.node("c"), AbortCause::TargetFull);
        world.fails_only_full_syncs = true;
        // The full syncs to c fail for long before any fallback is willing.
        for name in ["a", "d", "e"] {
            world.failing_targets.insert(world.node(name), AbortCause::Other);
        }
        world.drain("b", false).unwrap();
        world.run(2 * MIGRATION_BACKOFF_FIRST_MS);
        let still_failing = [world.node("c"), world.node(refusing)];
        world.failing_targets.retain(|node, _| still_failing.contains(node));
        world.run(MIGRATION_BACKOFF_MAX_MS);
        assert_eq!((world.state("b"), world.copies_min), (None, 2));
    }
}

#[test]
fn a_replica_cannot_leave_while_its_owner_does_not_answer() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let slots = world.shared("a", "b");
    world.kill("a");
    world.remove_replica("b", "b", &slots);
    world.settle();
    assert!(world.emptied().is_empty());
}

#[test]
fn a_restart_of_the_name_node_changes_no_slot() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.start("d");
    world.settle();
    let before = world.stored.slots.clone();
    world.restart_name_node();
    ["a", "b", "c", "d"].into_iter().for_each(|name| world.connect(name));
    world.settle();
    assert!(world.stored.slots == before);
}

#[test]
fn full_syncs_go_on_after_a_restart_of_the_name_node() {
    let mut world = TestCluster::of(&THREE);
    world.hold_after(10);
    change(&mut world, "a", &[("replicas", "1")]);
    world.run(200);
    world.restart_name_node();
    world.let_go();
    THREE.into_iter().for_each(|name| world.connect(name));
    world.settle();
    world.assert_replicated(&THREE, 1);
}

#[test]
fn a_rebuild_learns_the_replicas_and_their_number_from_the_nodes() {
    let mut world = TestCluster::of(&THREE);
    change(&mut world, "a", &[("replicas", "1")]);
    world.settle();
    let before = world.stored.slots.clone();
    world.lose_store();
    THREE.into_iter().for_each(|name| world.connect(name));
    world.settle();
    assert!(Slot::all().all(|slot| world.stored.slots[slot].holders().eq(before[slot].holders())));
}

#[test]
fn a_stale_store_does_not_promote_a_replica_that_was_removed_since() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let backup = world.stored.clone();
    let slots = world.shared("a", "b");
    world.remove_replica("a", "b", &slots);
    world.kill("a");
    restore(&mut world, backup, 0);
    ["b", "c"].into_iter().for_each(|name| world.connect(name));
    world.delete_stale_store();
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(world.owned("a"), slots, "they wait for their only copy");
    assert!(world.emptied().is_empty());
}

#[test]
fn a_surplus_replica_is_removed_when_the_migration_of_its_slot_is_aborted() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.hold_after(0);
    change(&mut world, "a", &[("replicas", "2")]);
    world.run(200);
    change(&mut world, "a", &[("replicas", "0")]);
    for name in THREE {
        for (attempt, ..) in world.process(name).migrations() {
            let reason = "timeout".to_owned();
            let cause = AbortCause::Other;
            world.send(name, ToNameNode::Abort { attempt, reason, cause });
        }
    }
    world.settle();
    world.assert_replicated(&THREE, 0);
}

#[test]
fn a_surplus_replica_stays_only_while_the_owner_is_suspected() {
    let mut world = TestCluster::replicated(&THREE, 1);
    silence(&mut world, &["a"], true);
    world.run(SILENCE_MS);
    change(&mut world, "b", &[("replicas", "0")]);
    assert!(!world.shared("a", "b").is_empty());
    silence(&mut world, &["a"], false);
    world.heartbeats();
    world.settle();
    world.assert_replicated(&THREE, 0);
}

#[test]
fn a_surplus_replica_stays_while_another_copy_is_in_doubt() {
    for (disk_stall_ms, disk_failure_ms) in [(60_000, 0), (0, 60_000)] {
        let mut world = TestCluster::replicated(&THREE, 2);
        world.hold_after(0);
        world.disconnect("a");
        change(&mut world, "b", &[("replicas", "1")]);
        // One tick finds both that the node answers again and that its disk hangs or has failed.
        let health = &mut world.process("a").load.health;
        (health.disk_stall_ms, health.disk_failure_ms) = (disk_stall_ms, disk_failure_ms);
        world.connect("a");
        world.heartbeats();
        world.step(Event::Tick);
        assert!(world.owned("a").is_empty());
        assert!(world.stored.slots.iter().all(|record| record.holders().count() == 2));
    }
}

#[test]
fn replicas_can_be_lowered_to_free_full_disks() {
    let mut world = TestCluster::replicated(&THREE, 1);
    THREE.iter().for_each(|name| world.process(name).load.health.disk_failure_ms = 60_000);
    world.run(1000);
    change(&mut world, "b", &[("replicas", "0")]);
    assert!(world.stored.slots.iter().all(|record| record.replicas.is_empty()));
}

#[test]
fn a_drain_does_not_wait_for_the_failed_disk_of_another_node() {
    let mut world = TestCluster::replicated(&["a", "b", "c", "d", "e"], 1);
    // Only one node is demoted at a time, so the second one keeps its slots.
    for name in ["e", "a"] {
        world.process(name).load.health.disk_failure_ms = 60_000;
        world.run(1000);
    }
    assert!(!world.owned("a").is_empty());
    world.drain("b", false).unwrap();
    world.run(1000);
    assert!(world.process("b").has_drained(), "{:#?}", world.notes);
}

#[test]
fn a_drain_does_not_wait_long_for_a_first_heartbeat() {
    let mut world = TestCluster::replicated(&THREE, 1);
    // The new node answers probes, so it stays a member.
    world.start("d");
    world.process("d").mute = true;
    world.run(3000);
    world.hold_after(0);
    world.drain("a", false).unwrap();
    assert!(!world.withheld.is_empty(), "{:#?}", world.notes);
}
