//! Tests of members that send heartbeats and cannot serve, or stall again and again (R25).

use super::failover::forget;
use super::failure_detector::silence;
use super::*;
use crate::message::{DiskSpace, HealthProblem, HealthReport};
use crate::policy::ReplicationMode;

const THREE: [&str; 3] = ["a", "b", "c"];
const FIVE: [&str; 5] = ["a", "b", "c", "d", "e"];
const HEALTHY: HealthReport =
    HealthReport { disk_stall_ms: 0, disk_failure_ms: 0, worker_stall_ms: 0, paused_ms: 0 };
const HUNG_DISK: HealthReport = HealthReport { disk_stall_ms: 3000, ..HEALTHY };

impl TestCluster {
    fn report(&mut self, name: &str, health: HealthReport) {
        self.process(name).load.health = health;
    }

    fn cannot_reach(&mut self, name: &str, others: &[&str]) {
        self.process(name).load.unreachable =
            others.iter().map(|it| NodeId::new(it).unwrap()).collect();
    }

    /// Stops the processes of these nodes for half of each second.
    fn stutter(&mut self, names: &[&str], seconds: u64) {
        for _ in 0..seconds {
            names.iter().for_each(|name| self.process(name).load.health.paused_ms += 500);
            self.run(1000);
        }
    }

    fn demoted(&self) -> Vec<String> {
        let nodes = self.coordinator.nodes(self.now_ms).into_iter();
        nodes.filter(|row| row.is_demoted).map(|row| row.id).collect()
    }

    /// Returns the number of slots that a node owns or replicates.
    fn copies(&self, name: &str) -> usize {
        let node = self.node(name);
        self.stored.slots.iter().filter(|record| record.holders().any(|it| *it == node)).count()
    }

    /// Returns the problem and the suspects in the latest answer to a node's heartbeat.
    fn last_grant(&mut self, name: &str) -> (Option<HealthProblem>, Vec<String>) {
        let grants = self.process(name).inbox.iter().rev().find_map(|message| match message {
            ToNode::Grant { problem, suspects, .. } => {
                Some((*problem, suspects.iter().map(NodeId::to_string).collect()))
            }
            _ => None,
        });
        grants.unwrap()
    }

    /// Returns the time until no node is demoted, in whole seconds.
    fn seconds_until_restored(&mut self) -> u64 {
        let began_ms = self.now_ms;
        while !self.demoted().is_empty() {
            assert!(self.now_ms < began_ms + 100_000, "the demotion does not end");
            self.run(200);
        }
        (self.now_ms - began_ms) / 1000
    }

    fn assert_reason(&mut self, parts: &[&str]) {
        let reasons = self.status().reasons;
        let is_meant = |reason: &String| parts.iter().all(|part| reason.contains(part));
        assert!(reasons.iter().any(is_meant), "{reasons:?}");
    }
}

#[test]
fn replicas_take_over_from_a_node_that_cannot_serve_until_it_has_recovered() {
    for (report, problem) in [
        (HUNG_DISK, HealthProblem::DiskHung),
        (HealthReport { worker_stall_ms: 3000, ..HEALTHY }, HealthProblem::WorkerStuck),
        (HealthReport { disk_failure_ms: 3000, ..HEALTHY }, HealthProblem::DiskFailed),
    ] {
        let mut world = TestCluster::replicated(&THREE, 1);
        world.hold_after(0);
        world.report("a", report);
        world.run(600);
        assert_eq!((world.copies("a"), world.unowned()), (0, 0), "without any migration");
        assert_eq!(world.last_grant("a").0, Some(problem));
        world.assert_reason(&["a is demoted", &problem.to_string(), problem.advice()]);
        world.let_go();
        world.run(60_000);
        world.assert_copies_on(&["b", "c"], 1);

        world.report("a", HEALTHY);
        world.settle();
        world.assert_replicated(&THREE, 1);
        assert!(world.emptied().is_empty());
        assert_eq!(world.last_grant("a").0, None);
    }
}

#[test]
fn the_delay_doubles_with_each_relapse_up_to_a_minute_and_is_forgotten() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let relapse = |world: &mut TestCluster| {
        world.report("a", HealthReport { worker_stall_ms: 3000, ..HEALTHY });
        world.run(1000);
        world.report("a", HEALTHY);
        world.seconds_until_restored()
    };
    assert_eq!([(); 6].map(|()| relapse(&mut world)), [5, 10, 20, 40, 60, 60]);
    world.run(300_000);
    assert_eq!(relapse(&mut world), 5);
}

#[test]
fn without_replicas_a_node_keeps_its_slots_and_the_status_names_them() {
    let mut world = TestCluster::of(&THREE);
    let owned = world.owned("a");
    world.report("a", HUNG_DISK);
    world.run(10_000);
    assert_eq!(world.owned("a"), owned);
    world.assert_reason(&[
        &format!("({owned}) are not served by a"),
        "disk hangs",
        "annulet drain a",
    ]);
    assert_eq!(world.status().replication.unavailable_slots, owned.len());

    world.drain("b", false).unwrap();
    world.run(1000);
    assert_eq!(world.owned("a"), owned, "it gets no slots of a drain");
}

#[test]
fn a_node_whose_disk_hangs_can_be_drained_or_forgotten() {
    for replicas in [0, 1] {
        let mut world = TestCluster::replicated(&FIVE, replicas);
        world.report("a", HUNG_DISK);
        // Its workers cannot close its clients.
        world.process("a").load.serves_clients = true;
        world.run(600);
        world.drain("a", false).unwrap();
        world.settle();
        assert!(world.process("a").has_drained() && world.emptied().is_empty());

        assert!(forget(&mut world, "b").is_err());
        world.report("b", HUNG_DISK);
        world.run(600);
        let owned = world.owned("b").len();
        assert_eq!(forget(&mut world, "b"), Ok(owned));
        assert_eq!(owned == 0, replicas > 0);
    }
}

#[test]
fn a_partitioned_owner_cannot_remove_its_replicas_and_is_replaced_by_them() {
    let mut world = TestCluster::replicated(&FIVE, 1);
    let before = world.stored.clone();
    let slots = world.shared("a", "b");
    assert!(!slots.is_empty());
    world.hold_after(0);
    world.cannot_reach("a", &["b"]);
    world.run(1000);
    world.remove_replica("a", "b", &slots);
    assert_eq!(world.last_grant("e").1, ["a", "b"]);
    assert_eq!(world.last_grant("a").1, ["b", "c", "d", "e"]);

    ["c", "d"].into_iter().for_each(|name| world.cannot_reach(name, &["a"]));
    world.run(1000);
    world.remove_replica("a", "b", &slots);
    assert_eq!(world.shared("a", "b"), slots);
    world.run(1000);
    assert_eq!((world.demoted(), world.copies("a")), (vec!["a".to_owned()], 0));
    for slot in slots.iter() {
        assert_eq!(world.stored.slots[slot].owner.as_ref(), before.slots[slot].replicas.first());
    }
}

#[test]
fn a_cut_between_two_nodes_demotes_neither_and_their_replicas_are_removed() {
    for names in [&THREE[..2], &THREE, &FIVE] {
        let mut world = TestCluster::replicated(names, 1);
        let owned = world.owned("a");
        let slots = world.shared("a", "b");
        world.hold_after(0);
        world.cannot_reach("a", &["b"]);
        world.cannot_reach("b", &["a"]);
        world.run(1800);
        world.remove_replica("a", "b", &slots);
        world.run(10_000);
        assert!(world.shared("a", "b").is_empty() && world.demoted().is_empty());
        assert_eq!(world.owned("a"), owned);
    }
}

#[test]
fn a_node_is_not_blamed_for_peers_that_are_down() {
    let mut world = TestCluster::replicated(&THREE, 1);
    silence(&mut world, &["b", "c"], true);
    world.cannot_reach("a", &["b", "c"]);
    world.run(10_000);
    assert_eq!(world.coordinator.health_totals(), HealthTotals::default());
}

#[test]
fn only_one_failure_domain_is_demoted_at_a_time_and_one_that_has_recovered_gives_way() {
    let mut world = TestCluster::replicated(&FIVE, 1);
    world.hold_after(0);
    let shared = world.shared("b", "a");
    world.report("a", HUNG_DISK);
    world.report("b", HUNG_DISK);
    world.run(2000);
    assert_eq!(world.demoted(), ["b"]);
    assert_eq!(world.owned("b"), shared, "a replica whose disk hangs is not promoted");
    world.assert_reason(&["not served by a", "b is demoted already"]);

    world.let_go();
    world.report("b", HEALTHY);
    world.run(1000);
    assert_eq!((world.demoted(), world.copies("a")), (vec!["a".to_owned()], 0));
    assert!(world.emptied().is_empty());
}

#[test]
fn a_stalling_node_hands_its_slots_over_without_a_failover() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.copies_min = usize::MAX;
    world.stutter(&["a"], 4);
    assert!(world.demoted().is_empty());
    world.stutter(&["a"], 30);
    world.assert_copies_on(&["b", "c"], 1);
    assert!(world.stored.slots.iter().all(|record| record.failover == Epoch(0)));
    assert_eq!(world.copies_min, 2);
    world.settle();
    world.assert_replicated(&THREE, 1);
}

#[test]
fn no_write_waits_for_a_stalling_node_although_the_others_have_no_room_for_its_replicas() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.failing_targets = ["b", "c"].map(|it| (world.node(it), AbortCause::TargetFull)).into();
    world.fails_only_full_syncs = true;
    world.stutter(&["a"], 34);
    assert_eq!((world.demoted(), world.copies("a")), (vec!["a".to_owned()], 0));
    assert!(world.take_orders().iter().all(|(target, _)| target != "a"));
    world.assert_reason(&["for a to return", "annulet drain a"]);
}

#[test]
fn late_heartbeats_count_as_stalls_and_a_single_long_stall_does_not() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.process("a").load.health.paused_ms += 10_000;
    world.run(1000);
    assert!(world.demoted().is_empty());
    for _ in 0..8 {
        world.process("b").mute = true;
        world.run(600);
        world.process("b").mute = false;
        world.run(400);
    }
    assert!(world.has_note("unhealthy: it stalls again and again"));
    assert_eq!(world.demoted(), ["b"]);
}

#[test]
fn an_overload_of_all_nodes_or_a_stalling_name_node_demotes_none() {
    let mut world = TestCluster::replicated(&THREE, 1);
    for _ in 0..20 {
        world.now_ms += 600;
        world.heartbeats();
        world.run(400);
    }
    assert_eq!(world.coordinator.health_totals(), HealthTotals::default());

    let version = world.stored.version;
    world.stutter(&["a"], 2);
    world.stutter(&THREE, 30);
    let warnings = world.status().warnings;
    assert!(warnings.iter().any(|it| it.contains("a stalls again and again")), "{warnings:?}");
    world.report("a", HUNG_DISK);
    ["b", "c"]
        .into_iter()
        .for_each(|name| world.report(name, HealthReport { disk_stall_ms: 2000, ..HEALTHY }));
    world.run(2000);
    assert_eq!(world.stored.version, version);
}

#[test]
fn a_process_that_is_declared_dead_twice_waits_for_its_slots_and_a_new_process_does_not() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let come_back = |world: &mut TestCluster, process: u128| {
        silence(world, &["a"], true);
        world.run(2000);
        world.add_process("a");
        world.process("a").node.inc.0 |= process;
        world.connect("a");
        world.seconds_until_restored()
    };
    assert_eq!([0, 0, 0, 1].map(|process| come_back(&mut world, process)), [0, 10, 20, 0]);
}

#[test]
fn a_demoted_node_gets_its_slots_back_when_no_other_node_is_left() {
    let mut world = TestCluster::replicated(&THREE[..2], 1);
    world.stutter(&["a"], 10);
    assert_eq!(world.demoted(), ["a"]);
    world.kill("b");
    world.stutter(&["a"], 1);
    assert!(world.demoted().is_empty());
}

#[test]
fn a_member_without_slots_that_answers_no_node_is_published_as_out_of_service() {
    let mut world = TestCluster::replicated(&THREE, 1);
    let is_in_service = |world: &mut TestCluster| {
        let a = world.node("a");
        world.process("b").view.is_in_service(&a)
    };
    world.report("a", HUNG_DISK);
    world.run(600);
    assert!(is_in_service(&mut world), "its workers answer");
    world.report("a", HealthReport { worker_stall_ms: 2900, ..HUNG_DISK });
    world.run(200);
    assert!(!is_in_service(&mut world));
    world.report("a", HEALTHY);
    world.run(200);
    assert!(is_in_service(&mut world));
    world.cannot_reach("a", &["b", "c"]);
    world.run(2000);
    assert!(!is_in_service(&mut world));
    assert!(!world.status().warnings.iter().any(|it| it.contains("cannot reach")));
}

#[test]
fn a_drained_or_stalling_member_does_not_keep_a_hung_one_from_being_replaced() {
    let mut world = TestCluster::replicated(&FIVE, 1);
    world.report("a", HUNG_DISK);
    world.run(600);
    world.drain("a", true).unwrap();
    world.stutter(&["b"], 10);
    assert_eq!(world.demoted(), ["b"]);
    world.report("c", HUNG_DISK);
    world.stutter(&["b"], 2);
    assert_eq!((world.demoted(), world.copies("c")), (vec!["c".to_owned()], 0));
}

#[test]
fn the_drain_of_a_second_node_that_cannot_serve_is_a_failover() {
    let mut world = TestCluster::replicated(&FIVE, 2);
    world.hold_after(0);
    ["a", "b"].into_iter().for_each(|name| world.report(name, HUNG_DISK));
    world.run(1000);
    world.assert_reason(&["not served by a", "annulet drain a"]);
    world.drain("a", false).unwrap();
    world.run(600);
    assert_eq!((world.owned("a").len(), world.demoted()), (0, vec!["b".to_owned()]));
    assert!(world.emptied().is_empty());
}

#[test]
fn in_async_mode_the_advice_to_drain_a_hung_node_says_that_writes_may_be_lost() {
    let replication =
        ClusterPolicy { replicas: 2, mode: ReplicationMode::Async, ..Default::default() };
    let mut world = TestCluster::with(Options { replication, ..Options::default() });
    FIVE.into_iter().for_each(|name| world.start(name));
    world.settle();
    world.hold_after(0);
    ["a", "b"].into_iter().for_each(|name| world.report(name, HUNG_DISK));
    world.run(1000);
    world.assert_reason(&["not served by a", "annulet drain a", "its last writes may be lost"]);
    world.drain("a", false).unwrap();
    world.run(600);
    assert!(world.owned("a").is_empty());
}

#[test]
fn a_split_in_halves_demotes_no_node_and_leaves_all_ready() {
    let mut world = TestCluster::replicated(&FIVE[..4], 1);
    ["a", "b"].into_iter().for_each(|name| world.cannot_reach(name, &["c", "d"]));
    world.run(5000);
    assert!(world.demoted().is_empty());
    assert_eq!(world.last_grant("a").0, None);
    world.assert_reason(&["not served by a", "too few other nodes are healthy"]);
}

#[test]
fn a_drain_ends_the_demotion_of_the_only_other_node() {
    let mut world = TestCluster::replicated(&THREE[..2], 1);
    world.stutter(&["a"], 10);
    assert_eq!(world.demoted(), ["a"]);
    world.drain("b", false).unwrap();
    world.stutter(&["a"], 2);
    assert!(world.process("b").has_drained() && world.emptied().is_empty());
}

/// Creates a cluster with one replica, whose nodes have these zones and machines.
fn in_domains(nodes: &[(&'static str, &str, &str)]) -> TestCluster {
    let replication = ClusterPolicy { replicas: 1, ..ClusterPolicy::default() };
    let mut world = TestCluster::with(Options { replication, ..Options::default() });
    for &(name, zone, host) in nodes {
        let domain = FailureDomain { zone: zone.to_owned(), host: host.to_owned() };
        world.node_settings.insert(name, (100, domain));
        world.start(name);
    }
    world.settle();
    world
}

#[test]
fn all_unhealthy_nodes_of_one_zone_or_machine_are_demoted_together() {
    let zones =
        [("a", "x", "1"), ("b", "x", "2"), ("c", "x", "3"), ("d", "y", "4"), ("e", "y", "5")];
    let machines = [("a", "", "1"), ("b", "", "1"), ("c", "", "1"), ("d", "", "2"), ("e", "", "3")];
    for nodes in [zones, machines] {
        let mut world = in_domains(&nodes);
        world.hold_after(0);
        THREE.into_iter().for_each(|name| world.report(name, HUNG_DISK));
        world.run(600);
        assert_eq!(world.demoted(), THREE);
        assert_eq!(world.status().replication.unavailable_slots, 0);

        world.report("d", HUNG_DISK);
        world.run(600);
        assert_eq!(world.demoted(), THREE, "the fault has spread");
        FIVE.into_iter().for_each(|name| world.report(name, HEALTHY));
        world.let_go();
        world.settle();
        world.assert_balanced(&FIVE);
    }
}

impl TestCluster {
    fn fill_disk(&mut self, name: &str, is_full: bool) {
        let load = &mut self.process(name).load;
        load.disk_error = is_full.then(|| "No space left on device".to_owned());
        load.health.disk_failure_ms = if is_full { 3000 } else { 0 };
        self.set_free_disk_mb(name, if is_full { 0 } else { 10 });
    }

    fn set_free_disk_mb(&mut self, name: &str, free_mb: u64) {
        self.process(name).load.disk_space =
            Some(DiskSpace { free_bytes: free_mb * 1_000_000, total_bytes: 1 << 40 });
    }
}

#[test]
fn a_node_with_a_full_disk_gets_its_slots_back_only_when_the_disk_has_room_for_them() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.fill_disk("a", true);
    world.run(600);
    assert_eq!(world.copies("a"), 0);
    world.fill_disk("a", false);
    world.run(20_000);
    world.assert_reason(&["a is demoted because its disk is nearly full", "freed 58 MB"]);
    world.set_free_disk_mb("a", 100);
    world.settle();
    world.assert_replicated(&THREE, 1);
}

#[test]
fn disks_that_fill_together_demote_no_node_and_the_status_says_that_slots_are_not_served() {
    let mut world = TestCluster::replicated(&THREE, 1);
    THREE.into_iter().for_each(|name| world.set_free_disk_mb(name, 10));
    world.fill_disk("a", true);
    world.run(5000);
    assert!(world.demoted().is_empty());
    world.assert_reason(&["not served by a", "free disk space"]);
    assert_eq!(world.status().replication.unavailable_slots, world.owned("a").len());
    let problems = THREE.map(|name| world.last_grant(name).0);
    assert_eq!(problems, [Some(HealthProblem::DiskFailed), None, None]);
}

#[test]
fn a_node_that_has_lost_more_connections_than_their_other_ends_is_demoted() {
    let mut world = TestCluster::replicated(&FIVE, 1);
    world.cannot_reach("a", &["b", "c"]);
    world.run(2500);
    assert_eq!((world.demoted(), world.copies("a")), (vec!["a".to_owned()], 0));
}

#[test]
fn a_partitioned_node_is_demoted_although_it_answers_only_probes() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.process("a").mute = true;
    ["b", "c"].into_iter().for_each(|name| world.cannot_reach(name, &["a"]));
    world.run(4000);
    assert_eq!((world.demoted(), world.copies("a")), (vec!["a".to_owned()], 0));
}

#[test]
fn a_partitioned_node_is_demoted_although_it_registers_again_and_again() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.process("a").mute = true;
    ["b", "c"].into_iter().for_each(|name| world.cannot_reach(name, &["a"]));
    for _ in 0..6 {
        world.disconnect("a");
        world.run(1200);
        world.connect("a");
    }
    assert_eq!(world.demoted(), ["a"], "{:#?}", world.notes);
}

#[test]
fn a_replica_that_its_owner_cannot_reach_is_replaced_before_it_is_removed() {
    let mut world = TestCluster::replicated(&THREE, 1);
    world.process("a").inbox.clear();
    world.cannot_reach("a", &["b"]);
    world.run(400);
    assert_eq!((world.shared("a", "b").len(), world.copies_min), (0, 2));
    let may_evict = |it: &ToNode| matches!(it, ToNode::Migrate(order) if order.room != crate::message::ImportRoom::Free);
    assert!(!world.process("a").inbox.iter().any(may_evict));

    world.cannot_reach("a", &[]);
    world.settle();
    world.assert_replicated(&THREE, 1);
    assert!(!world.shared("a", "b").is_empty());
}

#[test]
fn healthy_nodes_are_not_blamed_when_half_of_the_nodes_are_cut_off() {
    let mut world =
        in_domains(&[("a", "x", "1"), ("b", "x", "2"), ("c", "y", "3"), ("d", "y", "4")]);
    world.cannot_reach("a", &["b", "c", "d"]);
    world.cannot_reach("b", &["a", "c", "d"]);
    world.run(2500);
    assert_eq!(world.demoted(), ["a", "b"]);
}

#[test]
fn an_owner_that_cannot_be_demoted_goes_on_without_the_few_replicas_that_it_cannot_reach() {
    let mut world = TestCluster::replicated(&["a", "b", "c", "d", "e", "f"], 1);
    world.report("f", HUNG_DISK);
    world.run(600);
    world.hold_after(0);
    let replica = ["b", "c"].into_iter().find(|it| !world.shared("a", it).is_empty()).unwrap();
    world.cannot_reach("a", &["b", "c"]);
    world.run(2500);
    world.remove_replica("a", replica, &SlotSet::all());
    assert_eq!((world.demoted(), world.shared("a", replica).len()), (vec!["f".to_owned()], 0));
}
