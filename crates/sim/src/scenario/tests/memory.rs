//! Full nodes on machines of a known size.

use annulet_net::sim::machine::{self, Machine};

use super::*;

const MB: u64 = 1_000_000;

/// Starts a cache of 16 MB that is 90 % full, on a machine of 400 MB.
fn nearly_full_cache() -> Node {
    let options = cluster::with().setting("maxmemory", "16000000").setting("compression", "false");
    let [node] = options.setting("maxmemory-policy", "allkeys-lru").start();
    set_holes(node, 0, 0);
    write(node, 0..140);
    node
}

fn set_holes(node: Node, movable_mb: u64, lasting_mb: u64) {
    let [movable_bytes, lasting_bytes] = [movable_mb * MB, lasting_mb * MB];
    machine::set(node.host(), Machine { bytes: 400 * MB, movable_bytes, lasting_bytes });
}

fn write(node: Node, keys: std::ops::Range<u32>) {
    let mut client = node.connect();
    for key in keys {
        client.call(["SET", &format!("key:{key}"), &"x".repeat(100_000)]).ok();
    }
}

#[test]
fn holes_cost_no_key_while_the_machine_has_memory_or_a_defragmentation_closes_them() {
    let node = nearly_full_cache();
    for lasting_mb in [0, 300] {
        set_holes(node, 380 - lasting_mb, lasting_mb);
        wait_until("the node has defragmented", || {
            machine::of(node.host()).is_some_and(|it| it.movable_bytes == 0)
        });
        run_for(Duration::from_secs(5));
    }
    assert_eq!(node.info("evicted_keys"), 0);
}

#[test]
fn lasting_holes_on_a_full_machine_lower_the_limit_only_as_far_and_as_long_as_needed() {
    let node = nearly_full_cache();
    set_holes(node, 0, 349);
    wait_until("the machine is no longer full", || node.info("used_memory") < 11 * MB);
    write(node, 140..300);
    assert!((9 * MB..12 * MB).contains(&node.info("used_memory")));
    set_holes(node, 0, 0);
    run_for(Duration::from_secs(1));
    write(node, 300..400);
    assert!(node.info("used_memory") > 15 * MB);
}

#[test]
fn writes_go_on_although_holes_that_nothing_closes_fill_the_whole_machine() {
    let node = nearly_full_cache();
    set_holes(node, 0, 390);
    write(node, 140..300);
    wait_until("half of the limit is left", || node.info("used_memory") < 8 * MB);
    write(node, 300..400);
    assert!(node.info("used_memory") > 7 * MB);
}

#[test]
fn a_node_that_is_nearly_full_of_jobs_keeps_their_locks_and_later_makes_room_ahead_for_a_cache() {
    let [node] =
        cluster::with().setting("maxmemory", "16000000").setting("compression", "false").start();
    cluster::config_set("maxmemory-policy", "volatile-lru");
    let mut client = node.connect();
    let value = &"x".repeat(10_000);
    write(node, 0..140);
    while node.info("used_memory") < 15_600_000 {
        client.call(["RPUSH", "jobs", value]).succeeds();
    }
    run_for(Duration::from_millis(200));
    for lock in 0..20 {
        client.call(format!("SET lock:{lock} 1 EX 60")).ok();
        run_for(Duration::from_millis(100));
    }
    assert_eq!(node.info("evicted_keys"), 0);

    // The node stays above the level of eviction all the time.
    for entry in 0..600 {
        client.call(["SET", &format!("entry:{entry}"), value, "EX", "60"]).ok();
        client.call(format!("DEL key:{}", entry / 20)).succeeds();
    }
    wait_until("the node has made room ahead", || node.info("used_memory") <= 15_500_000);
}
