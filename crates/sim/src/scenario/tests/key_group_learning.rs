//! The NameNode adds the patterns of busy queues by itself, and spreads those that grow or turn out to be caches.

use super::key_groups::{CACHED, REMOVE, by_role, patterns};
use super::*;

/// Adds a job of `bytes` to a queue, as a script of a job library does.
fn enqueue(client: &mut Connection, id: &mut usize, bytes: usize) {
    *id += 1;
    let script = "redis.call('HSET', KEYS[3], 'data', ARGV[1]) redis.call('INCR', KEYS[1]) return redis.call('RPUSH', KEYS[2], 1)";
    client
        .call(["EVAL", script, "3", "q:id", "q:wait", &format!("q:{id}"), &"x".repeat(bytes)])
        .is(*id as i64);
    run_for(Duration::from_millis(10));
}

/// Starts a cluster that learns, and adds jobs until their prefix is grouped. Returns the client and the number of jobs.
fn learn_queue(options: cluster::ClusterBuilder) -> (Connection, usize) {
    let [a, _, _] = options.namenode_setting("automatic_groups", "true").start();
    let mut client = a.connect();
    let mut jobs = 0;
    while patterns("groups").is_empty() {
        (0..20).for_each(|_| enqueue(&mut client, &mut jobs, 1));
        client.multi(["SET page:home v", "EXPIRE page:news 9", "GET page:about"]);
        client.call("EXEC").succeeds();
        assert!(now() < Duration::from_secs(40), "{}", cluster::status());
    }
    assert_eq!(patterns("groups"), ["q:*"]);
    (client, jobs)
}

#[test]
fn a_pattern_that_an_operator_has_removed_is_not_learned_again() {
    let (mut client, mut jobs) = learn_queue(cluster::with());
    assert!(cluster::status()["notes"].to_string().contains("q:* (learned"));
    NAMENODE.call(REMOVE).succeeds();
    let end = now() + Duration::from_secs(35);
    while now() < end {
        enqueue(&mut client, &mut jobs, 1);
    }
    assert_eq!(patterns("groups"), [""; 0]);
}

#[test]
fn a_learned_prefix_that_is_then_read_like_a_cache_is_spread_again() {
    let (mut client, _) = learn_queue(cluster::with());
    let began = now();
    while !patterns("groups").is_empty() {
        client.call_all((0..200).map(|it| format!("HGET q:{} data", it + 1)));
        run_for(Duration::from_millis(500));
        assert!(now() - began < Duration::from_secs(80));
    }
    assert!(now() - began > Duration::from_secs(50));
    wait_until("it is refused", || {
        cluster::status()["refused_patterns"].to_string().contains("like a cache")
    });
}

#[test]
fn a_group_that_grows_while_a_node_is_silent_is_spread_when_that_node_is_back() {
    let (_, mut jobs) = learn_queue(cluster::with().setting("maxmemory", "8mb"));
    cluster::config_set("cluster-node-timeout", "30000");
    let [home, _, silent] = by_role();
    let mut client = home.connect();
    silent.pause();
    (0..45).for_each(|_| enqueue(&mut client, &mut jobs, 100_000));
    wait_until("STATUS names the obstacle", || {
        cluster::status()["warnings"]
            .to_string()
            .contains(&format!("not spread yet: {} does not answer", silent.id()))
    });
    silent.resume();
    wait_until("the group is spread", || patterns("groups").is_empty());
    // All jobs together need more than one node.
    (0..60).for_each(|_| enqueue(&mut client, &mut jobs, 100_000));
    client.call("DBSIZE").is(jobs as i64 + 3);
    assert_eq!(patterns("refused_patterns"), ["q:*"]);
}

#[test]
fn a_drain_gives_way_to_a_group_that_has_to_be_spread() {
    let (_, mut jobs) = learn_queue(cluster::with().setting("maxmemory", "8mb"));
    let [home, target, _] = by_role();
    keys::set_all(home.connect(), &keys::numbered(CACHED));
    let mut client = target.connect();
    (0..30).for_each(|_| enqueue(&mut client, &mut jobs, 100_000));
    let trap = Trap::set(home, target, "DATA");
    home.begin_drain();
    let frame = trap.wait();
    let began = now();
    (0..15).for_each(|_| enqueue(&mut client, &mut jobs, 100_000));
    wait_until("the group is spread", || patterns("groups").is_empty());
    // The migration has not ended by a timeout.
    assert!(now() - began < Duration::from_secs(2), "{:?}", now() - began);
    frame.cut();
    home.wait_until_left();
    client.call("DBSIZE").is((CACHED + jobs + 3) as i64);
}
