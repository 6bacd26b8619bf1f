//! Replicas while no owner fails: their number, their mode, their memory, and what the cluster says about them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::background::BackgroundTask;
use crate::support::cluster::{
    CLUSTER, Cluster, FORWARD_TIMEOUT, LONG_FORWARD_TIMEOUT, ONE_REPLICA, address, assert_holds,
    fill, info, info_text, key_of_each, text,
};
use crate::support::load::ClusterChange;
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::resp::request;
use crate::support::{Client, Load, Value, process, wait};
use crate::unsharded::UNSHARDED;

const TIMEOUT: Duration = Duration::from_secs(30);

fn config_set(cluster: &Cluster, name: &str, value: &str) {
    let reply = Client::connect(cluster.ports()[0]).call(&["CONFIG", "SET", name, value]);
    assert_eq!(reply, Value::ok());
}

pub(crate) fn assert_no_replica_was_dropped(cluster: &mut Cluster) {
    let log = cluster.namenode().log();
    assert!(!log.contains("out of sync"), "{log}");
}

/// Returns the sum of a number in the INFO of all nodes.
fn total(cluster: &Cluster, field: &str) -> u64 {
    cluster.ports().into_iter().map(|port| info(port, field)).sum()
}

#[test]
fn replicas_and_their_mode_change_under_load() {
    let mut cluster = Cluster::start_patient(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 3000);
    let load = Load::start(&ports[1..], ClusterChange::Resize);
    config_set(&cluster, "replication", "async");
    for replicas in [1, 2, 0, 1] {
        config_set(&cluster, "replicas", &replicas.to_string());
        cluster.settle();
        // The NameNode is settled when it has published the topology, which the nodes apply a moment later.
        wait::until("the nodes have their replicas", TIMEOUT, || {
            total(&cluster, "annulet_replica_slots") == replicas * 16384
        });
        assert_eq!(cluster.ask("STATUS")["replication"]["in_sync_min"], replicas);
    }
    config_set(&cluster, "replication", "sync");
    cluster.settle();
    assert_eq!(info_text(ports[1], "annulet_replication_mode"), "sync");

    cluster.take_node(ports[0]).kill();
    assert_holds(ports[1], "k", 3000);
    load.wait_for_more(1000);
    load.finish().assert_no_faults();
}

#[test]
fn no_slot_has_fewer_copies_during_a_join_or_a_drain() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let namenode = cluster.namenode_port();
    fill(ports[0], "k", 3000);
    let load = Load::start(&ports[1..], ClusterChange::Resize);
    let observer = BackgroundTask::start(move |stop| {
        let mut client = Client::connect(namenode);
        while !stop.load(Ordering::Relaxed) {
            let status = client.call(&["STATUS"]).text();
            assert!(status.contains("\"under_replicated_slots\":0"), "{status}");
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    let newcomer = cluster.add_node();
    cluster.settle();
    cluster.assert_fair();
    assert!(info(newcomer, "annulet_replica_slots") > 3000);
    let drained = cluster.annulet(&["drain", &address(ports[0])]);
    assert!(drained.status.success(), "{}", text(&drained));
    drop(cluster.take_node(ports[0]));
    cluster.settle();
    observer.stop();
    assert_eq!(total(&cluster, "annulet_replica_slots"), 16384);

    cluster.take_node(newcomer).kill();
    assert_holds(ports[1], "k", 3000);
    load.finish().assert_no_faults();
}

#[test]
fn a_broken_stream_is_resumed_without_a_full_sync() {
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let owner = cluster.ports()[0];
    let replica = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner];
    let full_syncs = total(&cluster, "sync_full");
    let mut client = Client::connect(owner);
    let mut count = 0;
    for fault in [FrameAction::Cut, FrameAction::ForwardAndCut] {
        let resumed = info(owner, "sync_partial_ok");
        replica.peer.set_trap(("RECORDS", Direction::In, 3), fault, |_| {});
        wait::until("the stream is resumed", TIMEOUT, || {
            count += 1;
            assert_eq!(client.call(&["APPEND", key, "x"]), Value::Integer(count));
            info(owner, "sync_partial_ok") > resumed
        });
    }
    assert_eq!(total(&cluster, "sync_full"), full_syncs);
    cluster.take_node(owner).kill();
    assert_eq!(Client::connect(replica.port).call(&["STRLEN", key]), Value::Integer(count));
}

#[test]
fn wait_and_min_replicas_to_write_count_the_replicas_that_have_the_writes() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    config_set(&cluster, "replication", "async");
    cluster.settle();
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let mut client = Client::connect(ports[0]);
    for key in keys.values() {
        assert_eq!(client.call(&["SET", key, "1"]), Value::ok());
        assert_eq!(client.call(&["WAIT", "1", "0"]), Value::Integer(1));
    }
    assert_eq!(client.call(&["SET", &keys[&ports[0]], "2"]), Value::ok());
    wait::until("one replica has it", TIMEOUT, || client.call(&["WAIT", "2", "20"]).integer() == 1);

    config_set(&cluster, "min-replicas-to-write", "1");
    cluster.node(ports[1]).pause();
    let key = &keys[&ports[0]];
    // It is refused if the replica has been removed already.
    if client.call(&["SET", key, "3"]) == Value::ok() {
        assert_eq!(client.call(&["WAIT", "1", "50"]), Value::Integer(0));
    }
    cluster.take_node(ports[1]).kill();
    let refusal = Value::error("NOREPLICAS Not enough good replicas to write.");
    wait::until("writes are refused", TIMEOUT, || client.call(&["SET", key, "4"]) == refusal);
    assert_eq!(client.call(&["GET", &keys[&ports[1]]]), Value::bulk("1"));
    assert_eq!(cluster.ask("STATUS")["replication"]["under_replicated_slots"], 16384);

    cluster.add_node();
    cluster.settle();
    assert_eq!(client.call(&["SET", key, "5"]), Value::ok());
}

#[test]
fn a_full_cache_with_replicas_evicts_and_its_replicas_have_the_same_keys() {
    const LIMIT: u64 = 8 << 20;
    let limit = ("ANNULET_DATANODE__MAXMEMORY", "8mb");
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT, limit]);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let value = "x".repeat(2000);
    for first in (0..20_000).step_by(100) {
        let set = |number| vec!["SET".to_owned(), format!("k:{number}"), value.clone()];
        let replies = client.pipeline(&(first..first + 100).map(set).collect::<Vec<_>>());
        assert!(replies.iter().all(|reply| *reply == Value::ok()), "{replies:?}");
    }
    for &port in &ports {
        wait::until("the node is within its limit", TIMEOUT, || {
            (LIMIT * 3 / 4..=LIMIT).contains(&info(port, "used_memory_dataset"))
        });
    }
    assert_no_replica_was_dropped(&mut cluster);

    config_set(&cluster, "maxmemory", "64mb");
    cluster.settle();
    let keys = client.call(&["DBSIZE"]).integer() as u64;
    assert!((LIMIT..LIMIT * 3 / 2).contains(&(keys * 2000)), "{keys} keys");
    cluster.take_node(ports[2]).kill();
    cluster.settle();
    cluster.assert_keys(keys as usize);
}

#[test]
fn a_replica_above_its_limit_stops_writes_and_keeps_its_copy() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let mut ports = cluster.ports();
    let mut client = Client::connect(ports[0] + UNSHARDED);
    assert_eq!(client.call(&["SET", "job", "v"]), Value::ok());
    wait::until("it is counted", TIMEOUT, || total(&cluster, "annulet_unsharded_keys") == 1);
    ports.sort_by_key(|&port| info(port, "annulet_unsharded_keys"));
    let [replica, owner] = ports[..] else { panic!("two nodes") };
    let limited = Client::connect(replica + CLUSTER).call(&["CONFIG", "SET", "maxmemory", "2mb"]);
    assert_eq!(limited, Value::ok());

    assert_eq!(client.call(&["SET", "large", &"x".repeat(4 << 20)]), Value::ok());
    assert!(client.call(&["SET", "other", "v"]).text().starts_with("OOM"));
    wait::until("the status names the replicas", TIMEOUT, || {
        cluster.ask("STATUS")["warnings"].to_string().contains("a node with its replicas was full")
    });
    assert_eq!(client.call(&["DEL", "large"]), Value::Integer(1));
    assert_no_replica_was_dropped(&mut cluster);
    cluster.take_node(owner).kill();
    assert_eq!(Client::connect(replica + UNSHARDED).call(&["GET", "job"]), Value::bulk("v"));
}

#[test]
fn a_drain_whose_replicas_fit_nowhere_is_cancelled_and_closes_no_client_unless_the_node_is_stopping()
 {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0] + UNSHARDED);
    assert_eq!(client.call(&["SET", "large", &"x".repeat(8 << 20)]), Value::ok());
    let has_copy = |port| info(port, "used_memory_dataset") > 4 << 20;
    wait::until("the key and both copies are counted", TIMEOUT, || {
        total(&cluster, "annulet_unsharded_keys") == 1
            && ports.iter().filter(|&&port| has_copy(port)).count() == 2
    });
    let mut by_role = ports.clone();
    by_role.sort_by_key(|&port| (info(port, "annulet_unsharded_keys"), has_copy(port)));
    let [other, replica, _owner] = by_role[..] else { panic!("three nodes") };
    let limited = Client::connect(other + CLUSTER).call(&["CONFIG", "SET", "maxmemory", "4mb"]);
    assert_eq!(limited, Value::ok());

    let mut client = Client::connect(replica + UNSHARDED);
    let drain = cluster.annulet(&["drain", &address(replica)]);
    assert!(text(&drain).contains("the drain was aborted"), "{}", text(&drain));
    assert!(cluster.namenode().log().contains("the other nodes have no memory"));
    assert_eq!(client.call(&["STRLEN", "large"]), Value::Integer(8 << 20));
    assert_no_replica_was_dropped(&mut cluster);

    // A node that is stopping closes its clients in order, and does not leave that to its timeout.
    cluster.node(replica).signal(Signal::TERM);
    wait::until("it closes its clients", TIMEOUT, || {
        cluster.node(replica).log().contains("all slots migrated; closing clients")
    });
}

#[test]
fn the_event_of_a_write_arrives_when_an_unresponsive_replica_returns() {
    let timeout = ("ANNULET_DATANODE__REPLICA_TIMEOUT_MS", "1000");
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, timeout, (FORWARD_TIMEOUT, "2000")]);
    config_set(&cluster, "notify-keyspace-events", "E$");
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut subscriber = Client::connect(ports[0]);
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:set"]);

    cluster.namenode().pause();
    cluster.node(ports[1]).pause();
    let reply = Client::connect(ports[0]).call(&["SET", key, "v"]).text();
    assert!(reply.starts_with("INDETERMINATE"), "{reply}");
    let slot = &Client::connect(ports[0] + CLUSTER).call(&["CLUSTER", "KEYSLOT", key]).integer();
    let count = ["CLUSTER", "COUNTKEYSINSLOT", &slot.to_string()];
    let reply = Client::connect(ports[0] + CLUSTER).call(&count);
    assert!(reply.is_error(), "a failover could undo {reply:?}");
    cluster.node(ports[1]).signal(Signal::CONT);
    assert_eq!(subscriber.read().expect("the event").items()[2], Value::bulk(key));
}

/// Starts an owner and its replica. The stream between them has stalled, and nothing gives it up.
fn start_with_stalled_stream() -> (Cluster, ProxiedNode) {
    let timeout = ("ANNULET_DATANODE__REPLICA_TIMEOUT_MS", "600000");
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT, timeout]);
    let replica = ProxiedNode::start(&mut cluster);
    cluster.settle();
    config_set(&cluster, "notify-keyspace-events", "E$");
    cluster.settle();
    replica.peer.set_trap(("ACK", Direction::Out, 0), FrameAction::Swallow, |_| {});
    replica.peer.wait_until_fired();
    (cluster, replica)
}

/// Sends a SET whose reply is held, and returns when it has run.
fn start_held_write(port: u16, key: &str) -> Client {
    let mut writer = Client::connect(port);
    writer.send(&request(&["SET", key, "v"])).expect("a connection");
    wait::until("it has run", TIMEOUT, || info(port, "annulet_replication_lag_bytes") > 0);
    writer
}

#[test]
fn leases_are_renewed_while_the_stream_is_stalled() {
    let (cluster, replica) = start_with_stalled_stream();
    let owner = cluster.ports()[0];
    // The lease of the last acknowledgement has ended after so many renewals.
    replica.peer.set_trap(("LEASE", Direction::Out, 6), FrameAction::Forward, |_| {});
    replica.peer.wait_until_fired();
    // A read waits for the stream if this machine is so busy that the renewed lease has lapsed too.
    let mut keys = (0..).map(|number| format!("k{number}"));
    wait::until("a read needs no acknowledgement", TIMEOUT, || {
        let mut reader = Client::connect(owner + CLUSTER);
        reader.socket().set_read_timeout(Some(Duration::from_secs(2))).expect("a connection");
        reader.send(&request(&["GET", &keys.next().expect("a key")])).expect("a connection");
        reader.read().is_ok_and(|reply| reply == Value::Null)
    });
}

#[test]
fn subscribers_are_closed_when_a_write_survives_its_owner_and_its_event_does_not() {
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let owner = cluster.ports()[0];
    let replica = ProxiedNode::start(&mut cluster);
    config_set(&cluster, "notify-keyspace-events", "E$");
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner];
    let pid = cluster.node(owner).pid();
    let mut subscriber = Client::connect(replica.port);
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:set"]);

    // The owner dies while its record passes the proxy. The value looks like a frame.
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    replica.peer.set_trap(("TRAP", Direction::In, 0), FrameAction::Forward, kill);
    let mut writer = Client::connect(owner);
    let value = "$4\r\nTRAP\r\n";
    writer.send(&request(&["SET", key, value])).expect("a connection");
    replica.peer.wait_until_fired();
    wait::until("it is closed", TIMEOUT, || info(replica.port, "pubsub_channels") == 0);
    assert!(subscriber.read().is_err());
    assert_eq!(Client::connect(replica.port).call(&["GET", key]), Value::bulk(value));
}

#[test]
fn subscribers_are_closed_when_the_reply_to_a_write_fails_and_the_write_stays() {
    let (mut cluster, replica) = start_with_stalled_stream();
    let owner = cluster.ports()[0];
    let key = &key_of_each(&cluster)[&owner];
    config_set(&cluster, "min-replicas-to-write", "1");
    let mut subscriber = Client::connect(owner);
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:set"]);
    let mut writer = start_held_write(owner, key);
    cluster.take_node(replica.port).kill();
    assert!(writer.read().expect("a reply").text().starts_with("INDETERMINATE"));
    assert_eq!(Client::connect(owner).call(&["GET", key]), Value::bulk("v"));
    wait::until("it is closed", TIMEOUT, || info(owner, "pubsub_channels") == 0);
    assert!(subscriber.read().is_err());
}
