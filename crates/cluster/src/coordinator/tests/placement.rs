//! Tests of placement by memory, with nodes that report their sizes and refuse what does not fit.

mod large_databases;

use super::*;
use crate::message::{ImportRoom, SlotSize, SpillStats, UnevictableMemory};

/// One percent of the memory limit of every node, in bytes.
const PERCENT: u64 = 1 << 20;

/// A cluster whose slots have sizes. Node "a" is the one that drains.
struct SizedCluster {
    world: TestCluster,
    large: Vec<SlotSize>,
    /// Bytes in every slot, besides those of `large`.
    slot_bytes: u64,
    is_stopping: bool,
    /// The node whose spill file is unwritable. The others are then full of cache keys.
    unwritable: Option<&'static str>,
    /// The node that refuses every batch, although its heartbeats show room.
    full: Option<&'static str>,
    refusals: usize,
}

impl SizedCluster {
    /// Creates nodes with large slots of these sizes in percent. They are neighbours, which the weights keep together.
    fn new(nodes: &[&[u64]]) -> Self {
        let names = &["a", "b", "c", "d"][..nodes.len()];
        let mut world = TestCluster::of(names);
        let mut large = Vec::new();
        for (name, sizes) in names.iter().zip(nodes) {
            world.process(name).obedient = false;
            let size =
                |(slot, percent)| SlotSize { slot, bytes: percent * PERCENT, evictable_bytes: 0 };
            large.extend(world.owned(name).iter().zip(sizes.iter().copied()).map(size));
        }
        Self {
            world,
            large,
            slot_bytes: 0,
            is_stopping: false,
            unwritable: None,
            full: None,
            refusals: 0,
        }
    }

    /// Makes this percentage of every large slot evictable.
    fn evictable(mut self, percent: u64) -> Self {
        for size in &mut self.large {
            size.evictable_bytes = size.bytes * percent / 100;
            size.bytes -= size.evictable_bytes;
        }
        self
    }

    fn large_of(&self, id: &NodeId) -> Vec<SlotSize> {
        let owner = |size: &SlotSize| self.world.stored.slots[size.slot].owner.as_ref();
        self.large.iter().filter(|size| owner(size).unwrap().id == *id).copied().collect()
    }

    fn report(&mut self) {
        for name in self.world.processes.keys().copied().collect::<Vec<_>>() {
            let large_slots = self.large_of(&self.world.node(name).id);
            let used = large_slots.iter().map(SlotSize::total_bytes).sum();
            let evicts = self.large.iter().any(|size| size.evictable_bytes > 0);
            let free_bytes = evicts.then_some((100 * PERCENT).saturating_sub(used));
            let unevictable = UnevictableMemory {
                limit_bytes: 100 * PERCENT,
                slot_bytes: self.slot_bytes,
                large_slots,
            };
            let mut load =
                Load { unevictable, free_bytes, is_stopping: self.is_stopping, ..Load::default() };
            if let Some(unwritable) = self.unwritable {
                load.spill = spill_stats(name == unwritable);
                load.free_bytes = Some(if name == unwritable { PERCENT } else { 0 });
            }
            let version = self.world.process(name).view.version();
            self.world.send(name, ToNameNode::Heartbeat { sequence: 1, version, load });
        }
    }

    /// Lets 20 s pass, in which sources commit the batches that fit.
    fn run(&mut self) {
        for _ in 0..200 {
            self.world.now_ms += 100;
            self.report();
            self.world.step(Event::Tick);
            for name in self.world.processes.keys().copied().collect::<Vec<_>>() {
                for message in std::mem::take(&mut self.world.process(name).inbox) {
                    self.answer(name, message);
                }
            }
        }
    }

    fn answer(&mut self, name: &str, message: ToNode) {
        let ToNode::Migrate(MigrationOrder {
            attempt, target, slots, room, evictable_bytes, ..
        }) = message
        else {
            return;
        };
        let mut large = self.large_of(&target.id);
        let arriving = self.large.iter().filter(|size| slots.contains(size.slot));
        let is_empty = self.slot_bytes == 0 && arriving.clone().count() == 0;
        large.extend(arriving.map(|size| SlotSize { bytes: size.total_bytes(), ..*size }));
        let count = (self.world.coordinator.cluster.slots.owned(&target.id) + slots.len()) as u64;
        let bytes = large.iter().map(|size| size.bytes).sum::<u64>() + count * self.slot_bytes;
        let limit = if room == ImportRoom::Urgent { 112 * PERCENT } else { 100 * PERCENT };
        let is_full = self.full.is_some_and(|name| self.world.node(name) == target);
        let answer = if self.unwritable.is_some_and(|name| self.world.node(name) == target) {
            ToNameNode::Abort { attempt, reason: "unwritable".to_owned(), cause: AbortCause::Other }
        } else if !is_full && (is_empty || bytes <= limit + evictable_bytes) {
            ToNameNode::Commit { attempt, target, slots: self.world.process(name).at_epoch(&slots) }
        } else {
            self.refusals += 1;
            ToNameNode::Abort { attempt, reason: "full".to_owned(), cause: AbortCause::TargetFull }
        };
        self.world.send(name, answer);
    }

    /// Drains "a" and returns its state afterwards; `None`: it has left.
    fn drain(&mut self) -> Option<MemberState> {
        self.report();
        self.world.drain("a", false).unwrap();
        self.run();
        self.world.state("a")
    }
}

fn spill_stats(is_unwritable: bool) -> Option<Box<SpillStats>> {
    Some(Box::new(SpillStats { is_unwritable, ..SpillStats::default() }))
}

#[test]
fn a_drain_finds_the_placement_that_has_room() {
    let cases: [(&str, &[&[u64]]); 6] = [
        ("a full node gets nothing that it has to keep", &[&[], &[99]]),
        ("the first node is full", &[&[60], &[80], &[]]),
        ("the second node is full", &[&[60], &[], &[80]]),
        ("databases are spread", &[&[44, 44], &[44], &[44]]),
        ("the largest must not take the most room", &[&[35, 27, 27], &[35], &[54]]),
        ("another database has to make room", &[&[85], &[40], &[40]]),
    ];
    for (case, nodes) in cases {
        let mut cluster = SizedCluster::new(nodes);
        assert_eq!((cluster.drain(), cluster.refusals), (None, 0), "{case}");
    }
}

#[test]
fn a_drain_that_would_leave_a_node_without_room_for_writes_is_refused_unless_the_node_is_stopping()
{
    let nodes: &[&[u64]] = &[&[48], &[48]];
    let mut cluster = SizedCluster::new(nodes);
    assert_eq!(cluster.drain(), Some(MemberState::Active));
    assert!(cluster.world.moved.iter().all(|&moves| moves == 0));
    for nodes in [nodes, &[&[101], &[]]] {
        assert_eq!(SizedCluster { is_stopping: true, ..SizedCluster::new(nodes) }.drain(), None);
    }
}

#[test]
fn an_evictable_database_goes_where_the_least_is_evicted() {
    for (b, c, emptier) in [(95, 0, "c"), (0, 95, "b"), (95, 30, "c"), (30, 95, "b")] {
        let mut cluster = SizedCluster::new(&[&[95], &[b], &[c]]).evictable(100);
        assert_eq!((cluster.drain(), cluster.refusals), (None, 0));
        assert!(cluster.world.owned(emptier).contains(cluster.large[0].slot), "{b} and {c}");
    }
}

#[test]
fn a_full_node_accepts_a_database_if_the_persistent_keys_fit() {
    let nodes: &[&[u64]] = &[&[95], &[95]];
    let mut cluster = SizedCluster::new(nodes).evictable(60);
    assert_eq!((cluster.drain(), cluster.refusals), (None, 0));
    assert_eq!(SizedCluster::new(nodes).evictable(20).drain(), Some(MemberState::Active));
}

#[test]
fn small_slots_make_room_for_a_database() {
    let mut cluster = SizedCluster::new(&[&[72], &[], &[]]);
    cluster.slot_bytes = 84 * PERCENT / SLOT_COUNT as u64;
    assert_eq!((cluster.drain(), cluster.refusals), (None, 0));
    assert!(cluster.world.has_logged(state::Reason::Memory));
}

#[test]
fn all_batches_that_a_node_keeps_refusing_go_to_another_node() {
    let mut cluster = SizedCluster { full: Some("b"), ..SizedCluster::new(&[&[], &[], &[]]) };
    cluster.slot_bytes = 30 * PERCENT / SLOT_COUNT as u64;
    assert_eq!(cluster.drain(), None, "{:#?}", cluster.world.notes);
    // The second round of refusals changes the plan, so there is no third one.
    assert!(cluster.refusals <= 2 * BATCHES_IN_FLIGHT_PER_SOURCE, "{}", cluster.refusals);
}

#[test]
fn a_drain_without_room_is_called_off_unless_the_node_is_stopping() {
    let nodes: &[&[u64]] = &[&[70, 10], &[70]];
    let mut cluster = SizedCluster::new(nodes);
    assert_eq!(cluster.drain(), Some(MemberState::Active));
    assert!(cluster.world.has_note("about 74 MB are missing"), "{:#?}", cluster.world.notes);
    assert!(cluster.world.moved.iter().all(|&moves| moves == 0));

    let mut cluster = SizedCluster { is_stopping: true, ..SizedCluster::new(nodes) };
    assert_eq!(cluster.drain(), Some(MemberState::Draining));
    assert_eq!(cluster.world.owned("a").len(), 1, "everything else is saved");
    cluster.world.start("c");
    cluster.run();
    assert_eq!(cluster.world.state("a"), None, "room has appeared in time");
}

#[test]
fn a_join_ends_without_a_database_that_does_not_fit() {
    let mut cluster = SizedCluster::new(&[&[101]]);
    cluster.report();
    cluster.world.start("b");
    cluster.run();
    assert_eq!(cluster.world.state("b"), Some(MemberState::Active));
    assert_eq!(cluster.large_of(&cluster.world.node("a").id).len(), 1);
}

#[test]
fn a_drain_avoids_an_unwritable_spill_file_also_with_the_batches_in_flight() {
    let mut world = SizedCluster::new(&[&[], &[], &[]]).world;
    let leaving = world.owned("a");
    let failing = world.node("b").id;
    world.drain("a", false).unwrap();
    assert!(world.migrations().touches(&failing));
    for is_unwritable in [true, false] {
        let spill = spill_stats(is_unwritable);
        let load = Load { spill, ..Load::default() };
        let version = world.process("b").view.version();
        world.send("b", ToNameNode::Heartbeat { sequence: 1, version, load });
        let is_target = |slot| world.coordinator.ring().owner(slot) == Some(&failing);
        assert_eq!(leaving.iter().any(is_target), !is_unwritable);
    }
}

#[test]
fn no_database_is_packed_onto_an_unwritable_spill_file_while_another_node_has_room() {
    // In the second case another database has to make room.
    let cases: [&[&[u64]]; 2] = [&[&[40], &[], &[]], &[&[85], &[20], &[40], &[40]]];
    let drain = |nodes| SizedCluster { unwritable: Some("b"), ..SizedCluster::new(nodes) }.drain();
    assert_eq!(cases.map(drain), [None; 2]);
}

#[test]
fn a_move_is_urgent_only_if_the_replica_is_stopping_too() {
    for is_replica_stopping in [false, true] {
        let mut world = TestCluster::replicated(&["a", "b", "c", "d"], 1);
        for (name, is_stopping) in
            [("a", true), ("b", false), ("c", is_replica_stopping), ("d", false)]
        {
            let load = Load { is_stopping, spill: spill_stats(true), ..Load::default() };
            let version = world.process(name).view.version();
            world.send(name, ToNameNode::Heartbeat { sequence: 1, version, load });
        }
        // No batch is committed until both nodes drain.
        world.hold_after(0);
        world.drain("c", false).unwrap();
        world.drain("a", false).unwrap();
        world.let_go();
        let is_urgent = |message: &ToNode| {
            matches!(message, ToNode::Migrate(MigrationOrder { room: ImportRoom::Urgent, .. }))
        };
        assert_eq!(world.process("a").inbox.iter().any(is_urgent), is_replica_stopping);
    }
}

impl TestCluster {
    fn start_with_maxmemory(&mut self, name: &'static str, mib: u64) {
        self.add_process(name);
        self.process(name).load.maxmemory = mib << 20;
        self.connect(name);
    }

    fn weights(&self) -> Vec<u32> {
        self.stored.members.values().map(|it| it.info.weight).collect()
    }
}

#[test]
fn weights_follow_maxmemory_and_nearly_equal_nodes_stay_equal() {
    let cases: [(&[u64], &[u32]); 6] = [
        (&[100, 119, 142, 170, 204], &[100, 100, 100, 170, 170]),
        (&[32, 32, 32, 128], &[100, 100, 100, 400]),
        (&[1000, 1024, 1150], &[100, 100, 100]),
        (&[500, 1000, 1100, 3000, 3100], &[50, 100, 100, 300, 300]),
        (&[0, 64], &[100, 100]),
        (&[1, 1000, 1 << 30], &[1, 100, WEIGHT_MAX]),
    ];
    for (limits, weights) in cases {
        let mut world = TestCluster::new();
        ["a", "b", "c", "d", "e"]
            .into_iter()
            .zip(limits)
            .for_each(|(name, &mib)| world.start_with_maxmemory(name, mib));
        world.settle();
        assert_eq!(world.weights(), weights);
        let quota = SLOT_COUNT * weights[0] as usize / weights.iter().sum::<u32>() as usize;
        assert!(world.owned("a").len().abs_diff(quota) <= 1);
    }
}

#[test]
fn a_new_maxmemory_changes_a_weight_unless_all_nodes_get_it_or_the_weight_was_set() {
    let mut world = TestCluster::new();
    ["a", "b", "c"].into_iter().for_each(|name| world.start_with_maxmemory(name, 100));
    world.settle();
    for name in ["a", "b", "c"] {
        world.process(name).load.maxmemory = 200 << 20;
        world.run(400);
    }
    world.run(3000);
    assert!(world.moved.iter().all(|&moves| moves == 0));

    world.rebalance(&[("b", 100)], false).unwrap();
    world.process("b").load.maxmemory = 100 << 20;
    world.process("c").load.maxmemory = 400 << 20;
    world.run(3000);
    assert_eq!(world.weights(), [100, 100, 200]);
    world.restart_name_node();
    world.reconnect_all();
    world.settle();
    assert_eq!((world.weights(), world.owned("c").len()), (vec![100, 100, 200], SLOT_COUNT / 2));
}
