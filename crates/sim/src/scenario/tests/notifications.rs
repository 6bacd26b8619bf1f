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
fn subscribe(mut subscriber: Connection, pattern: &str) -> Connection {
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
    let mut subscribers = nodes.map(|node| subscribe(node.connect(), "__key*@0__:*"));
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
fn a_subscriber_gets_the_events_of_sharded_and_unsharded_databases_and_moving_keys_has_none() {
    let [a, _] = start();
    let databases = [SHARDED, UNSHARDED];
    let mut subscribers = databases.map(|it| subscribe(a.connect().select(it), "__keyevent@*__:*"));
    let mut push_and_hear = |when: &str| {
        for database in databases {
            for key in (0..20).map(|number| format!("{when}:{number}")) {
                a.connect().select(database).call(["RPUSH", &key, "value"]).is(1);
                for subscriber in &mut subscribers {
                    assert_eq!(next(subscriber), format!("__keyevent@{database}__:rpush {key}"));
                }
            }
        }
    };
    push_and_hear("before");
    cluster::join();
    cluster::settle();
    push_and_hear("after");
}

#[test]
fn a_key_that_goes_to_another_database_has_the_events_of_redis_on_one_node_or_two() {
    let [a, _] = start();
    let mut subscriber = subscribe(a.connect(), "__keyevent@*__:*");
    for source in [SHARDED, UNSHARDED] {
        let mut client = a.connect().select(source);
        for target in (0..16).filter(|target| *target != source) {
            let key = format!("{source}:{target}");
            let event = |database, name| format!("__keyevent@{database}__:{name} {key}");
            client.call(["SET", &key, "value"]).ok();
            assert_eq!(next(&mut subscriber), event(source, "set"));
            client.call(format!("COPY {key} {key}:copy DB {target}")).is(1);
            assert_eq!(next(&mut subscriber), event(target, "copy_to") + ":copy");
            client.call(format!("MOVE {key} {target}")).is(1);
            // The events of different nodes come in any order.
            let mut events = [next(&mut subscriber), next(&mut subscriber)];
            events.sort_by_key(|event| event.contains("move_to"));
            assert_eq!(events, [event(source, "move_from"), event(target, "move_to")]);
        }
    }
}

#[test]
fn the_cluster_port_tells_of_the_keys_of_its_own_node_only() {
    let [a, b] = start();
    let mut all = subscribe(a.connect(), "__keyevent*");
    let mut own = subscribe(a.connect_to(Port::Cluster), "__keyevent*");
    for node in [b, a] {
        node.call(["SET", &node.key(), "value"]).ok();
        all.read().item(3).is(node.key());
    }
    own.read().item(3).is(a.key());
}

#[test]
fn writes_wait_for_a_silent_node_with_subscribers_until_the_loss_is_counted_and_those_are_closed() {
    let [writer, silent, _] = start();
    let key = format!("{{{}}}{}", writer.key(), "x".repeat(20_000));
    let mut subscriber = subscribe(silent.connect(), "__keyevent*");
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
