//! A node sends heartbeats and still cannot serve, or stalls again and again.

use super::*;

#[test]
fn a_node_that_stalls_again_and_again_loses_its_slots_without_errors_and_gets_them_back() {
    const STALL: Duration = Duration::from_millis(400);
    let [victim, b, c] = cluster::with().replicas(1).start();
    let keys = fill(victim, 3000);
    let load = Load::start(&[b, c]);
    wait_until("the node has no slots", || {
        victim.pause_for(STALL);
        run_for(STALL / 2);
        victim.slot_count() == 0
    });
    NAMENODE.call("STATUS").contains("is demoted because it stalls again and again");
    assert_eq!(NAMENODE.info("demoted_nodes"), 1);
    assert_eq!(victim.info("annulet_healthy"), 0);

    victim.wait_for_info("annulet_healthy", 1);
    load.finish_unnoticed();
    cluster::assert_fair();
    assert_holds(victim, &keys);
}

#[test]
fn the_replicas_of_an_owner_whose_disk_hangs_take_over_within_10_seconds() {
    let [victim, b, _] = cluster::with().replicas(1).data_dirs().setting("fsync", "always").start();
    let keys = fill(victim, 1000);
    let key = &victim.key();
    let began = now();
    victim.hang_disk(Duration::from_secs(20));
    wait_until("a write is acknowledged", || b.call(["SET", key, "v"]).value == ok());
    assert!(now() - began < Duration::from_secs(10), "{:?}", now() - began);
    assert_ne!(cluster::owner(key), victim);
    assert_holds(b, &keys);
}

#[test]
fn the_node_timeout_is_a_setting_of_the_whole_cluster() {
    let [a, b] = cluster::with().namenode_setting("cluster-node-timeout", "15000").start();
    b.call("CONFIG GET cluster-node-timeout").item(1).is("15000");
    a.call("CONFIG SET cluster-node-timeout 10").fails("ERR");
    cluster::config_set("cluster-node-timeout", "5000");
    b.call("CONFIG GET cluster-node-timeout").item(1).is("5000");
    b.pause_for(Duration::from_secs(3));
    assert_eq!(cluster::members(), [a, b]);
}

#[test]
fn the_replicas_of_an_owner_whose_disk_is_full_take_over_until_it_has_room() {
    let [victim, b, _] = cluster::with().replicas(1).data_dirs().start();
    let keys = fill(victim, 1000);
    let key = &victim.key();
    let value = &"x".repeat(100_000);
    victim.set_disk_full(true);
    wait_until("a write is refused", || b.call(["SET", key, value]).value != ok());
    let began = now();
    wait_until("a write is acknowledged", || b.call(["SET", key, "v"]).value == ok());
    assert!(now() - began < Duration::from_secs(10), "{:?}", now() - began);
    assert_eq!([victim, b].map(|it| it.info("annulet_healthy")), [0, 1]);

    victim.set_disk_full(false);
    cluster::settle();
    cluster::assert_fair();
    assert_holds(victim, &keys);
}

#[test]
fn a_node_that_loses_its_links_one_by_one_leaves_a_copy_of_each_slot() {
    let [victim, b, c] = cluster::with().replicas(1).start();
    let keys = fill(victim, 1000);
    victim.partition_from(b);
    run_for(Duration::from_millis(2500));
    victim.isolate();
    victim.wait_until_removed();
    assert_holds(c, &keys);
}

/// Sets a key of `owner`, and cuts the link to its `replica` until that is removed. Returns the key.
fn remove_replica(owner: Node, replica: Node) -> String {
    let key = owner.key();
    replica.call(["SET", &key, "v"]).ok();
    owner.partition_from(replica);
    wait_until("the replica is removed", || {
        cluster::holders(Slot::of_key(key.as_bytes())) == [owner]
    });
    key
}

/// Gives up a dead node, whose slots all have an outdated copy.
fn forget_with_copies(node: Node) {
    wait_until("the status offers the copies", || {
        cluster::status()["reasons"].to_string().contains(": 0 slots would start empty")
    });
    NAMENODE.call(["FORGET", &node.id()]).succeeds();
}

#[test]
fn a_removed_replica_keeps_its_copy_for_forget() {
    let [victim, b] = cluster::with().replicas(1).start();
    let key = &remove_replica(victim, b);
    victim.kill();
    forget_with_copies(victim);
    b.call(["GET", key]).is("v");
}

#[test]
fn a_removed_replica_keeps_its_copy_when_it_restarts() {
    let [victim, b] = cluster::with().replicas(1).data_dirs().start();
    let key = &remove_replica(victim, b);
    b.kill();
    b.start();
    wait_until("the NameNode has compared the copies", || NAMENODE.log().contains("are outdated"));
    victim.kill();
    forget_with_copies(victim);
    b.call(["GET", key]).is("v");
}

#[test]
fn kept_copies_make_room_for_the_new_replicas_of_their_owner() {
    let options = cluster::with().replicas(1).setting("maxmemory", "8mb");
    let [a, b] = options.setting("maxmemory-policy", "noeviction").start();
    // Otherwise `b` counts as a returning node, whose full syncs may fill all its memory.
    cluster::config_set("replica-rebuild-delay", "0");
    let mut client = a.connect();
    let value = "x".repeat(10_000);
    let mut count = 0;
    // A full sync may fill 93.75 % of the memory, and kept copies are dropped above 95 %. This level is between the two.
    while b.info("used_memory") < 7_930_000 {
        client.call(["SET", &format!("key:{count}"), &value]).ok();
        count += 1;
        run_for(Duration::from_millis(5));
    }
    remove_replica(a, b);
    // The slots of `a` grow, so that every batch needs more memory than the copies that it replaces.
    let mut keys = keys::numbered(1000);
    keys.iter_mut().for_each(|key| key.insert_str(0, "new:"));
    keys.retain(|key| cluster::owner(key) == a);
    keys::set_all(a.connect(), &keys);
    cluster::heal();
    // The last batch does not fit below 93.75 %.
    wait_until("most of the new keys have a replica", || {
        let slots = keys.iter().map(|key| Slot::of_key(key.as_bytes()));
        slots.filter(|&slot| cluster::holders(slot).len() == 2).count() > keys.len() / 2
    });
    assert_holds(b, &keys);
}
