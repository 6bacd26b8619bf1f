//! Transactions at the limits of memory.

use std::time::Duration;

use crate::compression::start_pure_cache;
use crate::support::cluster::key_of_each;
use crate::support::{Client, Cluster, Value, unsharded, wait};

#[test]
fn a_write_that_one_full_node_refuses_changes_no_node() {
    let cluster = Cluster::start(2);
    let keys: Vec<String> = key_of_each(&cluster).into_values().collect();
    let mut client = Client::connect(cluster.ports()[0]);
    assert_eq!(client.call(&["SETRANGE", &keys[0], "20000000", "x"]), Value::Integer(20_000_001));
    let append = |key| vec!["APPEND", key, "x"];
    let mut transaction = Client::connect(cluster.ports()[0]);
    transaction.pipeline(&[vec!["MULTI"], append(&keys[0]), append(&keys[1])]);
    client.call(&["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "16mb"]);
    let is_full = || client.call(&append(&keys[0])).is_error();
    wait::until("one node is full", Duration::from_secs(10), is_full);
    let mset = vec!["MSET", &keys[0], "1", &keys[1], "1"];
    for reply in transaction.pipeline(&[vec!["EXEC"], mset]).iter().map(Value::text) {
        assert!(reply.contains("OOM"), "{reply}");
    }
    assert_eq!(client.call(&["GET", &keys[1]]), Value::Null);
    // Both nodes have sent an OOM error now, so they ask the owner while a command is being queued.
    for port in cluster.ports() {
        let mut client = Client::connect(port);
        assert!(client.call(&append(&keys[0])).is_error());
        let replies = client.pipeline(&[vec!["MULTI"], append(&keys[1]), append(&keys[0])]);
        assert!(!replies[1].is_error() && replies[2].text().starts_with("OOM"), "{replies:?}");
    }
}

#[test]
fn a_transaction_may_be_larger_than_64_mib() {
    let cluster = Cluster::start(1);
    let value = "x".repeat(1 << 20);
    let requests = [vec![vec!["MULTI"]], vec![vec!["SET", "key", &value]; 70], vec![vec!["EXEC"]]];
    let mut replies = Client::connect(unsharded(cluster.ports()[0])).pipeline(&requests.concat());
    assert_eq!(replies.pop().map(Value::items), Some(vec![Value::ok(); 70]));
}

#[test]
fn a_transaction_evicts_what_it_needs_in_a_full_cache() {
    let cluster = start_pure_cache(1, &[]);
    let mut client = Client::connect(cluster.ports()[0]);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "64mb"]), Value::ok());
    let page = "x".repeat(10_000);
    for number in 0..7000 {
        assert_eq!(client.call(&["SET", &format!("page:{number}"), &page]), Value::ok());
    }
    client.call(&["MULTI"]);
    for day in 0..20 {
        client.call(&["SETBIT", &format!("{{seen}}:{day}"), "8000000", "1"]);
    }
    assert_eq!(client.call(&["EXEC"]).items(), vec![Value::Integer(0); 20]);
}
