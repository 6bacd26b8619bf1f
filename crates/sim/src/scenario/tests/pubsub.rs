//! Messages to the subscribers of channels.

use super::*;
use crate::raw_client::RawReply;

/// Connects a client that subscribes to the channel `news`.
#[track_caller]
fn subscribe(node: Node) -> Connection {
    let mut subscriber = node.connect();
    subscriber.call("SUBSCRIBE news").item(2).is(1);
    subscriber
}

#[test]
fn what_a_client_publishes_by_scripts_transactions_and_itself_arrives_in_this_order() {
    const PUBLISH: &str = "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', 'news', ARGV[1])";
    let nodes: [Node; 3] = cluster::start();
    let mut subscribers = nodes.map(subscribe);
    for node in nodes {
        let mut client = node.connect().select(UNSHARDED);
        for first in (0..300).step_by(3) {
            let [script, transaction, plain] = [0, 1, 2].map(|next| (first + next).to_string());
            client.call(["EVAL", PUBLISH, "1", "key", &script]).is(NIL);
            client.multi([["PUBLISH", "news", &transaction], ["SET", "key", "1"]]);
            client.call("EXEC").is([3.into(), ok()]);
            client.call(["PUBLISH", "news", &plain]).is(3);
        }
        for subscriber in &mut subscribers {
            for number in 0..300 {
                subscriber.read().is(["message", "news", &number.to_string()]);
            }
        }
    }
}

#[test]
fn long_messages_of_scripts_reach_every_node_and_short_ones_do_not_pass_them() {
    const SCRIPT: &str =
        "redis.call('PUBLISH', 'news', ARGV[1]) redis.call('PUBLISH', 'news', 'short')";
    let nodes: [Node; 3] = cluster::start();
    let mut subscribers = nodes.map(subscribe);
    for node in nodes {
        let mut client = node.connect().select(UNSHARDED);
        for length in [10, 70_000, 3_000_000] {
            let long = "x".repeat(length);
            client.call(["EVAL", SCRIPT, "0", &long]).is(NIL);
            for subscriber in &mut subscribers {
                subscriber.read().is(["message", "news", &long]);
                subscriber.read().is(["message", "news", "short"]);
            }
        }
    }
}

#[test]
fn a_client_that_waits_for_an_element_gets_its_messages_meanwhile() {
    for node in cluster::start::<2>() {
        let mut waiting = node.connect().select(UNSHARDED).resp3();
        let mut other = node.connect().select(UNSHARDED);
        // Subscriptions are confirmed although no reply is wanted.
        waiting.send_all(["CLIENT REPLY SKIP", "SUBSCRIBE news", "BLPOP queue 0"]);
        waiting.read().is(push([RawReply::from("subscribe"), "news".into(), 1.into()]));
        node.wait_for_info("blocked_clients", 1);
        for text in ["one", "two"] {
            other.call(["PUBLISH", "news", text]).is(1);
            waiting.read().is(push(["message", "news", text]));
        }
        other.call("RPUSH queue element").is(1);
        waiting.read().is(["queue", "element"]);
    }
}

#[test]
fn bursts_that_fill_the_queues_arrive_whole_and_before_the_confirmation_of_unsubscribe() {
    const BURST: &str =
        "local n = 0 for i = 1, 50 do n = n + redis.call('PUBLISH', 'news', ARGV[1]) end return n";
    let nodes: [Node; 2] = cluster::start();
    let subscribers = nodes.map(subscribe);
    let text = "x".repeat(20_000);
    for node in nodes {
        let mut client = node.connect().select(UNSHARDED);
        client.pipeline([["EVAL", BURST, "0", &text]; 5]).iter().for_each(|it| it.is(100));
        client.pipeline([["PUBLISH", "news", &text]; 200]).iter().for_each(|it| it.is(2));
    }
    for mut subscriber in subscribers {
        subscriber.send("UNSUBSCRIBE");
        for _ in 0..900 {
            subscriber.read().is(["message", "news", &text]);
        }
        subscriber.read().item(0).is("unsubscribe");
    }
}

#[test]
fn a_message_right_behind_subscribe_arrives_also_from_and_at_a_node_that_joins_or_drains() {
    let [old] = cluster::start();
    let mut early = subscribe(old);
    let new = cluster::join();
    new.call("PUBLISH news joined").is(1);
    early.read().is(["message", "news", "joined"]);
    for [from, to] in [[old, new], [new, old]] {
        let mut publisher = from.connect();
        let mut subscriber = to.connect();
        for channel in (0..50).map(|number| format!("{}:{number}", to.name())) {
            subscriber.call(["SUBSCRIBE", &channel]).succeeds();
            publisher.call(["PUBLISH", &channel, "text"]).is(1);
            subscriber.read().is(["message", &channel, "text"]);
        }
    }

    let mut publisher = new.connect();
    new.begin_drain();
    while let Some(reply) = publisher.try_call("PUBLISH news draining") {
        reply.is(1);
        early.read().is(["message", "news", "draining"]);
    }
    new.wait_until_left();
    old.call("PUBLISH news left").is(1);
    early.read().is(["message", "news", "left"]);
}

#[test]
fn the_cluster_port_counts_the_subscribers_of_one_node() {
    let [a, b] = cluster::start();
    let [mut near, mut far] = [a, b].map(subscribe);
    far.call("PSUBSCRIBE other*").succeeds();
    far.call("SUBSCRIBE other").succeeds();
    a.call("PUBSUB NUMSUB news").item(1).is(2);
    let mut client = a.connect_to(Port::Cluster);
    client.call("PUBSUB NUMSUB news").item(1).is(1);
    client.call("PUBSUB NUMPAT").is(0);
    client.call("PUBSUB CHANNELS").is(["news"]);
    client.call("PUBLISH news all").is(1);
    near.read().is(["message", "news", "all"]);
    far.read().is(["message", "news", "all"]);
}

#[test]
fn messages_reach_the_other_nodes_while_one_is_dead_and_that_one_when_it_is_back() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let [mut survivor, mut victim] = [b, c].map(subscribe);
    c.kill();
    victim.closes();
    a.call("PUBLISH news dead").succeeds();
    survivor.read().is(["message", "news", "dead"]);
    cluster::settle();
    a.call("PUBSUB NUMSUB news").item(1).is(1);

    c.restart();
    let mut returned = subscribe(c);
    a.call("PUBLISH news back").is(2);
    survivor.read().is(["message", "news", "back"]);
    returned.read().is(["message", "news", "back"]);
}

#[test]
fn a_short_partition_delays_messages_and_loses_none() {
    let [a, b] = cluster::start();
    let mut subscriber = subscribe(b);
    let mut publisher = a.connect();
    a.partition_from(b);
    publisher.send_all((0..10).map(|number| format!("PUBLISH news {number}")));
    run_for(Duration::from_millis(500));
    cluster::heal();
    for number in 0..10 {
        publisher.read().is(1);
        subscriber.read().is(["message", "news", &number.to_string()]);
    }
}

#[test]
fn after_a_long_partition_a_subscriber_has_all_messages_in_order_or_is_closed() {
    let [a, b] = cluster::start();
    let mut subscriber = subscribe(b);
    a.partition_from(b);
    a.call("PUBLISH news during").succeeds();
    run_for(Duration::from_secs(20));
    cluster::heal();
    wait_until("a reaches b", || a.call(["GET", &b.key()]).error_code().is_none());
    a.call("PUBLISH news after").succeeds();
    for text in ["during", "after"] {
        let Some(message) = subscriber.try_read() else { break };
        message.is(["message", "news", text]);
    }

    let mut subscriber = subscribe(b);
    a.call("PUBLISH news new").succeeds();
    subscriber.read().is(["message", "news", "new"]);
}

#[test]
fn clients_subscribe_and_publish_without_the_namenode() {
    let [a, b] = cluster::start();
    NAMENODE.kill();
    a.wait_for_info("annulet_namenode_link", "down");
    let mut subscriber = subscribe(b);
    a.call("PUBLISH news text").is(1);
    subscriber.read().is(["message", "news", "text"]);
}

#[test]
fn a_pipeline_of_publish_without_subscribers_waits_for_no_other_node() {
    let [near, far] = cluster::start();
    let mut client = near.connect();
    client.call("PUBLISH news first").is(0);
    run_for(Duration::from_millis(500));
    far.pause();
    let began = now();
    client.send_all(["PUBLISH news text"; 1000]);
    (0..1000).for_each(|_| client.read().is(0));
    assert!(now() - began < Duration::from_millis(100), "it took {:?}", now() - began);
}
