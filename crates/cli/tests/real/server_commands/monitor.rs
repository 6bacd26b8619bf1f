//! MONITOR in a cluster. `scripts/checks/differential` compares its lines with those of Redis.

use super::call;
use crate::support::{Client, Cluster, Value};

fn start(port: u16) -> Client {
    let mut monitor = Client::connect(port);
    assert_eq!(call(&mut monitor, "MONITOR"), Value::ok());
    monitor
}

/// Returns the command of the next line, without quotes.
fn next(monitor: &mut Client) -> String {
    monitor.read().expect("a line").text().split_once("] ").expect("a client").1.replace('"', "")
}

#[test]
fn a_monitor_is_closed_when_it_falls_behind() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut admin = Client::connect(ports[1]);
    let mut monitor = start(ports[0]);
    let key = "\0".repeat(300_000);
    for _ in 0..100 {
        assert_eq!(admin.call(&["GET", &key]), Value::Null);
    }
    assert!(next(&mut monitor).ends_with(" (truncated)"));
    assert!(std::iter::from_fn(|| monitor.read().ok()).count() < 90);
}
