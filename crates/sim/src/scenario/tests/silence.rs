//! A node without replicas or a data directory is paused or cut off. The cluster gives up only what the eviction policy may give up,
//! and the node serves only while it is in touch.

use annulet_cluster::mutant::{self, Mutant};

use super::*;
use crate::scenario::runner::step_until;

/// Much longer than the cluster waits before it gives up the slots of a cache.
const LONG: Duration = Duration::from_secs(12);

/// Starts a cluster whose sharded database may evict every key, and waits until the nodes have reported that they protect no slot.
fn start_cache<const NODES: usize>() -> [Node; NODES] {
    let nodes = cluster::with().setting("maxmemory_policy", "allkeys-lru").start();
    cluster::wait_until_unprotected();
    nodes
}

#[test]
fn a_pause_of_three_seconds_loses_no_key_moves_no_slot_and_closes_no_subscriber() {
    let [a, paused, _] = start_cache();
    let keys = fill(a, 1000);
    let owners = cluster::owners();
    let mut subscriber = paused.connect();
    subscriber.call("SUBSCRIBE news").succeeds();
    let mut writer = a.connect();
    let key = paused.key();
    paused.pause();
    writer.send(["SET", &key, &keys::value_of(&key)]);
    run_for(Duration::from_secs(3));
    paused.resume();
    writer.read().ok();
    cluster::settle();
    assert_eq!(cluster::owners(), owners);
    assert_holds(a, &keys);
    a.call("PUBLISH news after").is(1);
    subscriber.read().item(2).is("after");
}

#[test]
fn keys_without_an_expiry_time_wait_for_their_node_and_a_lock_has_one_holder() {
    cluster::with().setting("maxmemory_policy", "volatile-lru").start::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    let keys = fill(other, 1000);
    let lock = |node: Node| node.connect().select(UNSHARDED).call("SET lock mine NX");
    lock(owner).ok();
    let mut near = owner.connect().select(UNSHARDED);
    owner.isolate();
    run_for(LONG);
    assert!(lock(other).error_code().is_some());
    near.call("RPUSH jobs 1").fails("CLUSTERDOWN");
    assert!(cluster::status()["reasons"].to_string().contains("annulet forget"));
    cluster::heal();
    cluster::settle();
    lock(other).is(NIL);
    assert_holds(other, &keys);
}

#[test]
fn a_cache_of_keys_with_expiry_times_heals_when_a_machine_vanishes() {
    let [a, vanished, _] = cluster::with().setting("maxmemory_policy", "volatile-lru").start();
    let key = vanished.key();
    // The node protects this key for as long as it has no expiry time.
    a.call(["SET", &key, "v"]).ok();
    a.call(["EXPIRE", &key, "1000"]).is(1);
    cluster::wait_until_unprotected();
    vanished.isolate();
    a.call(["GET", &key]).is(NIL);
    assert!(!cluster::members().contains(&vanished));
}

#[test]
fn a_cache_heals_when_a_machine_and_the_namenode_fail_together() {
    let [a, vanished, _] = start_cache();
    let key = vanished.key();
    vanished.isolate();
    NAMENODE.restart();
    vanished.wait_until_removed();
    a.call(["SET", &key, "v"]).ok();
}

#[test]
fn the_cache_of_a_silent_node_heals_and_its_queue_waits_for_it() {
    start_cache::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    let queue_slot = Slot::of_database(UNSHARDED);
    let owners = cluster::owners();
    let key = key_in(|it| owners[it.index()] == Some(owner) && Some(it) != queue_slot);
    other.call(["SET", &key, "old"]).ok();
    other.connect().select(UNSHARDED).call("RPUSH jobs 1 2 3").is(3);
    let mut near = owner.connect();
    owner.isolate();
    wait_until("only the queue waits", || owner.slot_count() == 1);
    other.call(["SET", &key, "new"]).ok();
    assert!(near.call(["GET", &key]).error_code().is_some());
    cluster::heal();
    cluster::settle();
    cluster::assert_fair();
    near.call(["GET", &key]).is("new");
    other.connect().select(UNSHARDED).call("LLEN jobs").is(3);
}

/// Pushes the first job of a queue at a node that has just been cut off. Returns whether an acknowledged job was lost.
fn loses_first_job() -> bool {
    start_cache::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    let mut near = owner.connect().select(UNSHARDED);
    owner.isolate();
    let is_acknowledged = near.call("RPUSH jobs 1").error_code().is_none();
    owner.wait_until_removed();
    is_acknowledged && other.connect().select(UNSHARDED).call("LLEN jobs").integer() == 0
}

#[test]
fn the_first_job_is_not_acknowledged_before_the_cluster_knows_of_its_queue() {
    assert!(!loses_first_job());
}

#[test]
fn the_first_job_is_lost_if_its_reply_does_not_wait() {
    mutant::choose(Some(Mutant::M46));
    assert!(loses_first_job());
}

#[test]
fn a_queue_that_began_while_only_other_nodes_were_in_reach_waits_for_its_node() {
    start_cache::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    owner.partition_from(NAMENODE);
    run_for(LONG);
    other.connect().select(UNSHARDED).call("RPUSH jobs 1").is(1);
    owner.isolate();
    wait_until("only the queue waits", || owner.slot_count() == 1);
    cluster::heal();
    cluster::settle();
    other.connect().select(UNSHARDED).call("LLEN jobs").is(1);
}

#[test]
fn a_queue_that_has_just_migrated_waits_for_its_new_node() {
    start_cache::<4>();
    let leaver = cluster::database_owner(UNSHARDED);
    leaver.connect().select(UNSHARDED).call("RPUSH jobs 1").is(1);
    leaver.begin_drain();
    let target = step_until("the queue has migrated", || {
        Some(cluster::database_owner(UNSHARDED)).filter(|it| *it != leaver)
    });
    target.isolate();
    run_for(LONG);
    cluster::heal();
    leaver.wait_until_left();
    cluster::settle();
    target.connect().select(UNSHARDED).call("LLEN jobs").is(1);
}

#[test]
fn a_cache_that_has_just_stopped_evicting_waits_for_its_node() {
    let [a, silent, _] = start_cache();
    let keys = fill(a, 300);
    silent.isolate();
    a.connect().send("CONFIG SET maxmemory-policy noeviction");
    run_for(LONG);
    cluster::heal();
    cluster::settle();
    assert_holds(a, &keys);
}

#[test]
fn forget_gives_up_the_keys_that_wait() {
    let [a, silent, _] = cluster::with().setting("maxmemory_policy", "noeviction").start();
    let key = silent.key();
    a.call(["SET", &key, "v"]).ok();
    silent.isolate();
    run_for(LONG);
    assert!(cluster::members().contains(&silent));
    silent.forget();
    a.call(["GET", &key]).is(NIL);
}

#[test]
fn without_a_namenode_a_majority_keeps_serving_and_a_minority_stops() {
    start_cache::<3>();
    let [owner, other, third] = cluster::nodes_by_database_role();
    let [kept, cut_off] = [other, third].map(Node::key);
    NAMENODE.kill();
    run_for(LONG);
    third.connect().select(UNSHARDED).call("RPUSH jobs 1").is(1);
    third.isolate();
    run_for(LONG);
    owner.call(["SET", &kept, "v"]).ok();
    third.call(["SET", &cut_off, "v"]).fails("CLUSTERDOWN");
    cluster::heal();
    wait_until("it serves again", || third.call(["SET", &cut_off, "v"]).error_code().is_none());
}

#[test]
fn a_node_with_an_asynchronous_replica_acknowledges_nothing_after_the_failover() {
    let [a, _, _] = cluster::with().replicas(1).async_replication().start();
    let key = a.key();
    let mut near = a.connect();
    a.isolate();
    step_until("the replica is promoted", || (cluster::owner(&key) != a).then_some(()));
    assert!(near.call(["SET", &key, "v"]).error_code().is_some());
}

#[test]
fn a_node_that_is_cut_off_closes_its_subscribers_and_tracking_clients_and_takes_no_new_ones() {
    let [a, _, _] = cluster::with().replicas(1).start();
    let mut subscriber = a.connect();
    subscriber.call("SUBSCRIBE news").succeeds();
    let mut tracker = a.connect().resp3();
    tracker.call("CLIENT TRACKING ON").ok();
    a.isolate();
    subscriber.read_to_end();
    tracker.read_to_end();
    a.call("SUBSCRIBE news").fails("CLUSTERDOWN");
    a.call("PUBLISH news x").fails("CLUSTERDOWN");
}

/// Cuts a node off, and returns when its lease has just ended.
fn end_lease(node: Node) {
    node.isolate();
    run_for(Duration::from_millis(1300));
}

#[test]
fn a_request_that_waits_for_the_lease_keeps_no_subscriber_open() {
    let [a, _, _] = cluster::start();
    let mut subscriber = a.connect();
    subscriber.call("SUBSCRIBE news").succeeds();
    let isolated_at = now();
    end_lease(a);
    subscriber.send("PING");
    assert!(subscriber.read_to_end().is_empty() && now() < isolated_at + Duration::from_secs(2));
}

#[test]
fn a_client_that_hangs_up_while_its_node_has_no_lease_writes_but_ends_its_blocking_command() {
    let [a, b, _] = cluster::start();
    let key = &b.key();
    b.call(["RPUSH", key, "first"]).is(1);
    let [mut producer, mut worker] = [a, a].map(Node::connect);
    end_lease(a);
    producer.send_all([format!("LPOP {{{key}}}:empty"), format!("RPUSH {key} second")]);
    worker.send(["BLPOP", key, "0"]);
    drop((producer, worker));
    run_for(Duration::from_millis(100));
    cluster::heal();
    wait_until("the write has run", || b.call(["LINDEX", key, "-1"]).text() == "second");
    cluster::settle();
    a.call(["LRANGE", key, "0", "-1"]).is(["first", "second"]);
}
