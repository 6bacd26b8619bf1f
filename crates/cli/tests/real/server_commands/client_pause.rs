//! CLIENT PAUSE in a cluster.

use super::{TIMEOUT, UNSHARDED, call};
use crate::support::cluster::{CLUSTER, address, info};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, wait};

/// Sends a request on a connection to the node at `port`, and waits until it is paused.
fn send_paused(mut client: Client, port: u16, line: &str) -> Client {
    let before = info(port, "blocked_clients");
    client.send(&request(&line.split(' ').collect::<Vec<_>>())).expect("the connection is open");
    wait::until("the client is paused", TIMEOUT, || info(port, "blocked_clients") > before);
    client
}

#[test]
fn writes_wait_on_all_nodes_through_a_join_and_a_drain() {
    let mut cluster = Cluster::start(2);
    let first = cluster.ports()[0];
    let second = cluster.ports()[1];
    let admin = &mut Client::connect(second);
    let mut queued = Client::connect(first);
    queued.pipeline(&[vec!["MULTI"], vec!["INCR", "n"]]);
    for line in ["MULTI", "SET n 0", "CLIENT PAUSE 600000 WRITE"] {
        call(admin, line);
    }
    assert_eq!(call(admin, "EXEC").items(), [Value::ok(), Value::ok()]);
    assert_eq!(call(admin, "CLIENT PAUSE 1 WRITE"), Value::ok());
    let newcomer = cluster.add_node();
    let mut clients = vec![
        send_paused(queued, first, "EXEC"),
        send_paused(Client::connect(first + UNSHARDED), first, "INCR n"),
    ];
    for line in ["INCR n", "EVAL redis.call('INCR','n') 1 n", "PUBLISH c m"] {
        clients.push(send_paused(Client::connect(newcomer), newcomer, line));
    }
    drop(send_paused(Client::connect(first), first, "INCR n"));
    wait::until("the closed client is forgotten", TIMEOUT, || info(first, "blocked_clients") == 2);
    let mut drained = send_paused(Client::connect(second), second, "INCR n");
    assert!(cluster.annulet(&["drain", &address(second)]).status.success());
    assert!(drained.read().is_err());
    let admin = &mut Client::connect(first);
    assert_eq!(call(admin, "GET n"), Value::bulk("0"));
    assert_eq!(call(admin, "CLIENT UNPAUSE"), Value::ok());
    assert!(clients.iter_mut().all(|it| !it.read().unwrap().is_error()));
    assert_eq!(call(admin, "GET n"), Value::bulk("3"));
}

#[test]
fn the_reply_waits_for_writes_in_progress() {
    let cluster = Cluster::start(2);
    for port in cluster.ports() {
        let admin = &mut Client::connect(cluster.ports()[0]);
        let writer = &mut Client::connect(port);
        call(admin, "DEL n");
        let slow = request(&["EVAL", "for i = 1, 2e7 do end", "1", "n"]);
        writer.send(&[request(&["PING"]), slow, request(&["INCR", "n"])].concat()).unwrap();
        writer.read().unwrap();
        assert_eq!(call(admin, "CLIENT PAUSE 600000 WRITE"), Value::ok());
        let before = call(admin, "GET n");
        writer.read().unwrap();
        assert_eq!(call(admin, "GET n"), before);
        call(admin, "CLIENT UNPAUSE");
        assert_eq!(writer.read().unwrap().integer(), 1);
    }
}

#[test]
fn a_pause_on_a_cluster_port_holds_for_one_node_until_it_is_over() {
    let cluster = Cluster::start(2);
    let admin = &mut Client::connect(cluster.ports()[0] + CLUSTER);
    assert_eq!(call(admin, "CLIENT PAUSE 600000"), Value::ok());
    assert_eq!(call(&mut Client::connect(cluster.ports()[1]), "SET k v"), Value::ok());
    assert_eq!(call(admin, "CLIENT UNPAUSE"), Value::ok());
    let began = std::time::Instant::now();
    admin.pipeline(&[vec!["CLIENT", "PAUSE", "200"], vec!["PING"]]);
    assert!(began.elapsed().as_millis() >= 199);
}
