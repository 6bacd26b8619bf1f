//! Keyspace notifications: events reach the subscribers of every node.

use super::*;

/// Redis removes expired keys ten times a second.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Starts a cluster in which every node publishes all events.
fn start<const NODES: usize>() -> [Node; NODES] {
    let nodes = cluster::start();
    cluster::config_set("notify-keyspace-events", "KEA");
    nodes[0].call("CONFIG GET notify-keyspace-events").item(1).is("AKE");
    nodes
}

#[track_caller]
fn subscribe(node: Node, port: Port, pattern: &str) -> Connection {
    let mut subscriber = node.connect_to(port);
    subscriber.call(["PSUBSCRIBE", pattern]).item(2).is(1);
    subscriber
}

/// Returns the channel and the text of the next message, with a space between them.
#[track_caller]
fn next(subscriber: &mut Connection) -> String {
    subscriber.read().texts()[2..].join(" ")
}

#[test]
fn events_of_any_key_reach_the_subscribers_of_every_node_in_order_and_expired_keys_soon() {
    let nodes: [Node; 3] = start();
    let mut subscribers = nodes.map(|node| subscribe(node, Port::Sharded, "__key*@0__:*"));
    for key in nodes.map(Node::key) {
        nodes[0].call(format!("SET {key} value PX 100")).ok();
        let began = now();
        for subscriber in &mut subscribers {
            for event in ["set", "expire", "expired"] {
                assert_eq!(next(subscriber), format!("__keyspace@0__:{key} {event}"));
                assert_eq!(next(subscriber), format!("__keyevent@0__:{event} {key}"));
            }
        }
        assert!(now() - began < EXPIRY_DELAY_MAX, "{:?}", now() - began);
    }
}

#[test]
fn sharded_and_unsharded_databases_have_events_of_their_own_and_moving_keys_has_none() {
    let [a, _] = start();
    let ports = [Port::Sharded, Port::Unsharded];
    let mut subscribers = ports.map(|port| subscribe(a, port, "__keyevent@0__:*"));
    let mut push_and_hear = |when: &str| {
        for (port, subscriber) in ports.into_iter().zip(&mut subscribers) {
            for key in (0..20).map(|number| format!("{when}:{port:?}:{number}")) {
                a.connect_to(port).call(["RPUSH", &key, "value"]).is(1);
                assert_eq!(next(subscriber), format!("__keyevent@0__:rpush {key}"));
            }
        }
    };
    push_and_hear("before");
    cluster::join();
    cluster::settle();
    push_and_hear("after");
}

#[test]
fn a_key_that_goes_to_another_unsharded_database_has_the_events_of_redis_on_one_node_or_two() {
    let [a, _] = start();
    let mut subscriber = subscribe(a, Port::Unsharded, "__keyevent@*__:*");
    let mut client = a.connect_to(Port::Unsharded);
    for database in 1..16 {
        client.call("SET key value").ok();
        assert_eq!(next(&mut subscriber), "__keyevent@0__:set key");
        client.call(format!("COPY key copy DB {database}")).is(1);
        assert_eq!(next(&mut subscriber), format!("__keyevent@{database}__:copy_to copy"));
        client.call(format!("MOVE key {database}")).is(1);
        // The events of different nodes come in any order.
        let mut events = [next(&mut subscriber), next(&mut subscriber)];
        events.sort();
        let moved_to = format!("__keyevent@{database}__:move_to key");
        assert_eq!(events, ["__keyevent@0__:move_from key", &moved_to]);
    }
}

#[test]
fn the_cluster_port_tells_of_the_keys_of_its_own_node_only() {
    let [a, b] = start();
    let mut all = subscribe(a, Port::Sharded, "__keyevent*");
    let mut own = subscribe(a, Port::Cluster, "__keyevent*");
    for node in [b, a] {
        node.call(["SET", &node.key(), "value"]).ok();
        all.read().item(3).is(node.key());
    }
    own.read().item(3).is(a.key());
}

#[test]
fn writes_wait_for_a_silent_node_with_subscribers_until_the_loss_is_counted_and_those_are_closed() {
    let [writer, silent] = start();
    let key = format!("{{{}}}{}", writer.key(), "x".repeat(20_000));
    let mut subscriber = subscribe(silent, Port::Sharded, "__keyevent*");
    writer.call("PUBSUB NUMPAT").is(1);
    // Without the NameNode the silent node stays a member.
    NAMENODE.kill();
    silent.pause();
    writer.connect().pipeline([["SET", &key, "v"]; 200]).iter().for_each(Reply::ok);
    assert!(writer.info("annulet_pubsub_lost_messages") > 0);
    silent.resume();
    silent.wait_for_info("annulet_pubsub_closed_subscribers", 1);
    assert!(subscriber.read_to_end().len() < 200);
}
