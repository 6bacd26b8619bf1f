//! Fills a cluster with keys, and finds them again.

use std::collections::BTreeSet;
use std::time::Duration;

use super::cluster;
use super::connection::{Connection, Port};
use super::node::Node;
use super::runner;

/// The length of the values that [`fill`] writes, in bytes.
const VALUE_BYTES: usize = 64;
/// The number of requests in a pipeline.
const PIPELINE_REQUESTS: usize = 500;

/// Returns the keys `k:0`, `k:1` and so on.
pub(super) fn numbered(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("k:{number}")).collect()
}

/// Returns the value that [`fill`] gives to a key.
pub(super) fn value_of(key: &str) -> String {
    format!("{key:=<VALUE_BYTES$}")
}

/// Sets some [numbered] keys through a node, and returns them.
#[track_caller]
pub(super) fn fill(node: Node, count: usize) -> Vec<String> {
    let keys = numbered(count);
    set_all(node.connect(), &keys);
    keys
}

/// Gives each key [its value](value_of) in the database that the client has selected.
#[track_caller]
pub(super) fn set_all(mut client: Connection, keys: &[String]) {
    for keys in keys.chunks(PIPELINE_REQUESTS) {
        for reply in client.call_all(keys.iter().map(|it| format!("SET {it} {}", value_of(it)))) {
            reply.ok();
        }
    }
    // The decision of the last batch is removed after its replies.
    super::runner::run_for(Duration::from_millis(10));
}

/// Checks that each key has [its value](value_of) when it is read through a node.
#[track_caller]
pub(super) fn assert_holds(node: Node, keys: &[String]) {
    let mut client = node.connect();
    for keys in keys.chunks(PIPELINE_REQUESTS) {
        for (key, reply) in keys.iter().zip(client.call_all(keys.iter().map(|it| ["GET", it]))) {
            reply.is(value_of(key));
        }
    }
}

/// Checks that the client port of each node counts this many keys, and lists each of them once.
#[track_caller]
pub(super) fn assert_listed_once(count: usize) {
    for node in cluster::nodes() {
        let [size, listed] = node.connect().pipeline(["DBSIZE", "KEYS *"]);
        size.is(count as i64);
        let listed = listed.texts();
        assert_eq!(listed.len(), count, "the keys that {} lists", node.name());
        assert_eq!(
            BTreeSet::from_iter(listed).len(),
            count,
            "the distinct keys of {}",
            node.name()
        );
    }
}

/// Checks that a settled cluster has this many keys, and that the cluster port of each node shows exactly the keys that it owns.
#[track_caller]
pub(super) fn assert_key_count(count: usize) {
    assert_listed_once(count);
    let mut total = 0;
    for node in cluster::nodes() {
        let [size, listed] = node.connect_to(Port::Cluster).pipeline(["DBSIZE", "KEYS *"]);
        let listed = listed.texts();
        size.is(listed.len() as i64);
        for key in &listed {
            assert_eq!(cluster::owner(key), node, "the owner of {key}");
        }
        total += listed.len();
    }
    assert_eq!(total, count, "the keys of all cluster ports");
}

/// Increments `key` every 10 ms until `duration` has passed.
#[track_caller]
pub(super) fn keep_writing(client: &mut Connection, key: &str, duration: Duration) {
    let end = runner::now() + duration;
    while runner::now() < end {
        client.call(["INCR", key]).succeeds();
        runner::run_for(Duration::from_millis(10));
    }
}
