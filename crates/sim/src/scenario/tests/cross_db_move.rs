//! MOVE between databases neither loses its key nor gives a wrong reply when replicas lag or nodes fail between its steps.

use super::*;

/// Returns a key whose slot has no copy on the owner of the database `UNSHARDED`.
fn key_apart_from_the_unsharded_database() -> String {
    key_in(|slot| !cluster::holders(slot).contains(&cluster::database_owner(UNSHARDED)))
}

#[test]
fn a_move_keeps_its_copy_if_the_deletion_of_the_original_is_not_acknowledged() {
    let [_, _, _] = cluster::with().replicas(1).start();
    let key = &key_apart_from_the_unsharded_database();
    let holders = [cluster::owner(key), cluster::replica(key)];
    let mut client = holders[0].connect();
    client.call(["SET", key, "v"]).ok();
    NAMENODE.kill();
    let trap = Trap::set(holders[0], cluster::database_owner(UNSHARDED), "*move-to");
    client.send(format!("MOVE {key} {UNSHARDED}"));
    let frame = trap.wait();
    holders[0].partition_from(holders[1]);
    frame.release();
    client.read().fails("INDETERMINATE");
    cluster::heal();
    NAMENODE.start();
    cluster::settle();
    client.call(["GET", key]).is(NIL);
    client.select(UNSHARDED).call(["GET", key]).is("v");
}

#[test]
fn a_move_keeps_the_original_until_the_async_replicas_have_the_copy() {
    let nodes: [Node; 3] = cluster::with().replicas(1).async_replication().start();
    let key = &key_apart_from_the_unsharded_database();
    let holders = [cluster::owner(key), cluster::replica(key)];
    let third = nodes.into_iter().find(|it| !holders.contains(it)).unwrap();
    let [mut source, mut target] = [UNSHARDED, SHARDED].map(|db| third.connect().select(db));
    target.call(["SET", key, "v"]).ok();
    target.call(format!("MOVE {key} {UNSHARDED}")).is(1);
    target.call("WAIT 1 0").is(1);
    holders[0].partition_from(holders[1]);
    source.send(format!("MOVE {key} {SHARDED}"));
    run_for(Duration::from_millis(50));
    target.call(["GET", key]).is("v");
    holders[0].kill();
    let reply = source.read();
    cluster::settle();
    target.call(["GET", key]).is(NIL);
    source.call(["GET", key]).is("v");
    reply.fails("INDETERMINATE");
}

/// Starts three nodes with async replicas, and writes a key in the database `UNSHARDED`. Returns a client of that database, the key,
/// and the owner and the replica of the key's slot in the database `SHARDED`. The client's node is neither of these two.
fn key_to_move_with_async_replicas() -> (Connection, String, [Node; 2]) {
    cluster::with().replicas(1).async_replication().start::<3>();
    let key = key_apart_from_the_unsharded_database();
    let mut source = cluster::database_owner(UNSHARDED).connect().select(UNSHARDED);
    source.call(["SET", &key, "v"]).ok();
    source.call("WAIT 1 0").is(1);
    let holders = [cluster::owner(&key), cluster::replica(&key)];
    (source, key, holders)
}

#[test]
fn a_change_to_sync_replication_does_not_end_the_wait_for_the_replicas() {
    let (mut source, key, [owner, replica]) = key_to_move_with_async_replicas();
    let mut admin = cluster::database_owner(UNSHARDED).connect();
    owner.partition_from(replica);
    source.send(format!("MOVE {key} {SHARDED}"));
    run_for(Duration::from_millis(50));
    admin.send("CONFIG SET replication sync");
    run_for(Duration::from_millis(200));
    owner.kill();
    let reply = source.read();
    cluster::settle();
    source.call(["GET", &key]).is("v");
    reply.fails("INDETERMINATE");
}

#[test]
fn a_move_ends_although_the_replica_of_a_busy_slot_lags() {
    let (mut mover, key, [owner, replica]) = key_to_move_with_async_replicas();
    owner.delay_link_to(replica, Duration::from_millis(150));
    let mut writer = owner.connect();
    let mut source = cluster::database_owner(UNSHARDED).connect().select(UNSHARDED);
    mover.send(format!("MOVE {key} {SHARDED}"));
    keys::keep_writing(&mut writer, &format!("{{{key}}}:busy"), Duration::from_secs(2));
    source.call(["EXISTS", &key]).is(0);
    mover.read().is(1);
    writer.call(["GET", &key]).is("v");
}

#[test]
fn a_move_does_not_mistake_its_own_outdated_copy_for_an_existing_key() {
    let nodes: [Node; 4] = cluster::with().replicas(1).async_replication().start();
    let key = &key_apart_from_the_unsharded_database();
    let involved = [cluster::database_owner(UNSHARDED), cluster::owner(key), cluster::replica(key)];
    let [source, owner, replica] = involved;
    let entry = nodes.into_iter().find(|it| !involved.contains(it)).unwrap();
    let [mut mover, mut writer] = [entry, source].map(|it| it.connect().select(UNSHARDED));
    writer.call(["SET", key, "old"]).ok();
    // The key changes while it is copied, so MOVE removes the copy.
    let trap = Trap::set(entry, owner, "*move-to");
    mover.send(format!("MOVE {key} {SHARDED}"));
    let copy = trap.wait();
    writer.call(["SET", key, "new"]).ok();
    let trap = Trap::set(entry, owner, "*move-from");
    copy.release();
    let removal = trap.wait();
    // The owner fails before its replica has that removal, and before MOVE can start again.
    owner.partition_from(replica);
    source.pause();
    removal.release();
    run_for(Duration::from_millis(50));
    owner.kill();
    run_for(Duration::from_millis(50));
    source.resume();
    mover.read().fails("INDETERMINATE");
    writer.call(["GET", key]).is("new");
}

#[test]
fn the_failure_of_an_unrelated_node_does_not_disturb_a_move() {
    let nodes: [Node; 3] = cluster::start();
    let [source, target] = [UNSHARDED, 2].map(cluster::database_owner);
    assert_ne!(source, target);
    let bystander = nodes.into_iter().find(|it| ![source, target].contains(it)).unwrap();
    let mut mover = source.connect().select(UNSHARDED);
    let mut writer = target.connect().select(2);
    mover.call("SET k v").ok();
    let trap = Trap::set(source, target, "*move-to");
    mover.send("MOVE k 2");
    let copy = trap.wait();
    let trap = Trap::set(target, source, "RES");
    copy.release();
    let reply = trap.wait();
    // After this write, MOVE could not remove its copy and start again.
    writer.call("APPEND k 2").is(2);
    bystander.kill();
    bystander.wait_until_removed();
    run_for(Duration::from_millis(100));
    reply.release();
    mover.read().is(1);
    mover.call("GET k").is(NIL);
    writer.call("GET k").is("v2");
}

#[test]
fn a_move_keeps_the_original_and_gives_up_in_time_if_all_copies_of_the_target_fail() {
    cluster::with().replicas(1).async_replication().start::<5>();
    let source_holders = cluster::holders(Slot::of_database(UNSHARDED).unwrap());
    let key = &key_in(|slot| cluster::holders(slot).iter().all(|it| !source_holders.contains(it)));
    let [owner, replica] = [cluster::owner(key), cluster::replica(key)];
    let mut source = source_holders[0].connect().select(UNSHARDED);
    source.call(["SET", key, "v"]).ok();
    owner.partition_from(replica);
    source.send(format!("MOVE {key} {SHARDED}"));
    run_for(Duration::from_millis(50));
    owner.kill();
    replica.kill();
    let failed = now();
    source.read().fails("INDETERMINATE");
    // The wait for the replica and the removal of the copy have a timeout of 5 s each.
    assert!(now() - failed < Duration::from_secs(11), "{:?}", now() - failed);
    source.call(["GET", key]).is("v");
}

#[test]
fn a_move_succeeds_although_the_replica_of_its_destination_fails() {
    let (mut mover, key, [owner, replica]) = key_to_move_with_async_replicas();
    replica.kill();
    mover.call(format!("MOVE {key} {SHARDED}")).is(1);
    mover.call(["GET", &key]).is(NIL);
    owner.call(["GET", &key]).is("v");
}

#[test]
fn a_move_waits_for_a_replica_that_the_node_of_its_client_does_not_know_yet() {
    let builder = cluster::with().async_replication();
    let [entry, owner, replica] = builder.namenode_setting("cluster-node-timeout", "10000").start();
    let source = (1..16).find(|it| cluster::database_owner(*it) == entry).unwrap();
    let mut mover = entry.connect().select(source);
    let mut admin = owner.connect();
    let trap = Trap::set(NAMENODE, entry, "CONFIG");
    admin.send("CONFIG SET replicas 1");
    let topology = trap.wait();
    let is_replicated = |slot| cluster::holders(slot) == [owner, replica];
    wait_until("a slot has a replica", || Slot::all().any(is_replicated));
    let key = &key_in(is_replicated);
    mover.call(["SET", key, "v"]).ok();
    run_for(Duration::from_millis(100));
    owner.partition_from(replica);
    mover.send(format!("MOVE {key} {SHARDED}"));
    run_for(Duration::from_millis(100));
    owner.kill();
    topology.release();
    let reply = mover.read();
    mover.call(["GET", key]).is("v");
    reply.fails("INDETERMINATE");
}

#[test]
fn a_key_or_a_field_that_expires_during_a_move_causes_no_error() {
    let [_, _, _] = cluster::start();
    let [source, target] = [UNSHARDED, 2].map(cluster::database_owner);
    let mut mover = source.connect().select(UNSHARDED);
    for (key, write, remains) in [
        ("string", "SET string v PX 50", 0),
        ("emptied", "HSETEX emptied PX 50 FIELDS 1 f v", 0),
        ("hash", "HSETEX hash PX 50 FIELDS 1 f v", 1),
    ] {
        if remains == 1 {
            mover.call(["HSET", key, "stays", "v"]).is(1);
        }
        mover.call(write).succeeds();
        let trap = Trap::set(source, target, "*move-to");
        mover.send(["MOVE", key, "2"]);
        let copy = trap.wait().deliver();
        run_for(Duration::from_millis(200));
        copy.release();
        mover.read().is(remains);
        mover.call(["EXISTS", key]).is(0);
        target.connect().select(2).call(["EXISTS", key]).is(remains);
    }
}

#[test]
fn a_move_within_one_node_keeps_its_key_although_the_node_of_its_client_knows_no_replicas() {
    let builder = cluster::with().async_replication();
    let nodes: [Node; 4] = builder.namenode_setting("cluster-node-timeout", "10000").start();
    let [entry, other, ..] = nodes;
    let trap = Trap::set(NAMENODE, entry, "CONFIG");
    let mut admin = other.connect();
    admin.send("CONFIG SET replicas 1");
    let topology = trap.wait();
    // Two databases have the same owner and different replicas, and `entry` has no copy of either.
    let holders = |db| cluster::holders(Slot::of_database(db).unwrap());
    let is_apart = |db: &u8| holders(*db).len() == 2 && !holders(*db).contains(&entry);
    let find_pair = || {
        let databases: Vec<u8> = (1..16).filter(is_apart).collect();
        let mut pairs = databases.iter().flat_map(|a| databases.iter().map(move |b| [*a, *b]));
        pairs.find(|[a, b]| holders(*a)[0] == holders(*b)[0] && holders(*a) != holders(*b))
    };
    wait_until("two such databases exist", || find_pair().is_some());
    let [source, target] = find_pair().unwrap();
    let [owner, target_replica] = holders(target)[..] else { panic!("two copies") };
    let mut mover = entry.connect().select(source);
    mover.call("SET k v").ok();
    run_for(Duration::from_millis(100));
    owner.partition_from(target_replica);
    mover.send(format!("MOVE k {target}"));
    run_for(Duration::from_millis(100));
    owner.kill();
    topology.release();
    let _ = mover.read();
    cluster::settle();
    let copies = [source, target].map(|db| entry.connect().select(db).call("EXISTS k").integer());
    assert_ne!(copies, [0, 0], "the key is lost");
}

#[test]
fn a_move_within_one_node_works_after_the_replicas_are_turned_off() {
    let [a, _] = cluster::with().replicas(1).start();
    let target = (2..16).find(|it| cluster::database_owner(*it) == cluster::database_owner(1));
    let mut mover = a.connect().select(1);
    mover.call("SET k v").ok();
    cluster::config_set("replicas", "0");
    mover.call(format!("MOVE k {}", target.unwrap())).is(1);
}
