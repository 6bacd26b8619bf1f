//! Overlapping changes: there is one plan at a time, computed from the present owners, and clients see no error.

use std::collections::BTreeMap;

use crate::support::Load;
use crate::support::cluster::{Cluster, address, assert_holds, fill, text, wait_open};
use crate::support::load::ClusterChange;

/// Starts nodes together and waits until all of them are open.
fn add_together(cluster: &mut Cluster, arguments: &[&[&str]]) -> Vec<u16> {
    let mut started: Vec<_> = arguments
        .iter()
        .map(|arguments| {
            let port = cluster.next_port();
            (port, cluster.start_process(port, arguments))
        })
        .collect();
    started.iter_mut().for_each(|(port, process)| wait_open(process, *port));
    let ports = started.iter().map(|(port, _)| *port).collect();
    started.into_iter().for_each(|(port, process)| cluster.put_node(port, process));
    ports
}

/// Returns how many slots have a new owner, by old and new owner.
fn moved(before: &[Option<u16>], after: &[Option<u16>]) -> BTreeMap<(u16, u16), usize> {
    let mut moved = BTreeMap::new();
    for (from, to) in before.iter().zip(after).filter(|(from, to)| from != to) {
        *moved.entry((from.expect("an owner"), to.expect("an owner"))).or_default() += 1;
    }
    moved
}

#[test]
fn two_nodes_that_join_at_once_share_fairly_and_no_client_notices() {
    let mut cluster = Cluster::start(2);
    let before = cluster.ports();
    fill(before[0], "k", 5000);
    let owners = cluster.owners();
    let load = Load::start(&before, ClusterChange::Resize);
    let newcomers = add_together(&mut cluster, &[&[], &[]]);
    cluster.settle();
    cluster.assert_fair();
    load.finish().assert_no_faults();
    let moved = moved(&owners, &cluster.owners());
    assert!(moved.keys().all(|(from, to)| before.contains(from) && newcomers.contains(to)));
    assert_eq!(moved.values().sum::<usize>(), 8192);
    let version = cluster.ask("TOPOLOGY")["version"].as_u64().expect("a version");
    // Each of 8192 slots has moved once, in batches of 32 or more; the rest is for joins and small batches.
    assert!(version < 8192 / 32 + 60, "{version} changes");
    for port in cluster.ports() {
        assert_holds(port, "k", 5000);
    }
}

#[test]
fn rebalance_shows_what_another_weight_would_move_and_then_moves_it() {
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    let before = cluster.owners();
    let output = cluster.annulet(&["rebalance"]);
    assert!(text(&output).contains("nothing to migrate"), "{}", text(&output));
    let weight = format!("{}=200", address(ports[2]));
    let output = cluster.annulet(&["rebalance", "--dry-run", "--weight", &weight]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(
        text(&output).contains("slots would migrate; nothing was changed"),
        "{}",
        text(&output)
    );
    assert_eq!(cluster.owners(), before);
    let output = cluster.annulet(&["rebalance", "--weight", &weight]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("balanced after"), "{}", text(&output));
    let shares: Vec<usize> = cluster.shares().into_values().collect();
    assert_eq!(shares, [4096, 4096, 8192]);
    cluster.assert_keys(1000);
    let output = cluster.annulet(&["rebalance", "--weight", "nobody=5"]);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
}
