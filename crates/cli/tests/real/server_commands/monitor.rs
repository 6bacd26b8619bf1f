//! MONITOR in a cluster. `scripts/differential` compares its lines with those of Redis.

use super::{TIMEOUT, UNSHARDED, call};
use crate::support::cluster::{CLUSTER, address};
use crate::support::{Client, Cluster, Value, wait};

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
fn a_monitor_sees_each_request_of_all_nodes_once_during_a_join_and_a_drain() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    call(&mut Client::connect(ports[0]), "ACL SETUSER u on >pw ~k* +@all");
    let mut monitor = start(ports[0]);
    let mut check = |port| {
        let client = &mut Client::connect(port);
        call(client, "AUTH u pw");
        assert_eq!(next(&mut monitor), "AUTH (redacted) (redacted)");
        for number in 0..200 {
            // INFO makes the script start again on another thread.
            let script =
                &*format!("EVAL redis.call('INCR',KEYS[1])redis.call('INFO','cpu') 1 k{number}");
            let incr = &*format!("INCR k{number}");
            let info = "INFO cpu";
            client.pipeline(
                &[incr, "GET denied", script, "MULTI", script, "EXEC", "MGET k1 k2"]
                    .map(|it| it.split(' ').collect()),
            );
            for line in
                [incr, script, incr, info, "MULTI", script, incr, info, "EXEC", "MGET k1 k2"]
            {
                assert_eq!(next(&mut monitor), line);
            }
        }
    };
    check(ports[1]);
    let newcomer = cluster.add_node();
    check(newcomer);
    let _drain = cluster.start_subcommand(&["drain", &address(ports[1])]);
    wait::until("the node has left", TIMEOUT, || {
        check(newcomer);
        !cluster.shares().contains_key(&ports[1])
    });
    check(ports[0]);
}

#[test]
fn lines_reach_only_the_monitors_of_their_keyspace_and_cannot_be_forged() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut subscriber = Client::connect(ports[0]);
    call(&mut subscriber, "PSUBSCRIBE *");
    let [mut sharded, mut local, mut unsharded] =
        [0, CLUSTER, UNSHARDED].map(|it| start(ports[0] + it));
    assert_eq!(call(&mut Client::connect(ports[1]), "PUBLISH sharded forged").integer(), 1);
    assert_eq!(subscriber.read().unwrap().items()[3], Value::bulk("forged"));
    assert_eq!(next(&mut sharded), "PUBLISH sharded forged");
    call(&mut Client::connect(ports[1] + UNSHARDED), "GET k");
    assert_eq!(next(&mut unsharded), "GET k");
    assert_eq!(call(&mut Client::connect(ports[0]), "PUBSUB CHANNELS").items(), []);
    assert_eq!([next(&mut sharded), next(&mut local)], ["PUBSUB CHANNELS"; 2]);
}

#[test]
fn a_monitor_is_closed_when_its_user_is_deleted() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let admin = &mut Client::connect(ports[1]);
    let monitor = &mut Client::connect(ports[0]);
    call(admin, "ACL SETUSER u on >pw +monitor");
    call(monitor, "AUTH u pw");
    assert_eq!(call(monitor, "MONITOR"), Value::ok());
    call(admin, "ACL DELUSER u");
    call(admin, "GET secret");
    assert!(monitor.read().is_err());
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
