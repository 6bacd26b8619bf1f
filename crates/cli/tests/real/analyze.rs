//! `annulet analyze` and the metric of its forecast. `scripts/checks/forecast` checks their accuracy.

use std::time::Duration;

use serde_json::Value as Json;

use crate::compression::start_pure_cache;
use crate::metrics::page;
use crate::support::cluster::{Cluster, address, text};
use crate::support::{Client, Value, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

fn analyze(cluster: &Cluster) -> Json {
    let output = cluster.annulet(&["analyze", "--json"]);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output)))
}

fn row<'a>(analysis: &'a Json, prefix: &str) -> &'a Json {
    let mut rows = analysis["prefixes"].as_array().into_iter().flatten();
    rows.find(|row| row["prefix"] == prefix).unwrap_or(&Json::Null)
}

/// Reads 10,000 random keys of 20,000, and writes those that are missing.
fn read_through(client: &mut Client, random: &mut u64) {
    let value = "v".repeat(1000);
    for _ in 0..50 {
        let mut key = || {
            *random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            format!("product:{}", (*random >> 33) % 20_000)
        };
        let keys = Vec::from_iter((0..200).map(|_| key()));
        let values = client.pipeline(&Vec::from_iter(keys.iter().map(|key| vec!["GET", key])));
        let missed = keys.iter().zip(values).filter(|(_, it)| *it != Value::bulk(&value));
        client.pipeline(&Vec::from_iter(missed.map(|(key, _)| vec!["SET", key, &value])));
    }
}

#[test]
fn a_full_cache_gains_from_a_node_and_has_no_forecast_after_a_flush_or_a_migration() {
    let limit = ("ANNULET_DATANODE__MAXMEMORY", "4mb");
    let plain = ("ANNULET_DATANODE__COMPRESSION", "false");
    let mut cluster = start_pure_cache(1, &[limit, plain]);
    let port = cluster.next_port();
    let metrics = cluster.next_port();
    let variables = [limit, plain, ("ANNULET_DATANODE__METRICS_LISTEN", &*address(metrics))];
    cluster.start_node_by(port, &cluster.namenode_address(), &variables);
    cluster.settle();
    let metric = || {
        let samples = page(metrics, "/metrics").1;
        let name = "annulet_forecast_hits{size=\"one_node_more\"} ";
        samples.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok()).unwrap()
    };
    assert_eq!(analyze(&cluster)["forecast"], Json::Null);
    assert!(metric().is_nan());

    let mut client = Client::connect(port);
    let mut random = 1;
    let mut forecast = |cluster: &Cluster, client: &mut Client| {
        wait::until_some("there is a forecast", TIMEOUT, || {
            read_through(client, &mut random);
            Some(analyze(cluster)).filter(|it| it["forecast"]["one_node_more"].is_number())
        })
    };
    let loses_forecast = |cluster: &Cluster, reason: &str| {
        wait::until(reason, TIMEOUT, || {
            let analysis = analyze(cluster);
            analysis["forecast"].is_null() && analysis["notes"][0].to_string().contains(reason)
        });
    };
    let analysis = forecast(&cluster, &mut client);
    let gain = analysis["forecast"]["one_node_more"].as_f64().unwrap()
        / analysis["hit_ratio"].as_f64().unwrap();
    assert!((1.15..1.9).contains(&gain), "{analysis}");
    assert!(row(&analysis, "product:*")["misses"]["evicted"].as_f64() > Some(0.5), "{analysis}");
    wait::until("the metric has the forecast", TIMEOUT, || metric() > 0.0);
    assert!(text(&cluster.annulet(&["analyze"])).contains("with one node more"));

    assert_eq!(client.call(&["FLUSHALL"]), Value::ok());
    loses_forecast(&cluster, "flushed");
    forecast(&cluster, &mut client);
    cluster.add_node();
    loses_forecast(&cluster, "Not enough data");
}

#[test]
fn misses_in_scripts_have_reasons_and_unsharded_keys_have_prefixes() {
    let cluster = Cluster::start_with_secret(2, "a secret that is long enough for the cluster");
    let mut client = Client::connect(unsharded(cluster.ports()[0]));
    let script = "redis.call('SET', KEYS[1], 1) redis.call('DEL', KEYS[1]) redis.call('GET', KEYS[1]) \
                  redis.call('SET', KEYS[2], 1)";
    let mut next = 0;
    let analysis = wait::until_some("the misses are known", TIMEOUT, || {
        for _ in 0..500 {
            next += 1;
            client.call(&["EVAL", script, "2", &format!("lock:{next}"), &format!("job:{next}")]);
        }
        Some(analyze(&cluster)).filter(|it| row(it, "lock:*")["misses"].is_object())
    });
    assert!(row(&analysis, "lock:*")["misses"]["deleted"].as_f64() > Some(0.9), "{analysis}");
    let jobs = row(&analysis, "job:*");
    assert_eq!((&jobs["keys"], &jobs["without_ttl_share"]), (&next.into(), &1.0.into()));
}
