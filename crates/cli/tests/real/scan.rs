//! SCAN and RANDOMKEY for the keys of the whole cluster.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::Slot;

use crate::support::cluster::{CLUSTER, Cluster, SHARDED_DATABASES, fill, key_of_each, texts};
use crate::support::{Client, Value};

/// A running scan.
struct Scan {
    client: Client,
    count: String,
    cursor: String,
    /// How often each key was returned.
    shown: BTreeMap<String, u32>,
}

impl Scan {
    fn start(port: u16, count: usize) -> Self {
        let count = count.to_string();
        let cursor = "0".to_owned();
        Self { client: Client::connect(port), count, cursor, shown: BTreeMap::new() }
    }

    /// Makes one call. True: the scan is not finished.
    #[track_caller]
    fn step(&mut self) -> bool {
        let reply = self.client.call(&["SCAN", &self.cursor, "COUNT", &self.count]);
        let [cursor, keys] = reply.items().try_into().expect("a cursor and keys");
        self.cursor = cursor.text();
        texts(keys).into_iter().for_each(|key| *self.shown.entry(key).or_default() += 1);
        self.cursor != "0"
    }

    /// Completes the scan.
    fn finish(mut self) -> BTreeMap<String, u32> {
        while self.step() {}
        self.shown
    }
}

/// Checks that each of these keys was returned once.
#[track_caller]
fn assert_once(shown: &BTreeMap<String, u32>, prefix: &str, keys: usize) {
    let not_once = |number: &usize| shown.get(&format!("{prefix}:{number}")) != Some(&1);
    let wrong: Vec<usize> = (0..keys).filter(not_once).collect();
    assert!(wrong.is_empty(), "{} of {keys} {prefix} keys, such as {}", wrong.len(), wrong[0]);
}

#[test]
fn a_scan_by_any_port_shows_every_key_of_the_cluster_once() {
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 2000);
    fill(ports[0], "{crowded}", 1000);
    for &port in &ports {
        for count in [1, 10, 777, 1_000_000_000] {
            let shown = Scan::start(port, count).finish();
            assert_once(&shown, "k", 2000);
            assert_once(&shown, "{crowded}", 1000);
            assert_eq!(shown.len(), 3000);
        }
    }
    // Cluster clients scan every node separately.
    let owners = cluster.owners();
    let mut all = BTreeSet::new();
    for port in ports {
        for key in Scan::start(port + CLUSTER, 100).finish().into_keys() {
            assert_eq!(owners[Slot::of_key(key.as_bytes()).index()], Some(port), "{key}");
            all.insert(key);
        }
    }
    assert_eq!(all.len(), 3000);
}

#[test]
fn a_call_of_scan_shows_what_is_asked_for_and_not_much_more_than_its_count() {
    let cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, "0,7")]);
    let port = cluster.ports()[0];
    fill(port, "{crowded}", 20_000);
    let mut client = Client::connect(port);
    let reply = client.call(&["SCAN", "0", "COUNT", "100"]).items();
    assert!((100..200).contains(&texts(reply[1].clone()).len()), "{reply:?}");
    let cursor = reply[0].text();
    let matched = client.call(&["SCAN", &cursor, "MATCH", "*:1999?", "COUNT", "1000000"]).items();
    assert_eq!(matched[0].text(), "0");
    assert!((8..=10).contains(&texts(matched[1].clone()).len()), "{matched:?}");
    let none = Value::Array(vec![Value::bulk("0"), Value::Array(Vec::new())]);
    assert_eq!(client.call(&["SCAN", "0", "TYPE", "list", "COUNT", "1000000"]), none);
    assert_eq!(client.call(&["SELECT", "7"]), Value::ok());
    assert_eq!(client.call(&["SCAN", "0", "COUNT", "1000000"]), none);
    assert!(client.call(&["SCAN", "0", "COUNT", "0"]).is_error());
    // A scan returns keys that the same connection has set before it.
    let scan = vec!["SCAN", "0", "COUNT", "1000000"];
    let pipeline = [vec!["SET", "seven", "7"], scan, vec!["DEL", "seven"]];
    let replies = client.pipeline(&pipeline);
    let seven = vec![Value::bulk("0"), Value::Array(vec![Value::bulk("seven")])];
    assert_eq!(replies, [Value::ok(), Value::Array(seven), Value::Integer(1)]);
}

#[test]
fn a_random_key_is_a_key_of_any_node_on_any_port() {
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let mut client = Client::connect(ports[0]);
    assert_eq!(client.call(&["RANDOMKEY"]), Value::Null);
    for key in keys.values() {
        assert_eq!(client.call(&["SET", key, "v"]), Value::ok());
    }
    let all: BTreeSet<&String> = keys.values().collect();
    for &port in &ports {
        let mut client = Client::connect(port);
        let replies = client.pipeline(&vec![vec!["RANDOMKEY"]; 60]);
        let drawn: Vec<String> = replies.iter().map(Value::text).collect();
        assert_eq!(drawn.iter().collect::<BTreeSet<_>>(), all, "by {port}");
        let mut node = Client::connect(port + CLUSTER);
        assert_eq!(node.call(&["RANDOMKEY"]), Value::bulk(&keys[&port]));
    }
}
