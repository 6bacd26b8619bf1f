//! Tests that the cluster always settles with fair shares and all replicas, whatever has happened before.

use proptest::prelude::*;

use super::*;

/// The build of `scripts/checks/model` has few slots, and so can run many more histories.
const CASES: u32 = if cfg!(annulet_few_slots) { 300 } else { 24 };
pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

#[derive(Debug, Clone)]
pub(super) enum RandomEvent {
    Start(usize),
    Kill(usize),
    Disconnect(usize),
    Connect(usize),
    Drain(usize, bool),
    Abort(usize),
    Query(usize),
    Disobey(usize),
    Obey(usize),
    RemoveReplica(usize, usize),
    SetReplicas(usize, usize),
    SetWeight(usize, u32),
    /// All migrations to the node are aborted.
    Refuse(usize, AbortCause),
    HangDisk(usize),
    SetClock(usize),
    /// Ends the faults of the three events above.
    Heal(usize),
    /// The node hands its slots over, and stops.
    HandOver(usize),
    RestartNameNode,
    Wait(u64),
}

pub(super) fn happening() -> impl Strategy<Value = RandomEvent> {
    let node = 0..NAMES.len();
    prop_oneof![
        4 => node.clone().prop_map(RandomEvent::Start),
        2 => node.clone().prop_map(RandomEvent::Kill),
        2 => node.clone().prop_map(RandomEvent::Disconnect),
        2 => node.clone().prop_map(RandomEvent::Connect),
        2 => (node.clone(), any::<bool>()).prop_map(|(node, stay)| RandomEvent::Drain(node, stay)),
        2 => node.clone().prop_map(RandomEvent::Abort),
        2 => node.clone().prop_map(RandomEvent::Query),
        2 => node.clone().prop_map(RandomEvent::Disobey),
        1 => (node.clone(), node.clone()).prop_map(|(owner, replica)| RandomEvent::RemoveReplica(owner, replica)),
        1 => (node.clone(), 0..=2_usize).prop_map(|(node, count)| RandomEvent::SetReplicas(node, count)),
        1 => (node.clone(), 50..300_u32).prop_map(|(node, weight)| RandomEvent::SetWeight(node, weight)),
        1 => node.clone().prop_map(|node| RandomEvent::Refuse(node, AbortCause::TargetFull)),
        1 => node.clone().prop_map(|node| RandomEvent::Refuse(node, AbortCause::Other)),
        1 => node.clone().prop_map(RandomEvent::HangDisk),
        1 => node.clone().prop_map(RandomEvent::SetClock),
        2 => node.clone().prop_map(RandomEvent::Heal),
        1 => node.clone().prop_map(RandomEvent::HandOver),
        1 => node.prop_map(RandomEvent::Obey),
        1 => Just(RandomEvent::RestartNameNode),
        4 => (50..2000_u64).prop_map(RandomEvent::Wait),
    ]
}

pub(super) fn apply(world: &mut TestCluster, happening: &RandomEvent) {
    let running = |world: &TestCluster, name: &str| {
        world.processes.get(name).is_some_and(|process| process.running)
    };
    match *happening {
        RandomEvent::Start(node) if !running(world, NAMES[node]) => {
            if world.processes.contains_key(NAMES[node]) {
                world.disconnect(NAMES[node]);
            }
            world.start(NAMES[node]);
        }
        RandomEvent::Kill(node) if running(world, NAMES[node]) => world.kill(NAMES[node]),
        RandomEvent::Disconnect(node) if running(world, NAMES[node]) => {
            world.disconnect(NAMES[node])
        }
        RandomEvent::Connect(node) if running(world, NAMES[node]) => world.connect(NAMES[node]),
        RandomEvent::Drain(node, stay) => drop(world.drain(NAMES[node], stay)),
        RandomEvent::Abort(node) if running(world, NAMES[node]) => {
            if let Some((attempt, ..)) = world.process(NAMES[node]).migrations().last().cloned() {
                world.send(
                    NAMES[node],
                    ToNameNode::Abort {
                        attempt,
                        reason: "chance".to_owned(),
                        cause: AbortCause::Other,
                    },
                );
            }
        }
        RandomEvent::Query(node) if running(world, NAMES[node]) => {
            if let Some((attempt, _, slots)) =
                world.process(NAMES[node]).migrations().last().cloned()
            {
                let slots = world.process(NAMES[node]).at_epoch(&slots);
                world.send(NAMES[node], ToNameNode::Query { attempt, slots });
            }
        }
        RandomEvent::Disobey(node) if running(world, NAMES[node]) => {
            world.process(NAMES[node]).obedient = false
        }
        RandomEvent::Obey(node) if running(world, NAMES[node]) => {
            world.process(NAMES[node]).obedient = true
        }
        RandomEvent::RemoveReplica(owner, replica)
            if running(world, NAMES[owner]) && running(world, NAMES[replica]) =>
        {
            // The NameNode cannot see that this replica is not good any more.
            let checks = std::mem::take(&mut world.checks_removed_copies);
            world.remove_replica(NAMES[owner], NAMES[replica], &SlotSet::all());
            world.checks_removed_copies = checks;
        }
        RandomEvent::SetReplicas(node, count) if running(world, NAMES[node]) => {
            super::settings::change(world, NAMES[node], &[("replicas", &count.to_string())]);
        }
        RandomEvent::SetWeight(node, weight) => {
            // A starting NameNode answers only later.
            let weights = [(NodeId::new(NAMES[node]).unwrap(), weight)].into();
            world.step(Event::Rebalance { request: RequestId(0), weights, dry_run: false });
        }
        RandomEvent::Refuse(node, cause) if running(world, NAMES[node]) => {
            world.failing_targets.insert(world.node(NAMES[node]), cause);
        }
        RandomEvent::HangDisk(node) if running(world, NAMES[node]) => {
            world.process(NAMES[node]).load.health.disk_stall_ms = 60_000
        }
        RandomEvent::SetClock(node) if running(world, NAMES[node]) => {
            world.process(NAMES[node]).clock_error_ms = 60_000
        }
        RandomEvent::Heal(node) if running(world, NAMES[node]) => heal(world, NAMES[node]),
        RandomEvent::HandOver(node) if running(world, NAMES[node]) => {
            world.process(NAMES[node]).load.is_restarting = true;
            world.run(3 * HEARTBEAT_MS);
            world.kill(NAMES[node]);
        }
        RandomEvent::RestartNameNode => world.restart_name_node(),
        RandomEvent::Wait(span_ms) => world.run(span_ms),
        _ => {}
    }
}

fn heal(world: &mut TestCluster, name: &str) {
    world.failing_targets.remove(&world.node(name));
    world.process(name).load.health.disk_stall_ms = 0;
    world.process(name).clock_error_ms = 0;
}

/// Ends all faults, and checks that the cluster settles with fair shares and all replicas.
pub(super) fn assert_recovers(world: &mut TestCluster) {
    // No more faults: every running process that may be a member is connected and follows, and there is at least
    // one.
    world.start("fresh");
    world.run(5000);
    for name in NAMES {
        if world.processes.get(name).is_some_and(|process| process.running) {
            world.process(name).obedient = true;
            heal(world, name);
            world.connect(name);
        }
    }
    // Killed nodes with the last copy of a slot are still members.
    world.run(5000);
    for name in NAMES {
        drop(super::failover::forget(world, name));
    }
    world.run(85_000);
    world.settle();
    let shared: Vec<&str> = NAMES
        .into_iter()
        .chain(["fresh"])
        .filter(|name| world.state(name) == Some(MemberState::Active))
        .collect();
    let rows = world.coordinator.nodes(world.now_ms);
    let weights =
        Vec::from_iter(rows.iter().filter(|it| it.weight != 100).map(|it| (it.id.as_str(), 100)));
    if !weights.is_empty() {
        world.rebalance(&weights, false).unwrap();
        world.settle();
    }
    let replicas = world.coordinator.policy().replicas.min(shared.len() - 1);
    world.assert_replicated(&shared, replicas);
    assert!(world.status().settled);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: CASES, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_history_ends_at_rest(
        history in proptest::collection::vec(happening(), 1..30),
        replicas in 0..=2_usize,
    ) {
        let replication = ClusterPolicy { replicas, ..ClusterPolicy::default() };
        let mut world = TestCluster::with(Options { replication, ..Options::default() });
        for happening in &history {
            apply(&mut world, happening);
        }
        assert_recovers(&mut world);
    }
}

#[test]
fn a_node_can_drain_before_its_first_heartbeat() {
    use RandomEvent::{Drain, Kill, Start, Wait};
    let mut world = TestCluster::new();
    for happening in [Start(2), Wait(951), Kill(2), Start(4), Drain(4, false)] {
        apply(&mut world, &happening);
    }
    assert_recovers(&mut world);
}
