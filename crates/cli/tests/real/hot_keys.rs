//! Hot keys where they need real sockets and programs. The simulator's scenarios cover the consistency of the near cache.

use std::time::Duration;

use rustix::process::Signal;

use crate::metrics::page;
use crate::support::cluster::{Cluster, address, info, key_of_each, text};
use crate::support::resp::request;
use crate::support::{Client, Value, wait};

#[test]
fn status_and_metrics_show_a_hot_key_its_cached_reads_and_the_bytes_between_zones() {
    let mut cluster = Cluster::start(1);
    let near = cluster.ports()[0];
    let owner = cluster.next_port();
    let metrics = cluster.next_port();
    let listen = address(metrics);
    let variables =
        [("ANNULET_DATANODE__METRICS_LISTEN", &*listen), ("ANNULET_DATANODE__ZONE", "other")];
    cluster.start_node_by(owner, &cluster.namenode_address(), &variables);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner];
    let mut client = Client::connect(near);
    let value = "v".repeat(10_000);
    let bytes = info(near, "annulet_cross_zone_bytes");
    assert_eq!(client.call(&["SET", key, &value]), Value::ok());
    assert_eq!(client.call(&["GETSET", key, "v"]), Value::bulk(&value));
    assert!((20_000..30_000).contains(&(info(near, "annulet_cross_zone_bytes") - bytes)));

    let mut reads = 0;
    let mut read_until = |what, is_shown: &dyn Fn() -> bool| {
        wait::until(what, Duration::from_secs(60), || {
            for _ in 0..20 {
                client.send(&request(&["GET", key]).repeat(50)).unwrap();
                (0..50).for_each(|_| assert_eq!(client.read().expect("a reply"), Value::bulk("v")));
                reads += 50;
            }
            is_shown()
        });
    };
    let status_has = |absent| {
        let status = text(&cluster.annulet(&["status"]));
        status.contains("between zones")
            && status.contains(&format!("  {key}\n"))
            && !status.contains(absent)
    };
    let set = |name, value| {
        assert_eq!(Client::connect(owner).call(&["CONFIG", "SET", name, value]), Value::ok())
    };
    read_until("status shows coalesced reads", &|| status_has(" 0.0 % coalesced"));
    set("near-cache-size", "1mb");
    read_until("status shows cached reads", &|| status_has(" 0.0 % from near caches"));

    let label = format!("key=\"{key}\"");
    read_until("the metrics have a hot key", &|| {
        let samples = page(metrics, "/metrics").1;
        assert!(!samples.contains(&label), "the port has no password");
        samples.contains("annulet_hot_key_commands_per_second{")
    });
    set("metrics-key-names", "yes");
    read_until("the metrics name the key", &|| page(metrics, "/metrics").1.contains(&label));
    assert!(
        client
            .call(&["INFO", "commandstats"])
            .text()
            .contains(&format!("cmdstat_get:calls={reads},"))
    );
}

#[test]
fn a_write_that_waits_for_a_recall_runs_although_its_client_resets_the_connection() {
    let mut cluster = Cluster::start_patient(2);
    let [owner, holder] = cluster.ports()[..] else { panic!("two nodes") };
    let key = &key_of_each(&cluster)[&owner];
    let mut reader = Client::connect(holder);
    assert_eq!(reader.call(&["CONFIG", "SET", "near-cache-size", "1mb"]), Value::ok());
    let set = |value| request(&["SET", key, value]);
    for (value, requests) in
        [("1", set("1")), ("2", [request(&["MULTI"]), set("2"), request(&["EXEC"])].concat())]
    {
        let hits = info(holder, "annulet_near_cache_hits");
        wait::until("the key is cached", Duration::from_secs(60), || {
            (0..50).for_each(|_| _ = reader.call(&["GET", key]));
            info(holder, "annulet_near_cache_hits") > hits
        });
        cluster.node(holder).pause();
        let mut writer = Client::connect(owner);
        writer.send(&[request(&["PING"]), requests].concat()).unwrap();
        // Closing a socket with an unread reply resets its connection.
        writer.socket().peek(&mut [0]).unwrap();
        drop(writer);
        wait::until("the write has run", Duration::from_secs(60), || {
            Client::connect(owner).call(&["GET", key]) == Value::bulk(value)
        });
        cluster.node(holder).signal(Signal::CONT);
    }
}
