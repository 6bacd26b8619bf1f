//! The memory of scripts, and helpers for tests of unsharded databases.

use std::time::Duration;

use crate::support::cluster::{Cluster, address, info, info_text, text};
use crate::support::{Client, Value, unsharded};

/// Lets one node join and drains another one.
pub(crate) fn resize(cluster: &mut Cluster, leaver: u16) {
    cluster.add_node();
    cluster.settle();
    let output = cluster.annulet(&["drain", &address(leaver)]);
    assert!(output.status.success(), "{}", text(&output));
    cluster.settle();
    cluster.take_node(leaver).wait_for_exit(Duration::from_secs(10));
}

/// Returns the client port of the node that holds database 1.
pub(crate) fn holder(ports: &[u16]) -> u16 {
    let is_there = |port: &&u16| {
        let mut client = Client::connect(unsharded(**port));
        assert_eq!(client.call(&["SET", "mark", "1"]), Value::ok());
        info_text(**port, "annulet_databases").split(',').any(|number| number == "1")
    };
    *ports.iter().find(is_there).expect("a node holds the database")
}

#[test]
fn the_memory_of_scripts_is_shown_apart_from_that_of_keys_until_they_are_removed() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let figures = || {
        let names = ["used_memory_dataset", "used_memory_scripts", "number_of_cached_scripts"];
        names.map(|name| info(port, name))
    };
    let [before, ..] = figures();
    let mut client = Client::connect(port);
    let text = format!("return 1 -- {}", "x".repeat(1 << 20));
    client.call(&["SCRIPT", "LOAD", &text]);
    let [used, texts, count] = figures();
    assert_eq!((texts >> 20, count), (1, 1));
    assert_eq!(used, before);
    assert_eq!(client.call(&["SCRIPT", "FLUSH"]), Value::ok());
    assert_eq!(figures()[1..], [0, 0]);
}
