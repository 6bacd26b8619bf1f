//! Tests that a node which applies deltas has the topology of a complete configuration, and what else large clusters rely on.

use proptest::prelude::*;
use proptest::sample::Index;

use super::random_events::{apply, happening};
use super::*;
use crate::message::{Config, MemberUpdate};

impl TestCluster {
    /// Checks that each node with a link knows the present members and timelines.
    pub(super) fn check_members_of_views(&self) {
        let Cluster { members, timelines, links, .. } = &self.coordinator.cluster;
        // A rebuild publishes its result when it ends.
        if self.coordinator.phase.is_rebuilding() {
            return;
        }
        let is_linked = |it: &&FakeNode| it.link.is_some_and(|link| links.contains_key(&link));
        for FakeNode { node, view, .. } in self.processes.values().filter(is_linked) {
            let expected = members.values().map(|member| &member.info);
            assert!(view.members().iter().eq(expected), "{node} has {:?}", view.members());
            assert_eq!(view.timelines(), timelines, "{node}");
        }
    }
}

/// Returns the configurations that a node has received, which are also those in its log.
fn received(process: &FakeNode) -> Vec<&Config> {
    let configs = process.inbox.iter().filter_map(|message| match message {
        ToNode::Welcome { config, .. } => config.as_ref(),
        ToNode::Config(config) => Some(config),
        _ => None,
    });
    configs.collect()
}

/// Applies a log to a view as a DataNode does at its start: it skips the configurations of earlier NameNodes.
fn replay(view: View, log: &[&Config]) -> View {
    log.iter().fold(view, |view, config| view.apply(config).unwrap_or(view))
}

/// Returns the topology that a node has after a WELCOME.
fn complete_topology(world: &TestCluster) -> Config {
    View::default().apply(&world.coordinator.full_config()).unwrap().to_config()
}

/// Returns a configuration with its groups of slots in an order that does not depend on the history of a view.
fn sorted(mut config: Config) -> Config {
    config.slots.sort_by_key(|group| group.slots.iter().next());
    config
}

#[test]
fn a_delta_names_only_the_members_that_have_changed() {
    let mut world = TestCluster::new();
    for name in ["a", "b", "c"] {
        world.start(name);
    }
    world.run(2000);
    world.settle();
    world.process("a").inbox.clear();
    world.start("d");
    world.settle();
    world.kill("b");
    world.run(5000);
    let mut told = Vec::new();
    let deltas = received(world.process("a"));
    for config in &deltas {
        let MemberUpdate::Delta { changed, departed } = &config.members else {
            panic!("all members were sent: {config:?}");
        };
        told.extend(changed.iter().map(|it| format!("{} {}", it.node.id, it.state.as_str())));
        told.extend(departed.iter().map(|id| format!("{id} departed")));
    }
    assert_eq!(told, ["d joining", "d active", "b departed"]);
    assert!(deltas.len() > told.len(), "most versions only move slots");
}

#[test]
fn only_a_node_with_a_sentinel_port_is_told_which_members_are_unavailable() {
    let mut world = TestCluster::new();
    for name in ["a", "b", "c"] {
        world.start(name);
    }
    world.process("c").load.is_loading = true;
    world.run(2000);
    let [a, b, c] = ["a", "b", "c"].map(|name| world.process(name).node.id.clone());
    world.coordinator.cluster.members.get_mut(&a).unwrap().info.addresses.sentinel =
        "a:26379".to_owned();
    let told = [a, b].map(|id| match heartbeat::grant(&world.coordinator.cluster, &id, 1) {
        ToNode::Grant { unavailable, .. } => unavailable,
        other => panic!("no grant: {other:?}"),
    });
    assert_eq!(told, [vec![c], Vec::new()]);
}

#[test]
fn heartbeats_that_share_a_step_are_all_answered_and_end_a_drain() {
    let mut world = TestCluster::new();
    let names = ["a", "b", "c"];
    for name in names {
        world.start(name);
    }
    world.run(2000);
    world.drain("c", false).unwrap();
    assert_eq!(
        world.state("c"),
        Some(MemberState::Draining),
        "no node has confirmed the last move"
    );
    let version = world.coordinator.version();
    let links = names.map(|name| world.process(name).link.unwrap());
    let heartbeats = links.map(|link| Event::Message {
        link,
        message: ToNameNode::Heartbeat { sequence: 100, version, load: Load::default() },
    });
    let mut effects = Vec::new();
    world.coordinator.step_all(world.now_ms, heartbeats, &mut effects);
    let granted = effects.iter().filter_map(|effect| match effect {
        Effect::Send { link, message: ToNode::Grant { sequence: 100, .. } } => Some(*link),
        _ => None,
    });
    assert_eq!(Vec::from_iter(granted), links);
    assert!(effects.iter().any(|it| matches!(it, Effect::Send { message: ToNode::Drained, .. })));
}

#[test]
fn status_probes_a_large_cluster_in_turns() {
    let mut world = TestCluster::new();
    for number in 0..70 {
        world.start(format!("n{number:02}").leak());
    }
    world.process("n69").running = false;
    let request = RequestId(1);
    world.step(Event::Status { request });
    assert_eq!(world.probes.len(), 64);
    world.answer_probes();
    assert_eq!((world.probes.len(), world.answers.len()), (6, 0));
    world.answer_probes();
    let AdminReply::Status(status) = &world.answers[&request] else { panic!("no status") };
    assert!(
        status.reasons.contains(&"69 of 70 members answer; n69 does not".to_owned()),
        "{status:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn deltas_and_replayed_logs_give_the_complete_topology(
        history in proptest::collection::vec(happening(), 1..30),
        replicas in 0..=2_usize,
        (snapshot, log_start) in any::<(Index, Index)>(),
    ) {
        let replication = ClusterPolicy { replicas, ..ClusterPolicy::default() };
        let mut world = TestCluster::with(Options { replication, ..Options::default() });
        for happening in &history {
            apply(&mut world, happening);
            let complete = sorted(complete_topology(&world));
            for process in world.processes.values() {
                if process.link.is_some_and(|link| world.coordinator.cluster.links.contains_key(&link)) {
                    prop_assert_eq!(&sorted(process.view.to_config()), &complete);
                }
            }
            // Watchers know owners by their ids, and forget an owner that departs.
            let MemberUpdate::All(members) = &complete.members else { unreachable!() };
            for owner in complete.slots.iter().filter_map(|group| group.owner.as_ref()) {
                prop_assert!(members.iter().any(|it| it.node == *owner), "{owner} is no member");
            }
        }
        for process in world.processes.values() {
            // The log that is loaded begins anywhere before the snapshot.
            let log = received(process);
            let snapshot = snapshot.index(log.len() + 1);
            let stored = replay(View::default(), &log[..snapshot]).to_config();
            let loaded = replay(View::default(), &[&stored]);
            let loaded = replay(loaded, &log[log_start.index(snapshot + 1)..]);
            prop_assert_eq!(sorted(loaded.to_config()), sorted(process.view.to_config()));
        }
    }
}
