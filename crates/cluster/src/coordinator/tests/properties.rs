//! Properties of the planner, on clusters with random weights, zones, memory limits and databases.
//!
//! `scripts/checks/model` runs many more cases than `cargo test`, because its build has few slots. `PROPTEST_RNG_SEED` chooses other cases.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::random_events::{NAMES, RandomEvent, apply, happening};
use super::*;
use crate::message::ImportRoom;
use crate::message::{DatabaseLoad, SlotSize, UnevictableMemory};

const CASES: u32 = if cfg!(annulet_few_slots) { 300 } else { 4 };
const MIB: u64 = 1 << 20;

#[derive(Debug, Clone)]
struct NodeFacts {
    weight: u32,
    zone: u8,
    limit_mib: u64,
}

#[derive(Debug, Clone)]
struct ClusterFacts {
    /// The facts of all nodes of [`NAMES`].
    nodes: Vec<NodeFacts>,
    /// How many of the nodes form the cluster.
    founders: usize,
    replicas: usize,
    /// The unevictable keys that are spread over all slots.
    spread_mib: u64,
    /// The unevictable keys of each unsharded database.
    database_mib: BTreeMap<u8, u64>,
}

fn cluster_facts() -> impl Strategy<Value = ClusterFacts> {
    let weight = prop_oneof![3 => Just(100), 1 => 50..300_u32];
    let limit_mib = prop_oneof![3 => Just(1000), 1 => 200..2000_u64];
    let node = (weight, 0..3_u8, limit_mib).prop_map(|(weight, zone, limit_mib)| NodeFacts {
        weight,
        zone,
        limit_mib,
    });
    let nodes = prop::collection::vec(node, NAMES.len());
    let spread_mib = prop_oneof![Just(0), 1..1500_u64];
    let databases = prop::collection::btree_map(1..16_u8, 10..400_u64, 0..5);
    (nodes, 2..NAMES.len(), 0..=2_usize, spread_mib, databases).prop_map(
        |(nodes, founders, replicas, spread_mib, database_mib)| ClusterFacts {
            nodes,
            founders,
            replicas,
            spread_mib,
            database_mib,
        },
    )
}

/// Returns the changes that an operator makes on purpose.
fn planned_change() -> impl Strategy<Value = RandomEvent> {
    let node = 0..NAMES.len();
    prop_oneof![
        3 => node.clone().prop_map(RandomEvent::Start),
        3 => (node.clone(), any::<bool>()).prop_map(|(node, stay)| RandomEvent::Drain(node, stay)),
        2 => (node, 50..300_u32).prop_map(|(node, weight)| RandomEvent::SetWeight(node, weight)),
        1 => (0..=2_usize).prop_map(|count| RandomEvent::SetReplicas(0, count)),
    ]
}

struct RandomCluster {
    world: TestCluster,
    facts: ClusterFacts,
}

impl RandomCluster {
    /// Creates a settled cluster whose plan knows the sizes.
    fn new(facts: ClusterFacts) -> Self {
        let replication = ClusterPolicy { replicas: facts.replicas, ..ClusterPolicy::default() };
        let mut world = TestCluster::with(Options { replication, ..Options::default() });
        for (name, node) in NAMES.into_iter().zip(&facts.nodes) {
            let domain = FailureDomain { zone: node.zone.to_string(), host: name.to_owned() };
            world.node_settings.insert(name, (node.weight, domain));
        }
        NAMES[..facts.founders].iter().for_each(|name| world.start(name));
        world.settle();
        let mut cluster = Self { world, facts };
        cluster.report_sizes();
        cluster.world.rebalance(&[], false).unwrap();
        cluster.report_sizes();
        cluster
    }

    /// Creates a settled cluster with one replica, whose nodes have 1,000 MiB each.
    fn of_equal_nodes(count: usize, spread_mib: u64) -> Self {
        let nodes = vec![NodeFacts { weight: 100, zone: 0, limit_mib: 1000 }; count];
        Self::new(ClusterFacts {
            nodes,
            founders: count,
            replicas: 1,
            spread_mib,
            database_mib: BTreeMap::new(),
        })
    }

    /// Makes each node report its limit, and the sizes of the slots that it owns now.
    fn report_sizes(&mut self) {
        for (name, node) in NAMES.into_iter().zip(&self.facts.nodes) {
            let Some(process) = self.world.processes.get_mut(name) else { continue };
            let report = |(&db, mib): (&u8, &u64)| {
                let slot = Slot::of_database(db)
                    .filter(|&it| process.view.owner(it) == Some(&process.node))?;
                let bytes = mib * MIB;
                Some((
                    DatabaseLoad { db, keys: 1, bytes },
                    SlotSize { slot, bytes, evictable_bytes: 0 },
                ))
            };
            let (databases, large_slots) =
                self.facts.database_mib.iter().filter_map(report).unzip();
            let slot_bytes = self.facts.spread_mib * MIB / SLOT_COUNT as u64;
            process.load.databases = databases;
            process.load.unevictable =
                UnevictableMemory { limit_bytes: node.limit_mib * MIB, slot_bytes, large_slots };
        }
        self.world.heartbeats();
    }

    /// Makes a new plan, as an unrelated event could at any time.
    fn replan(&mut self) {
        self.world.leader().invalidate_plan();
        self.world.step(Event::Tick);
    }

    /// Returns whether the plan has found room for all copies. Only such a plan is stable: any other plan gives way to the next
    /// packing, which may find room by undoing moves.
    fn is_plan_complete(&mut self) -> bool {
        self.world.leader().plan.placement.unplaced.is_empty()
    }

    /// Commits the oldest batch that is held back. Returns false if there is none.
    fn commit_one(&mut self) -> bool {
        self.world.withheld.pop_front().map(|commit| self.world.step(commit)).is_some()
    }

    fn slot_bytes(&self, slot: Slot) -> u64 {
        let database = slot.database().and_then(|db| self.facts.database_mib.get(&db));
        database.map_or(self.facts.spread_mib * MIB / SLOT_COUNT as u64, |mib| mib * MIB)
    }

    fn limit_bytes(&self, id: &NodeId) -> u64 {
        self.facts.nodes[NAMES.iter().position(|name| *name == id.as_str()).unwrap()].limit_mib
            * MIB
    }

    fn used_bytes(&self, id: &NodeId) -> u64 {
        self.world.coordinator.cluster.held_slots(id).iter().map(|slot| self.slot_bytes(slot)).sum()
    }

    /// Ends the batches that are held back. A target refuses a batch for which it has no memory, as a DataNode does.
    fn end_batches(&mut self) {
        while let Some(Event::Message { link, message }) = self.world.withheld.pop_front() {
            let ToNameNode::Commit { attempt, .. } = message else { continue };
            let order =
                self.world.processes.values().flat_map(|it| &it.inbox).find_map(|it| match it {
                    ToNode::Migrate(order) if order.attempt == attempt => Some(order),
                    _ => None,
                });
            let MigrationOrder { kind, target, slots, room, .. } = order.unwrap();
            let limit = self.limit_bytes(&target.id);
            let limit = if *room == ImportRoom::Urgent { 2 * limit } else { limit };
            let needed = self.used_bytes(&target.id)
                + slots.iter().map(|it| self.slot_bytes(it)).sum::<u64>();
            let fits = match kind {
                MigrationKind::Switchover => true,
                MigrationKind::FullSync if *room != ImportRoom::Whole => {
                    needed <= limit - limit / 16
                }
                MigrationKind::Move | MigrationKind::FullSync => needed <= limit,
            };
            let refusal = ToNameNode::Abort {
                attempt,
                reason: "full".to_owned(),
                cause: AbortCause::TargetFull,
            };
            self.world.step(Event::Message { link, message: if fits { message } else { refusal } });
        }
    }

    /// Returns whether all copies fit on these nodes with a tenth to spare, if each copy goes to the node with the most room.
    fn fits_on(&self, names: &[&str]) -> bool {
        let room = |name: &&str| self.limit_bytes(&NodeId::new(name).unwrap()) / 10 * 9;
        let mut rooms: Vec<u64> = names.iter().map(room).collect();
        let mut sizes: Vec<u64> = Slot::all().map(|slot| self.slot_bytes(slot)).collect();
        sizes.sort_unstable();
        sizes.into_iter().rev().all(|bytes| {
            rooms.sort_unstable();
            let mut emptiest = rooms.iter_mut().rev().take(self.facts.replicas + 1);
            emptiest.all(|room| room.checked_sub(bytes).map(|left| *room = left).is_some())
        })
    }

    fn holders(&self) -> Vec<Vec<NodeRef>> {
        self.world.stored.slots.iter().map(|it| it.holders().cloned().collect()).collect()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_settled_cluster_plans_nothing(facts in cluster_facts(), history in prop::collection::vec(happening(), 1..12)) {
        let mut cluster = RandomCluster::new(facts);
        for event in &history {
            apply(&mut cluster.world, event);
            cluster.report_sizes();
            cluster.world.run(HEARTBEAT_MS);
            // A heartbeat can bring a new fact, such as a corrected clock, so it has to arrive before the cluster is judged.
            cluster.report_sizes();
            // An absence ends with the tick after its last migration.
            cluster.world.step(Event::Tick);
            if cluster.world.coordinator.looks_settled() && cluster.is_plan_complete() {
                let version = cluster.world.stored.version;
                cluster.replan();
                let notes = &cluster.world.notes;
                let is_quiet = cluster.world.stored.version == version && cluster.world.migrations().is_idle();
                prop_assert!(is_quiet, "after {event:?}: {notes:#?}");
            }
        }
    }

    #[test]
    fn a_finished_move_is_not_undone(facts in cluster_facts(), change in planned_change()) {
        let mut cluster = RandomCluster::new(facts);
        cluster.world.hold_after(0);
        let mut owners: Vec<_> = cluster.holders().into_iter().map(|it| it[..1].to_vec()).collect();
        apply(&mut cluster.world, &change);
        while cluster.is_plan_complete() && cluster.commit_one() {
            cluster.report_sizes();
            cluster.replan();
            for (slot, (former, holders)) in owners.iter_mut().zip(cluster.holders()).enumerate() {
                if former.last() != holders.first() {
                    let notes = &cluster.world.notes;
                    prop_assert!(!former.contains(&holders[0]), "slot {slot} returns: {notes:#?}");
                    former.push(holders[0].clone());
                }
            }
        }
    }

    #[test]
    fn slots_stop_moving_even_if_some_copies_do_not_fit(facts in cluster_facts(), change in planned_change()) {
        let mut cluster = RandomCluster::new(facts);
        cluster.world.hold_after(0);
        apply(&mut cluster.world, &change);
        let mut after_seconds = |seconds: u64| {
            for _ in 0..seconds {
                cluster.end_batches();
                cluster.report_sizes();
                cluster.replan();
                cluster.world.run(1000);
            }
            (cluster.world.moved.iter().sum::<usize>(), cluster.holders())
        };
        let before = after_seconds(60);
        prop_assert!(after_seconds(30) == before, "{:#?}", cluster.world.notes);
    }

    #[test]
    fn a_drain_succeeds_if_all_copies_fit_with_a_tenth_to_spare(mut facts in cluster_facts(), fill_percent in 70..=100_u64) {
        // The other nodes get as full as the property allows, or nearly so.
        let names = &NAMES[..facts.founders];
        let mut cluster = RandomCluster::new(ClusterFacts { spread_mib: 0, ..facts.clone() });
        while cluster.fits_on(&names[1..]) {
            facts.spread_mib = cluster.facts.spread_mib * fill_percent / 100;
            cluster.facts.spread_mib += 50;
        }
        let mut cluster = RandomCluster::new(facts);
        let is_within_limit = |name: &&str| {
            let id = NodeId::new(name).unwrap();
            cluster.used_bytes(&id) <= cluster.limit_bytes(&id)
        };
        if !cluster.fits_on(&names[1..]) || !names.iter().all(is_within_limit) {
            return Ok(());
        }
        cluster.world.hold_after(0);
        cluster.world.drain("a", false).unwrap();
        for _ in 0..100 {
            cluster.end_batches();
            cluster.report_sizes();
            if cluster.world.state("a") != Some(MemberState::Draining) {
                break;
            }
            cluster.world.run(500);
        }
        prop_assert_eq!(cluster.world.state("a"), None, "{:#?}", cluster.world.notes);
    }

    #[test]
    fn no_plan_lowers_the_number_of_copies(facts in cluster_facts(), history in prop::collection::vec((happening(), 0..6_usize), 1..20)) {
        let mut cluster = RandomCluster::new(facts);
        cluster.world.hold_after(0);
        cluster.world.checks_removed_copies = true;
        for (event, commits) in &history {
            apply(&mut cluster.world, event);
            (0..*commits).for_each(|_| _ = cluster.commit_one());
            cluster.report_sizes();
        }
        cluster.world.let_go();
        cluster.world.run(3000);
    }
}

#[test]
fn a_drain_without_room_is_cancelled_before_any_slot_moves() {
    let nodes = [(2, 1000), (0, 200), (2, 262), (1, 1165), (0, 1000)];
    let nodes = nodes.map(|(zone, limit_mib)| NodeFacts { weight: 100, zone, limit_mib }).into();
    let mut cluster = RandomCluster::new(ClusterFacts {
        nodes,
        founders: 4,
        replicas: 1,
        spread_mib: 592,
        database_mib: BTreeMap::new(),
    });
    cluster.world.hold_after(0);
    cluster.world.drain("a", false).unwrap();
    cluster.world.run(1000);
    assert!(cluster.world.withheld.is_empty(), "{:#?}", cluster.world.notes);
    cluster.world.run(2000);
    assert!(cluster.world.has_note("the drain of a is cancelled"));
}

#[test]
fn a_drain_without_room_moves_no_slot_after_a_restart_of_the_name_node() {
    // After the longer delay, the draining node has answered a probe before it connects.
    for delay_ms in [0, 2000] {
        let mut cluster = RandomCluster::of_equal_nodes(4, 1700);
        cluster.world.hold_after(0);
        cluster.world.drain("a", false).unwrap();
        // The new NameNode makes its first plan before a heartbeat has told it the sizes.
        cluster.world.restart_name_node();
        ["b", "c", "d"].into_iter().for_each(|name| cluster.world.connect(name));
        cluster.world.run(delay_ms);
        cluster.world.connect("a");
        cluster.world.run(1000);
        assert!(cluster.world.withheld.is_empty(), "{:#?}", cluster.world.notes);
        cluster.world.run(2000);
        assert!(cluster.world.has_note("the drain of a is cancelled"));
    }
}

#[test]
fn a_drain_without_room_costs_no_replicas() {
    // After two drains, the slots would have no replicas. But the last node has no room for all slots.
    let mut cluster = RandomCluster::of_equal_nodes(3, 1400);
    let before = cluster.holders();
    cluster.world.hold_after(0);
    cluster.world.drain("a", false).unwrap();
    cluster.world.drain("b", false).unwrap();
    cluster.world.run(3000);
    assert!(cluster.world.has_note("the drain of b is cancelled"));
    assert!(cluster.holders() == before, "{:#?}", cluster.world.notes);
}

#[test]
fn a_migration_that_ends_during_a_drain_without_room_costs_no_replicas() {
    let mut cluster = RandomCluster::of_equal_nodes(4, 1200);
    cluster.world.hold_after(0);
    // The first drain fits, so its migrations start.
    for name in ["a", "b", "c"] {
        cluster.world.drain(name, false).unwrap();
    }
    assert!(cluster.commit_one());
    cluster.end_batches();
    assert!(cluster.holders().iter().all(|it| it.len() >= 2), "{:#?}", cluster.world.notes);
}

impl TestCluster {
    /// Checks that a decision removes a good copy only if the slot keeps as many as `replicas` and the nodes with a share allow.
    pub(super) fn check_removed_copies(&self, before: &SlotRecord, after: &SlotRecord) {
        let cluster = &self.coordinator.cluster;
        let nodes = cluster.members.values().filter(|it| it.has_share()).count();
        let is_good = |node: &&NodeRef| {
            let member = cluster.members.get(&node.id).filter(|it| it.node() == *node);
            // A draining node that has just left was good, unlike one that has failed or stops for a restart.
            let has_drained = cluster
                .departed
                .iter()
                .any(|it| it.node == **node && !it.dead && !it.is_restarting);
            has_drained
                || member.is_some_and(|it| {
                    it.is_reachable() && it.health.problem().is_none() && !it.info.is_restarting
                })
        };
        let required =
            before.holders().filter(is_good).count().min(cluster.policy().replicas + 1).min(nodes);
        assert!(
            after.holders().count() >= required,
            "{before:?} is followed by {after:?}: {:#?}",
            self.notes
        );
    }
}
