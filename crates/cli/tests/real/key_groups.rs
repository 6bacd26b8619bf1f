//! `annulet group`. The learning, and failures during a change, are in the scenarios of the simulator.

use std::time::Duration;

use serde_json::Value as Json;

use crate::database_modes::count_keys;
use crate::mode_switch::{fails, succeeds};
use crate::support::cluster::{DATA_DIRS, address, assert_holds, fill, text};
use crate::support::{Cluster, process, wait};

const TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: usize = 2000;

fn json(cluster: &Cluster, command: &[&str]) -> Json {
    let output = cluster.annulet(command);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)))
}

#[test]
fn a_group_is_listed_with_its_size_and_survives_a_restart_and_a_backup() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let prefixes = ["job", "page"];
    prefixes.iter().for_each(|it| fill(port, it, KEYS));
    assert!(succeeds(&cluster, "group add 0 job:*").contains(&format!("{KEYS} keys moved")));
    assert!(succeeds(&cluster, "status").contains("job:* (added by an operator)"));
    cluster.restart_all();
    wait::until("the group is measured", TIMEOUT, || {
        json(&cluster, &["group", "list", "--json"])["groups"][0]["size"]["keys"] == KEYS
    });

    let file = cluster.data_dir(port).with_extension("rdb");
    let transfer = |verb: &[&str]| {
        let output = process::annulet()
            .args(verb)
            .args(["--node", &address(port)])
            .arg(&file)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", text(&output));
    };
    transfer(&["backup"]);
    transfer(&["restore", "--flush"]);
    assert!(succeeds(&cluster, "group remove 0 job:*").contains(&format!("{KEYS} keys moved")));
    prefixes.iter().for_each(|it| assert_holds(port, it, KEYS));
    assert_eq!(count_keys(port, 0), 2 * KEYS);
    assert!(succeeds(&cluster, "group list").contains("an operator has removed it"));
}

#[test]
fn wrong_patterns_change_nothing_and_a_star_stands_for_the_whole_database() {
    let cluster = Cluster::start(1);
    let too_many = String::from_iter((0..65).map(|it| format!(" k{it}")));
    for (arguments, cause) in [
        ("add 0 a*b", "only at its end"),
        ("add 0 {a}*", "hash tag"),
        ("add 0 a *", "a pattern is a prefix"),
        ("add 1 a*", "is unsharded"),
        ("remove 0 a*", "has no pattern"),
        (&format!("add 0{too_many}"), "at most 64"),
    ] {
        let output = fails(&cluster, &format!("group {arguments}"));
        assert!(output.contains(cause), "{arguments}: {output}");
    }
    assert!(succeeds(&cluster, "group list").contains("no sharded database has a key group"));
    assert!(succeeds(&cluster, "group add 0 *").contains("is now unsharded"));
    assert!(succeeds(&cluster, "group remove 0 * --yes").contains("is now sharded"));
}

#[test]
fn the_analysis_shows_which_prefix_keeps_the_nodes_busy() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    fill(port, "idle", KEYS);
    wait::until("the busy prefix has most commands and CPU time", TIMEOUT, || {
        fill(port, "busy", KEYS);
        let analysis = json(&cluster, &["analyze", "--json"]);
        let rows = analysis["prefixes"].as_array().cloned().unwrap_or_default();
        let of = |prefix: &str, field: &str| {
            rows.iter().find(|it| it["prefix"] == prefix).and_then(|it| it[field].as_f64())
        };
        ["commands_per_second", "cpu_share"].iter().all(|field| {
            of("busy:*", field)
                .zip(of("idle:*", field))
                .is_some_and(|(busy, idle)| busy > 4.0 * idle)
        })
    });
}
