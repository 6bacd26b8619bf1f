//! Keyspace notifications: events reach the subscribers of every node.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::cluster::{CLUSTER, info, key_of_each};
use crate::support::{Client, Cluster, Value, wait};

const WAIT: Duration = Duration::from_secs(10);
/// From the client port to the one for unsharded databases.
const UNSHARDED: u16 = 400;
/// Redis removes expired keys ten times a second.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Starts a cluster in which every node publishes all events.
fn start(nodes: u16) -> Cluster {
    let cluster = Cluster::start(nodes);
    let ports = cluster.ports();
    let setting = "notify-keyspace-events";
    assert_eq!(Client::connect(ports[0]).call(&["CONFIG", "SET", setting, "KEA"]), Value::ok());
    for port in ports {
        let mut client = Client::connect(port);
        wait::until("the setting holds on every node", WAIT, || {
            client.call(&["CONFIG", "GET", setting]).items()[1] == Value::bulk("AKE")
        });
    }
    cluster
}

fn subscribe(port: u16, pattern: &str) -> Client {
    let mut client = Client::connect(port);
    assert_eq!(client.call(&["PSUBSCRIBE", pattern]).items()[2].integer(), 1);
    client
}

/// Returns the channel and the text of the next message.
fn next(subscriber: &mut Client) -> (String, String) {
    let message = subscriber.read().expect("a message").items();
    (message[2].text(), message[3].text())
}

#[test]
fn events_of_any_key_reach_the_subscribers_of_every_node_in_order_and_expired_keys_soon() {
    let cluster = start(3);
    let ports = cluster.ports();
    let mut subscribers: Vec<_> =
        ports.iter().map(|port| subscribe(*port, "__key*@0__:*")).collect();
    let mut client = Client::connect(ports[0]);
    for key in key_of_each(&cluster).values() {
        assert_eq!(client.call(&["SET", key, "value", "PX", "100"]), Value::ok());
        let began = Instant::now();
        for subscriber in &mut subscribers {
            for event in ["set", "expire", "expired"] {
                assert_eq!(next(subscriber), (format!("__keyspace@0__:{key}"), event.to_owned()));
                assert_eq!(next(subscriber), (format!("__keyevent@0__:{event}"), key.clone()));
            }
        }
        assert!(began.elapsed() < EXPIRY_DELAY_MAX, "{:?}", began.elapsed());
    }
}

#[test]
fn sharded_and_unsharded_databases_have_events_of_their_own_and_moving_keys_has_none() {
    let mut cluster = start(2);
    let port = cluster.ports()[0];
    let mut both = [port, port + UNSHARDED].map(|port| (subscribe(port, "__keyevent@0__:*"), port));
    let hear = |(subscriber, port): &mut (Client, u16), key: &str| {
        assert_eq!(Client::connect(*port).call(&["RPUSH", key, "value"]).integer(), 1);
        assert_eq!(next(subscriber), ("__keyevent@0__:rpush".to_owned(), key.to_owned()));
    };
    both.iter_mut().for_each(|it| hear(it, &format!("before:{}", it.1)));
    cluster.add_node();
    cluster.settle();
    both.iter_mut().for_each(|it| hear(it, &format!("after:{}", it.1)));
}

#[test]
fn a_key_that_goes_to_another_unsharded_database_has_the_events_of_redis_on_one_node_or_two() {
    let cluster = start(2);
    let port = cluster.ports()[0] + UNSHARDED;
    let mut subscriber = subscribe(port, "__keyevent@*__:*");
    let mut client = Client::connect(port);
    let mut hear = |count: usize| {
        let mut events: Vec<_> = (0..count).map(|_| next(&mut subscriber)).collect();
        // Those of different nodes come in any order.
        events.sort_unstable();
        events.into_iter().map(|(channel, key)| format!("{channel} {key}")).collect::<Vec<_>>()
    };
    for database in ["1", "8", "15"] {
        assert_eq!(client.call(&["SET", "key", "value"]), Value::ok());
        assert_eq!(hear(1), ["__keyevent@0__:set key"]);
        assert_eq!(client.call(&["COPY", "key", "copy", "DB", database]).integer(), 1);
        assert_eq!(hear(1), [format!("__keyevent@{database}__:copy_to copy")]);
        assert_eq!(client.call(&["MOVE", "key", database]).integer(), 1);
        let moved_to = format!("__keyevent@{database}__:move_to key");
        assert_eq!(hear(2), ["__keyevent@0__:move_from key".to_owned(), moved_to]);
    }
}

#[test]
fn the_cluster_port_tells_of_the_keys_of_its_own_node_only() {
    let cluster = start(2);
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let [mut all, mut own] = [0, CLUSTER].map(|offset| subscribe(ports[0] + offset, "__keyevent*"));
    for port in [ports[1], ports[0]] {
        Client::connect(port).call(&["SET", &keys[&port], "value"]);
        assert_eq!(next(&mut all).1, keys[&port]);
    }
    assert_eq!(next(&mut own).1, keys[&ports[0]]);
}

#[test]
fn writes_wait_for_a_silent_node_with_subscribers_until_the_loss_is_counted_and_those_are_closed() {
    let mut cluster = start(2);
    let writer = cluster.ports()[0];
    let silent = cluster.ports()[1];
    let key = format!("{{{}}}{}", key_of_each(&cluster)[&writer], "x".repeat(20_000));
    let mut subscriber = subscribe(silent, "__keyevent*");
    let mut client = Client::connect(writer);
    wait::until("it is known", WAIT, || client.call(&["PUBSUB", "NUMPAT"]).integer() == 1);
    // Without the NameNode the silent node stays a member.
    cluster.namenode().kill();
    cluster.node(silent).signal(Signal::STOP);
    assert_eq!(client.pipeline(&vec![vec!["SET", &key, "v"]; 200]), vec![Value::ok(); 200]);
    assert!(info(writer, "annulet_pubsub_lost_messages") > 0);
    cluster.node(silent).signal(Signal::CONT);
    wait::until("it is closed", WAIT, || info(silent, "annulet_pubsub_closed_subscribers") == 1);
    assert!(std::iter::from_fn(|| subscriber.read().ok()).count() < 200);
}
