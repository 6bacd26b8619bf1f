//! MOVE, RENAME, LMOVE and SMOVE lose nothing that they take to another slot, although replicas or disks lag.

use super::*;

/// Each command that moves `value` from `source` to `target`, the command that writes it, and the one that counts it.
const MOVES: [[&str; 3]; 4] = [
    ["RENAME source target", "SET source value", "EXISTS key"],
    ["LMOVE source target LEFT LEFT", "RPUSH source value", "LLEN key"],
    ["BRPOPLPUSH source target 0", "RPUSH source value", "LLEN key"],
    ["SMOVE source target value", "SADD source value", "SCARD key"],
];

#[test]
fn a_value_that_has_moved_survives_a_power_loss_of_its_target() {
    let [from, to] = cluster::with().data_dirs().setting("fsync", "no").start();
    let [source, target] = &[from, to].map(Node::key);
    let with_keys = |line: &str| line.replace("source", source).replace("target", target);
    for [command, write, count] in MOVES {
        from.call(with_keys(write)).succeeds();
        from.call(with_keys(command)).succeeds();
        to.lose_power();
        to.restart();
        cluster::settle();
        from.call(count.replace("key", source)).is(0);
        from.call(count.replace("key", target)).is(1);
        from.call(["DEL", target]).is(1);
    }
}

#[test]
fn the_nodes_that_finish_a_move_for_its_coordinator_sync_its_target_too() {
    let [entry, from, to] = cluster::with().data_dirs().setting("fsync", "no").start();
    let [source, target] = &[from, to].map(Node::key);
    let mut client = entry.connect();
    client.call(["SET", source, "value"]).ok();
    let trap = Trap::set(entry, to, "DiskRequest");
    client.send(["RENAME", source, target]);
    let sync = trap.wait();
    entry.kill();
    sync.cut();
    from.call(["GET", source]).is(NIL);
    to.lose_power();
    to.restart();
    entry.start();
    cluster::settle();
    from.call(["GET", target]).is("value");
}

#[test]
fn a_move_begins_again_if_a_power_loss_has_undone_its_decision() {
    let builder = cluster::with().data_dirs().setting("fsync", "no");
    let [from, to] = builder.setting("forward_timeout_ms", "20000").start();
    let [source, target] = &[from, to].map(Node::key);
    let mut client = from.connect();
    client.call(["SET", source, "value"]).ok();
    let trap = Trap::set(from, to, "DiskRequest");
    client.send(["RENAME", source, target]);
    let sync = trap.wait();
    to.lose_power();
    sync.cut();
    to.restart();
    client.read().ok();
    client.call(["MGET", source, target]).is([NIL, "value".into()]);
}

/// Returns a key whose slot has no copy on the owner of the database `UNSHARDED`.
fn key_apart_from_the_unsharded_database() -> String {
    key_in(|slot| !cluster::holders(slot).contains(&cluster::database_owner(UNSHARDED)))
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
fn a_move_keeps_the_original_until_the_async_replicas_have_the_copy() {
    let (mut source, key, [owner, replica]) = key_to_move_with_async_replicas();
    owner.partition_from(replica);
    source.send(format!("MOVE {key} {SHARDED}"));
    run_for(Duration::from_millis(50));
    owner.kill();
    source.read().fails("INDETERMINATE");
    cluster::settle();
    source.call(["GET", &key]).is("v");
    source.select(SHARDED).call(["GET", &key]).is(NIL);
}

#[test]
fn a_move_ends_although_the_replica_of_a_busy_slot_lags() {
    let (mut mover, key, [owner, replica]) = key_to_move_with_async_replicas();
    owner.delay_link_to(replica, Duration::from_millis(150));
    let mut writer = owner.connect();
    mover.send(format!("MOVE {key} {SHARDED}"));
    keys::keep_writing(&mut writer, &format!("{{{key}}}:busy"), Duration::from_secs(2));
    cluster::database_owner(UNSHARDED).connect().select(UNSHARDED).call(["EXISTS", &key]).is(0);
    mover.read().is(1);
    writer.call(["GET", &key]).is("v");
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
fn a_key_that_moves_is_in_one_database_whenever_a_node_fails() {
    let nodes: [Node; 5] = cluster::with().replicas(1).start();
    for is_moved in [false, true] {
        let target = cluster::database_owner(UNSHARDED);
        let source = nodes.into_iter().find(|it| *it != target && it.is_running()).unwrap();
        let key = &source.key();
        let mut client = source.connect();
        client.call(["SET", key, "v"]).ok();
        let trap = Trap::set_after(is_moved.into(), source, target, "*step");
        client.send(format!("MOVE {key} {UNSHARDED}"));
        let frame = trap.wait();
        source.kill();
        frame.cut();
        let counts =
            [SHARDED, UNSHARDED].map(|db| target.connect().select(db).call(["DEL", key]).integer());
        assert_eq!(counts, [i64::from(!is_moved), i64::from(is_moved)]);
        cluster::settle();
    }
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
        let copy = trap.wait();
        run_for(Duration::from_millis(200));
        copy.release();
        mover.read().succeeds();
        mover.call(["EXISTS", key]).is(0);
        target.connect().select(2).call(["EXISTS", key]).is(remains);
    }
}
