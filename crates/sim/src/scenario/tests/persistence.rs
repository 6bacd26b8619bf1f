//! Nodes with data directories: restarts, and when a write is synced.

use annulet_cluster::replication::LEASE_MS;

use super::join::join_halfway;
use super::*;

#[test]
fn the_slots_of_a_node_that_is_down_wait_for_it_and_the_others_are_served() {
    let [a, b] = cluster::with().data_dirs().start();
    let near = &a.key();
    let far = &b.key();
    a.call(["SET", far, "old"]).ok();
    b.kill();
    wait_until("STATUS names the node", || {
        cluster::status().to_string().contains("annulet forget")
    });
    assert!(a.call(["SET", far, "new"]).error_code().is_some());
    assert!(a.call("BGSAVE").error_code().is_some());
    // A cluster port saves its own node.
    a.connect_to(Port::Cluster).call("SAVE").ok();
    a.call(["SET", near, "new"]).ok();
    b.restart();
    cluster::settle();
    a.call(["GET", far]).is("old");
}

#[test]
fn a_cluster_that_is_killed_in_the_middle_of_a_join_has_each_key_once() {
    let [a, _] = cluster::with().data_dirs().start();
    let keys = fill(a, 10_000);
    let (newcomer, frame) = join_halfway(a);
    frame.deliver().swallow();
    cluster::restart_all();
    cluster::assert_fair();
    assert_key_count(keys.len());
    assert_holds(newcomer, &keys);
}

#[test]
fn waitaof_syncs_the_copies_of_the_written_slots_and_counts_them() {
    let [a, b] = cluster::with().replicas(1).data_dirs().setting("fsync", "no").start();
    let mut client = a.connect();
    client.call("WAITAOF 1 1 0").is([1, 1]);
    client.call("SET k v").ok();
    assert!(a.info("aof_buffer_length") > 0 && b.info("aof_buffer_length") > 0);
    client.call("WAITAOF 1 1 0").is([1, 1]);
    assert_eq!(cluster::total("aof_buffer_length"), 0);
}

#[test]
fn a_key_that_moves_to_an_unsharded_database_and_back_survives_a_power_loss_of_each_target() {
    cluster::with().data_dirs().setting("fsync", "no").start::<2>();
    let [database_owner, key_owner] = cluster::nodes_by_database_role();
    let key = &key_owner.key();
    key_owner.call(["SET", key, "value"]).ok();
    for (source, target, source_node, target_node) in [
        (SHARDED, UNSHARDED, key_owner, database_owner),
        (UNSHARDED, SHARDED, database_owner, key_owner),
    ] {
        let mut client = source_node.connect().select(source);
        client.call(format!("MOVE {key} {target}")).is(1);
        target_node.lose_power();
        target_node.restart();
        cluster::settle();
        client.call(["GET", key]).is(NIL);
        client.select(target).call(["GET", key]).is("value");
    }
}

#[test]
fn a_restarted_node_serves_only_after_the_leases_that_it_may_have_granted() {
    let [a] = cluster::with().replicas(1).data_dirs().start();
    a.call("SET k v").ok();
    let began = now();
    a.restart();
    wait_until("the key is served", || a.call("GET k").value == "v".into());
    assert!(now() - began >= Duration::from_millis(LEASE_MS), "{:?}", now() - began);
}

#[test]
fn a_new_fsync_policy_is_not_confirmed_while_a_node_lacks_it() {
    let [a, b] = cluster::with().data_dirs().setting("forward-timeout-ms", "1000").start();
    b.pause();
    a.call("CONFIG SET appendfsync always").fails_with("has not confirmed");
    b.resume();
    wait_until("both nodes confirm it", || a.call("CONFIG SET appendfsync always").value == ok());
}

#[test]
fn a_node_that_was_declared_dead_does_not_erase_the_last_copy() {
    let [stale, lost] = cluster::with().replicas(1).data_dirs().start();
    let keys = fill(stale, 3000);
    stale.pause();
    wait_until("it is declared dead", || cluster::status()["members"] == 1);
    lost.kill();
    stale.resume();
    wait_until("it keeps its directory", || stale.log().contains("may have the last copy"));
    stale.call("GET k:1").fails("CLUSTERDOWN");

    stale.kill();
    stale.start();
    let offer = format!("{SLOT_COUNT} go back to an older copy");
    wait_until("STATUS offers its copies", || cluster::status().to_string().contains(&offer));
    NAMENODE.call(["FORGET", &lost.id()]).succeeds();
    cluster::settle();
    assert_holds(stale, &keys);
}
