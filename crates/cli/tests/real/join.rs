//! A node joins: nothing is lost, clients see no error, and the source keeps no copy.

use std::time::Duration;

use crate::support::cluster::{CLUSTER, Cluster, assert_holds, fill};
use crate::support::load::ClusterChange;
use crate::support::{Client, Load, Value, wait};

#[test]
fn nodes_join_under_load_and_no_client_notices() {
    let mut cluster = Cluster::start(2);
    let before = cluster.ports();
    fill(before[0], "k", 5000);
    let load = Load::start(&before, ClusterChange::Resize);
    for _ in 0..2 {
        let newcomer = cluster.add_node();
        // The new node accepts every key at once, and forwards requests while it owns no slots.
        assert_holds(newcomer, "k", 200);
        cluster.settle();
        cluster.assert_fair();
    }
    load.wait_for_more(1000);
    load.finish().assert_no_faults();
    for port in cluster.ports() {
        assert_holds(port, "k", 5000);
    }
    let keys = Client::connect(before[0]).call(&["DBSIZE"]).integer();
    cluster.assert_keys(keys as usize);
}

#[test]
fn after_a_join_the_source_holds_no_migrated_keys_and_gives_the_memory_back() {
    const KEYS: usize = 40_000;
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    let mut client = Client::connect(first);
    let value = "x".repeat(4000);
    let keys: Vec<String> = (0..KEYS).map(|number| format!("k:{number}")).collect();
    for some in keys.chunks(500) {
        let sets: Vec<Vec<&str>> = some.iter().map(|key| vec!["SET", key, &value]).collect();
        assert!(client.pipeline(&sets).iter().all(|reply| *reply == Value::ok()));
    }
    // The allocator's statistics are read once a second.
    wait::until("the used memory has all of it", Duration::from_secs(10), || {
        used_memory(&mut client) > (KEYS * value.len()) as u64
    });
    let used = used_memory(&mut client);
    let resident = cluster.node(first).resident_kib();
    cluster.add_node();
    cluster.settle();
    cluster.assert_fair();
    cluster.assert_keys(KEYS);
    let held = Client::connect(first + CLUSTER).call(&["DBSIZE"]).integer();
    assert!((19_000..21_000).contains(&held), "{held} keys");
    // Memory is freed shortly after the migration.
    wait::until(
        &format!("the used memory falls by 40 % from {used}"),
        Duration::from_secs(10),
        || used_memory(&mut client) < used * 6 / 10,
    );
    let what = format!("the resident memory falls by a quarter from {resident} KiB");
    wait::until(&what, Duration::from_secs(10), || {
        cluster.node(first).resident_kib() < resident * 3 / 4
    });
}

fn used_memory(client: &mut Client) -> u64 {
    let info = client.call(&["INFO", "memory"]).text();
    let line = info.lines().find_map(|line| line.strip_prefix("used_memory:"));
    line.expect("used_memory").trim().parse().expect("bytes")
}
