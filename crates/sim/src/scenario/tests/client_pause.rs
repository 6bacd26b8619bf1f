//! CLIENT PAUSE in a cluster. The long pauses last a day, since the wall clocks of the hosts differ by up to two hours.

use super::*;

/// Sends a request on a connection to `node`, and waits until it is paused.
#[track_caller]
fn send_paused(node: Node, mut client: Connection, request: &str) -> Connection {
    let before = node.info("blocked_clients");
    client.send(request);
    node.wait_for_info("blocked_clients", before + 1);
    client
}

#[test]
fn writes_wait_on_all_nodes_through_a_join_and_a_drain() {
    let [a, b] = cluster::start();
    let mut admin = b.connect();
    let mut queued = a.connect();
    queued.multi(["INCR n"]);
    admin.multi(["SET n 0", "CLIENT PAUSE 86400000 WRITE"]);
    admin.call("EXEC").is([ok(), ok()]);
    // A shorter pause does not end the longer one.
    admin.call("CLIENT PAUSE 1 WRITE").ok();

    let newcomer = cluster::join();
    let mut clients = vec![
        send_paused(a, queued, "EXEC"),
        send_paused(a, a.connect().select(UNSHARDED), "INCR n"),
    ];
    for request in ["INCR n", "EVAL redis.call('INCR','n') 1 n", "PUBLISH c m"] {
        clients.push(send_paused(newcomer, newcomer.connect(), request));
    }
    drop(send_paused(a, a.connect(), "INCR n"));
    a.wait_for_info("blocked_clients", 2);
    let mut drained = send_paused(b, b.connect(), "INCR n");
    b.drain();
    drained.closes();

    a.call("GET n").is("0");
    a.call("CLIENT UNPAUSE").ok();
    clients.iter_mut().for_each(|client| client.read().succeeds());
    a.call("GET n").is("3");
}

#[test]
fn a_pause_of_writes_holds_through_a_failover() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let key = a.key();
    a.call("CLIENT PAUSE 86400000 WRITE").ok();
    let mut writer = send_paused(b, b.connect(), &format!("INCR {key}"));
    a.kill();
    cluster::settle();
    c.call(["GET", &key]).is(NIL);
    c.call("CLIENT UNPAUSE").ok();
    writer.read().is(1);
}

#[test]
fn a_pause_on_a_cluster_port_holds_for_one_node_until_it_is_over() {
    let [a, b] = cluster::start();
    let mut admin = a.connect_to(Port::Cluster);
    admin.call("CLIENT PAUSE 600000").ok();
    b.call("SET k v").ok();
    admin.call("CLIENT UNPAUSE").ok();
    let began = now();
    admin.pipeline(["CLIENT PAUSE 200", "PING"]).iter().for_each(Reply::succeeds);
    assert!((200..250).contains(&(now() - began).as_millis()), "{:?}", now() - began);
}
