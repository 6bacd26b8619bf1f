//! Identity of nodes: one node is one member, a process that starts again is a new one, and an id belongs to one
//! process.

use std::time::Duration;

use annulet_cluster::message::{PROTOCOL_VERSION, Registration, ToNameNode};
use serde_json::Value as Json;

use crate::support::cluster::{Cluster, address, assert_holds, fill};
use crate::support::{Client, Value};

/// Returns the row of a node in NODES.
fn row(cluster: &Cluster, port: u16) -> Json {
    let nodes = cluster.ask("NODES");
    let rows: Vec<&Json> = nodes
        .as_array()
        .expect("nodes")
        .iter()
        .filter(|node| node["client"] == address(port))
        .collect();
    assert_eq!(rows.len(), 1, "rows of {port}: {nodes}");
    rows[0].clone()
}

#[test]
fn a_node_that_registers_twice_is_one_node() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    let row_before = row(&cluster, ports[0]);
    let owners = cluster.owners();
    let topology = cluster.ask("TOPOLOGY");
    let field = |name: &str| row_before[name].clone();
    // A registration with the data of that node in NODES, on a second connection.
    let registration: Registration = serde_json::from_value(serde_json::json!({
        "protocol": PROTOCOL_VERSION,
        "cluster_id": topology["cluster_id"],
        "node": {"id": field("id"), "inc": field("incarnation")},
        "addresses": {"client": field("client"), "cluster": field("cluster"), "peer": field("peer"), "drain": field("drain")},
        "weight": field("weight"), "pid": field("pid"), "release": "test",
        "epoch_max": 1, "generation_max": 0, "version": 0,
    }))
    .expect("a registration");
    let node = &registration.node;
    let identity =
        annulet_net::secret::node_identity(registration.cluster_id.as_deref(), &node.id, node.inc);
    let (verb, body) = ToNameNode::Register(registration).encode();
    let mut second = Client::connect(cluster.namenode_port()).prove(&identity);
    let welcome = second.call(&[verb.to_string(), body.to_string()]).items();
    assert_eq!(welcome[0], Value::bulk("WELCOME"));
    assert_eq!(cluster.ask("NODES").as_array().map(Vec::len), Some(2));
    drop(second);

    // The real process registers again, and nothing has moved.
    cluster.settle();
    assert_eq!(row(&cluster, ports[0])["incarnation"], field("incarnation"));
    assert_eq!(cluster.owners(), owners);
    cluster.assert_keys(1000);
    assert_holds(ports[1], "k", 1000);
}

#[test]
fn a_second_process_with_the_id_of_a_living_node_is_refused_and_told_why() {
    let mut cluster = Cluster::start(2);
    let holder = cluster.ports()[0];
    let another = cluster.next_port();
    fill(holder, "k", 300);
    let owners = cluster.owners();
    let mut process = cluster.start_process(another, &["--id", &address(holder)]);
    let exit = process.wait_for_exit(Duration::from_secs(10));
    assert_eq!(exit.code(), Some(1), "{}", process.log());
    let log = process.log();
    let reason = log.lines().find(|line| line.starts_with("annulet:")).unwrap_or_default();
    assert!(reason.contains(&address(holder)) && reason.contains("--id"), "{log}");
    assert!(Client::try_connect(another).is_err(), "the refused process listens");
    cluster.settle();
    assert_eq!(cluster.owners(), owners);
    cluster.assert_keys(300);
}

#[test]
fn two_processes_cannot_have_the_same_port() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut process = cluster.start_process(port, &["--id", "another"]);
    let exit = process.wait_for_exit(Duration::from_secs(10));
    assert_eq!(exit.code(), Some(1), "{}", process.log());
    assert!(process.log().contains(&port.to_string()), "{}", process.log());
    assert!(cluster.node(port).is_running());
    cluster.settle();
    cluster.assert_fair();
}
