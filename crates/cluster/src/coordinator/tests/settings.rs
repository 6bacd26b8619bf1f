//! Tests of settings of the whole cluster. The world checks that none is published before it is durable.

use super::*;

/// Asks for a change as a node; returns the answer, if there is one yet.
pub(super) fn change(
    world: &mut TestCluster,
    name: &str,
    values: &[(&str, &str)],
) -> Option<Option<String>> {
    let text = |&(name, value): &(&str, &str)| (name.to_owned(), value.to_owned());
    let settings = values.iter().map(text).collect();
    let earlier = world.process(name).inbox.len();
    world.send(name, ToNameNode::Change { number: 7, settings, base_version: 0 });
    world.process(name).inbox[earlier..].iter().find_map(as_answer)
}

fn answer(world: &mut TestCluster, name: &str) -> Option<Option<String>> {
    as_answer(world.process(name).inbox.last()?)
}

fn as_answer(message: &ToNode) -> Option<Option<String>> {
    match message {
        ToNode::Changed { number: 7, refused } => Some(refused.clone()),
        _ => None,
    }
}

fn assert_obeyed(world: &TestCluster, name: &str, value: &str) {
    for process in world.processes.values() {
        assert_eq!(process.view.settings().get(name), Some(value), "{}", process.node);
    }
    assert_eq!(world.stored.settings.get(name), Some(value));
}

#[test]
fn a_change_reaches_every_node_before_the_one_that_asked_is_told_so() {
    let mut world = TestCluster::of(&["a", "b"]);
    assert_eq!(change(&mut world, "a", &[("maxclients", "5"), ("x", "1")]), Some(None));
    assert_obeyed(&world, "maxclients", "5");
    assert_eq!(change(&mut world, "b", &[("maxclients", "6")]), Some(None));
    assert_obeyed(&world, "maxclients", "6");
    assert_obeyed(&world, "x", "1");
    world.start("c");
    assert_obeyed(&world, "maxclients", "6");
}

#[test]
fn a_change_that_is_too_large_is_refused_and_changes_nothing() {
    let mut world = TestCluster::of(&["a"]);
    let before = (world.stored.clone(), world.publications);
    let large = "x".repeat(crate::settings::SETTINGS_BYTES_MAX);
    let refused = change(&mut world, "a", &[("maxclients", "5"), ("x", &large)]);
    assert!(refused.flatten().expect("a reason").contains("at most"));
    assert_eq!((world.stored.clone(), world.publications), before);
}

#[test]
fn settings_outlive_the_namenode_and_changes_wait_until_all_are_back() {
    let mut world = TestCluster::of(&["a", "b"]);
    change(&mut world, "a", &[("maxclients", "5")]);
    world.restart_name_node();
    world.connect("a");
    assert_eq!(change(&mut world, "a", &[("x", "1")]), None, "it is not sure of its store yet");
    world.connect("b");
    assert_eq!(answer(&mut world, "a"), Some(None));
    assert_obeyed(&world, "x", "1");
    assert_obeyed(&world, "maxclients", "5");
    assert!(!world.has_note("is stale"));
}

#[test]
fn what_nodes_obey_counts_and_not_a_backup_of_the_store() {
    let mut world = TestCluster::of(&["a", "b"]);
    change(&mut world, "a", &[("maxclients", "5"), ("x", "1")]);
    let copy = world.stored.clone();
    change(&mut world, "a", &[("maxclients", "6")]);
    world.stored = copy;
    world.restart_name_node();
    world.connect("a");
    assert_eq!(world.stored.store_state, StoreState::Stale);
    world.lose_store();
    world.connect("a");
    let refused = change(&mut world, "a", &[("x", "2")]).flatten();
    assert!(refused.expect("a reason").contains("rebuilds its store"));
    world.connect("b");
    world.settle();
    assert_obeyed(&world, "maxclients", "6");
    assert_obeyed(&world, "x", "1");
    assert_eq!(change(&mut world, "a", &[("x", "2")]), Some(None));
    assert_obeyed(&world, "x", "2");
}

#[test]
fn an_explicit_option_holds_from_each_start_until_the_next_config_set() {
    let explicit_settings = vec!["cluster-node-timeout".to_owned()];
    let mut world = TestCluster::with(Options { explicit_settings, ..Options::default() });
    world.start("a");
    world.settle();
    let restart = |world: &mut TestCluster, start_version| {
        world.options.start_version = start_version;
        world.restart_name_node();
        world.connect("a");
        assert_obeyed(world, "replication", "async");
        world.coordinator.policy().node_timeout_ms
    };
    let before_command = world.stored.version;
    change(&mut world, "a", &[("cluster-node-timeout", "5000"), ("replication", "async")]);
    assert_eq!(restart(&mut world, before_command), 5000, "a stand-by has taken over");
    assert_eq!(restart(&mut world, u64::MAX), 1500);

    change(&mut world, "a", &[("cluster-node-timeout", "4000")]);
    world.run(1000);
    assert_eq!(world.coordinator.policy().node_timeout_ms, 4000);
    world.lose_store();
    world.connect("a");
    world.settle();
    assert_eq!(world.coordinator.policy().node_timeout_ms, 1500, "a rebuild is no command");
}

#[test]
fn status_names_the_nodes_whose_settings_differ() {
    let mut world = TestCluster::of(&["a", "b", "c", "d", "e"]);
    let mut warnings_with = |policy_of_c: &str| {
        for name in ["a", "b", "c", "d", "e"] {
            let policy = if name == "c" { policy_of_c } else { "noeviction" };
            world.process(name).load.settings =
                [("maxmemory-policy".to_owned(), policy.to_owned())].into();
        }
        world.run(400);
        world.status().warnings.concat()
    };
    let warnings = warnings_with("allkeys-lru");
    let expected = "maxmemory-policy is allkeys-lru on c, but noeviction on the other 4 nodes;";
    assert!(warnings.contains(expected), "{warnings}");
    assert!(!warnings_with("noeviction").contains("maxmemory-policy"));
}

#[test]
fn large_settings_change_at_a_limited_rate_in_a_shared_store() {
    let mut world = TestCluster::with(Options { limits_settings_rate: true, ..Options::default() });
    world.start("a");
    world.settle();
    assert_eq!(change(&mut world, "a", &[("maxclients", "5")]), Some(None));
    assert_eq!(change(&mut world, "a", &[("x", &"x".repeat(500_000))]), Some(None));
    change(&mut world, "a", &[("maxclients", "6")]);
    world.run(800);
    assert_obeyed(&world, "maxclients", "5");
    world.run(400);
    assert_obeyed(&world, "maxclients", "6");
    change(&mut world, "a", &[(crate::settings::CLIENT_PAUSE, "at once")]);
    assert_obeyed(&world, crate::settings::CLIENT_PAUSE, "at once");
}
