//! Messages to the subscribers of channels.

use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{CLUSTER, info};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, wait};
use crate::unsharded::UNSHARDED;

const WAIT: Duration = Duration::from_secs(10);
/// A script that publishes its argument.
const PUBLISH: &str = "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', 'news', ARGV[1])";

/// Subscribes a client of each port to a channel., and waits until all nodes count them.
fn subscribe(ports: &[u16]) -> Vec<Client> {
    let mut clients: Vec<_> = ports.iter().map(|port| Client::connect(*port)).collect();
    for client in &mut clients {
        assert_eq!(client.call(&["SUBSCRIBE", "news"]).items()[2].integer(), 1);
    }
    for port in ports {
        let mut publisher = Client::connect(*port);
        // An overloaded node may take longer than SUBSCRIBE waits for it.
        wait::until("the node counts all", WAIT, || {
            publisher.call(&["PUBSUB", "NUMSUB", "news"]).items()[1].integer() == ports.len() as i64
        });
    }
    clients
}

/// Returns the text of the next message.
fn next(subscriber: &mut Client) -> String {
    subscriber.read().expect("a message").items()[2].text()
}

/// The ports for unsharded databases.
fn unsharded(cluster: &Cluster) -> Vec<u16> {
    cluster.ports().iter().map(|port| port + UNSHARDED).collect()
}

#[test]
fn what_a_client_publishes_by_scripts_transactions_and_itself_arrives_in_this_order() {
    let cluster = Cluster::start(3);
    let ports = unsharded(&cluster);
    let mut subscribers = subscribe(&ports);
    for port in ports {
        let mut client = Client::connect(port);
        for first in (0..300).step_by(3) {
            let [script, transaction, plain] = [0, 1, 2].map(|next| (first + next).to_string());
            client.call(&["EVAL", PUBLISH, "1", "key", &script]);
            client.call(&["MULTI"]);
            client.call(&["PUBLISH", "news", &transaction]);
            client.call(&["SET", "key", "1"]);
            assert_eq!(client.call(&["EXEC"]).items(), [Value::Integer(3), Value::ok()]);
            assert_eq!(client.call(&["PUBLISH", "news", &plain]).integer(), 3);
        }
        for subscriber in &mut subscribers {
            (0..300).for_each(|number| assert_eq!(next(subscriber), number.to_string()));
        }
    }
}

#[test]
fn messages_of_scripts_on_the_same_key_arrive_in_the_order_of_the_scripts() {
    const COUNT: &str = "redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]))";
    const SCRIPTS: usize = 1000;
    let cluster = Cluster::start(3);
    let ports = unsharded(&cluster);
    let mut subscribers = subscribe(&ports);
    thread::scope(|scope| {
        for port in ports.iter().chain(&ports) {
            scope.spawn(|| {
                let mut client = Client::connect(*port);
                let scripts = request(&["EVAL", COUNT, "1", "counter"]).repeat(SCRIPTS);
                client.send(&scripts).expect("a connection to send on");
                (0..SCRIPTS).for_each(|_| assert_eq!(client.read().expect("a reply"), Value::Null));
            });
        }
    });
    for subscriber in &mut subscribers {
        (1..=6 * SCRIPTS).for_each(|number| assert_eq!(next(subscriber), number.to_string()));
    }
}

#[test]
fn long_messages_of_scripts_reach_every_node_and_short_ones_do_not_pass_them() {
    let cluster = Cluster::start(3);
    let ports = unsharded(&cluster);
    let mut subscribers = subscribe(&ports);
    for port in ports {
        let mut client = Client::connect(port);
        for length in [10, 70_000, 3_000_000] {
            let long = "x".repeat(length);
            let script =
                "redis.call('PUBLISH', 'news', ARGV[1]) redis.call('PUBLISH', 'news', 'short')";
            client.call(&["EVAL", script, "0", &long]);
            for subscriber in &mut subscribers {
                assert_eq!(next(subscriber).len(), length);
                assert_eq!(next(subscriber), "short");
            }
        }
    }
}

#[test]
fn a_client_that_waits_for_an_element_gets_its_messages_meanwhile() {
    let cluster = Cluster::start(2);
    for port in unsharded(&cluster) {
        let mut waiting = Client::connect_resp3(port);
        let mut other = Client::connect(port);
        // Subscriptions are confirmed although no reply is wanted.
        let requests =
            [&["CLIENT", "REPLY", "SKIP"][..], &["SUBSCRIBE", "news"], &["BLPOP", "queue", "0"]];
        let requests = requests.iter().flat_map(|words| request(words));
        waiting.send(&requests.collect::<Vec<_>>()).expect("a connection to send on");
        let push = |words: [&str; 2], last| {
            let words = words.iter().map(Value::bulk).chain([last]);
            Value::Push(words.collect())
        };
        let confirmed = waiting.read().expect("a confirmation");
        assert_eq!(confirmed, push(["subscribe", "news"], Value::Integer(1)));
        wait::until("the client waits", WAIT, || info(port, "blocked_clients") == 1);
        for text in ["one", "two"] {
            assert_eq!(other.call(&["PUBLISH", "news", text]).integer(), 1);
            let message = waiting.read().expect("a message");
            assert_eq!(message, push(["message", "news"], Value::bulk(text)));
        }
        other.call(&["RPUSH", "queue", "element"]);
        let popped = waiting.read().expect("an element").items();
        assert_eq!(popped, ["queue", "element"].map(Value::bulk));
    }
}

#[test]
fn bursts_that_fill_the_queues_arrive_whole_and_before_the_confirmation_of_unsubscribe() {
    const BURST: &str =
        "local n = 0 for i = 1, 50 do n = n + redis.call('PUBLISH', 'news', ARGV[1]) end return n";
    let cluster = Cluster::start(2);
    let ports = unsharded(&cluster);
    let mut subscribers = subscribe(&ports);
    let text = "x".repeat(20_000);
    for port in ports {
        let mut client = Client::connect(port);
        let counts = client.pipeline(&vec![vec!["EVAL", BURST, "0", &text]; 5]);
        assert_eq!(counts, vec![Value::Integer(100); 5]);
        let counts = client.pipeline(&vec![vec!["PUBLISH", "news", &text]; 200]);
        assert_eq!(counts, vec![Value::Integer(2); 200]);
    }
    for subscriber in &mut subscribers {
        subscriber.send(&request(&["UNSUBSCRIBE"])).expect("it is sent");
        (0..900).for_each(|_| assert_eq!(next(subscriber).len(), text.len()));
        assert_eq!(subscriber.read().expect("a confirmation").items()[0].text(), "unsubscribe");
    }
}

#[test]
fn a_message_right_behind_subscribe_arrives_also_from_and_at_a_node_that_joins_or_drains() {
    let mut cluster = Cluster::start(1);
    let old = cluster.ports()[0];
    let mut early = subscribe(&[old]).remove(0);
    let new = cluster.add_node();
    let mut publishers = [old, new].map(Client::connect);
    publishers[1].call(&["PUBLISH", "news", "joined"]);
    assert_eq!(next(&mut early), "joined");
    for (publisher, port) in publishers.iter_mut().zip([new, old]) {
        let mut subscriber = Client::connect(port);
        for channel in (0..50).map(|number| format!("{port}:{number}")) {
            subscriber.call(&["SUBSCRIBE", &channel]);
            publisher.call(&["PUBLISH", &channel, &channel]);
            assert_eq!(next(&mut subscriber), channel);
        }
    }
    let mut process = cluster.take_node(new);
    process.signal(Signal::TERM);
    while publishers[1].try_call(&["PUBLISH", "news", "draining"]).is_ok() {
        assert_eq!(next(&mut early), "draining");
    }
    process.wait_for_exit(6 * WAIT);
    publishers[0].call(&["PUBLISH", "news", "left"]);
    assert_eq!(next(&mut early), "left");
}

#[test]
fn the_cluster_port_counts_the_subscribers_of_one_node() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut subscribers = subscribe(&ports);
    subscribers[1].call(&["PSUBSCRIBE", "other*"]);
    subscribers[1].call(&["SUBSCRIBE", "other"]);
    let mut client = Client::connect(ports[0] + CLUSTER);
    assert_eq!(client.call(&["PUBSUB", "NUMSUB", "news"]).items()[1].integer(), 1);
    assert_eq!(client.call(&["PUBSUB", "NUMPAT"]).integer(), 0);
    assert_eq!(client.call(&["PUBSUB", "CHANNELS"]).items(), [Value::bulk("news")]);
    assert_eq!(client.call(&["PUBLISH", "news", "all"]).integer(), 1);
    subscribers.iter_mut().for_each(|subscriber| assert_eq!(next(subscriber), "all"));
}
