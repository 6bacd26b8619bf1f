//! Tests of a NameNode that rebuilds an empty store from nodes without data directories (R10).

use super::failure_detector::silence;
use super::stale_store::{assert_nothing_is_lost, owners, restore};
use super::*;

#[test]
fn a_namenode_whose_store_was_emptied_takes_its_cluster_over_from_the_nodes() {
    for emptied_file in [true, false] {
        let mut world = TestCluster::of(&["a", "b", "c"]);
        let before = owners(&world);
        let identity = world.coordinator.cluster_id().to_owned();
        let new =
            DurableState { cluster_id: "n".repeat(32), hash_seed: 9, ..DurableState::default() };
        let first = world.registration("a");
        restore(&mut world, new, 1);
        if emptied_file {
            // A new process on the NameNode's machine registers first.
            world.coordinator.await_running_nodes(world.now_ms);
            world.start("d");
            assert!(world.process("d").link.is_none(), "it waits for the others");
        }
        world.connect_as("a", first);
        for name in ["b", "c"] {
            world.connect(name);
        }
        world.settle();
        assert_eq!(
            (world.coordinator.cluster_id(), world.stored.hash_seed),
            (identity.as_str(), 7)
        );
        assert_nothing_is_lost(&world, &before);
    }
}

#[test]
fn nothing_is_decided_before_more_than_half_of_the_members_have_said_what_they_know() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let before = owners(&world);
    world.lose_store();
    world.connect("c");
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(world.unowned(), SLOT_COUNT, "one of three members is not enough");
    assert!(world.process("c").view.owner(Slot::FIRST).is_some(), "it serves as before");
    assert!(world.status().reasons[0].contains("rebuilds its store"));
    assert!(world.drain("a", false).is_err());
    world.connect("a");
    world.run(2 * RECOVERY_WAIT_MS);
    assert_eq!(
        world.owned("c"),
        world.process("c").held(),
        "two of three are, after the others had time"
    );
    world.connect("b");
    world.settle();
    assert_nothing_is_lost(&world, &before);
}

#[test]
fn what_no_node_holds_starts_again_empty_when_its_owner_says_so() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    let lost = world.owned("c");
    world.kill("c");
    world.lose_store();
    for name in ["a", "b"] {
        world.connect(name);
    }
    world.forget_when_failed("c");
    world.settle();
    world.assert_balanced(&["a", "b"]);
    assert!(world.emptied() == lost, "and empty");
}

#[test]
fn half_of_the_owners_are_enough_when_the_others_have_failed_their_trials() {
    let mut world = TestCluster::of(&["a", "b", "c", "d"]);
    silence(&mut world, &["b", "c"], true);
    world.lose_store();
    for name in ["a", "d"] {
        world.connect(name);
    }
    world.run(2 * RECOVERY_WAIT_MS);
    assert!(world.has_note("2 of 4 members have reported their state"));
    ["b", "c"].into_iter().for_each(|name| world.forget_when_failed(name));
    world.settle();
    world.assert_balanced(&["a", "d"]);
}

#[test]
fn a_process_that_took_the_place_of_another_meanwhile_speaks_for_it() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    world.lose_store();
    world.kill("b");
    world.connect("a");
    world.start("b");
    assert!(world.process("b").link.is_none(), "its place is not decided about yet");
    world.connect("c");
    world.run(GRACE_MS);
    assert!(world.has_note("3 of 3 members have reported their state"));
    world.start("b");
    world.settle();
    world.assert_balanced(&["a", "b", "c"]);
}

#[test]
fn a_process_that_a_later_report_has_replaced_does_not_become_a_member_again() {
    let mut world = TestCluster::of(&["a", "b"]);
    let backup = world.stored.clone();
    world.start("c");
    world.settle();
    world.kill("c");
    // Only the restored NameNode knows the new process. The other nodes still name its predecessor.
    restore(&mut world, backup, 1);
    world.start("c");
    world.lose_store();
    for name in ["c", "a", "c", "b"] {
        world.connect(name);
    }
    world.run(2 * RECOVERY_WAIT_MS);
    world.process("c").inbox.clear();
    world.connect("c");
    assert_eq!(world.process("c").refusal(), Some(Refusal::DeclaredDead));
    world.start("c");
    world.settle();
    world.assert_balanced(&["a", "b", "c"]);
}

#[test]
fn a_newcomer_is_waited_for_even_if_no_other_node_knows_that_it_owns_something() {
    let mut world = TestCluster::of(&["a", "c"]);
    for name in ["a", "c"] {
        world.process(name).obedient = false;
    }
    world.start("b");
    let (attempt, target, slots) = world.process("a").migrations()[0].clone();
    let at_epoch = world.process("a").at_epoch(&slots);
    let views = ["a", "c"].map(|name| (name, world.process(name).view.clone()));
    world.send("a", ToNameNode::Commit { attempt, target, slots: at_epoch });
    let before = owners(&world);
    for (name, view) in views {
        world.process(name).view = view;
    }
    world.lose_store();
    for name in ["a", "c"] {
        world.connect(name);
    }
    world.run(RECOVERY_WAIT_MS - 500);
    assert!(world.status().reasons[0].contains("rebuilds its store"));
    world.connect("b");
    assert_eq!(owners(&world), before);
}

#[test]
fn a_new_cluster_on_a_network_begins_after_the_wait_for_survivors() {
    let mut world = TestCluster::with(Options { is_on_network: true, ..Options::default() });
    world.run(RECOVERY_WAIT_MS - TICK_MS);
    world.start("a");
    assert_eq!(world.process("a").refusal(), Some(Refusal::TryAgain));
    assert!(world.status().reasons[0].contains("waits 5 s"));
    world.run(TICK_MS);
    world.connect("a");
    world.settle();

    world.restart_name_node();
    world.start("b");
    assert_eq!(world.process("b").refusal(), None, "a NameNode with a cluster does not wait");
}

#[test]
fn a_rebuild_goes_on_when_an_administrator_gives_up_most_members() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    silence(&mut world, &["a", "b"], true);
    world.lose_store();
    world.connect("c");
    world.run(2 * RECOVERY_WAIT_MS);
    assert!(world.status().reasons[0].contains("annulet forget a"));
    assert!(super::failover::forget(&mut world, "a").is_ok());
    world.run(RECOVERY_WAIT_MS);
    assert!(world.has_note("the store is rebuilt"));
}
