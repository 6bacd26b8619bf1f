//! Tests of a NameNode that meets a node of another cluster (R26).

use super::failover::forget;
use super::*;
use crate::coordinator::recovery::second_cluster::ESTABLISHED_AFTER_MS;

/// Returns a running cluster of `a`, and the registration of the last node of another cluster with these members.
fn with_foreign_node(members: &[&'static str]) -> (TestCluster, Registration) {
    let registration = TestCluster::of(members).registration(members[members.len() - 1]);
    let registration = Registration { cluster_id: Some("earlier".to_owned()), ..registration };
    (TestCluster::of(&["a"]), registration)
}

/// Sends the registration of a foreign node, and returns the refusal.
fn register(world: &mut TestCluster, registration: &Registration) -> Option<Refusal> {
    world.add_process("foreign");
    world.connect_as("foreign", registration.clone());
    world.processes.remove("foreign")?.refusal()
}

#[test]
fn a_survivor_stops_a_second_cluster_until_an_administrator_gives_the_earlier_one_up() {
    for (members, is_reconnect) in [(["a", "b"], false), (["x", "b"], true)] {
        let (mut world, survivor) = with_foreign_node(&members);
        let survivor = Registration { is_reconnect, ..survivor };
        assert_eq!(register(&mut world, &survivor), Some(Refusal::TryAgain));
        assert_eq!(world.process("a").refusal(), Some(Refusal::Suspended));

        world.restart_name_node();
        world.process("a").inbox.clear();
        world.connect("a");
        world.run(2 * RECOVERY_WAIT_MS);
        assert_eq!(world.process("a").refusal(), Some(Refusal::Suspended));
        let status = world.status();
        assert!(status.reasons[0].contains("second cluster") && world.has_note("second cluster"));
        assert_eq!(status.slots_assigned, 0);

        assert!(forget(&mut world, "a").is_err());
        assert_eq!(forget(&mut world, "b"), Ok(0));
        world.connect("a");
        assert_eq!(register(&mut world, &survivor), Some(Refusal::OtherCluster));
        world.settle();
        world.assert_balanced(&["a"]);
    }
}

#[test]
fn a_node_of_an_unrelated_cluster_stops_nothing_and_is_shown_in_the_status() {
    // The second one has the id of a member, as when both clusters use the same names.
    for members in [["x", "y"], ["x", "a"]] {
        let (mut world, stray) = with_foreign_node(&members);
        assert_eq!(register(&mut world, &stray), Some(Refusal::OtherCluster));
        let status = world.status();
        assert!(status.settled && status.warnings[0].contains("belongs to cluster earlier"));
        world.run(10_000);
        assert!(world.status().warnings.is_empty());
    }
}

#[test]
fn no_node_stops_a_cluster_that_has_run_for_a_day_or_was_rebuilt_from_its_nodes() {
    for is_rebuilt in [false, true] {
        let (mut world, survivor) = with_foreign_node(&["a", "b"]);
        match is_rebuilt {
            true => world.lose_store(),
            false => world.now_ms += ESTABLISHED_AFTER_MS,
        }
        world.reconnect_all();
        world.settle();
        world.restart_name_node();
        world.connect("a");
        let survivor = Registration { is_reconnect: true, ..survivor };
        assert_eq!(register(&mut world, &survivor), Some(Refusal::OtherCluster));
        world.settle();
    }
}

#[test]
fn an_empty_store_does_not_adopt_a_second_cluster_whose_node_was_left_running() {
    let mut world = TestCluster::of(&["a"]);
    world.lose_store();
    let registration =
        Registration { is_suspended: true, is_reconnect: true, ..world.registration("a") };
    world.connect_as("a", registration);
    assert_eq!(world.process("a").refusal(), Some(Refusal::OtherCluster));
    assert!(!world.has_note("this is a second cluster"));
}

#[test]
fn a_suspended_node_of_another_cluster_stops_no_cluster() {
    let (mut world, foreign) = with_foreign_node(&["a", "b"]);
    let foreign = Registration { is_reconnect: true, is_suspended: true, ..foreign };
    assert_eq!(register(&mut world, &foreign), Some(Refusal::OtherCluster));
    assert!(!world.has_note("this is a second cluster"));
}

#[test]
fn a_second_cluster_that_a_rebuild_has_adopted_is_stopped_by_a_running_survivor() {
    let (mut world, survivor) = with_foreign_node(&["a", "b"]);
    let survivor = Registration { is_reconnect: true, ..survivor };
    world.lose_store();
    world.connect("a");
    assert_eq!(register(&mut world, &survivor), Some(Refusal::OtherCluster));
    world.run(RECOVERY_WAIT_MS);
    assert_eq!(register(&mut world, &survivor), Some(Refusal::TryAgain));
    assert_eq!(world.process("a").refusal(), Some(Refusal::Suspended));
}

#[test]
fn a_stray_node_whose_cluster_uses_the_same_ids_stops_nothing() {
    let (mut world, mut stray) = with_foreign_node(&["a", "b"]);
    stray.members.iter_mut().for_each(|member| member.addresses.peer.insert_str(0, "elsewhere-"));
    assert_eq!(register(&mut world, &stray), Some(Refusal::OtherCluster));
    assert!(world.status().settled);
}
