//! A node sends heartbeats and still cannot serve, or stalls again and again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::background::BackgroundTask;
use crate::support::cluster::{
    Cluster, LONG_FORWARD_TIMEOUT, ONE_REPLICA, assert_holds, fill, info, text, texts,
};
use crate::support::load::ClusterChange;
use crate::support::{Client, Load, Value, process, wait};

const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn a_node_that_stalls_again_and_again_loses_its_slots_without_errors_and_gets_them_back() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let victim = ports[0];
    let others = [ports[1], ports[2]];
    fill(victim, "k", 3000);
    let load = Load::start(&others, ClusterChange::Resize);
    let pid = cluster.node(victim).pid();
    let stutter = BackgroundTask::start(move |stop| {
        while !stop.load(Ordering::Relaxed) {
            for signal in [Signal::STOP, Signal::CONT] {
                process::signal(pid, signal);
                std::thread::sleep(Duration::from_millis(400));
            }
        }
    });

    let has_no_slots = || cluster.shares().get(&victim).is_none_or(|slots| *slots == 0);
    wait::until("the node has no slots", TIMEOUT, has_no_slots);
    let status = text(&cluster.annulet(&["status"]));
    assert!(status.contains("is demoted because it stalls again and again"), "{status}");
    assert_eq!(info(cluster.namenode_port(), "demoted_nodes"), 1);
    assert_eq!(info(victim, "annulet_healthy"), 0);

    stutter.stop();
    wait::until("the demotion ends", TIMEOUT, || info(victim, "annulet_healthy") == 1);
    cluster.settle();
    load.finish().assert_no_faults();
    cluster.assert_fair();
    assert_holds(victim, "k", 3000);
}

#[test]
fn the_node_timeout_is_a_setting_of_the_whole_cluster() {
    let cluster = Cluster::start_with(2, &[("ANNULET_NAMENODE__CLUSTER_NODE_TIMEOUT", "15000")]);
    let [mut one, mut other] = [0, 1].map(|index| Client::connect(cluster.ports()[index]));
    let mut timeout = || texts(other.call(&["CONFIG", "GET", "cluster-node-timeout"])).remove(1);
    assert_eq!(timeout(), "15000");
    assert!(one.call(&["CONFIG", "SET", "cluster-node-timeout", "10"]).is_error());
    assert_eq!(one.call(&["CONFIG", "SET", "cluster-node-timeout", "5000"]), Value::ok());
    wait::until("the other node has the value", TIMEOUT, || timeout() == "5000");
}
