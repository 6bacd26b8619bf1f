//! The metrics port for Prometheus and service managers.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::support::cluster::{Cluster, address, fill};
use crate::support::{Client, Value, unsharded, wait};

/// The least time between two computations of the figures.
const INTERVAL: Duration = Duration::from_millis(100);

/// Returns the status and the text of a page.
pub(crate) fn page(port: u16, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the metrics port is open");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").expect("a request");
    let mut reply = String::new();
    stream.read_to_string(&mut reply).expect("a reply");
    let (head, text) = reply.split_once("\r\n\r\n").expect("a head");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), text.to_owned())
}

/// Starts a cluster of two nodes; returns the client port and the metrics port of the second.
fn cluster() -> (Cluster, u16, u16) {
    let mut cluster = Cluster::start(1);
    let port = cluster.next_port();
    let metrics = cluster.next_port();
    let listen = address(metrics);
    let namenode = cluster.namenode_address();
    cluster.start_node_by(port, &namenode, &[("ANNULET_DATANODE__METRICS_LISTEN", &listen)]);
    cluster.settle();
    (cluster, port, metrics)
}

#[test]
fn metrics_agree_with_info_under_load() {
    const COUNTERS: [(&str, &str); 7] = [
        ("redis_commands_processed_total", "total_commands_processed"),
        ("redis_connections_received_total", "total_connections_received"),
        ("redis_net_input_bytes_total", "total_net_input_bytes"),
        ("redis_net_output_bytes_total", "total_net_output_bytes"),
        ("redis_keyspace_hits_total", "keyspace_hits"),
        ("redis_memory_used_peak_bytes", "used_memory_peak"),
        ("annulet_forwarded_commands_total", "annulet_forwarded_commands"),
    ];
    let (_cluster, port, metrics) = cluster();
    let mut asking = Client::connect(port);
    let mut info = || {
        let text = asking.call(&["INFO"]).text();
        let lines = text.lines().filter_map(|line| line.split_once(':'));
        let numbers =
            lines.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
        numbers.collect::<BTreeMap<String, f64>>()
    };
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = Client::connect(port);
            for number in 0_u32.. {
                if is_over.load(Relaxed) {
                    break;
                }
                let key = format!("key:{}", number % 1000);
                assert_eq!(client.call(&["SET", &key, "value"]), Value::ok());
                assert_eq!(client.call(&["GET", &key]), Value::bulk("value"));
            }
        });
        for _ in 0..10 {
            std::thread::sleep(INTERVAL * 2);
            let before = info();
            let (status, text) = page(metrics, "/metrics");
            let after = info();
            assert_eq!(status, 200);
            for (exported, name) in COUNTERS {
                let line = text.lines().find_map(|line| line.strip_prefix(exported));
                let value: f64 = line.and_then(|line| line.trim().parse().ok()).expect(exported);
                let between = before[name]..=after[name];
                assert!(between.contains(&value), "{exported} is {value}, {name} {between:?}");
            }
        }
        is_over.store(true, Relaxed);
    });
}

#[test]
fn metrics_count_databases_of_both_modes() {
    let (cluster, port, metrics) = cluster();
    assert!(cluster.annulet(&["drain", "--stay", &address(cluster.ports()[0])]).status.success());
    fill(port, "page", 3);
    fill(unsharded(port), "job", 5);
    let (_, text) = page(metrics, "/metrics");
    assert!(text.contains("redis_db_keys{db=\"db0\"} 3\n"), "{text}");
    assert!(text.contains("redis_db_keys{db=\"db1\"} 5\n"), "{text}");
}

#[test]
fn a_node_that_drains_is_well_but_not_ready() {
    let (mut cluster, port, metrics) = cluster();
    assert_eq!(page(metrics, "/healthz"), (200, "ok\n".to_owned()));
    assert_eq!(page(metrics, "/readyz"), (200, "ok\n".to_owned()));
    assert_eq!(page(metrics, "/keys").0, 404);
    let drained = cluster.annulet(&["drain", "--stay", &address(port)]);
    assert!(drained.status.success());
    assert_eq!(page(metrics, "/healthz").0, 200);
    assert_eq!(page(metrics, "/readyz"), (503, "drained\n".to_owned()));
    cluster.node(port).kill();
    wait::until("the port is closed", Duration::from_secs(5), || {
        TcpStream::connect(("127.0.0.1", metrics)).is_err()
    });
}
