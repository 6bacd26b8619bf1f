//! A node joins, and one member hears of that late.

use super::*;

/// Starts two nodes, cuts the second one off from the NameNode, and lets a third one join. Returns the three nodes.
fn join_behind_the_back_of_a_member() -> [Node; 3] {
    let [informed, late] =
        cluster::with().namenode_setting("cluster_node_timeout", "600000").start();
    late.partition_from(NAMENODE);
    [informed, late, cluster::begin_join(&[])]
}

#[test]
fn a_subscription_at_a_new_node_is_confirmed_when_all_members_know_that_node() {
    let [_, late, new] = join_behind_the_back_of_a_member();
    new.wait_until_open();
    let mut subscriber = new.connect();
    // The next retransmission brings the topology, while the subscriber waits.
    cluster::heal();
    subscriber.call("SUBSCRIBE news").item(2).is(1);
    late.call("PUBLISH news first").is(1);
    subscriber.read().is(["message", "news", "first"]);
}

#[test]
fn a_subscriber_is_closed_if_a_member_still_does_not_know_its_node() {
    let [_, _, new] = join_behind_the_back_of_a_member();
    new.wait_until_open();
    let mut subscriber = new.connect();
    subscriber.send("SUBSCRIBE news");
    assert!(subscriber.read_to_end().len() <= 1, "only the confirmation precedes the close");
    assert!(new.log().contains("closed the subscribers"));
}

#[test]
fn a_subscriber_is_closed_when_a_member_that_was_silent_during_the_join_is_heard() {
    let [_, late, new] = join_behind_the_back_of_a_member();
    late.partition_from(new);
    new.wait_until_open();
    let mut subscriber = new.connect();
    subscriber.call("SUBSCRIBE news").item(2).is(1);
    late.call("PUBLISH news missed").is(0);
    cluster::heal();
    subscriber.closes();
}

#[test]
fn a_new_node_takes_no_slot_while_a_member_with_tracking_clients_does_not_know_it() {
    let [informed, late, new] = join_behind_the_back_of_a_member();
    let owners = cluster::owners();
    let slots = Slot::all().filter(|slot| owners[slot.index()] == Some(informed));
    let keys: Vec<_> = slots.map(|slot| key_in(|it| it == slot)).collect();
    let mut tracker = late.connect().resp3();
    tracker.call("CLIENT TRACKING ON").ok();
    keys.iter().for_each(|key| _ = tracker.call(["GET", key]).is(NIL));
    new.wait_until_open();
    run_for(Duration::from_secs(3));
    assert_eq!(new.slot_count(), 0);

    cluster::heal();
    cluster::settle();
    let key = keys.iter().find(|key| cluster::owner(key) == new).expect("a key has moved");
    new.call(["SET", key, "new"]).ok();
    tracker.call("PING").item(0).is("invalidate");
}

#[test]
fn a_new_eviction_policy_holds_on_a_late_member_when_config_set_returns() {
    let [a, late] = cluster::start();
    late.delay_link_to(NAMENODE, Duration::from_millis(100));
    a.call("CONFIG SET maxmemory-policy allkeys-lru").ok();
    late.call("CONFIG GET maxmemory-policy").is(["maxmemory-policy", "allkeys-lru"]);
}
