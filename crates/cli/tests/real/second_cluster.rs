//! The machine with the NameNode and a DataNode is set up again, while the other nodes have all keys (R26).

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use crate::metrics::page;
use crate::support::cluster::{
    Cluster, DATA_DIRS, ONE_REPLICA, SECRET, address, assert_holds, fill, key_of_each, text,
    wait_for_port,
};
use crate::support::process::Process;
use crate::support::resp::request;
use crate::support::{Client, Value, wait};

const KEYS: usize = 1000;
const WITHIN: Duration = Duration::from_secs(30);
const CLUSTER_SECRET: &str = "the secret of this cluster";

/// Kills the NameNode and the first DataNode, and deletes their directories. Returns the port of that node.
fn lose_machine(cluster: &mut Cluster) -> u16 {
    let port = cluster.ports()[0];
    cluster.namenode().kill();
    cluster.take_node(port).kill();
    for directory in [cluster.data_dir(port), cluster.directory.path().join("data")] {
        fs::remove_dir_all(directory).expect("a directory");
    }
    port
}

fn signal_all(cluster: &mut Cluster, ports: &[u16], signal: Signal) {
    ports.iter().for_each(|&port| cluster.node(port).signal(signal));
}

#[test]
fn a_machine_that_is_set_up_again_joins_the_survivors_although_its_own_node_comes_first() {
    let mut cluster = Cluster::start_with(3, &[DATA_DIRS, ONE_REPLICA, (SECRET, CLUSTER_SECRET)]);
    fill(cluster.ports()[0], "k", KEYS);
    let port = lose_machine(&mut cluster);
    let survivors = cluster.ports();
    survivors.iter().for_each(|&port| cluster.node(port).pause());
    let process = cluster.start_process(port, &[]);
    // Only a NameNode that other machines can reach waits.
    let listen = format!("0.0.0.0:{}", cluster.namenode_port());
    let arguments = ["namenode", "--listen", &listen, "--data-dir", "data"];
    *cluster.namenode() =
        Process::start(cluster.directory.path(), "new", &arguments, &cluster.variables);
    wait::until("the new node is told to wait", WITHIN, || process.log().contains("waits 5 s"));
    signal_all(&mut cluster, &survivors, Signal::CONT);

    let status = cluster.annulet(&["status", "--wait", "--members", "3", "--timeout", "60"]);
    assert!(status.status.success(), "{}", text(&status));
    wait_for_port(port);
    assert_holds(port, "k", KEYS);
}

#[test]
fn a_second_cluster_stops_serving_when_the_survivors_come_late_and_says_how_to_join_them() {
    let mut cluster = Cluster::start_with(3, &[DATA_DIRS, ONE_REPLICA]);
    fill(cluster.ports()[0], "k", KEYS);
    let earlier = cluster.ask("STATUS")["cluster_id"].clone();
    let port = lose_machine(&mut cluster);
    let survivors = cluster.ports();
    let metrics = cluster.next_port();
    survivors.iter().for_each(|&port| cluster.node(port).pause());
    cluster.variables.push(("ANNULET_NAMENODE__BOOTSTRAP_NODES", "1"));
    cluster.restart_namenode();
    cluster.variables.push(("ANNULET_DATANODE__METRICS_LISTEN", address(metrics).leak()));
    let process = cluster.start_process(port, &[]);
    wait_for_port(port);
    let mut client = Client::connect(port);
    let mut transaction = Client::connect(port);
    assert_eq!(client.call(&["EXISTS", "k:1"]), Value::Integer(0));
    assert_eq!(transaction.call(&["MULTI"]), Value::ok());
    assert!(!transaction.call(&["SET", "lock", "1", "NX"]).is_error());
    let [mut subscriber, mut worker] = [(); 2].map(|()| Client::connect(port));
    assert!(!subscriber.call(&["SUBSCRIBE", "news"]).is_error());
    worker.send(&request(&["BLPOP", "jobs", "0"])).expect("sent");

    signal_all(&mut cluster, &survivors, Signal::CONT);
    wait::until("the node stops serving", WITHIN, || client.call(&["GET", "k:1"]).is_error());
    let error = client.call(&["GET", "k:1"]).text();
    assert!(error.starts_with("CLUSTERDOWN") && error.contains("second cluster"), "{error}");
    assert!(transaction.call(&["EXEC"]).is_error());
    assert!(worker.read().expect("a reply").text().starts_with("CLUSTERDOWN"));
    assert_eq!(subscriber.read().expect_err("closed").kind(), std::io::ErrorKind::UnexpectedEof);
    let (code, reason) = page(metrics, "/readyz");
    assert!(code == 503 && reason.contains("second cluster"), "{code} {reason}");
    wait::until("the status and the logs say why", WITHIN, || {
        let step = "move their data directories aside";
        text(&cluster.annulet(&["status"])).contains(step)
            && cluster.namenode().log().contains(step)
            && process.log().contains("second cluster")
    });
    for &survivor in &survivors {
        wait::until("the survivor is told", WITHIN, || {
            cluster.node(survivor).log().contains("keeps its data")
        });
    }

    drop(process);
    fs::rename(cluster.data_dir(port), cluster.directory.path().join("aside")).expect("moved");
    cluster.namenode().kill();
    fs::remove_file(cluster.directory.path().join("data/namenode.redb")).expect("the store");
    cluster.restart_namenode();
    wait::until("the status shows the earlier cluster", WITHIN, || {
        cluster.ask("STATUS")["cluster_id"] == earlier
    });
    cluster.start_node(port);
    cluster.settle();
    assert_holds(port, "k", KEYS);
}

#[test]
fn survivors_serve_beside_a_second_cluster_which_serves_again_when_they_are_given_up() {
    // The survivor is one node of two, so it serves only for as long as its lease from the first NameNode lasts.
    let long_lease = ("ANNULET_NAMENODE__CLUSTER_NODE_TIMEOUT", "60000");
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, long_lease]);
    let survivor = cluster.ports()[1];
    let keys = key_of_each(&cluster);
    let mut old = Client::connect(survivor);
    assert_eq!(old.call(&["SET", &keys[&survivor], "old"]), Value::ok());
    let port = lose_machine(&mut cluster);
    cluster.node(survivor).pause();
    cluster.variables.push(("ANNULET_NAMENODE__BOOTSTRAP_NODES", "1"));
    cluster.restart_namenode();
    cluster.start_node(port);
    let mut new = Client::connect(port);
    assert_eq!(new.call(&["SET", "k", "new"]), Value::ok());
    cluster.node(survivor).signal(Signal::CONT);
    wait::until("the node stops serving", WITHIN, || new.call(&["GET", "k"]).is_error());
    assert_eq!(old.call(&["GET", &keys[&survivor]]), Value::bulk("old"));

    let forgotten = cluster.annulet(&["forget", &address(survivor)]);
    assert!(forgotten.status.success(), "{}", text(&forgotten));
    wait::until("the node serves again", WITHIN, || new.call(&["GET", "k"]) == Value::bulk("new"));
    assert_eq!(old.call(&["GET", &keys[&survivor]]), Value::bulk("old"));
}
