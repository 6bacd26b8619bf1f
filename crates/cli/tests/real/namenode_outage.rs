//! The NameNode is stopped, dies and returns: clients are not affected, and no slots move because of it.

use std::time::Duration;

use rustix::process::Signal;

use crate::crash::{message, subscribe};
use crate::support::cluster::{Cluster, address, assert_holds, fill, info_text};
use crate::support::load::ClusterChange;
use crate::support::process::Process;
use crate::support::{Client, Load, wait};

#[test]
fn a_namenode_that_dies_and_comes_back_finds_its_nodes_and_watchers_and_moves_nothing() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 2000);
    let ring = cluster.ask("RING");
    let owners = cluster.owners();
    let before = cluster.ask("TOPOLOGY");
    let incarnations = incarnations(&before);
    let namenode = cluster.namenode_address();
    let watch = ["watch", "--namenode", &namenode];
    let watch = Process::start(cluster.directory.path(), "watch", &watch, &[]);
    wait::until("watch shows the cluster", Duration::from_secs(10), || {
        watch.output().contains(&address(ports[2]))
    });
    let load = Load::start(&ports, ClusterChange::Resize);

    cluster.namenode().kill();
    load.wait_for_more(500);
    let refused = cluster.annulet(&["status"]);
    assert_eq!(refused.status.code(), Some(1));
    let link = || ports.iter().map(|&port| info_text(port, "annulet_namenode_link"));
    wait::until("INFO says so", Duration::from_secs(10), || link().all(|link| link == "down"));
    cluster.restart_namenode();
    cluster.settle();
    // The NameNode knows its nodes a moment before all of them have received its answer.
    wait::until("INFO says so again", Duration::from_secs(10), || link().all(|link| link == "up"));

    let after = cluster.ask("TOPOLOGY");
    let generation = |topology: &serde_json::Value| topology["generation"].as_u64().expect("one");
    assert!(generation(&after) > generation(&before), "{before} {after}");
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    assert!(after["version"].as_u64() >= before["version"].as_u64());
    assert_eq!(cluster.ask("RING"), ring);
    assert_eq!(cluster.owners(), owners);
    // The processes are members again, each exactly once.
    assert_eq!(self::incarnations(&after), incarnations);
    wait::until("every node is connected", Duration::from_secs(10), || {
        let nodes = cluster.ask("NODES");
        nodes.as_array().expect("nodes").iter().all(|node| node["connected"] == true)
    });

    // Old and new watchers receive the next change.
    let mut watcher = Client::connect(cluster.namenode_port());
    subscribe(&mut watcher);
    message(&mut watcher);
    let newcomer = cluster.add_node();
    assert!(message(&mut watcher)["changed_members"].to_string().contains(&address(newcomer)));
    wait::until("the old watcher hears of the newcomer", Duration::from_secs(15), || {
        watch.output().contains(&address(newcomer))
    });
    cluster.settle();
    cluster.assert_fair();
    load.finish().assert_no_faults();
    assert_holds(newcomer, "k", 2000);
}

fn incarnations(topology: &serde_json::Value) -> Vec<(String, String)> {
    let text = |value: &serde_json::Value| value.as_str().expect("a text").to_owned();
    let members = topology["members"].as_array().expect("members").iter();
    let mut pairs: Vec<(String, String)> =
        members.map(|member| (text(&member["id"]), text(&member["incarnation"]))).collect();
    pairs.sort();
    pairs
}

#[test]
fn a_rebalance_is_followed_through_a_restart_of_the_namenode() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    // Slots of a stopped node do not move.
    cluster.node(ports[1]).signal(Signal::STOP);
    let weight = format!("{}=300", address(ports[0]));
    let mut rebalance = cluster.start_subcommand(&["rebalance", "--weight", &weight]);
    wait::until("it is under way", Duration::from_secs(10), || {
        rebalance.output().contains("slots to migrate")
    });
    cluster.namenode().kill();
    cluster.node(ports[1]).signal(Signal::CONT);
    cluster.restart_namenode();
    let exit = rebalance.wait_for_exit(Duration::from_secs(40));
    assert_eq!(exit.code(), Some(0), "{} {}", rebalance.output(), rebalance.log());
    assert!(rebalance.output().contains("balanced after"), "{}", rebalance.output());
    assert!(rebalance.log().contains(" slots migrated; waiting: "), "{}", rebalance.log());
    cluster.settle();
}
