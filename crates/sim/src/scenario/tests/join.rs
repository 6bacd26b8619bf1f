//! A node joins: nothing is lost, clients see no error, and the source keeps no copy.

use super::*;

/// Lets a node join, and holds the keys that `source` sends to it. Returns when other nodes have given it some slots.
#[track_caller]
pub(super) fn join_halfway(source: Node) -> (Node, HeldFrame) {
    let newcomer = cluster::begin_join(&[]);
    let frame = Trap::set(source, newcomer, "DATA").wait();
    newcomer.wait_until_open();
    wait_until("some slots have moved", || newcomer.slot_count() > 0);
    assert!(newcomer.slot_count() < SLOT_COUNT / cluster::nodes().len(), "the join is over");
    (newcomer, frame)
}

#[test]
fn nodes_join_under_load_and_no_client_notices() {
    let [a, b] = cluster::start();
    let keys = fill(a, 5000);
    let load = Load::start(&[a, b]);
    for _ in 0..2 {
        // The new node accepts every key at once, and forwards requests while it owns no slots.
        assert_holds(cluster::join(), &keys[..200]);
        cluster::settle();
        cluster::assert_fair();
    }
    load.finish_unnoticed();
    for node in cluster::nodes() {
        assert_holds(node, &keys);
    }
    assert_key_count(5000);
}

#[test]
fn a_newcomer_takes_its_share_from_every_node_and_no_slot_moves_between_the_others() {
    cluster::start::<3>();
    let before = cluster::owners();
    let newcomer = cluster::join();
    cluster::settle();
    for (old, new) in before.into_iter().zip(cluster::owners()) {
        assert!(old == new || new == Some(newcomer), "a slot moved from {old:?} to {new:?}");
    }
    assert_eq!(newcomer.slot_count(), SLOT_COUNT / 4);
    cluster::assert_fair();
}

#[test]
fn times_to_live_and_databases_move_with_their_keys() {
    const LONG_MS: i64 = 600_000;
    let [a] = cluster::with().sharded_databases("0,3").start();
    let keys = keys::numbered(600);
    let [long, short, lasting] = [&keys[..200], &keys[200..400], &keys[400..]];
    let began = now();
    let mut client = a.connect();
    for database in ["0", "3"] {
        client.call(["SELECT", database]).ok();
        for (keys, expiry) in [(long, " PX 600000"), (short, " PX 4000"), (lasting, "")] {
            let sets = keys.iter().map(|key| format!("SET {key} {key}@{database}{expiry}"));
            client.call_all(sets).iter().for_each(Reply::ok);
        }
    }
    let newcomer = cluster::join();
    cluster::settle();
    cluster::assert_fair();
    let mut client = newcomer.connect();
    for database in ["0", "3"] {
        client.call(["SELECT", database]).ok();
        for key in long.iter().chain(lasting) {
            let [value, left] = client.pipeline([["GET", key], ["PTTL", key]]);
            value.is(format!("{key}@{database}"));
            let least = LONG_MS - (now() - began).as_millis() as i64;
            match long.contains(key) {
                true => assert!((least..=LONG_MS).contains(&left.integer()), "{left}"),
                false => left.is(-1),
            }
        }
        // Expired keys are gone, wherever they were moved, and do not count.
        wait_until("the short-lived keys are gone", || client.call("DBSIZE").integer() == 400);
        assert!(now() - began < Duration::from_secs(8));
        client.call(["GET", &short[0]]).is(NIL);
    }
}

#[test]
fn a_crowded_slot_moves_while_it_is_written() {
    let [a] = cluster::start();
    // Half of the slots move, with at least one of these.
    let tags = ["{a}", "{b}", "{c}", "{d}"];
    let tagged = |name: &str, count: usize| -> Vec<String> {
        (0..count).flat_map(|number| tags.map(|tag| format!("{tag}:{name}:{number}"))).collect()
    };
    let keys = tagged("k", 7500);
    let logs = tagged("log", 50);
    keys::set_all(a.connect(), &keys);
    let mut client = a.connect();
    let newcomer = cluster::join();
    let mut length = 0;
    wait_until("the cluster is settled", || {
        length += 1;
        let replies = client.call_all(logs.iter().map(|log| ["APPEND", log, "."]));
        replies.iter().for_each(|reply| reply.is(length));
        cluster::is_settled()
    });
    assert!(length > 1, "the join was over after one pipeline");
    assert!(tags.iter().any(|tag| cluster::owner(tag) == newcomer), "no crowded slot has moved");
    for node in [a, newcomer] {
        assert_holds(node, &keys);
        node.call(["STRLEN", &logs[7]]).is(length);
    }
    assert_key_count(keys.len() + logs.len());
}

#[test]
fn pipelines_of_writes_on_the_same_keys_stay_in_order_while_the_keys_move() {
    const WRITES_PER_KEY: i64 = 20;
    let [a, b] = cluster::start();
    let keys = keys::numbered(60);
    // Each node owns half of the keys of its client, and forwards the others.
    let mut writers = [a, b].map(|node| (node.name(), node.connect()));
    let mut count = 0;
    let newcomer = cluster::join();
    let mut write = || {
        let rounds = count + 1..=count + WRITES_PER_KEY;
        let writes = || rounds.clone().flat_map(|round| keys.iter().map(move |key| (round, key)));
        for (name, client) in &mut writers {
            client.send_all(writes().flat_map(|(round, key)| {
                [format!("INCR {name}:{key}"), format!("APPEND {name}:{key}:log {round:05}")]
            }));
        }
        for (_, client) in &mut writers {
            for (round, _) in writes() {
                client.read().is(round);
                client.read().is(5 * round);
            }
        }
        count += WRITES_PER_KEY;
    };
    assert_eq!(newcomer.slot_count(), 0);
    wait_until("the cluster is settled", || {
        write();
        cluster::is_settled()
    });
    write();
    let log: String = (1..=count).map(|round| format!("{round:05}")).collect();
    for mut client in [a, b, newcomer].map(Node::connect) {
        for key in keys.iter().flat_map(|key| [format!("a:{key}"), format!("b:{key}")]) {
            client.call(format!("MGET {key} {key}:log")).is([&count.to_string(), &log]);
        }
    }
}

#[test]
fn a_flush_on_the_cluster_port_is_refused_if_keys_have_just_left_the_node() {
    let [a] = cluster::start();
    for (flush, database) in [("FLUSHDB", SHARDED), ("FLUSHALL", UNSHARDED)] {
        fill(a, 1000);
        let newcomer = cluster::join();
        cluster::settle();
        let flush = |node: Node| node.connect_to(Port::Cluster).select(database).call(flush);
        flush(a).fails_with("nothing was deleted on this node");
        assert_key_count(1000);
        // Once the keys that have left are gone, the flush misses nothing.
        flush(newcomer).ok();
        flush(a).ok();
        assert_key_count(0);
        newcomer.drain();
    }
}

#[test]
fn a_flush_on_the_cluster_port_follows_the_slots_that_leave_while_it_runs() {
    let [a] = cluster::start();
    fill(a, 1000);
    let newcomer = cluster::begin_join(&[]);
    let commit = Trap::set(a, NAMENODE, "COMMIT").wait();
    newcomer.wait_until_open();
    newcomer.connect_to(Port::Cluster).call("FLUSHALL").ok();
    let mut client = a.connect_to(Port::Cluster);
    client.send("FLUSHALL");
    a.wait_for_info("annulet_commands_waiting", 1);
    commit.release();
    client.read().ok();
    cluster::settle();
    assert_key_count(0);
}

#[test]
fn what_was_flushed_in_the_middle_of_a_join_does_not_come_back() {
    let [a, _] = cluster::start();
    fill(a, 20_000);
    let mut unsharded: Vec<_> = (UNSHARDED..16).map(|it| a.connect().select(it)).collect();
    unsharded.iter_mut().for_each(|client| client.call("SET key value").ok());
    let (_, frame) = join_halfway(a);
    a.call("FLUSHALL").ok();
    keys::assert_listed_once(0);
    frame.release();
    cluster::settle();
    assert_key_count(0);
    unsharded.iter_mut().for_each(|client| client.call("DBSIZE").is(0));
}

#[test]
fn keys_are_counted_once_in_the_middle_of_a_join() {
    let [a, _] = cluster::start();
    fill(a, 5000);
    let (_, frame) = join_halfway(a);
    keys::assert_listed_once(5000);
    // The newcomer now has keys that it does not own yet.
    let frame = frame.deliver();
    keys::assert_listed_once(5000);
    frame.release();
    wait_until("the cluster is settled", || {
        keys::assert_listed_once(5000);
        cluster::is_settled()
    });
    assert_key_count(5000);
}

/// Checks that the cluster has exactly the keys that `is_kept` accepts.
#[track_caller]
fn assert_only_kept(node: Node, keys: &[String], is_kept: impl Fn(&String) -> bool) {
    let kept: Vec<String> = keys.iter().filter(|key| is_kept(key)).cloned().collect();
    assert!(kept.len() < keys.len(), "the node that died had no key");
    assert_holds(node, &kept);
    assert_key_count(kept.len());
}

/// Kills a node, and returns whether a key was owned by another one when it was declared dead.
#[track_caller]
fn kill_and_find_survivors(victim: Node) -> impl Fn(&String) -> bool {
    victim.kill();
    // A commit that was on its way at the kill is stored by then.
    run_for(Duration::from_millis(50));
    assert!(cluster::members().contains(&victim));
    let owners = cluster::owners();
    move |key| owners[Slot::of_key(key.as_bytes()).index()] != Some(victim)
}

#[test]
fn a_newcomer_that_dies_in_the_middle_of_its_join_takes_only_what_it_owned() {
    let [a, b] = cluster::start();
    let keys = fill(a, 3000);
    let load = Load::start(&[a, b]);
    let (newcomer, frame) = join_halfway(a);
    let survives = kill_and_find_survivors(newcomer);
    frame.release();
    load.finish_after_crash();
    cluster::assert_fair();
    assert_only_kept(a, &keys, survives);
}

#[test]
fn a_source_that_dies_in_the_middle_of_a_join_costs_its_own_keys_only() {
    let [a, b, source] = cluster::start();
    let keys = fill(a, 3000);
    let load = Load::start(&[a, b]);
    let (newcomer, frame) = join_halfway(source);
    let survives = kill_and_find_survivors(source);
    frame.release();
    load.finish_after_crash();
    cluster::assert_fair();
    assert_only_kept(newcomer, &keys, survives);
    keys::set_all(newcomer.connect(), &keys);
}
