//! A member without replicas or a data directory fails: which of its slots start again empty, and when.

use super::*;
use crate::protection::{ProtectedSlots, ProtectionReport};

const QUEUE: ProtectedSlots = ProtectedSlots::of_database(1);

fn queue_slot() -> Slot {
    Slot::of_database(1).unwrap()
}

impl TestCluster {
    /// Starts a cluster whose nodes have only keys that may be evicted.
    pub(super) fn of_caches(names: &[&'static str]) -> Self {
        let mut world = Self::of(names);
        names.iter().for_each(|name| world.protect(name, ProtectedSlots::NONE));
        world
    }

    /// Returns whether a node has failed its health check, and stays a member because slots wait for it.
    pub(super) fn has_failed(&self, name: &str) -> bool {
        self.coordinator.has_failed(&self.node(name))
    }

    /// Waits until slots wait for a node, and then gives the node up.
    #[track_caller]
    pub(super) fn forget_when_failed(&mut self, name: &str) {
        self.run(2 * RECOVERY_WAIT_MS);
        assert!(self.has_failed(name), "{}", self.notes.join("\n"));
        super::failover::forget(self, name).unwrap();
    }

    /// Lets all packets to and from a node get lost.
    fn cut_off(&mut self, name: &str) {
        let process = self.process(name);
        (process.running, process.mute, process.obedient) = (false, true, false);
    }

    /// Lets a node report its protected slots.
    fn protect(&mut self, name: &str, slots: ProtectedSlots) {
        let report = &mut self.process(name).load.protection;
        (report.number, report.slots) = (report.number + 1, slots);
        self.run(HEARTBEAT_MS);
    }

    fn queue_owner(&self) -> &'static str {
        self.processes.keys().find(|name| self.owned(name).contains(queue_slot())).unwrap()
    }
}

#[test]
fn a_cache_keeps_its_slots_for_four_seconds_and_loses_them_before_commands_time_out() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    world.protect("c", ProtectedSlots::NONE);
    let owned = world.owned("c");
    world.cut_off("c");
    world.run(4200);
    assert_eq!(world.owned("c"), owned);
    world.run(750);
    assert_eq!(world.state("c"), None);
}

#[test]
fn only_the_protected_slot_waits_also_after_a_restart_of_the_namenode() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let owner = world.queue_owner();
    world.protect(owner, QUEUE);
    world.cut_off(owner);
    world.restart_name_node();
    world.reconnect_all();
    world.run(30_000);
    assert_eq!(world.owned(owner), SlotSet::from_iter([queue_slot()]));
    let totals = world.coordinator.loss_totals();
    assert_eq!((totals.dead_nodes, totals.lost_slots > 0), (0, true));
}

#[test]
fn a_firewall_that_refuses_connections_proves_nothing() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let owned = world.owned("c");
    world.process("c").running = false;
    let link = world.process("c").link.take().unwrap();
    world.step(Event::LinkReset { link });
    world.step(Event::LinkLost { link });
    world.run(30_000);
    assert_eq!(world.owned("c"), owned);
}

#[test]
fn a_proxy_that_closes_the_link_of_a_silent_node_proves_nothing() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let owned = world.owned("c");
    world.cut_off("c");
    world.disconnect("c");
    world.run(30_000);
    assert_eq!(world.owned("c"), owned);
}

#[test]
fn the_end_of_a_proxy_is_not_the_end_of_its_node() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.add_process("c");
    let proxied_address = "10.0.0.3:50000".parse().ok();
    world.connect_as("c", Registration { proxied_address, ..world.registration("c") });
    world.settle();
    let owned = world.owned("c");
    assert!(!owned.is_empty());
    world.kill("c");
    world.run(30_000);
    assert_eq!(world.owned("c"), owned);
}

#[test]
fn a_link_that_is_closed_for_a_reconnection_proves_nothing() {
    let mut world = TestCluster::of(&["a", "b", "c", "d"]);
    let owned = world.owned("c");
    world.process("c").load.is_reconnecting = true;
    world.run(HEARTBEAT_MS);
    ["c", "d"].into_iter().for_each(|name| world.kill(name));
    world.run(30_000);
    assert_eq!((world.owned("c"), world.state("d")), (owned, None));
}

#[test]
fn a_node_that_another_member_reaches_loses_nothing_and_its_report_arrives_that_way() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let owner = world.queue_owner();
    let witness = ["a", "b"].into_iter().find(|it| *it != owner).unwrap();
    world.protect(owner, ProtectedSlots::NONE);
    let owned = world.owned(owner);
    let report = ProtectionReport { number: 9, slots: QUEUE, version: u64::MAX };
    world.process(witness).load.renewals.renewed = vec![(world.node(owner), report)];
    // Its link is closed and its port is refused, as if the process had ended.
    world.kill(owner);
    world.run(9000);
    assert_eq!(world.owned(owner), owned);
    world.process(witness).load.renewals.renewed.clear();
    world.run(9000);
    assert_eq!(world.owned(owner), SlotSet::from_iter([queue_slot()]));
}

#[test]
fn a_drain_ends_while_a_silent_member_waits() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    world.cut_off("c");
    world.run(3000);
    world.drain("b", false).unwrap();
    world.run(9000);
    assert!(world.has_failed("c") && world.process("b").has_drained());
}

#[test]
fn a_report_that_another_member_has_kept_protects_no_less() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let owned = world.owned("c");
    world.cut_off("c");
    world.restart_name_node();
    let outdated = ProtectionReport { number: 3, slots: ProtectedSlots::NONE, version: u64::MAX };
    world.process("a").load.renewals.renewed = vec![(world.node("c"), outdated)];
    world.reconnect_all();
    world.run(HEARTBEAT_MS);
    world.process("a").load.renewals.renewed.clear();
    world.run(30_000);
    assert_eq!(world.owned("c"), owned);
}

#[test]
fn new_members_do_not_outvote_a_majority_that_is_cut_off() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    for name in ["b", "c"] {
        world.protect(name, ProtectedSlots::NONE);
    }
    let owned = world.owned("c");
    ["b", "c"].into_iter().for_each(|name| world.cut_off(name));
    world.run(3000);
    ["d", "e", "f"].into_iter().for_each(|name| world.start(name));
    world.run(30_000);
    assert_eq!(world.owned("c"), owned);
}
