//! A switch of a database's mode happens completely or not at all, whatever fails meanwhile.

use annulet_datanode::sim_hooks::NodeInspector;
use annulet_ring::Slot;

use super::*;
use crate::check;
use crate::object::SWITCHED_DATABASE as DB;
use crate::raw_client::RawReply;
use crate::scenario::node::key_in;
use crate::scenario::runner::{self, step_until};

const KEYS: usize = 600;

fn client(node: Node) -> Connection {
    node.connect().select(DB)
}

fn fill_database(node: Node) {
    keys::set_all(client(node), &keys::numbered(KEYS));
}

/// Returns the owner of the database in its unsharded mode, and another node.
fn owner_and_other() -> (Node, Node) {
    let owner = cluster::database_owner(DB);
    (owner, cluster::nodes().into_iter().find(|it| *it != owner).expect("two nodes run"))
}

pub(super) fn inspector(node: Node) -> NodeInspector {
    runner::with(|it| it.world.processes.borrow()[&node.host()].inspector.clone()).expect("it runs")
}

/// Begins a switch with a flush, of whose last phase `late` does not hear. Returns when all other nodes have closed the database.
#[track_caller]
fn begin_without(late: Node) -> (Connection, HeldFrame) {
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(2, NAMENODE, late, "CONFIG");
    admin.send("SHARD 15 FLUSH");
    let frame = trap.wait();
    wait_until("the database is closed", || {
        cluster::nodes().into_iter().all(|it| it == late || inspector(it).has_closed_database())
    });
    (admin, frame)
}

/// Runs a switch with a flush up to its commit, of which `late` does not hear.
#[track_caller]
fn commit_without(late: Node) -> (Connection, HeldFrame) {
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(3, NAMENODE, late, "CONFIG");
    admin.send("SHARD 15 FLUSH");
    (admin, trap.wait())
}

/// Waits until no database is closed and no key is hidden. Checks the modes and the number of keys through each node.
#[track_caller]
fn assert_ends_with(sharded: &str, keys: usize) {
    cluster::settle();
    wait_until("K4", || runner::with(|it| check::are_switches_complete(&it.world)));
    for node in cluster::nodes() {
        assert_eq!(node.info_text("annulet_sharded_databases"), sharded);
        client(node).call("DBSIZE").is(keys as i64);
    }
}

/// Checks that the database is sharded and empty, and that a switch back brings no key back.
#[track_caller]
fn assert_flushed() {
    assert_ends_with("0,15", 0);
    NAMENODE.call("UNSHARD 15").is(0);
    assert_ends_with("0", 0);
}

#[test]
fn a_namenode_that_dies_before_the_commit_reopens_the_old_mode() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    fill_database(other);
    let (_admin, frame) = begin_without(other);
    NAMENODE.kill();
    frame.cut();
    for node in [owner, other] {
        client(node).call("SET new v").fails("TRYAGAIN");
        node.call(["SET", &owner.key(), "v"]).ok();
    }
    NAMENODE.start();
    assert_ends_with("0", KEYS);
}

#[test]
fn a_namenode_that_dies_after_the_commit_publishes_the_new_mode() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    fill_database(other);
    let (_admin, frame) = commit_without(owner);
    NAMENODE.kill();
    frame.cut();
    client(owner).call("GET k:0").fails("TRYAGAIN");
    NAMENODE.start();
    assert_flushed();
}

/// Lets `fault` happen to the owner of the unsharded database or to another node, when that node is about to hear of each phase of a
/// switch that keeps the keys, and of its commit. A client writes before each switch and after the fault.
fn keeps_all_keys_at_each_step(fault: impl Fn(Node)) {
    let mut is_sharded = false;
    let mut writes = 0;
    fill_database(cluster::nodes()[0]);
    for (configs, hits_owner) in (0..5).flat_map(|it| [(it, true), (it, false)]) {
        let (owner, other) = owner_and_other();
        let [victim, survivor] = if hits_owner { [owner, other] } else { [other, owner] };
        writes += 1;
        client(survivor).call("INCR count").is(writes);
        let mut admin = NAMENODE.connect();
        let trap = Trap::set_after(configs, NAMENODE, victim, "CONFIG");
        admin.send(if is_sharded { "UNSHARD 15" } else { "SHARD 15" });
        let frame = trap.wait();
        fault(victim);
        frame.cut();
        is_sharded ^= configs == 4;
        assert_ends_with(if is_sharded { "0,15" } else { "0" }, KEYS + 1);
        client(survivor).call("GET count").is(&*writes.to_string());
    }
}

#[test]
fn a_failover_at_any_step_keeps_all_keys_even_with_async_replicas() {
    let [_, _, _] = cluster::with().replicas(1).async_replication().start();
    keeps_all_keys_at_each_step(|victim| {
        victim.kill();
        cluster::settle();
        victim.restart();
    });
}

#[test]
fn a_restart_of_the_namenode_at_any_step_keeps_all_keys() {
    let [_, _] = cluster::start();
    keeps_all_keys_at_each_step(|_| {
        NAMENODE.kill();
        NAMENODE.start();
    });
}

#[test]
fn the_copy_survives_a_power_loss_right_after_the_commit() {
    let nodes: [Node; 3] = cluster::with().data_dirs().start();
    fill_database(nodes[0]);
    for (switch, sharded) in [("SHARD 15", "0,15"), ("UNSHARD 15", "0")] {
        NAMENODE.call(switch).is(KEYS as i64);
        nodes.iter().for_each(|it| it.lose_power());
        nodes.iter().for_each(|it| it.start());
        assert_ends_with(sharded, KEYS);
    }
}

/// Runs a switch that keeps the keys until `late` is about to hear of the pause. The keys are copied by then.
#[track_caller]
fn copy_without_pausing(late: Node) -> (Connection, HeldFrame) {
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(2, NAMENODE, late, "CONFIG");
    admin.send("SHARD 15");
    (admin, trap.wait())
}

#[test]
fn a_flush_or_a_cancellation_aborts_the_copy_and_no_key_returns() {
    let [_, _] = cluster::start();
    let (owner, _) = owner_and_other();
    for (flush, code, keys) in [("FLUSHDB SYNC", "TRYAGAIN", 0), ("", "ABORTED", KEYS)] {
        fill_database(owner);
        let (mut admin, frame) = copy_without_pausing(owner);
        match flush {
            "" => NAMENODE.call("CANCELSWITCH 15").ok(),
            flush => client(owner).call(flush).ok(),
        }
        frame.release();
        admin.read().fails(code);
        assert_ends_with("0", keys);
    }
    let (mut admin, frame) = copy_without_pausing(owner);
    client(owner).call("FLUSHALL").ok();
    frame.release();
    admin.read().fails("TRYAGAIN");
    NAMENODE.call("SHARD 15").is(0);
    assert_ends_with("0,15", 0);
}

#[test]
fn writes_that_outrun_the_copy_abort_the_switch() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    fill_database(owner);
    owner.delay_link_to(other, Duration::from_millis(110));
    let mut writer = client(owner);
    let write = format!("SET {} {}", other.key(), "x".repeat(1_200_000));
    let is_switching = || !NAMENODE.call("SWITCH").text().contains(r#""switch":null"#);
    writer.call(&*write).ok();
    let mut admin = NAMENODE.connect();
    admin.send("SHARD 15");
    wait_until("the switch has begun", is_switching);
    while is_switching() {
        writer.call(&*write).ok();
        run_for(Duration::from_millis(100));
    }
    admin.read().fails_with("faster than it can be copied");
    assert_ends_with("0", KEYS + 1);
}

#[test]
fn a_switch_is_aborted_when_its_administrator_is_gone() {
    let [_, _] = cluster::start();
    let (owner, _) = owner_and_other();
    fill_database(owner);
    let (admin, frame) = copy_without_pausing(owner);
    drop(admin);
    wait_until("it is aborted", || NAMENODE.call("SWITCH").text().contains(r#""switch":null"#));
    frame.release();
    assert_ends_with("0", KEYS);
}

/// Starts three nodes, and fills most of one node with the database, whose keys are evictable. Returns the number of keys.
fn start_full_cache(options: cluster::ClusterBuilder) -> usize {
    let options = options.setting("unsharded-maxmemory-policy", "allkeys-lru");
    let options = options.setting("maxmemory-policy", "allkeys-lru");
    let [_, _, _] = options.setting("maxmemory", "2mb").start();
    let (owner, _) = owner_and_other();
    let mut client = client(owner);
    let value = "x".repeat(4000);
    let numbers = (0..).take_while(|_| owner.info("used_memory_dataset") < 1_850_000);
    numbers.map(|number| client.call(["SET", &format!("k:{number}"), &value]).ok()).count()
}

#[test]
fn a_full_node_that_restarts_with_a_copy_evicts_no_key() {
    let keys = start_full_cache(cluster::with().data_dirs());
    let (owner, _) = owner_and_other();
    let (_admin, frame) = copy_without_pausing(owner);
    // Within this time `everysec` syncs the copy.
    run_for(Duration::from_millis(1200));
    assert!(owner.info("used_memory_dataset") > 2_200_000);
    owner.kill();
    frame.cut();
    owner.start();
    assert_ends_with("0", keys);
}

#[test]
fn a_full_node_has_room_for_writes_before_the_keys_of_the_old_mode_are_deleted() {
    let keys = start_full_cache(cluster::with().replicas(1));
    let [owner, replica] = cluster::holders(Slot::of_database(DB).unwrap())[..] else { panic!() };
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(4, NAMENODE, owner, "CONFIG");
    admin.send("SHARD 15");
    let frame = trap.wait();
    let mut writer = client(replica);
    let tag = replica.key();
    for number in 0..120 {
        writer.call(["SET", &format!("{{{tag}}}{number}"), &"x".repeat(4000)]).ok();
    }
    frame.release();
    assert_ends_with("0,15", keys + 120);
}

/// Loses the store and a node other than the owner while a switch has closed the database. Returns the owner, which keeps its copy.
fn lose_store_while_closed() -> Node {
    let (owner, lost) = owner_and_other();
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(3, NAMENODE, lost, "CONFIG");
    admin.send("SHARD 15");
    let frame = trap.wait();
    wait_until("the database is closed", || inspector(owner).has_closed_database());
    NAMENODE.kill();
    lost.kill();
    frame.cut();
    runner::with(|it| it.world.disk.content().restore_backup(None));
    let id = lost.id();
    NAMENODE.restart();
    wait_until("the lost node is forgotten", || {
        NAMENODE.call(["FORGET", &id]).error_code().is_none()
    });
    wait_until("STATUS warns", || cluster::status().to_string().contains("clients cannot see"));
    owner
}

#[test]
fn the_advice_of_status_reveals_a_kept_copy() {
    let [node, _, _] = cluster::with().start();
    fill_database(node);
    let owner = lose_store_while_closed();
    cluster::settle();
    for request in ["SHARD 15", "SHARD 15 FLUSH"] {
        assert_eq!(NAMENODE.call(request).error_code(), Some("ABORTED"));
    }
    client(owner).call("DBSIZE").is(KEYS as i64);
    let copied: usize = cluster::nodes().into_iter().map(|it| inspector(it).hidden_keys()).sum();
    assert!(copied > KEYS / 2);
    client(owner).call("FLUSHDB SYNC").ok();
    NAMENODE.call("SHARD 15").is(0);
    assert_ends_with("0,15", copied);
}

#[test]
fn a_full_node_evicts_no_key_for_a_copy_that_it_has_to_keep() {
    let keys = start_full_cache(cluster::with());
    let owner = lose_store_while_closed();
    run_for(Duration::from_secs(2));
    client(owner).call("DBSIZE").is(keys as i64);
    cluster::settle();
    owner.call("FLUSHALL").ok();
    run_for(Duration::from_secs(60));
    let limit = || {
        NAMENODE.call("NODES").json().to_string().matches(r#""memory_bytes_max":2097152"#).count()
    };
    wait_until("the limits fall", || limit() == cluster::nodes().len());
}

#[test]
fn a_switch_waits_for_the_mset_of_a_client_that_has_disconnected() {
    let [a, b] = cluster::with().sharded_databases("0,15").start();
    let trap = Trap::set(a, b, "MSET");
    let mut writer = client(a);
    // The unread reply makes the client reset its connection, and the pop makes the node end it at once.
    writer.send_all([
        "PING".to_owned(),
        format!("MSET {} v {} v", a.key(), b.key()),
        format!("LPOP {{{}}}list", b.key()),
    ]);
    let frame = trap.wait();
    let clients = a.info("connected_clients");
    drop(writer);
    a.wait_for_info("connected_clients", clients - 1);
    let mut admin = NAMENODE.connect();
    admin.send("UNSHARD 15 FLUSH");
    admin.read().fails_with("has not ended in time");
    frame.release();
    wait_until("the MSET has ended", || client(a).call("DBSIZE").integer() == 2);
    NAMENODE.call("UNSHARD 15").is(2);
}

#[test]
fn a_copy_does_not_expire_before_it_has_all_changes() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    let key = &other.key();
    client(owner).call(["SET", key, "v", "PX", "200"]).ok();
    let (mut admin, frame) = copy_without_pausing(owner);
    let trap = Trap::set(owner, other, "CALL");
    client(owner).call(["PERSIST", key]).is(1);
    let batch = trap.wait();
    run_for(Duration::from_millis(600));
    batch.release();
    frame.release();
    admin.read().is(1);
    client(other).call(["GET", key]).is("v");
}

#[test]
fn a_replica_that_is_promoted_after_the_commit_deletes_the_keys() {
    let [_, _, _] = cluster::with().replicas(1).start();
    let (owner, other) = owner_and_other();
    fill_database(other);
    let (mut admin, frame) = commit_without(owner);
    assert!(inspector(owner).has_closed_database());
    owner.kill();
    frame.cut();
    admin.read().is(KEYS as i64);
    assert_flushed();
}

#[test]
fn the_deletion_goes_on_after_a_power_loss() {
    let nodes: [Node; 2] = cluster::with().data_dirs().sharded_databases("0,15").start();
    fill_database(nodes[0]);
    let kept = fill(nodes[0], 100);
    // Within this time `everysec` syncs the keys.
    run_for(Duration::from_secs(2));
    // The first node loses deletions that it has not synced. The second one has not begun to delete.
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(3, NAMENODE, nodes[1], "CONFIG");
    admin.send("UNSHARD 15 FLUSH");
    let frame = trap.wait();
    step_until("the deletion has begun", || {
        let node = inspector(nodes[0]);
        (!node.has_closed_database() && node.hidden_keys() < KEYS / 4).then_some(())
    });
    nodes.iter().for_each(|it| it.lose_power());
    frame.cut();
    nodes.iter().for_each(|it| it.start());
    assert_ends_with("0", 0);
    NAMENODE.call("SHARD 15").is(0);
    cluster::restart_all();
    assert_ends_with("0,15", 0);
    assert_holds(nodes[0], &kept);
}

#[test]
fn a_silent_node_makes_a_switch_time_out_and_no_client_gets_an_error() {
    let [_, _, _] = cluster::start();
    cluster::config_set("cluster-node-timeout", "30000");
    let (owner, other) = owner_and_other();
    let silent = cluster::nodes().into_iter().find(|it| ![owner, other].contains(it)).unwrap();
    fill_database(other);
    let mut blocked = client(other);
    blocked.send("BLPOP queue 0");
    let mut transaction = client(other);
    transaction.multi(["INCR count"]);
    let (mut admin, frame) = begin_without(silent);
    silent.pause();
    frame.release();
    let requests = ["INCR count", "GET k:0", "DBSIZE", "SCAN 0", "BLPOP none 0.1"];
    let mut waiting = Vec::new();
    for (node, request) in [owner, other].into_iter().flat_map(|it| requests.map(|r| (it, r))) {
        let mut client = client(node);
        client.send(request);
        waiting.push(client);
    }
    admin.read().fails_with(&format!("{} has not closed the database", silent.id()));
    waiting.iter_mut().for_each(|it| it.read().succeeds());
    transaction.call("EXEC").is([3]);
    client(owner).call("RPUSH queue job").is(1);
    blocked.read().is(["queue", "job"]);
    silent.resume();
    assert_ends_with("0", KEYS + 1);
}

#[test]
fn wait_counts_the_replicas_of_the_slot_to_which_a_switch_has_moved_a_blocked_command() {
    let nodes: [Node; 3] = cluster::with().replicas(1).async_replication().start();
    let old_holders = cluster::holders(Slot::of_database(DB).unwrap());
    let key = &key_in(|slot| !old_holders.contains(&cluster::holders(slot)[0]));
    let new_holders = cluster::holders(Slot::of_key(key.as_bytes()));
    let third = nodes.into_iter().find(|it| !new_holders.contains(it)).unwrap();
    let mut blocked = client(third);
    blocked.send(["BLPOP", key, "0"]);
    wait_until("the client is blocked", || third.info("blocked_clients") == 1);
    NAMENODE.call("SHARD 15").is(0);
    new_holders[0].partition_from(new_holders[1]);
    client(third).call(["RPUSH", key, "job"]).is(1);
    blocked.read().is([key, "job"]);
    blocked.call("WAIT 1 50").is(0);
    cluster::heal();
    blocked.call("WAIT 1 0").is(1);
}

#[test]
fn no_near_cache_answers_with_a_key_that_a_switch_has_flushed() {
    let [_, _] = cluster::with().setting("near_cache_size", "1mb").start();
    let (owner, holder) = owner_and_other();
    let key = owner.key();
    let get = format!("GET {key}");
    let [mut reader, mut writer] = [holder, owner].map(client);
    writer.call(["SET", &key, "old"]).ok();
    near_cache::warm(holder, &mut reader, &get);
    // The holder hears neither of the recall nor of the commit.
    holder.partition_from(owner);
    let (mut admin, frame) = commit_without(holder);
    wait_until("the owner has the new mode", || !inspector(owner).has_closed_database());
    writer.call(&*get).is(NIL);
    reader.send(&*get);
    cluster::heal();
    run_for(Duration::from_millis(100));
    frame.release();
    admin.read().is(1);
    reader.read().is(NIL);
    assert_flushed();
    reader.call(&*get).is(NIL);
}

#[test]
fn a_switch_recalls_the_read_leases_of_all_slots_at_once() {
    let options = cluster::with().setting("near_cache_size", "4mb");
    let [holder, owner] = options.setting("ordered_pipelines", "false").start();
    let mut reader = holder.connect();
    let keys: Vec<_> =
        fill(owner, 400).into_iter().filter(|it| cluster::owner(it) == owner).collect();
    wait_until("most slots have leases", || {
        reader.call_all(keys.iter().map(|it| ["GET", it]));
        owner.info("annulet_read_leases") > 150
    });
    let began = now();
    let (_admin, frame) = commit_without(holder);
    assert!(now() - began < Duration::from_millis(50), "it took {:?}", now() - began);
    frame.release();
}

#[test]
fn a_switch_invalidates_client_side_caches_and_tracking_goes_on() {
    let nodes: [Node; 2] = cluster::start();
    let mut writer = client(nodes[0]);
    let mut readers = nodes.map(|it| client(it).resp3());
    readers.iter_mut().for_each(|it| it.call("CLIENT TRACKING ON").ok());
    let invalidation = |keys: RawReply| push(["invalidate".into(), keys]);
    writer.call("SET k v").ok();
    for switch in ["SHARD 15 FLUSH", "UNSHARD 15 FLUSH"] {
        readers.iter_mut().for_each(|it| it.call("GET k").is("v"));
        NAMENODE.call(switch).is(1);
        for reader in &mut readers {
            reader.read().is(invalidation(NIL));
            reader.call("GET k").is(NIL);
        }
        writer.call("SET k v").ok();
        readers.iter_mut().for_each(|it| it.read().is(invalidation(["k"].into())));
        wait_until("K4", || runner::with(|it| check::are_switches_complete(&it.world)));
    }
}

#[test]
fn info_keyspace_leaves_out_the_databases_of_a_silent_owner_in_time() {
    let [_, _] = cluster::start();
    cluster::config_set("cluster-node-timeout", "30000");
    let (owner, other) = owner_and_other();
    fill_database(other);
    let line = format!("db15:keys={KEYS},");
    other.call("INFO keyspace").contains(&line);
    owner.pause();
    let owned = (1..=DB).filter(|db| cluster::database_owner(*db) == owner).count();
    for (db, limit_ms) in [(SHARDED, 200), (DB, 1000)] {
        let mut client = other.connect().select(db);
        let began = now();
        let info = client.call("INFO").text();
        assert!(now() - began < Duration::from_millis(limit_ms + 20), "{:?}", now() - began);
        assert!(!info.contains("db15:"), "{info}");
        assert!(info.contains(&format!("annulet_databases_not_counted:{owned}\r")), "{info}");
    }
    owner.resume();
    wait_until("the owner is counted", || other.call("INFO keyspace").text().contains(&line));
}

#[test]
fn a_switch_there_and_back_ends_the_watches_of_its_database_only() {
    let [_, _] = cluster::start();
    let (_, other) = owner_and_other();
    let [mut switched, mut unrelated] = [DB, DB - 1].map(|db| other.connect().select(db));
    switched.call("WATCH k").ok();
    unrelated.call("WATCH k").ok();
    NAMENODE.call("SHARD 15").is(0);
    client(other).call("SET k changed").ok();
    NAMENODE.call("UNSHARD 15 FLUSH").is(1);
    // A second WATCH must not hide the change.
    switched.call("WATCH k").ok();
    switched.multi(["INCR k"]);
    switched.call("EXEC").is(NIL);
    unrelated.multi(["INCR k"]);
    unrelated.call("EXEC").is([1]);

    // A dry run is no change.
    switched.call("SET k 1").ok();
    switched.call("WATCH k").ok();
    assert!(NAMENODE.call("SHARD 15 DRYRUN").text().contains(r#""keys":1,"#));
    switched.multi(["INCR k"]);
    switched.call("EXEC").is([2]);
}

#[test]
fn a_blocked_command_that_times_out_in_the_old_mode_gets_its_element_in_the_new_mode() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    let key = &other.key();
    let mut blocked = [owner, other].map(client);
    blocked.iter_mut().for_each(|it| it.send(["BLPOP", key, "0.3"]));
    wait_until("both clients are blocked", || cluster::total("blocked_clients") == 2);
    let (_admin, frame) = commit_without(owner);
    wait_until("the new mode is open", || !inspector(other).has_closed_database());
    client(other).call(["RPUSH", key, "job", "job"]).is(2);
    runner::run_for(Duration::from_millis(400));
    frame.release();
    blocked.iter_mut().for_each(|it| it.read().is([key, "job"]));
}

#[test]
fn a_blocked_command_goes_on_after_sharding_although_its_keys_are_then_in_several_slots() {
    let [a, b] = cluster::start();
    let mut blocked = client(a);
    blocked.send(["BLPOP", &a.key(), &b.key(), "0"]);
    wait_until("the client is blocked", || a.info("blocked_clients") == 1);
    NAMENODE.call("SHARD 15").is(0);
    client(b).call(["RPUSH", &b.key(), "job"]).is(1);
    blocked.read().is([&*b.key(), "job"]);
}

#[test]
fn a_blocked_command_that_has_waited_for_a_switch_survives_a_later_failover() {
    let nodes: [Node; 3] = cluster::with().replicas(1).start();
    let (owner, other) = owner_and_other();
    let victim = nodes.into_iter().find(|it| ![owner, other].contains(it)).unwrap();
    let key = &victim.key();
    let mut blocked = client(other);
    blocked.send(["BLPOP", key, "0"]);
    wait_until("the client is blocked", || other.info("blocked_clients") == 1);
    let (mut admin, frame) = begin_without(victim);
    frame.release();
    admin.read().is(0);
    // This is longer than the timeout for retries, and shorter than one long poll.
    runner::run_for(Duration::from_secs(10));
    victim.kill();
    cluster::settle();
    client(other).call(["RPUSH", key, "job"]).is(1);
    blocked.read().is([key, "job"]);
}

#[test]
fn a_client_that_hangs_up_while_its_timeout_waits_for_a_switch_takes_no_element() {
    let [_, _] = cluster::start();
    let (owner, other) = owner_and_other();
    let key = &other.key();
    let mut blocked = client(owner);
    blocked.send(["BLPOP", key, "0.3"]);
    wait_until("the client is blocked", || owner.info("blocked_clients") == 1);
    let (_admin, frame) = commit_without(owner);
    let began = now();
    runner::run_for(Duration::from_millis(400));
    assert_eq!(owner.info("blocked_clients"), 1);
    drop(blocked);
    wait_until("the command has ended", || owner.info("blocked_clients") == 0);
    assert!(inspector(owner).has_closed_database() && now() - began < Duration::from_secs(1));
    client(other).call(["RPUSH", key, "job"]).is(1);
    frame.release();
    assert_ends_with("0,15", 1);
}
