//! What `annulet status`, `annulet nodes` and INFO show of the unsharded databases, of errors and of losses.

use std::time::Duration;

use crate::support::cluster::{
    Cluster, DATA_DIRS, ONE_REPLICA, address, fill, info, key_of_each, text,
};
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
    wait_for_status(&cluster, ", 0 keys in");
    wait::until("the loss is counted", PATIENCE, || {
        ["dead_nodes", "lost_keys"].map(|name| info(cluster.namenode_port(), name)) == [1, 300]
    });
}

#[test]
fn status_warns_of_a_full_database() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    assert!(!text(&cluster.annulet(&["status"])).contains("warning"));
    let mut client = Client::connect(port);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "16mb"]), Value::ok());
    let mut queue = Client::connect(unsharded(port));
    let job = "x".repeat(50_000);
    assert!((0..1000).any(|_| queue.call(&["RPUSH", "jobs", &job]).is_error()));
    for part in ["is full", "annulet shard 1", "OOM errors: 1,", "maxmemory = \"16mb\""] {
        wait_for_status(&cluster, part);
    }
}

#[test]
fn oom_errors_count_at_the_full_node_and_not_at_the_node_that_forwards_them() {
    let cluster = Cluster::start(2);
    let mut ports = cluster.ports();
    let mut queue = Client::connect(unsharded(ports[0]));
    let job = "x".repeat(50_000);
    assert!((0..400).all(|_| !queue.call(&["RPUSH", "jobs", &job]).is_error()));
    ports.sort_by_key(|&port| info(port, "used_memory"));
    let [forwarder, owner] = ports[..] else { panic!("two nodes") };
    assert_eq!(queue.call(&["CONFIG", "SET", "maxmemory", "16mb"]), Value::ok());
    wait_for_status(&cluster, &format!("{} is full", address(owner)));

    let mut client = Client::connect(unsharded(forwarder));
    let cases =
        ["RPUSH jobs x", "EVAL redis.call('rpush','jobs','x') 0", "MULTI, RPUSH jobs x, EXEC"];
    for (count, requests) in (1..).zip(cases) {
        send(&mut client, requests);
        let owner = address(owner);
        wait_for_status(
            &cluster,
            &format!("{owner} was full and refused writes (OOM errors: {count},"),
        );
    }
    // When status counts this key, it has a heartbeat that the forwarder has sent after the errors.
    assert_eq!(
        Client::connect(forwarder).call(&["SET", &key_of_each(&cluster)[&forwarder], "v"]),
        Value::ok()
    );
    wait::until("the key is counted", PATIENCE, || cluster.ask("STATUS")["keys"]["count"] == 2);
    let warnings = cluster.ask("STATUS")["warnings"].to_string();
    assert!(!warnings.contains(&format!("{} was full", address(forwarder))), "{warnings}");
}

#[test]
fn oom_errors_name_the_database_to_shard_while_another_node_has_room() {
    const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
    let cluster = Cluster::start(2);
    let mut ports = cluster.ports();
    let mut cache = Client::connect(unsharded(ports[0]));
    let value = "x".repeat(50_000);
    assert!((0..400).all(|_| !cache.call(&["RPUSH", "list", &value]).is_error()));
    ports.sort_by_key(|&port| info(port, "used_memory"));
    let mut queued = Client::connect(unsharded(ports[0]));
    send(&mut queued, "MULTI, SET k v");
    assert_eq!(cache.call(&["CONFIG", "SET", "maxmemory", "16mb"]), Value::ok());
    wait::until("the error has advice", PATIENCE, || {
        let reply = cache.call(&["SET", "k", "v"]);
        reply.is_error() && reply.text().contains("annulet shard 1")
    });
    wait_for_status(&cluster, "ago); other nodes have room, so if database 1 is a cache");

    let assert_advises = |reply: &Value, prefix: &str| {
        let text = reply.text();
        assert!(text.starts_with(&format!("{prefix}{OOM}")), "{text}");
        assert!(text.ends_with("\"annulet shard 1\""), "{text}");
        assert_eq!(text.matches("annulet shard").count(), 1, "{text}");
    };
    assert_advises(&queued.call(&["EXEC"]), "EXECABORT Transaction discarded because of: ");
    for &port in &ports {
        let mut client = Client::connect(unsharded(port));
        for request in [
            &["SET", "k", "v"][..],
            &["MSET", "a", "v", "b", "v"],
            &["EVAL", "redis.call('set', 'k', 'v')", "0"],
            &["EVAL", "return redis.pcall('set', 'k', 'v')", "0"],
            &["EVAL", "#!lua\nreturn 1", "0"],
        ] {
            assert_advises(&client.call(request), "");
        }
        let replies = client.pipeline(&[vec!["MULTI"], vec!["SET", "k", "v"], vec!["DISCARD"]]);
        assert_advises(&replies[1], "");
    }

    // On the cluster port, CONFIG SET changes only one node.
    let shrunk = Client::connect(ports[0] + 100).call(&["CONFIG", "SET", "maxmemory", "1mb"]);
    assert_eq!(shrunk, Value::ok());
    wait::until("the error has no advice", PATIENCE, || {
        cache.call(&["SET", "k", "v"]).text() == OOM
    });
}

/// Sends requests in one pipeline. Commas separate the requests, and single spaces their arguments.
fn send(client: &mut Client, requests: &str) {
    let requests: Vec<Vec<_>> = requests.split(", ").map(|it| it.split(' ').collect()).collect();
    client.pipeline(&requests);
}

#[test]
fn transactions_across_slots_are_counted_once_and_are_no_warning() {
    let cluster = Cluster::start(2);
    for port in cluster.ports() {
        let requests = "MULTI, INCR a, INCR b, EXEC, MULTI, DEL a b, PING, EXEC, MULTI, INCR a, INCR {a}b, EXEC";
        send(&mut Client::connect(port), requests);
        send(&mut Client::connect(unsharded(port)), requests);
        assert_eq!(info(port, "annulet_transaction_commits"), 2);
    }
    assert!(!text(&cluster.annulet(&["status"])).contains("warning"));
}

/// Waits until this many members have settled and counted their keys. No status on the way may show a wrong number of keys.
#[track_caller]
fn watch_keys(cluster: &Cluster, members: u64, may_be_unknown: bool) {
    wait::until("all keys are counted", PATIENCE, || {
        let status = cluster.ask("STATUS");
        let total = &status["keys"];
        let database = &status["databases"][0];
        assert!(total["count"] == 3300 || may_be_unknown && total.is_null(), "{status}");
        assert!(
            database["keys"] == 300 || may_be_unknown && database["is_uncounted"] == true,
            "{status}"
        );
        status["settled"] == true && status["members"] == members && total["age_ms"] == 0
    });
}

/// Writes the keys that [`watch_keys`] expects, and returns the port of the node with the unsharded ones.
fn fill_for_watching(cluster: &Cluster) -> u16 {
    let ports = cluster.ports();
    fill(ports[0], "k", 3000);
    fill(unsharded(ports[0]), "job", 300);
    wait_for_status(cluster, ", 3300 keys in");
    ports.into_iter().find(|port| info(*port, "annulet_unsharded_keys") == 300).expect("an owner")
}

#[test]
fn the_number_of_keys_stays_the_same_in_a_failover_a_join_and_a_drain() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let owner = fill_for_watching(&cluster);
    cluster.take_node(owner).kill();
    watch_keys(&cluster, 2, false);
    let joined = cluster.add_node();
    watch_keys(&cluster, 3, false);
    let _leaving = cluster.take_node(joined);
    let _drain = cluster.start_subcommand(&["drain", &address(joined)]);
    watch_keys(&cluster, 2, false);
}

#[test]
fn the_number_of_keys_does_not_drop_when_a_node_or_the_namenode_restarts() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, ("ANNULET_DATANODE__FSYNC", "always")]);
    let owner = fill_for_watching(&cluster);
    cluster.take_node(owner).kill();
    cluster.put_node(owner, cluster.start_process(owner, &[]));
    watch_keys(&cluster, 2, false);
    cluster.namenode().kill();
    cluster.restart_namenode();
    watch_keys(&cluster, 2, true);
}
