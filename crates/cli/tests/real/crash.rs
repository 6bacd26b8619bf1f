//! A node dies without notice.

use std::time::Duration;

use annulet_ring::Slot;
use serde_json::Value as Json;

use crate::support::cluster::{Cluster, address, key_of_each, owners};
use crate::support::process::Process;
use crate::support::{Client, Value, wait};

#[test]
fn the_death_of_a_node_is_pushed_to_every_watcher() {
    let mut cluster = Cluster::start(3);
    let victim = cluster.ports()[2];
    let keys = key_of_each(&cluster);
    let mut watchers =
        [Client::connect(cluster.namenode_port()), Client::connect_resp3(cluster.namenode_port())];
    for watcher in &mut watchers {
        subscribe(watcher);
        let whole = message(watcher);
        assert_eq!(owners(&whole), cluster.owners());
        assert_eq!(whole["members"].as_array().map(Vec::len), Some(3));
    }
    let namenode = cluster.namenode_address();
    let watch = ["watch", "--namenode", &namenode];
    let watch = Process::start(cluster.directory.path(), "watch", &watch, &[]);
    let topology = cluster.ask("TOPOLOGY");
    wait::until("watch shows the cluster", Duration::from_secs(10), || {
        watch.output().contains(&address(victim))
    });

    cluster.take_node(victim).kill();
    let slot = Slot::of_key(keys[&victim].as_bytes());
    for watcher in &mut watchers {
        let mut version = topology["version"].clone();
        let told = (0..1000).find_map(|_| {
            let change = message(watcher);
            if change.get("from_version").is_some() {
                assert_eq!(change["from_version"], version, "a gap: {change}");
                version = change["to_version"].clone();
            } else {
                version = change["version"].clone();
            }
            let gone = change["departed_members"].to_string().contains(&address(victim));
            gone.then_some(change)
        });
        let change = told.expect("the watcher is told that the node is gone");
        let changes = change["changes"].as_array().expect("changes");
        let successor = changes.iter().find(|change| covers(&change["slots"], slot));
        let successor = successor.and_then(|change| change["owner"].as_str());
        assert!(successor.is_some_and(|owner| owner != address(victim)), "{change}");
    }
    wait::until("watch shows that it has died", Duration::from_secs(10), || {
        let told = watch.output();
        let victim = address(victim);
        told.contains(&format!("{victim} has crashed"))
            || told.contains(&format!("{victim} is gone"))
    });
    cluster.settle();
    cluster.assert_fair();
}

fn covers(slots: &Json, slot: Slot) -> bool {
    let slots: annulet_ring::SlotSet = slots.as_str().expect("slots").parse().expect("slots");
    slots.contains(slot)
}

pub(crate) fn subscribe(watcher: &mut Client) {
    let confirmation = watcher.call(&["SUBSCRIBE", "topology"]).items();
    assert_eq!(
        confirmation,
        [Value::bulk("subscribe"), Value::bulk("topology"), Value::Integer(1)]
    );
}

/// Returns the next message of the channel.
pub(crate) fn message(watcher: &mut Client) -> Json {
    let items = watcher.read().expect("a message").items();
    assert_eq!(items[..2], [Value::bulk("message"), Value::bulk("topology")]);
    serde_json::from_str(&items[2].text()).expect("a JSON document")
}
