//! Tests of placement by load, with nodes that report the load of the slots that they own.

use proptest::prelude::*;

use super::super::random_events::{apply, happening};
use super::super::settings::change;
use super::*;
use crate::message::{SlotLoad, Workload};

/// One percent of the memory limit of every node, in bytes.
const PERCENT: u64 = 1 << 20;

/// A cluster whose interval is one second, and whose hot slots begin on node "a".
struct LoadedCluster {
    world: TestCluster,
    hot: Vec<SlotLoad>,
    busy_percent: u8,
    /// The load of each node's other slots.
    background: u32,
}

impl LoadedCluster {
    fn new(nodes: usize, replicas: usize, loads: &[u32]) -> Self {
        let mut world = TestCluster::replicated(&["a", "b", "c", "d"][..nodes], replicas);
        change(&mut world, "a", &[("load-rebalance-interval", "1000")]);
        let slots = world.owned("a");
        let hot = slots.iter().skip(5).step_by(3).zip(loads);
        let hot = hot.map(|(slot, &load)| SlotLoad { slot, load, bytes: PERCENT }).collect();
        Self { world, hot, busy_percent: 90, background: 100 }
    }

    fn owners(&self) -> Vec<String> {
        let owner = |hot: &SlotLoad| self.world.stored.slots[hot.slot].owner.as_ref();
        self.hot
            .iter()
            .map(|hot| owner(hot).map(|it| it.id.to_string()).unwrap_or_default())
            .collect()
    }

    /// Lets time pass. Returns the number of swaps so far.
    fn run(&mut self, seconds: u64) -> usize {
        for _ in 0..seconds {
            let owners = self.owners();
            for (name, process) in &mut self.world.processes {
                let own = self.hot.iter().zip(&owners).filter(|(_, owner)| owner == name);
                let hot_slots: Vec<SlotLoad> = own.map(|(hot, _)| *hot).collect();
                let load = self.background + hot_slots.iter().map(|it| it.load).sum::<u32>();
                process.load.workload =
                    Workload { busy_percent: self.busy_percent, load, hot_slots };
                process.load.unevictable.limit_bytes = 100 * PERCENT;
            }
            self.world.run(1000);
        }
        self.world.notes.iter().filter(|note| note.contains("in exchange for")).count()
    }

    fn obstacles(&mut self) -> String {
        self.world.rebalance(&[], true).unwrap().by_load.obstacles.concat()
    }
}

#[test]
fn two_hot_slots_are_separated_after_five_intervals_and_stay_apart() {
    for replicas in 0..=2 {
        let mut cluster = LoadedCluster::new(3, replicas, &[1000, 1000]);
        assert_eq!(cluster.run(9), 0);
        assert_eq!(cluster.run(1), 1);
        assert!(cluster.world.has_note("has 43% of the load: move it from a (91%) to b (4%)"));
        assert_eq!(cluster.run(80), 1);
        cluster.world.assert_replicated(&["a", "b", "c"], replicas);
        assert!(cluster.world.copies_min > replicas);
        assert_eq!(cluster.owners(), ["b", "a"]);

        cluster.world.restart_name_node();
        cluster.world.reconnect_all();
        cluster.world.start("d");
        cluster.world.settle();
        cluster.world.rebalance(&[("a", 200)], false).unwrap();
        cluster.world.settle();
        assert_eq!(cluster.owners()[0], "b");
    }
}

#[test]
fn nothing_moves_under_an_even_or_a_light_load() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    cluster.background = 6000;
    assert_eq!((cluster.run(20), cluster.obstacles()), (0, String::new()));
    cluster.background = 0;
    cluster.busy_percent = 40;
    assert_eq!((cluster.run(20), cluster.obstacles()), (0, String::new()));
}

#[test]
fn short_bursts_move_nothing() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    for (busy_percent, seconds) in [(90, 4), (10, 1)].repeat(6) {
        cluster.busy_percent = busy_percent;
        assert_eq!(cluster.run(seconds), 0);
    }
}

#[test]
fn a_dominant_slot_stays_and_the_other_hot_slots_leave() {
    let mut cluster = LoadedCluster::new(3, 0, &[5000, 600, 500, 100]);
    assert_eq!(cluster.run(10), 2);
    assert_eq!(cluster.run(20), 2);
    assert_eq!(cluster.owners(), ["a", "b", "c", "a"]);
    assert!(cluster.obstacles().contains("would overload any other node too"));
}

#[test]
fn a_node_with_a_higher_weight_takes_more_load() {
    let mut cluster = LoadedCluster::new(2, 0, &[1000, 1000]);
    cluster.world.rebalance(&[("a", 300)], false).unwrap();
    assert_eq!(cluster.run(20), 0);
}

#[test]
fn a_hot_slot_goes_only_where_it_causes_neither_oom_nor_mass_eviction() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    cluster.hot.iter_mut().for_each(|hot| hot.bytes = 20 * PERCENT);
    cluster.world.process("b").load.memory_bytes = 60 * PERCENT;
    cluster.world.process("c").load.free_bytes = Some(0);
    assert_eq!(cluster.run(20), 0);
    assert!(cluster.obstacles().contains("has memory for slot"));
    cluster.hot[1].bytes = 16 * PERCENT;
    cluster.world.process("c").load.free_bytes = Some(6 * PERCENT);
    cluster.run(2);
    assert_eq!(cluster.owners(), ["a", "c"]);
}

#[test]
fn with_the_setting_off_only_a_rebalance_swaps_and_does_what_the_dry_run_said() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    change(&mut cluster.world, "a", &[("load-rebalance-interval", "0")]);
    cluster.run(20);
    let dry_run = cluster.world.rebalance(&[], true).unwrap();
    assert_eq!((dry_run.by_load.swaps.len(), moved(&dry_run), cluster.run(1)), (1, 2, 0));
    assert_eq!(cluster.world.rebalance(&[], false).unwrap(), dry_run);
    // The reports still show both slots on their former owner.
    for _ in 0..4 {
        assert_eq!(moved(&cluster.world.rebalance(&[], false).unwrap()), 0);
        cluster.world.run(1000);
    }
    assert_eq!(cluster.owners(), ["b", "a"]);
}

#[test]
fn an_aborted_move_is_cancelled_and_tried_again_after_the_cooldown() {
    for is_frozen in [false, true] {
        let mut cluster = LoadedCluster::new(2, 0, &[5000, 1000]);
        cluster.world.process("a").obedient = false;
        assert_eq!(cluster.run(10), 1);
        let source = cluster.world.process("a");
        source.obedient = true;
        let (attempt, _, slots) = source.migrations().pop().unwrap();
        let abort = match is_frozen {
            true => ToNameNode::Query { attempt, slots: source.at_epoch(&slots) },
            false => {
                ToNameNode::Abort { attempt, reason: "no".to_owned(), cause: AbortCause::Other }
            }
        };
        cluster.world.send("a", abort);
        assert_eq!(cluster.run(58), 1);
        assert!(cluster.world.has_note("is cancelled"));
        cluster.world.assert_balanced(&["a", "b"]);
        assert_eq!(cluster.owners(), ["a", "a"]);
        assert_eq!(cluster.run(3), 2);
    }
}

#[test]
fn the_cold_slot_is_neither_large_nor_warm_and_a_saturated_target_is_the_last_choice() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    cluster.run(7);
    let mut swap_after = |change: &dyn Fn(&mut Load)| {
        change(&mut cluster.world.process("b").load);
        cluster.world.heartbeats();
        cluster.world.rebalance(&[], true).unwrap().by_load.swaps.remove(0)
    };
    let slot = swap_after(&|_| {}).cold_slot;
    let with_load = |load| vec![SlotLoad { slot, load, bytes: 0 }];
    assert_ne!(swap_after(&|it| it.workload.hot_slots = with_load(300)).cold_slot, slot);
    assert_eq!(swap_after(&|it| it.workload.hot_slots = with_load(10)).cold_slot, slot);
    assert_ne!(swap_after(&|it| it.oversized_slots = vec![slot]).cold_slot, slot);
    assert_eq!(swap_after(&|it| it.workload.busy_percent = 100).to.as_str(), "c");
}

#[test]
fn three_equal_slots_on_two_nodes_stay_although_their_loads_vary() {
    let mut cluster = LoadedCluster::new(2, 0, &[1000; 3]);
    assert_eq!(cluster.run(10), 1);
    assert!(cluster.world.has_logged(state::Reason::HotSlot));
    for phase in 0..27 {
        for (hot, digit) in cluster.hot.iter_mut().zip([1, 3, 9]) {
            hot.load = [850, 1000, 1150][phase / digit % 3];
        }
        assert_eq!(cluster.run(6), 1);
    }
}

#[test]
fn nothing_moves_while_a_node_is_disconnected() {
    let mut cluster = LoadedCluster::new(3, 0, &[1000, 1000]);
    cluster.world.disconnect("c");
    assert_eq!(cluster.run(20), 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_steady_load_comes_to_rest(loads in proptest::collection::vec(100..5000_u32, 1..9), nodes in 2..=4_usize) {
        let mut cluster = LoadedCluster::new(nodes, 0, &loads);
        let swaps = cluster.run(200);
        prop_assert_eq!(cluster.run(80), swaps);
    }

    #[test]
    fn the_cluster_settles_after_faults_in_the_middle_of_swaps(
        faults in proptest::collection::vec(happening(), 1..6),
        replicas in 0..=1_usize,
    ) {
        let mut cluster = LoadedCluster::new(3, replicas, &[1000, 1000, 1000]);
        cluster.world.process("a").obedient = false;
        prop_assert_eq!(cluster.run(10), 2);
        cluster.busy_percent = 0;
        cluster.run(1);
        faults.iter().for_each(|fault| apply(&mut cluster.world, fault));
        super::super::random_events::assert_recovers(&mut cluster.world);
    }
}
