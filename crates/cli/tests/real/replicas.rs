//! Replicas and the memory limit.

use std::time::Duration;

use rustix::process::Signal;

use crate::compression::start_pure_cache;
use crate::database_modes::{call, count_keys};
use crate::databases::database_owner;
use crate::support::cluster::{
    CLUSTER, Cluster, LONG_FORWARD_TIMEOUT, ONE_REPLICA, address, info, text,
};
use crate::support::{Client, Value, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(30);

fn config_set(cluster: &Cluster, name: &str, value: &str) {
    let reply = Client::connect(cluster.ports()[0]).call(&["CONFIG", "SET", name, value]);
    assert_eq!(reply, Value::ok());
}

pub(crate) fn assert_no_replica_was_dropped(cluster: &mut Cluster) {
    let log = cluster.namenode().log();
    assert!(!log.contains("out of sync"), "{log}");
}

/// Returns the sum of a number in the INFO of all nodes.
fn total(cluster: &Cluster, field: &str) -> u64 {
    cluster.ports().into_iter().map(|port| info(port, field)).sum()
}

#[test]
fn a_full_cache_with_replicas_evicts_and_its_replicas_have_the_same_keys() {
    const LIMIT: u64 = 8 << 20;
    let limit = ("ANNULET_DATANODE__MAXMEMORY", "8mb");
    let mut cluster = start_pure_cache(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT, limit]);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let value = "x".repeat(2000);
    for first in (0..20_000).step_by(100) {
        let set = |number| vec!["SET".to_owned(), format!("k:{number}"), value.clone()];
        let replies = client.pipeline(&(first..first + 100).map(set).collect::<Vec<_>>());
        assert!(replies.iter().all(|reply| *reply == Value::ok()), "{replies:?}");
    }
    for &port in &ports {
        wait::until("the node is within its limit", TIMEOUT, || {
            (LIMIT * 3 / 4..=LIMIT).contains(&info(port, "used_memory_dataset"))
        });
    }
    assert_no_replica_was_dropped(&mut cluster);

    config_set(&cluster, "maxmemory", "64mb");
    cluster.settle();
    let keys = client.call(&["DBSIZE"]).integer() as u64;
    assert!((LIMIT..LIMIT * 3 / 2).contains(&(keys * 2000)), "{keys} keys");
    cluster.take_node(ports[2]).kill();
    cluster.settle();
    cluster.assert_keys(keys as usize);
}

#[test]
fn a_replica_above_its_limit_stops_writes_and_keeps_its_copy() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let mut ports = cluster.ports();
    let mut client = Client::connect(unsharded(database_owner(&cluster, 1)));
    assert_eq!(client.call(&["SET", "job", "v"]), Value::ok());
    wait::until("it is counted", TIMEOUT, || total(&cluster, "annulet_unsharded_keys") == 1);
    ports.sort_by_key(|&port| info(port, "annulet_unsharded_keys"));
    let [replica, owner] = ports[..] else { panic!("two nodes") };
    let limited = Client::connect(replica + CLUSTER).call(&["CONFIG", "SET", "maxmemory", "2mb"]);
    assert_eq!(limited, Value::ok());

    assert_eq!(client.call(&["SET", "large", &"x".repeat(4 << 20)]), Value::ok());
    assert!(client.call(&["SET", "other", "v"]).text().starts_with("OOM"));
    wait::until("the status names the replicas", TIMEOUT, || {
        cluster.ask("STATUS")["warnings"].to_string().contains("a node with its replicas was full")
    });
    assert_eq!(client.call(&["DEL", "large"]), Value::Integer(1));
    assert_no_replica_was_dropped(&mut cluster);
    cluster.take_node(owner).kill();
    assert_eq!(Client::connect(unsharded(replica)).call(&["GET", "job"]), Value::bulk("v"));
}

#[test]
fn a_drain_whose_replicas_fit_nowhere_is_cancelled_and_closes_no_client_unless_the_node_is_stopping()
 {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let mut client = Client::connect(unsharded(ports[0]));
    assert_eq!(client.call(&["SET", "large", &"x".repeat(8 << 20)]), Value::ok());
    let has_copy = |port| info(port, "used_memory_dataset") > 4 << 20;
    wait::until("the key and both copies are counted", TIMEOUT, || {
        total(&cluster, "annulet_unsharded_keys") == 1
            && ports.iter().filter(|&&port| has_copy(port)).count() == 2
    });
    let mut by_role = ports.clone();
    by_role.sort_by_key(|&port| (info(port, "annulet_unsharded_keys"), has_copy(port)));
    let [other, replica, _owner] = by_role[..] else { panic!("three nodes") };
    let limited = Client::connect(other + CLUSTER).call(&["CONFIG", "SET", "maxmemory", "4mb"]);
    assert_eq!(limited, Value::ok());

    let mut client = Client::connect(unsharded(replica));
    let drain = cluster.annulet(&["drain", &address(replica)]);
    assert!(text(&drain).contains("the drain was aborted"), "{}", text(&drain));
    assert!(cluster.namenode().log().contains("the other nodes have no memory"));
    assert_eq!(client.call(&["STRLEN", "large"]), Value::Integer(8 << 20));
    assert_no_replica_was_dropped(&mut cluster);

    // A node that is stopping closes its clients in order, and does not leave that to its timeout.
    cluster.node(replica).signal(Signal::TERM);
    wait::until("it closes its clients", TIMEOUT, || {
        cluster.node(replica).log().contains("all slots migrated; closing clients")
    });
}

#[test]
fn halving_maxmemory_does_not_empty_a_cache_with_replicas() {
    const KEYS: usize = 40_000;
    let cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let value = "v".repeat(1000);
    let requests = (0..KEYS).map(|it| vec!["SET".to_owned(), format!("k{it}"), value.clone()]);
    for requests in Vec::from_iter(requests).chunks(100) {
        assert!(client.pipeline(requests).iter().all(|reply| *reply == Value::ok()));
    }
    let used_bytes = |port: &u16| info(*port, "used_memory_dataset");
    let limit = used_bytes(&ports[0]) / 2;
    let command = format!("CONFIG SET maxmemory-policy allkeys-lru maxmemory {limit}");
    assert_eq!(call(&mut client, &command), Value::ok());
    wait::until("the keys fit", TIMEOUT, || ports.iter().all(|port| used_bytes(port) <= limit));
    let keys = count_keys(ports[0], 0);
    assert!(keys > KEYS / 4, "only {keys} keys are left");
}
