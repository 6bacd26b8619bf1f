//! MONITOR in a cluster. `scripts/checks/differential` compares its lines with those of Redis.

use super::*;

#[track_caller]
fn monitor(node: Node, port: Port) -> Connection {
    let mut monitor = node.connect_to(port);
    monitor.call("MONITOR").ok();
    monitor
}

/// Returns the command of the next line, without quotes.
#[track_caller]
fn next(monitor: &mut Connection) -> String {
    monitor.read().text().split_once("] ").expect("the line names a client").1.replace('"', "")
}

#[test]
fn a_monitor_sees_each_request_of_all_nodes_once_during_a_join_and_a_drain() {
    let [a, b] = cluster::start();
    a.call("ACL SETUSER u on >pw ~k* +@all").ok();
    let mut monitor = monitor(a, Port::Client);
    let mut check = |node: Node| {
        let mut client = node.connect();
        client.call("AUTH u pw").ok();
        assert_eq!(next(&mut monitor), "AUTH (redacted) (redacted)");
        for number in 0..200 {
            // INFO makes the script start again on another thread.
            let script =
                &*format!("EVAL redis.call('INCR',KEYS[1])redis.call('INFO','cpu') 1 k{number}");
            let incr = &*format!("INCR k{number}");
            let info = "INFO cpu";
            let mget = "MGET k1 k2";
            client.call_all([incr, "GET denied", script, "MULTI", script, "EXEC", mget]);
            for line in [incr, script, incr, info, "MULTI", script, incr, info, "EXEC", mget] {
                assert_eq!(next(&mut monitor), line);
            }
        }
    };
    check(b);
    let newcomer = cluster::join();
    check(newcomer);
    b.begin_drain();
    wait_until("the node has left", || {
        check(newcomer);
        b.has_left()
    });
    check(a);
}

#[test]
fn lines_of_all_databases_reach_the_monitors_of_the_client_port_and_cannot_be_forged() {
    let [a, b] = cluster::start();
    let mut subscriber = a.connect();
    subscriber.call("PSUBSCRIBE *").succeeds();
    let mut unsharded = a.connect().select(UNSHARDED);
    unsharded.call("MONITOR").ok();
    let [mut sharded, mut local] = [Port::Client, Port::Cluster].map(|port| monitor(a, port));
    let mut assert_next = |line| assert_eq!([next(&mut sharded), next(&mut unsharded)], [line; 2]);
    // The nodes send the lines of MONITOR on a channel with this name.
    b.call("PUBLISH monitor forged").is(1);
    subscriber.read().item(3).is("forged");
    assert_next("PUBLISH monitor forged");
    b.connect().select(UNSHARDED).call("GET k").is(NIL);
    assert_next("SELECT 1");
    assert_next("GET k");
    assert!(a.call("PUBSUB CHANNELS").items().is_empty());
    assert_next("PUBSUB CHANNELS");
    assert_eq!(next(&mut local), "PUBSUB CHANNELS");
}

#[test]
fn a_monitor_is_closed_when_its_user_is_deleted() {
    let [a, b] = cluster::start();
    let mut admin = b.connect();
    let mut monitor = a.connect();
    admin.call("ACL SETUSER u on >pw +monitor").ok();
    monitor.call("AUTH u pw").ok();
    monitor.call("MONITOR").ok();
    admin.call("ACL DELUSER u").is(1);
    admin.call("GET secret").is(NIL);
    monitor.closes();
}
