//! Tests of when large unsharded databases are copied, and when they stay.

use super::*;
use crate::message::DatabaseLoad;

/// A cluster with databases of these numbers and sizes in MiB.
struct DatabaseCluster {
    world: TestCluster,
    sizes: Vec<(u8, u64)>,
}

fn slot(db: u8) -> Slot {
    Slot::of_database(db).unwrap()
}

impl DatabaseCluster {
    /// Creates nodes that own databases of these sizes in MiB. `skipped` chooses among the databases of each node.
    fn new(nodes: &[&[u64]], replicas: usize, skipped: usize) -> Self {
        let names = &["a", "b", "c", "d"][..nodes.len()];
        let world = TestCluster::replicated(names, replicas);
        let mut sizes = Vec::new();
        for (name, node) in names.iter().zip(nodes) {
            let owned = world.owned(name);
            let databases = (1..16).filter(|&db| owned.contains(slot(db)));
            sizes.extend(databases.cycle().skip(skipped).zip(node.iter().copied()));
        }
        let mut cluster = Self { world, sizes };
        cluster.settle();
        cluster
    }

    /// Lets the cluster settle and report the sizes. Returns the sizes of the databases that were copied since the last call.
    fn settle(&mut self) -> Vec<u64> {
        self.world.settle();
        let mut copied = Vec::new();
        for process in self.world.processes.values_mut() {
            for message in std::mem::take(&mut process.inbox) {
                if let ToNode::Migrate(order) = message
                    && order.kind != MigrationKind::Switchover
                {
                    let moved = self.sizes.iter().filter(|(db, _)| order.slots.contains(slot(*db)));
                    copied.extend(moved.map(|(_, size)| size));
                }
            }
            let held = process.held();
            let owned = self.sizes.iter().filter(|(db, _)| held.contains(slot(*db)));
            // Nearly all values are spilled.
            let report = |&(db, size): &(u8, u64)| {
                let size = SlotSize { slot: slot(db), bytes: size << 20, evictable_bytes: 0 };
                (DatabaseLoad { db, keys: 1, bytes: 1 }, size)
            };
            (process.load.databases, process.load.unevictable.large_slots) =
                owned.map(report).unzip();
        }
        self.world.heartbeats();
        copied
    }

    fn join(&mut self, name: &'static str) -> Vec<u64> {
        self.world.start(name);
        self.settle()
    }

    /// Returns the number of the databases of which a node is the owner or a replica.
    fn copies_on(&self, name: &str) -> usize {
        let holders =
            self.sizes.iter().flat_map(|it| self.world.stored.slots[slot(it.0)].holders());
        holders.filter(|node| node.id.as_str() == name).count()
    }

    #[track_caller]
    fn assert_new_plans_move_nothing(&mut self) {
        let before = self.world.stored.slots.clone();
        self.world.rebalance(&[], false).unwrap();
        self.world.restart_name_node();
        self.world.reconnect_all();
        self.settle();
        assert!(self.world.stored.slots == before);
    }
}

const NOTHING: [u64; 0] = [];

#[test]
fn a_join_takes_another_slot_instead_of_a_large_database_and_a_small_one_as_usual() {
    // The weights give database 2 to the second node.
    for (size, copied) in [(32, &[][..]), (31, &[31])] {
        let mut cluster = DatabaseCluster::new(&[&[size]], 0, 1);
        assert_eq!(cluster.join("b"), copied);
        cluster.world.assert_balanced(&["a", "b"]);
        assert_eq!(cluster.world.moved.iter().sum::<usize>(), SLOT_COUNT / 2);
        cluster.assert_new_plans_move_nothing();
    }
}

#[test]
fn a_database_that_has_shrunk_moves_as_usual() {
    let mut cluster = DatabaseCluster::new(&[&[500]], 0, 1);
    cluster.sizes[0].1 = 1;
    cluster.settle();
    assert_eq!(cluster.join("b"), [1]);
}

#[test]
fn a_new_node_relieves_a_node_with_several_large_databases() {
    let cases: [(&[&[u64]], &[u64]); 6] = [
        (&[&[500; 4]], &[500; 2]),
        (&[&[500; 3]], &[500]),
        (&[&[900, 600]], &[600]),
        (&[&[900, 300, 300]], &[900]),
        (&[&[500, 500], &[400, 400]], &[500]),
        (&[&[900], &[100]], &[]),
    ];
    for (nodes, copied) in cases {
        let mut cluster = DatabaseCluster::new(nodes, 0, 0);
        assert_eq!(cluster.join("new"), copied, "{nodes:?}");
        assert_eq!(cluster.world.has_logged(state::Reason::LargeDatabase), !copied.is_empty());
        cluster.world.assert_balanced(&["new", "a", "b"][..=nodes.len()]);
        assert_eq!(cluster.world.moved.iter().sum::<usize>(), cluster.world.owned("new").len());
        cluster.assert_new_plans_move_nothing();
    }
}

#[test]
fn new_nodes_take_replicas_too_and_new_plans_meanwhile_copy_nothing_twice() {
    let mut cluster = DatabaseCluster::new(&[&[500; 3], &[500; 3]], 1, 0);
    cluster.world.hold_after(0);
    cluster.world.start("c");
    for _ in 0..8 {
        cluster.world.rebalance(&[], false).unwrap();
        let commit = cluster.world.withheld.pop_front().unwrap();
        cluster.world.step(commit);
    }
    cluster.world.let_go();
    assert_eq!(cluster.settle(), [500; 4]);
    assert_eq!(["a", "b", "c"].map(|name| cluster.copies_on(name)), [4; 3]);
    cluster.assert_new_plans_move_nothing();
}

#[test]
fn a_node_without_memory_for_a_database_gets_neither_owner_nor_replica() {
    let mut cluster = DatabaseCluster::new(&[&[500; 2], &[500; 2]], 1, 0);
    cluster.world.add_process("c");
    cluster.world.process("c").load.unevictable.limit_bytes = 400 << 20;
    cluster.world.failing_targets.insert(cluster.world.node("c"), AbortCause::TargetFull);
    cluster.world.connect("c");
    cluster.world.run(3000);
    cluster.world.failing_targets.clear();
    cluster.settle();
    assert_eq!(cluster.copies_on("c"), 0);
    cluster.world.assert_balanced(&["a", "b", "c"]);
}

#[test]
fn no_copy_moves_when_other_nodes_join_drain_or_fail() {
    for (replicas, skipped) in [(1, 0), (1, 1), (2, 2)] {
        let nodes: &[&[u64]] = &[&[500], &[], &[]];
        let mut cluster = DatabaseCluster::new(&nodes[..=replicas], replicas, skipped);
        ["x", "y", "z"].into_iter().for_each(|name| cluster.world.start(name));
        assert_eq!(cluster.settle(), NOTHING);
        cluster.world.drain("x", false).unwrap();
        assert_eq!(cluster.settle(), NOTHING);
        cluster.world.kill("y");
        cluster.world.run(2000);
        cluster.world.rebalance(&[], false).unwrap();
        assert_eq!(cluster.settle(), NOTHING);
    }
}

#[test]
fn a_drain_or_a_failover_copies_only_what_the_node_had() {
    for is_drain in [true, false] {
        let mut cluster = DatabaseCluster::new(&[&[500; 3], &[500; 3], &[], &[]], 1, 0);
        let lost = cluster.copies_on("a");
        match is_drain {
            true => cluster.world.drain("a", false).unwrap(),
            false => cluster.world.kill("a"),
        }
        cluster.world.run(2000);
        cluster
            .world
            .step(Event::Forget { request: RequestId(99), id: cluster.world.node("a").id });
        assert_eq!(cluster.settle().len(), lost);
        cluster.world.assert_balanced(&["b", "c", "d"]);
    }
}

#[test]
fn a_namenode_that_restarts_knows_the_sizes_before_the_first_heartbeat() {
    for (sizes, copied) in [(&[500][..], &[][..]), (&[500, 400], &[400])] {
        let mut cluster = DatabaseCluster::new(&[sizes], 0, 1);
        cluster.world.restart_name_node();
        cluster.world.start("b");
        cluster.world.reconnect_all();
        assert_eq!(cluster.settle(), copied);
        cluster.world.assert_balanced(&["a", "b"]);
    }
}

#[test]
fn uneven_sizes_move_nothing_until_a_weight_changes() {
    let mut cluster = DatabaseCluster::new(&[&[500; 4], &[]], 0, 0);
    cluster.assert_new_plans_move_nothing();
    cluster.world.rebalance(&[("b", 300)], false).unwrap();
    assert_eq!(cluster.settle(), [500; 3]);
    assert_eq!(cluster.world.owned("a").len(), SLOT_COUNT / 4);
}

#[test]
fn large_databases_that_cannot_move_do_not_hold_up_the_other_slots() {
    let DatabaseCluster { mut world, .. } = DatabaseCluster::new(&[&[500; 8]], 0, 0);
    world.process("a").obedient = false;
    world.start("b");
    for _ in 0..10 {
        while let Some((&attempt, batch)) = world.migrations().under_way.first_key_value() {
            let answer = match batch.reason == state::Reason::LargeDatabase {
                true => ToNameNode::Abort {
                    attempt,
                    reason: "timeout".to_owned(),
                    cause: AbortCause::Other,
                },
                false => ToNameNode::Commit {
                    attempt,
                    target: world.node("b"),
                    slots: world.processes["a"].at_epoch(&batch.slots),
                },
            };
            world.send("a", answer);
        }
        world.run(MIGRATION_BACKOFF_FIRST_MS);
    }
    assert_eq!(world.owned("b").len(), SLOT_COUNT / 2 - 4);
}
