//! Transactions and WATCH.

use super::*;
use crate::raw_client::RawReply;

/// Connects a client that watches a key and has queued an INCR of it.
#[track_caller]
fn watch_and_queue(node: Node, key: &str) -> Connection {
    let mut client = node.connect();
    client.call(["WATCH", key]).ok();
    client.multi([["INCR", key]]);
    client
}

#[test]
fn a_transaction_in_a_sharded_database_takes_commands_on_keys_of_many_nodes() {
    let nodes: [Node; 3] = cluster::start();
    let [a, b, c] = nodes.map(Node::key);
    let mut client = nodes[0].connect();
    client.multi([
        format!("MSET {a} 1 {b} 2 {c} 3"),
        format!("EXPIRE {a} 60"),
        format!("MGET {c} nobody {a}"),
        format!("DEL {a} {b} {c} nobody"),
    ]);
    client.call("EXEC").is([ok(), 1.into(), ["3".into(), NIL, "1".into()].into(), 3.into()]);
}

#[test]
fn commands_behind_one_that_moves_or_copies_a_key_stay_in_their_database() {
    let [a] = cluster::with().sharded_databases("0,1").start();
    let mut client = a.connect();
    client.call("SET key value").ok();
    client.multi(["MOVE nobody 1", "EXISTS key", "COPY key key DB 1", "APPEND key s"]);
    client.call("EXEC").is([0, 1, 1, 6]);
    client.call("SELECT 1").ok();
    client.call("GET key").is("value");
}

#[test]
fn the_info_counts_clients_that_watch_and_their_keys_until_their_transaction_ends() {
    let [a] = cluster::start();
    let counts = || (a.info("watching_clients"), a.info("total_watched_keys"));
    let mut first = a.connect();
    let mut second = a.connect();
    first.call("WATCH a b a").ok();
    second.call("WATCH c").ok();
    assert_eq!(counts(), (2, 3));
    second.call("UNWATCH").ok();
    assert_eq!(counts(), (1, 2));
    first.call("MULTI").ok();
    first.call("EXEC").succeeds();
    assert_eq!(counts(), (0, 0));
    second.call("WATCH c").ok();
    drop(second);
    wait_until("the client is gone", || counts() == (0, 0));
}

#[test]
fn a_cluster_port_watches_keys_of_its_node_only() {
    let [here, there] = cluster::start();
    let mut client = here.connect_to(Port::Cluster);
    client.call(["WATCH", &here.key()]).ok();
    let slot = Slot::of_key(there.key().as_bytes());
    let moved = format!("MOVED {slot} {}", there.address(Port::Cluster));
    client.call(["WATCH", &there.key()]).is(error(&moved));
    let crossing = client.call(["WATCH", &here.key(), &there.key()]);
    crossing.fails("CROSSSLOT");
}

#[test]
fn a_transaction_without_keys_publishes_on_every_cluster_port() {
    for node in cluster::start::<3>() {
        let mut client = node.connect_to(Port::Cluster);
        client.multi(["PUBLISH news text"]);
        client.call("EXEC").is([0]);
    }
}

#[test]
fn watch_is_exact_in_a_busy_database_that_migrates() {
    cluster::start::<2>();
    let [leaver, other] = cluster::nodes_by_database_role();
    let clients = ["before", "after", "never"].map(|key| {
        let mut client = other.connect().select(UNSHARDED);
        client.call(["WATCH", key]).ok();
        client.multi(["INCR count"]);
        client
    });
    let mut writer = other.connect().select(UNSHARDED);
    writer.call("SET before 1").ok();
    keys::set_all(other.connect().select(UNSHARDED), &keys::numbered(20_000));
    cluster::replace(leaver);
    writer.call("SET after 1").ok();
    let [mut before, mut after, mut never] = clients;
    before.call("EXEC").is(NIL);
    after.call("EXEC").is(NIL);
    never.call("EXEC").is([1]);
}

#[test]
fn exec_is_aborted_when_the_owner_of_a_watched_key_has_failed_and_not_for_another_node() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let key = &b.key();
    let mut of_failed_owner = watch_and_queue(a, key);
    let mut of_healthy_owner = watch_and_queue(a, &c.key());
    b.kill();
    cluster::settle();
    of_failed_owner.call("EXEC").is(NIL);
    of_healthy_owner.call("EXEC").is([1]);
    a.call(["GET", key]).is(NIL);
    watch_and_queue(a, key).call("EXEC").is([1]);
}

#[test]
fn watch_is_exact_through_a_partition_from_the_owner() {
    let [a, owner] = cluster::start();
    let changed = &owner.key();
    let unchanged = &format!("{{{changed}}}:other");
    let mut of_changed = watch_and_queue(a, changed);
    let mut of_unchanged = watch_and_queue(a, unchanged);
    a.partition_from(owner);
    owner.call(["SET", changed, "10"]).ok();
    a.call(["GET", changed]).fails("TRYAGAIN");
    cluster::heal();
    wait_until("a reaches the owner", || a.call(["GET", changed]).error_code().is_none());
    of_changed.call("EXEC").is(NIL);
    of_unchanged.call("EXEC").is([1]);
}

#[test]
fn an_isolated_owner_does_not_commit_a_transaction_whose_watched_key_the_new_owner_has_changed() {
    let [owner, other, _] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut client = watch_and_queue(owner, key);
    owner.isolate();
    owner.wait_until_removed();
    other.call(["SET", key, "10"]).ok();
    let reply = client.call("EXEC");
    assert!(!matches!(reply.value, RawReply::Array(_)), "{reply}");
    cluster::heal();
    cluster::settle();
    owner.call(["GET", key]).is("10");
}

#[test]
fn a_transaction_with_watch_that_has_run_gets_its_reply_when_no_failover_follows() {
    let [a, owner] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut client = watch_and_queue(a, key);
    let trap = Trap::set(owner, a, "RES");
    client.send("EXEC");
    trap.wait().cut();
    client.read().is([1]);
    client.call(["GET", key]).is("1");
}
