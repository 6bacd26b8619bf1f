//! A node without replicas dies without notice.

use super::*;

/// Lets a node fail under load, and checks that other nodes serve its slots, empty, within `limit`.
#[track_caller]
fn assert_slots_are_served_again(fail: fn(Node), policy: &'static str, limit: Duration) {
    let [a, victim, c] = cluster::with().setting("maxmemory_policy", policy).start();
    cluster::wait_until_unprotected();
    let (lost, kept): (Vec<_>, Vec<_>) =
        fill(a, 3000).into_iter().partition(|key| cluster::owner(key) == victim);
    assert!(lost.len() > 800, "{}", lost.len());
    let load = Load::start(&[a, c]);
    let failed = now();
    fail(victim);
    let (first, rest) = lost.split_at(2);
    for (node, key) in [a, c].into_iter().zip(first) {
        let mut client = node.connect();
        client.call(["GET", key]).is(NIL);
        client.call(["SET", key, &keys::value_of(key)]).ok();
    }
    assert!(now() - failed < limit, "served again after {:?}", now() - failed);
    for node in [a, c] {
        let replies = node.connect().call_all(rest.iter().map(|key| ["GET", key]));
        replies.iter().for_each(|reply| reply.is(NIL));
    }
    keys::set_all(c.connect(), rest);

    if victim.is_running() {
        victim.kill();
    }
    assert!(load.finish_after_crash() > 0);
    cluster::assert_fair();
    assert_holds(a, &lost);
    assert_holds(a, &kept);
}

#[test]
fn keys_of_a_killed_node_are_served_again_within_a_second_and_nothing_stale_is_read() {
    assert_slots_are_served_again(Node::kill, "noeviction", Duration::from_secs(1));
}

#[test]
fn cached_keys_of_a_silent_node_are_served_again_within_five_seconds_and_nothing_stale_is_read() {
    assert_slots_are_served_again(Node::isolate, "allkeys-lru", Duration::from_secs(5));
}

#[test]
fn two_nodes_die_at_once_and_the_rest_serves_every_slot() {
    let [a, b, c, d] = cluster::start();
    let keys = [a, b, c, d].map(Node::key);
    a.kill();
    c.kill();
    cluster::settle();
    cluster::assert_fair();
    keys::set_all(b.connect(), &keys);
}

/// Returns the incarnation of a node, as the NameNode lists it.
#[track_caller]
fn incarnation(node: Node) -> String {
    let rows = NAMENODE.call("NODES").json();
    let rows: Vec<_> =
        rows.as_array().into_iter().flatten().filter(|it| it["id"] == node.id()).collect();
    assert_eq!(rows.len(), 1, "{rows:?}");
    rows[0]["incarnation"].to_string()
}

#[test]
fn a_node_that_starts_again_at_once_is_a_new_incarnation_and_empty() {
    let [a, b, c] = cluster::start();
    let keys = fill(a, 3000);
    let kept: Vec<String> = keys.iter().filter(|key| cluster::owner(key) != b).cloned().collect();
    let before = incarnation(b);
    b.restart();
    cluster::settle();
    assert_ne!(incarnation(b), before);
    cluster::assert_fair();
    assert_key_count(kept.len());
    assert_holds(b, &kept);
    for node in [a, b, c] {
        keys::set_all(node.connect(), &keys);
    }
}

#[test]
fn a_node_that_stands_still_too_long_is_replaced_and_starts_over_empty_when_it_wakes() {
    let [a, b, paused] = cluster::with().setting("maxmemory_policy", "allkeys-lru").start();
    cluster::wait_until_unprotected();
    let keys = fill(a, 1000);
    let before = incarnation(paused);
    paused.pause();
    paused.wait_until_removed();
    // A write that is forwarded before this node has the new topology would be indeterminate.
    a.call("DBSIZE").succeeds();
    a.connect().call_all(keys.iter().map(|key| ["SET", key, "newer"])).iter().for_each(Reply::ok);
    paused.resume();
    cluster::settle();
    cluster::assert_fair();
    assert_ne!(incarnation(paused), before);
    assert_key_count(1000);
    for mut client in [a, b, paused].map(Node::connect) {
        client.call_all(keys.iter().map(|key| ["GET", key])).iter().for_each(|it| it.is("newer"));
    }
}

#[test]
fn keys_that_are_on_their_way_to_a_node_that_crashes_are_not_lost() {
    cluster::start::<3>();
    let [source, target] = [UNSHARDED, 2].map(|it| (it, cluster::database_owner(it)));
    crash_the_target_of_moves(source, target, "any");
}

#[test]
fn keys_that_are_on_their_way_to_an_unsharded_database_that_crashes_are_not_lost() {
    cluster::start::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    crash_the_target_of_moves((SHARDED, other), (UNSHARDED, owner), &other.key());
}

#[test]
fn keys_that_are_on_their_way_to_a_slot_that_crashes_are_not_lost() {
    cluster::start::<3>();
    let [owner, other, _] = cluster::nodes_by_database_role();
    crash_the_target_of_moves((UNSHARDED, owner), (SHARDED, other), &other.key());
}

/// Moves keys with a hash tag between databases on two nodes, and kills the target node meanwhile. Checks that each key is in
/// the one database that its reply names.
fn crash_the_target_of_moves(
    (source_database, source): (u8, Node),
    (target_database, target): (u8, Node),
    tag: &str,
) {
    assert_ne!(source, target);
    let keys: Vec<String> = (0..100).map(|number| format!("{{{tag}}}:{number}")).collect();
    keys::set_all(source.connect().select(source_database), &keys);
    let mut client = source.connect().select(source_database);
    // The target dies when it has stored a key in a workspace, and before the source knows that.
    let trap = Trap::set(target, source, "RES");
    client.send_all(keys.iter().map(|key| format!("MOVE {key} {target_database}")));
    let frame = trap.wait();
    target.kill();
    frame.cut();
    let replies: Vec<Reply> = keys.iter().map(|_| client.read()).collect();
    let mut other = source.connect().select(target_database);
    for (key, reply) in keys.iter().zip(replies) {
        client.call(["EXISTS", key]).is(i64::from(reply.error_code().is_some()));
        other.call(["EXISTS", key]).is(i64::from(reply.error_code().is_none()));
    }
}
