//! `annulet shard` and `annulet unshard`. Failures during a switch are in the scenarios of the simulator.

use std::process::Command;
use std::time::Duration;

use annulet_client::Options;

use crate::database_modes::{assert_modes, call, count_keys};
use crate::support::cluster::{DATA_DIRS, ONE_REPLICA, assert_holds, fill, info, text};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, both_modes, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
/// More keys than one step of a flush deletes.
const KEYS: usize = 5000;

/// Runs a command of `annulet` that has to succeed, and returns its output.
#[track_caller]
fn succeeds(cluster: &Cluster, line: &str) -> String {
    let output = cluster.annulet(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

#[track_caller]
fn fails(cluster: &Cluster, line: &str) -> String {
    let output = cluster.annulet(&line.split(' ').collect::<Vec<_>>());
    assert!(!output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

#[test]
fn an_empty_database_is_switched_under_open_connections_and_keeps_its_mode_over_a_restart() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let [cache, queue] = &mut both_modes(port).map(Client::connect);
    assert!(call(cache, "MSETNX a 1 b 2").is_crossing());
    assert!(succeeds(&cluster, "unshard 0").contains("database 0 is now unsharded\n"));
    assert!(succeeds(&cluster, "shard 1 --json").contains(r#""changed":true"#));
    assert_modes(&cluster.ports(), "1");
    assert_eq!(call(cache, "MSETNX a 1 b 2"), Value::Integer(1));
    assert!(call(queue, "MSETNX a 1 b 2").is_crossing());
    assert!(succeeds(&cluster, "unshard 0 --flush").contains("nothing was changed or deleted"));
    cluster.restart_all();
    assert_modes(&cluster.ports(), "1");
    assert_eq!(count_keys(port, 0), 2);
}

#[test]
fn a_database_with_keys_is_refused_and_the_printed_commands_keep_its_keys() {
    let cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let endpoints = both_modes(cluster.ports()[0]);
    endpoints.into_iter().for_each(|it| fill(it, "k", KEYS));
    for (line, before, after) in [("shard 1", "0", "0,1"), ("unshard 0", "0,1", "1")] {
        let refusal = fails(&cluster, line);
        assert!(refusal.contains(&format!("is not empty (keys: {KEYS})")), "{refusal}");
        assert_modes(&cluster.ports(), before);
        let (_, recipe) = refusal.split_once("and run:\n").expect("commands");
        let output = Command::new("sh")
            .args(["-c", recipe])
            .current_dir(cluster.directory.path())
            .output()
            .expect("a shell");
        assert!(output.status.success(), "{recipe}: {}", text(&output));
        assert_modes(&cluster.ports(), after);
        endpoints.into_iter().for_each(|it| assert_holds(it, "k", KEYS));
    }
}

#[test]
fn flushed_keys_return_neither_after_a_switch_back_nor_from_a_replica() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let ports = cluster.ports();
    // The slot of database 1 gets keys of database 0 too, which have to stay.
    fill(ports[0], "k", 20 * KEYS);
    for line in ["shard 1 --flush", "unshard 1 --flush", "shard 1 --flush"] {
        fill(unsharded(ports[0]), "k", KEYS);
        assert!(succeeds(&cluster, line).contains(&format!("{KEYS} keys deleted")));
        assert_eq!(count_keys(ports[1], 1), 0);
    }
    cluster.take_node(ports[0]).kill();
    cluster.settle();
    assert_eq!([0, 1].map(|db| count_keys(ports[1], db)), [20 * KEYS, 0]);
    succeeds(&cluster, "unshard 1");
    assert_eq!(count_keys(ports[1], 1), 0);
}

#[test]
fn a_switch_ends_transactions_and_watches_but_no_connection_or_blocked_command() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    for (line, port) in [("shard 1", ports[0]), ("unshard 1", ports[0]), ("shard 1", ports[1])] {
        let [queuing, watching, blocked] = &mut [unsharded(port); 3].map(Client::connect);
        call(queuing, "MULTI");
        call(queuing, "SET a 1");
        call(watching, "WATCH a");
        blocked.send(&request(&["BLPOP", "jobs", "0"])).expect("sent");
        wait::until("the client is blocked", TIMEOUT, || info(port, "blocked_clients") > 0);
        succeeds(&cluster, line);
        assert!(call(queuing, "EXEC").text().ends_with("the mode of the database was switched."));
        call(watching, "MULTI");
        call(watching, "SET a 1");
        assert_eq!(call(watching, "EXEC"), Value::Null);
        assert_eq!(call(queuing, "RPUSH jobs first"), Value::Integer(1));
        assert_eq!(blocked.read().expect("a reply").items()[1], Value::bulk("first"));
        for client in [queuing, watching, blocked] {
            assert_eq!(call(client, "DBSIZE"), Value::Integer(0));
        }
    }
}

#[test]
fn a_running_script_keeps_its_database_from_being_switched() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let [script, other] = &mut [unsharded(port); 2].map(Client::connect);
    assert_eq!(call(other, "CONFIG SET busy-reply-threshold 10"), Value::ok());
    script.send(&request(&["EVAL", "while true do end", "0"])).expect("sent");
    wait::until("the script runs", TIMEOUT, || call(other, "GET a").is_error());
    assert!(fails(&cluster, "shard 1 --flush").contains("has not closed the database in time"));
    assert_eq!(call(other, "SCRIPT KILL"), Value::ok());
    assert!(script.read().expect("a reply").is_error());
    assert_modes(&[port], "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_follows_a_switch() -> Result<(), annulet_client::Error> {
    let cluster = Cluster::start(2);
    let client = Options::new().database(1).connect([cluster.namenode_address()]).await?;
    for (line, is_sharded) in [("shard 1 --flush", true), ("unshard 1 --flush", false)] {
        succeeds(&cluster, line);
        wait::until("the client knows the mode", TIMEOUT, || {
            client.topology().is_sharded(1) == is_sharded
        });
        client.mset((0..100).map(|number| (number.to_string(), "v"))).await?;
        assert_eq!(client.dbsize().await?, 100);
        assert_eq!(client.cmd(["RENAME", "1", "2"]).await.is_err(), is_sharded);
    }
    Ok(())
}
