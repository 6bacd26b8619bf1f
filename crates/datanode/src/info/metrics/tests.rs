//! INFO and `/metrics` of a node that owns every slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_commands::Mode;
use tokio::sync::mpsc;

use super::*;
use crate::config::Config;
use crate::node::Node;
use crate::reconfiguration::assignment;
use crate::state::stats::{ConnectionCounters, add};
use crate::state::workers::Workers;

fn node() -> Arc<Node> {
    let config = Config::default();
    let resolved = config.resolve().expect("settings");
    let workers = Workers::start(1).expect("a thread");
    Arc::new(Node::new(config, resolved, Default::default(), workers, mpsc::channel(1).0))
}

fn everything(node: &Arc<Node>, mode: Mode) -> String {
    info(&MetricsSnapshot::new(node, mode, 7001), &|_, _| true)
}

fn lines(node: &Arc<Node>) -> BTreeMap<String, String> {
    let text = everything(node, Mode::Standalone);
    let lines = text.lines().filter_map(|line| line.split_once(':'));
    lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn info_has_the_sections_of_redis_in_its_order() {
    let text = everything(&node(), Mode::Standalone);
    let headings: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# ")).collect();
    assert_eq!(
        headings.join(" "),
        "Server Clients Memory Persistence Stats Replication CPU Modules Commandstats Errorstats \
         Latencystats Stallstats Cluster Annulet Buffers Compression Spill Keyspace"
    );
    let snapshot = MetricsSnapshot::new(&node(), Mode::Standalone, 7001);
    let text = info(&snapshot, &|heading, is_default| is_default && heading != "Server");
    assert!(text.starts_with("# Clients\r\n") && !text.contains("# Commandstats"));
}

#[test]
fn every_line_of_info_has_a_name_of_its_own() {
    let text = everything(&node(), Mode::Cluster);
    let mut names = std::collections::BTreeSet::new();
    for line in text.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with("# ")) {
        let (name, _) = line.split_once(':').expect("name:value");
        assert!(names.insert(name.to_owned()), "{name} is there twice");
    }
    assert!(text.contains("\r\nredis_mode:cluster\r\n") && text.contains("cluster_enabled:1\r\n"));
}

#[test]
fn a_node_that_has_not_joined_shows_metrics_too() {
    let node = node();
    assert!(
        exposition(&MetricsSnapshot::new(&node, Mode::Standalone, 7001)).contains("\nredis_up 1\n")
    );
    assert_eq!(lines(&node)["used_memory"], "0");
    assignment::join(&node, "c".repeat(32), 7);
    assert_eq!(lines(&node)["expired_keys"], "0");
}

#[test]
fn a_reset_lets_counters_begin_anew_in_info_and_for_prometheus_and_nothing_else() {
    let node = node();
    let count = || {
        node.stats.add(0, &mut ConnectionCounters { commands: 5, ..ConnectionCounters::default() });
        add(&node.stats.slots_sent, 3);
        add(&node.stats.waiting, 1);
    };
    let shown = || {
        let lines = lines(&node);
        ["total_commands_processed", "annulet_slots_sent", "annulet_commands_waiting"]
            .map(|name| lines[name].clone())
    };
    count();
    assert_eq!(shown(), ["5", "3", "1"]);
    reset(&MetricsSnapshot::new(&node, Mode::Standalone, 7001));
    assert_eq!(shown(), ["0", "0", "1"]);
    count();
    assert_eq!(shown(), ["5", "3", "2"]);
    let text = exposition(&MetricsSnapshot::new(&node, Mode::Standalone, 7001));
    assert!(text.contains("\nredis_commands_processed_total 5\n"), "{text}");
    assert_eq!(node.stats.tally().commands, 10, "what the node itself goes by only rises");
}

#[test]
fn quantiles_are_labelled_as_by_redis_exporter() {
    let node = node();
    node.stats.calls.add_latency(0, 5_000, 1);
    let text = exposition(&MetricsSnapshot::new(&node, Mode::Standalone, 7001));
    for quantile in ["50", "99", "99.9"] {
        assert!(text.contains(&format!("quantile=\"{quantile}\"}}")), "{quantile}: {text}");
    }
}

#[test]
fn names_for_prometheus_follow_its_rules() {
    let text = exposition(&MetricsSnapshot::new(&node(), Mode::Standalone, 7001));
    let mut names = std::collections::BTreeSet::new();
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, kind) = line.split_once(' ').expect("a name and a type");
        assert!(names.insert(name.to_owned()), "{name} is there twice");
        assert!(name.starts_with("redis_") || name.starts_with("annulet_"), "{name}");
        assert!(
            name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')),
            "{name}"
        );
        assert_eq!(name.ends_with("_total"), kind == "counter", "{name} is a {kind}");
    }
    for name in ["redis_config_maxclients", "redis_config_maxmemory", "redis_pubsub_channels"] {
        assert!(names.contains(name), "the dashboards of redis_exporter need {name}");
    }
    let help: Vec<&str> = text.lines().filter(|line| line.starts_with("# HELP ")).collect();
    assert_eq!(help.len(), names.len());
}
