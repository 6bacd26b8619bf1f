//! Tests of members whose wall clocks are wrong.

use super::*;

const HOUR_MS: i64 = 3_600_000;

impl TestCluster {
    fn start_with_clock(&mut self, name: &'static str, error_ms: i64) {
        self.add_process(name);
        self.process(name).clock_error_ms = error_ms;
        self.connect(name);
    }

    fn clock_warnings(&self) -> Vec<String> {
        members::clocks::clock_warnings(&self.coordinator.cluster).collect()
    }
}

#[test]
fn a_node_that_joins_with_a_wrong_clock_gets_its_slots_only_after_the_correction() {
    for (error_ms, words) in [(HOUR_MS, "3600 s ahead of"), (-3_000, "3 s behind")] {
        // With one other node, the NameNode's clock decides.
        let mut world = TestCluster::of(&["a"]);
        world.start_with_clock("b", error_ms);
        world.settle();
        let status = world.status();
        assert!(status.settled && status.members == 2, "{status:?}");
        let named = format!("the clock of b is {words}");
        assert!(status.warnings.iter().any(|it| it.starts_with(&named)), "{status:?}");
        assert!(world.owned("b").is_empty());

        world.process("b").clock_error_ms = 0;
        world.run(2_000);
        world.settle();
        assert_eq!(world.clock_warnings(), [""; 0]);
        world.assert_balanced(&["a", "b"]);
    }
}

#[test]
fn a_node_whose_clock_jumps_keeps_its_slots_and_gets_none_of_a_drained_node() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let before = world.owned("a");
    world.process("a").clock_error_ms = HOUR_MS;
    world.run(1_000);
    world.drain("b", false).unwrap();
    world.settle();
    assert_eq!(world.owned("a"), before);
    world.start("d");
    world.settle();
    assert_eq!(world.owned("a"), before);
}

#[test]
fn slots_do_not_leave_a_node_whose_clock_is_outvoted_by_wrong_ones() {
    let mut world = TestCluster::of(&["a"]);
    world.start_with_clock("b", HOUR_MS);
    world.start_with_clock("c", HOUR_MS);
    world.settle();
    assert_eq!(world.owned("a").len(), SLOT_COUNT);
}

#[test]
fn heartbeats_that_were_delayed_do_not_make_a_clock_wrong() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    world.process("a").clock_error_ms = -10_000;
    world.run(600);
    world.process("a").clock_error_ms = 0;
    world.run(2_000);
    assert!(!world.has_note("clock"));
    world.process("a").clock_error_ms = -10_000;
    world.run(2_000);
    assert_eq!(world.clock_warnings().len(), 1);
}

#[test]
fn the_slots_that_a_dead_node_has_lost_do_not_go_to_a_wrong_clock() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let before = world.owned("a");
    world.process("a").clock_error_ms = HOUR_MS;
    world.run(1_000);
    world.kill("b");
    world.run(3_000);
    world.settle();
    assert_eq!((world.state("b"), world.owned("a")), (None, before));
}

#[test]
fn the_nodes_with_right_clocks_share_the_other_slots_evenly() {
    let mut world = TestCluster::of(&["a", "b"]);
    world.process("a").clock_error_ms = HOUR_MS;
    world.run(1_000);
    world.start("c");
    world.settle();
    assert_eq!(["b", "c"].map(|name| world.owned(name).len()), [SLOT_COUNT / 4; 2]);
}
