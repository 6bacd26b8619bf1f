//! What `annulet status`, `annulet nodes` and INFO show of the unsharded databases, of errors and of losses.

use std::time::Duration;

use crate::support::cluster::{Cluster, address, fill, info, text};
use crate::support::{Client, Value, unsharded, wait};

const PATIENCE: Duration = Duration::from_secs(30);

#[track_caller]
fn wait_for_status(cluster: &Cluster, part: &str) {
    wait::until(part, PATIENCE, || {
        let screen = text(&cluster.annulet(&["status"]));
        screen.split_whitespace().collect::<Vec<_>>().join(" ").contains(part)
    });
}

#[test]
fn a_database_is_shown_through_every_node_and_so_is_its_loss() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    fill(unsharded(ports[0]), "job", 300);
    for &port in &ports {
        let mut client = Client::connect(unsharded(port));
        let requests = [vec!["EXPIRE", "job:0", "1000"], vec!["INFO"], vec!["PERSIST", "job:0"]];
        let shown = wait::until_some("all owners answer in time", PATIENCE, || {
            let shown = client.pipeline(&requests)[1].text();
            shown.contains("annulet_databases_not_counted:0").then_some(shown)
        });
        assert!(shown.ends_with("# Keyspace\r\ndb1:keys=300,expires=1,avg_ttl=0\r\n"), "{shown}");
    }
    let owner = ports.iter().find(|port| info(**port, "annulet_unsharded_keys") == 300);
    let owner = *owner.expect("one node has the database");
    wait_for_status(&cluster, &format!("MAXMEMORY 1 {} 300 ", address(owner)));
    assert!(text(&cluster.annulet(&["nodes"])).contains(&address(owner)));

    cluster.node(owner).kill();
    wait_for_status(&cluster, "ago with about 300 keys in 8192 slots; unsharded databases: 1");
    wait::until("the loss is counted", PATIENCE, || {
        ["dead_nodes", "lost_keys"].map(|name| info(cluster.namenode_port(), name)) == [1, 300]
    });
}

#[test]
fn status_warns_of_crossslot_errors_and_of_a_full_database() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    assert!(!text(&cluster.annulet(&["status"])).contains("warning"));
    let mut client = Client::connect(port);
    assert!(client.call(&["BRPOP", "a", "b", "1"]).is_crossing());
    assert!(client.call(&["EVAL", "return redis.call('get', 'a')", "1", "b"]).is_error());
    wait_for_status(&cluster, "CROSSSLOT errors: 2,");

    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "16mb"]), Value::ok());
    let mut queue = Client::connect(unsharded(port));
    let job = "x".repeat(50_000);
    assert!((0..1000).any(|_| queue.call(&["RPUSH", "jobs", &job]).is_error()));
    for part in ["is full", "OOM errors: 1,", "maxmemory = \"16mb\""] {
        wait_for_status(&cluster, part);
    }
}
