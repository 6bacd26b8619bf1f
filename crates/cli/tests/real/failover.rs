//! The owner of replicated slots fails.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;

use crate::replicas::assert_no_replica_was_dropped;
use crate::support::background::BackgroundTask;
use crate::support::cluster::{
    Cluster, FORWARD_TIMEOUT, LONG_FORWARD_TIMEOUT, ONE_REPLICA, TWO_REPLICAS, address,
    assert_holds, fill, info, key_of_each, text, texts,
};
use crate::support::load::ClusterChange;
use crate::support::proxy::{Direction, FrameAction, ProxiedNode, Proxy};
use crate::support::{Client, Load, Value, process, wait};

const TIMEOUT: Duration = Duration::from_secs(30);

fn wait_for_departure(cluster: &Cluster, port: u16) {
    wait::until("the node is declared dead", TIMEOUT, || !cluster.shares().contains_key(&port));
}

#[test]
fn clients_of_the_other_nodes_do_not_notice_a_kill_and_no_write_is_lost_or_runs_twice() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let victim = ports[1];
    let stay = [ports[0], ports[2]];
    fill(victim, "k", 3000);
    let load = Load::start(&stay, ClusterChange::Resize);
    let counters = stay.map(|port| {
        let key = format!("{{{}}}:{port}", key_of_each(&cluster)[&victim]);
        BackgroundTask::start(move |stop| {
            let mut client = Client::connect(port);
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                for reply in client.pipeline(&vec![vec!["INCR", &key]; 20]) {
                    count += 1;
                    assert_eq!(reply, Value::Integer(count));
                }
            }
        })
    });
    load.wait_for_more(1000);

    cluster.take_node(victim).kill();
    wait_for_departure(&cluster, victim);
    cluster.settle();
    load.wait_for_more(1000);
    counters.into_iter().for_each(BackgroundTask::stop);
    load.finish().assert_no_faults();
    assert_holds(stay[0], "k", 3000);
    cluster.assert_fair();

    // The lost replicas were rebuilt.
    cluster.take_node(stay[0]).kill();
    assert_holds(stay[1], "k", 3000);
    assert_eq!(info(cluster.namenode_port(), "lost_slots"), 0);
}

#[test]
fn slots_whose_copies_are_all_silent_wait_until_one_returns_or_they_are_forgotten() {
    let mut cluster = Cluster::start_with(4, &[ONE_REPLICA, (FORWARD_TIMEOUT, "2000")]);
    let ports = cluster.ports();
    let namenode = cluster.namenode_port();
    fill(ports[0], "k", 3000);
    let unavailable_slots = |cluster: &Cluster| {
        cluster.ask("STATUS")["replication"]["unavailable_slots"].as_u64().expect("a number")
    };

    ports[2..].iter().for_each(|&port| cluster.node(port).pause());
    wait::until("slots wait", TIMEOUT, || unavailable_slots(&cluster) > 0);
    let gets: Vec<_> = (0..100).map(|it| vec!["GET".to_owned(), format!("k:{it}")]).collect();
    let replies = Client::connect(ports[0]).pipeline(&gets);
    assert!(replies.iter().any(Value::is_error) && !replies.contains(&Value::Null));
    cluster.take_node(ports[3]).kill();
    cluster.node(ports[2]).signal(Signal::CONT);
    cluster.settle();
    assert_holds(ports[0], "k", 3000);
    let refused = cluster.annulet(&["forget", &address(ports[2])]);
    assert!(text(&refused).contains("has not failed"), "{}", text(&refused));

    let mut victims = [cluster.take_node(ports[1]), cluster.take_node(ports[2])];
    victims.iter_mut().for_each(process::Process::kill);
    wait::until("both have failed", TIMEOUT, || {
        cluster.ask("STATUS")["reasons"].to_string().matches("annulet forget").count() == 2
    });
    assert_eq!(info(namenode, "lost_slots"), 0);
    for port in [ports[1], ports[2]] {
        let forgotten = cluster.annulet(&["forget", &address(port)]);
        assert!(forgotten.status.success(), "{}", text(&forgotten));
    }
    cluster.settle();
    assert!(info(namenode, "lost_slots") > 0);
    assert!(text(&cluster.annulet(&["status"])).contains("lost:"));
    assert!(cluster.namenode().log().contains("start again empty"));
    cluster.assert_fair();
}

#[test]
fn the_records_of_slow_commands_reach_every_replica_in_order() {
    let mut cluster = Cluster::start_with(3, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut client = Client::connect(ports[2]);
    let string = &format!("{{{key}}}s");
    let large = "x".repeat(20 << 20);
    let fill = "for i = 1, 30000 do redis.call('ZADD', KEYS[1], i, i) end";
    let replies = client.pipeline(&[
        vec!["EVAL", fill, "1", key],
        vec!["ZREMRANGEBYRANK", key, "1", "-2"],
        vec!["SET", string, &large],
        vec!["ZADD", key, "2", "last"],
        vec!["APPEND", string, "end"],
    ]);
    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    assert_no_replica_was_dropped(&mut cluster);
    for &port in &ports[..2] {
        cluster.take_node(port).kill();
        assert_eq!(texts(client.call(&["ZRANGE", key, "0", "-1"])), ["1", "last", "30000"]);
        assert!(client.call(&["GET", string]) == Value::bulk(format!("{large}end")));
        cluster.settle();
    }
}

#[test]
fn a_slow_write_that_the_replicas_are_applying_when_its_owner_dies_runs_once() {
    const MEMBERS: i64 = 200_000;
    let mut cluster = Cluster::start_with(2, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let replica = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut client = Client::connect(ports[1]);
    // The last member looks like a frame: the owner dies when the end of its record passes the proxy.
    let script = "for i = 1, ARGV[1] do redis.call('ZINCRBY', KEYS[1], 1, i) end \
        return redis.call('ZINCRBY', KEYS[1], 1, '$4\\r\\nTRAP\\r\\n')";
    let pid = cluster.node(ports[0]).pid();
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    replica.peer.set_trap(("TRAP", Direction::In, 0), FrameAction::Forward, kill);
    assert_eq!(client.call(&["EVAL", script, "1", key, &MEMBERS.to_string()]), Value::bulk("1"));
    replica.peer.wait_until_fired();

    drop(cluster.take_node(ports[0]));
    cluster.settle();
    cluster.take_node(ports[1]).kill();
    let count = Client::connect(replica.port).call(&["ZCOUNT", key, "1", "1"]);
    assert_eq!(count, Value::Integer(MEMBERS + 1));
}

#[test]
fn the_slots_of_a_node_behind_a_proxy_wait_although_its_link_is_closed_and_probes_are_refused() {
    let mut cluster = Cluster::start(2);
    let port = cluster.next_port();
    let proxy = Proxy::start(cluster.namenode_port());
    cluster.start_node_by(port, &proxy.address(), &[]);
    cluster.settle();
    fill(port, "k", 300);
    cluster.take_node(port).kill();
    wait::until("the slots wait", TIMEOUT, || {
        cluster.ask("STATUS")["reasons"].to_string().contains("annulet forget")
    });
    assert_eq!(info(cluster.namenode_port(), "lost_slots"), 0);
}
