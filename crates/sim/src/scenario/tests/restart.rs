//! Short outages and planned restarts: they cost no key, and the cluster remembers which keys are in use.

use super::*;
use crate::scenario::node::Files;

fn bytes_received() -> u64 {
    cluster::total("annulet_bytes_received")
}

fn failovers() -> usize {
    crate::scenario::runner::with(|it| it.world.disk.content().failovers.len())
}

#[test]
fn a_planned_restart_is_unnoticed_and_the_node_receives_only_what_it_has_missed() {
    let [a, b, c] = cluster::with().replicas(1).data_dirs().start();
    let keys = fill(a, 20_000);
    let owners = cluster::owners();
    let load = Load::start(&[a, b]);
    let began = now();
    c.stop();
    assert!(now() - began < Duration::from_secs(2), "{:?}", now() - began);
    load.wait_for_progress();
    assert!(cluster::status().to_string().contains("no new replicas are made"));
    c.restart();
    load.finish_unnoticed();
    assert!(bytes_received() < 200_000, "{}", bytes_received());
    assert_eq!((failovers(), cluster::owners()), (0, owners));
    assert_eq!(cluster::total("annulet_resync_backlog_bytes"), 0);
    assert_holds(c, &keys);
}

/// Stops one of three nodes, lets `tamper` choose its directory from one of before the last writes and the latest one, and starts it.
fn restart_with(tamper: fn(Files, Files) -> Files) {
    let [a, b, c] = cluster::with().replicas(1).data_dirs().start();
    let keys = keys::numbered(1000);
    let mut client = a.connect();
    let mut append = |suffix: &str| {
        for reply in client.call_all(keys.iter().map(|key| format!("APPEND {key} {suffix}"))) {
            reply.succeeds();
        }
    };
    append(&"1".repeat(50));
    let earlier = c.files();
    append("2");
    c.stop();
    append("3");
    c.replace_files(&tamper(earlier, c.files()));
    c.restart();
    Load::start(&[a, b]).finish_unnoticed();
    for key in &keys {
        client.call(["GET", key]).is(format!("{}23", "1".repeat(50)));
    }
}

#[test]
fn a_node_that_returns_with_a_copy_of_its_running_directory_gets_all_writes() {
    restart_with(|earlier, _| earlier);
}

#[test]
fn a_node_that_returns_with_a_truncated_log_gets_all_writes() {
    restart_with(|earlier, mut latest| {
        for (name, bytes) in latest.iter_mut().filter(|(name, _)| name.ends_with(".log")) {
            let written = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            bytes.truncate((written(&earlier[name]) + written(bytes)) / 2);
        }
        latest
    });
}

#[test]
fn a_node_that_returns_with_an_empty_directory_gets_all_writes() {
    restart_with(|_, _| Files::new());
}

#[test]
fn a_node_that_returns_with_the_directory_of_its_previous_stop_gets_all_writes() {
    let [a, _, c] = cluster::with().replicas(1).data_dirs().start();
    fill(a, 1000);
    c.stop();
    let old = c.files();
    c.restart();
    cluster::settle();
    let keys = fill(a, 3000);
    c.stop();
    c.replace_files(&old);
    c.restart();
    Load::start(&[a]).finish_unnoticed();
    assert_holds(c, &keys);
}

#[test]
fn a_partial_sync_repeats_flushes_and_changes_of_collections_in_async_mode() {
    let options = cluster::with().replicas(1).async_replication().data_dirs();
    let [a, b] = options.sharded_databases("0,1").start();
    fill(a, 10_000);
    let mut client = a.connect();
    client.call("RPUSH list a b c").is(3);
    client.call("HSET hash kept 1 deleted 2").is(2);
    client.call("SELECT 1").ok();
    client.call("SET flushed 1").ok();
    b.stop();
    client.call("FLUSHDB").ok();
    client.call("SELECT 0").ok();
    client.call("LPOP list").is("a");
    client.call("HDEL hash deleted").is(1);
    b.restart();
    cluster::settle();
    // The access report takes 13 bytes for each key, since all were used in the last second. The values would take 640,000 bytes.
    assert!(bytes_received() < 150_000, "{}", bytes_received());
    a.kill();
    let mut client = b.connect();
    client.call("LINDEX list 0").is("b");
    client.call("HLEN hash").is(1);
    client.call("SELECT 1").ok();
    client.call("DBSIZE").is(0);
}

#[test]
fn a_handover_takes_five_seconds_at_most_although_the_replica_stands_still() {
    let [a, b] = cluster::with().replicas(1).data_dirs().start();
    let keys = fill(a, 1000);
    b.pause();
    let began = now();
    a.stop();
    assert!(now() - began <= Duration::from_secs(5), "{:?}", now() - began);
    b.resume();
    a.restart();
    cluster::settle();
    assert_holds(a, &keys);
}

#[test]
fn a_crash_during_a_partial_sync_applies_no_write_twice() {
    let [a, b, c] = cluster::with().replicas(1).data_dirs().setting("fsync", "always").start();
    fill(a, 5000);
    let load = Load::start(&[a, b]);
    c.stop();
    load.wait_for_progress();
    let trap = Trap::set_after(0, a, c, "FIN");
    c.start();
    let frame = trap.wait();
    c.kill();
    frame.swallow();
    c.restart();
    load.finish_unnoticed();
}

#[test]
fn nodes_that_stop_together_or_without_a_name_node_do_not_wait_and_keep_their_keys() {
    let nodes: [Node; 3] = cluster::with().replicas(1).data_dirs().start();
    let keys = fill(nodes[0], 3000);
    for has_name_node in [true, false] {
        if !has_name_node {
            NAMENODE.kill();
            run_for(Duration::from_millis(100));
        }
        let began = now();
        nodes.iter().for_each(|it| it.terminate());
        nodes.iter().for_each(|it| it.wait_until_stopped());
        assert!(now() - began < Duration::from_secs(2), "{:?}", now() - began);
        nodes.iter().for_each(|it| it.start());
        if !has_name_node {
            NAMENODE.start();
        }
        cluster::settle();
        assert_holds(nodes[1], &keys);
    }
}

#[test]
fn a_nearly_full_cache_loses_no_key_when_a_node_crashes_or_is_cut_off_for_a_while() {
    let options = cluster::with().replicas(1).setting("maxmemory", "2mb");
    let [a, b, c] = options.setting("maxmemory-policy", "allkeys-lru").start();
    let mut count = 0;
    while [a, b, c].iter().all(|it| it.info("used_memory") < 1_700_000) {
        count += 2000;
        fill(a, count);
    }
    let waits = || cluster::status().to_string().contains("take only free memory");
    c.kill();
    wait_until("STATUS says what the replicas wait for", waits);
    run_for(Duration::from_secs(5));
    c.restart();
    cluster::settle();
    c.partition_from(a);
    c.partition_from(b);
    wait_until("the node is demoted", waits);
    run_for(Duration::from_secs(5));
    cluster::heal();
    cluster::settle();
    assert_eq!(cluster::total("evicted_keys"), 0);
    a.call("DBSIZE").is(count as i64);
}

#[test]
fn a_node_that_has_returned_evicts_nothing_for_the_replicas_of_one_that_is_still_away() {
    let options = cluster::with().replicas(1).data_dirs().setting("maxmemory", "2mb");
    let [a, b, c] = options.setting("maxmemory-policy", "allkeys-lru").start();
    let mut count = 0;
    while [a, b, c].iter().all(|it| it.info("used_memory") < 1_700_000) {
        count += 2000;
        fill(a, count);
    }
    run_for(Duration::from_secs(2));
    b.kill();
    c.kill();
    run_for(Duration::from_secs(3));
    b.restart();
    run_for(Duration::from_secs(15));
    c.restart();
    cluster::settle();
    assert_eq!(cluster::total("evicted_keys"), 0);
    a.call("DBSIZE").is(count as i64);
}

#[test]
fn a_nearly_full_node_without_eviction_gets_all_its_replicas_back_after_a_crash() {
    let options = cluster::with().replicas(1).setting("maxmemory", "8mb");
    let [a, b] = options.setting("maxmemory-policy", "noeviction").start();
    let mut client = a.connect();
    let value = "x".repeat(10_000);
    // This is 97 %, and a new replica normally leaves a sixteenth free.
    for number in (0..).take_while(|_| b.info("used_memory") < 8_140_000) {
        client.call(["SET", &format!("key:{number}"), &value]).ok();
        run_for(Duration::from_millis(5));
    }
    b.kill();
    b.restart();
    cluster::settle();
}

#[test]
fn a_node_evicts_nothing_of_the_full_database_that_it_gets_back() {
    let options = cluster::with().sharded_databases("none").replicas(1).setting("maxmemory", "8mb");
    let [a, b] = options.setting("unsharded-maxmemory-policy", "allkeys-lru").start();
    let mut client = a.connect();
    let value = "x".repeat(10_000);
    for number in 0.. {
        if [a, b].iter().any(|it| it.info("used_memory") > 7_550_000) {
            break;
        }
        client.call(["SET", &format!("key:{number}"), &value]).ok();
        run_for(Duration::from_millis(5));
    }
    b.kill();
    b.restart();
    cluster::settle();
    run_for(Duration::from_secs(1));
    assert_eq!(cluster::total("evicted_keys"), 0);
}

#[test]
fn a_node_evicts_nothing_while_its_replicas_hold_expired_values() {
    let options = cluster::with().replicas(1).setting("maxmemory", "8mb");
    let [a, b] = options.setting("maxmemory-policy", "allkeys-lru").start();
    let key = a.key();
    let mut client = a.connect();
    // One large slot, whose scheduled scans are rare.
    let mut count = 0;
    let small = "x".repeat(100);
    fill(a, 2000);
    while b.info("used_memory") < 7_900_000 {
        client.call_all((count..count + 100).map(|it| format!("SET {{{key}}}:{it} {small}")));
        count += 100;
        run_for(Duration::from_millis(10));
    }
    assert_eq!(cluster::total("evicted_keys"), 0);
    let value = "x".repeat(10_000);
    for number in 0..300 {
        client.call(format!("SET {{{key}}}:result:{number} {value} PX 10").as_str()).ok();
        run_for(Duration::from_millis(10));
    }
    assert_eq!(cluster::total("evicted_keys"), 0);
}

/// Reads some keys often, lets `event` happen, and checks through the node that it returns that those keys still count as used.
fn assert_accesses_survive<const NODES: usize>(
    options: cluster::ClusterBuilder,
    event: fn([Node; NODES]) -> Node,
) {
    let nodes: [Node; NODES] = options.setting("maxmemory-policy", "allkeys-lfu").start();
    let keys = fill(nodes[0], 600);
    let (hot, cold) = keys.split_at(300);
    run_for(Duration::from_secs(3));
    (0..20).for_each(|_| assert_holds(nodes[0], hot));
    let mut client = event(nodes).connect();
    let mut frequencies = |keys: &[String]| -> Vec<i64> {
        let replies = client.call_all(keys.iter().map(|key| ["OBJECT", "FREQ", key]));
        replies.iter().map(Reply::integer).collect()
    };
    assert!(frequencies(hot).iter().all(|it| *it > 40), "{:?}", frequencies(hot));
    assert!(frequencies(cold).iter().all(|it| *it == 0), "{:?}", frequencies(cold));
}

#[test]
fn accesses_survive_a_failover() {
    assert_accesses_survive(cluster::with().replicas(1), |[a, b]| {
        run_for(Duration::from_millis(1500));
        a.kill();
        b
    });
}

#[test]
fn accesses_survive_a_drain() {
    assert_accesses_survive(cluster::with().replicas(1), |[a, b, _]| {
        a.drain();
        b
    });
}

#[test]
fn accesses_survive_a_rolling_restart() {
    assert_accesses_survive(cluster::with().replicas(1).data_dirs(), |[a, b]| {
        for node in [a, b] {
            node.stop();
            node.restart();
            cluster::settle();
        }
        a
    });
}

#[test]
fn accesses_survive_a_stop_a_migration_and_a_crash_without_replicas() {
    assert_accesses_survive(cluster::with().data_dirs(), |[a]| {
        a.stop();
        a.restart();
        let b = cluster::join();
        cluster::settle();
        b.restart();
        cluster::settle();
        b
    });
}

#[test]
fn restore_sets_the_idle_time_or_the_frequency_on_the_replica_too() {
    let [a, b] = cluster::with().replicas(1).start();
    let key = &*a.key();
    let restore = "return redis.call('RESTORE', KEYS[1], 0, redis.call('DUMP', KEYS[1]), 'REPLACE', unpack(ARGV))";
    b.call(["SET", key, "value"]).ok();
    cluster::config_set("maxmemory-policy", "allkeys-lfu");
    b.call(["EVAL", restore, "1", key, "FREQ", "100"]).ok();
    b.call(["OBJECT", "FREQ", key]).is(100);
    cluster::config_set("maxmemory-policy", "allkeys-lru");
    b.call(["EVAL", restore, "1", key, "IDLETIME", "1000"]).ok();
    a.kill();
    assert!((1000..1010).contains(&b.call(["OBJECT", "IDLETIME", key]).integer()));
}
