//! Replicas while no owner fails: their number, their mode, and the streams to them.

use super::*;

#[test]
fn replicas_and_their_mode_change_under_load() {
    let [a, b, c] = cluster::start();
    let keys = fill(a, 3000);
    let load = Load::start(&[b, c]);
    cluster::config_set("replication", "async");
    for replicas in [1, 2, 0, 1] {
        cluster::config_set("replicas", &replicas.to_string());
        wait_until("STATUS says settled", || cluster::status()["settled"] == true);
        assert_eq!(cluster::status()["replication"]["in_sync_min"], replicas);
        cluster::settle();
        assert_eq!(cluster::total("annulet_replica_slots"), replicas * SLOT_COUNT as u64);
    }
    cluster::config_set("replication", "sync");
    wait_until("STATUS says settled", || cluster::status()["settled"] == true);
    assert_eq!(b.info_text("annulet_replication_mode"), "sync");

    a.kill();
    assert_holds(b, &keys);
    load.finish_unnoticed();
}

#[test]
fn no_slot_has_fewer_copies_during_a_join_or_a_drain() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let keys = fill(a, 3000);
    let load = Load::start(&[b, c]);
    let mut observer = NAMENODE.connect();
    let mut observe_until_settled = || {
        wait_until("the cluster is settled", || {
            let status = observer.call("STATUS").json();
            assert_eq!(status["replication"]["under_replicated_slots"], 0, "{status}");
            cluster::is_settled()
        });
    };
    let newcomer = cluster::join();
    observe_until_settled();
    cluster::assert_fair();
    assert!(newcomer.info("annulet_replica_slots") > SLOT_COUNT as u64 / 5);
    a.begin_drain();
    observe_until_settled();
    a.wait_until_left();
    assert_eq!(cluster::total("annulet_replica_slots"), SLOT_COUNT as u64);

    newcomer.kill();
    assert_holds(b, &keys);
    load.finish_unnoticed();
}

#[test]
fn a_broken_stream_is_resumed_without_a_full_sync() {
    let [owner, replica] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let full_syncs = cluster::total("sync_full");
    let mut client = owner.connect();
    for (length, is_delivered) in [(1, false), (2, true)] {
        let resumed = owner.info("sync_partial_ok");
        let trap = Trap::set(owner, replica, "RECORDS");
        client.send(["APPEND", key, "x"]);
        let frame = trap.wait();
        if is_delivered {
            frame.deliver().cut()
        } else {
            frame.cut()
        }
        client.read().is(length);
        owner.wait_for_info("sync_partial_ok", resumed + 1);
    }
    assert_eq!(cluster::total("sync_full"), full_syncs);
    owner.kill();
    replica.call(["GET", key]).is("xx");
}

/// Turns on the events of SET, and connects a subscriber of them.
#[track_caller]
fn subscribe_to_set_events(node: Node) -> Connection {
    cluster::config_set("notify-keyspace-events", "E$");
    let mut subscriber = node.connect();
    subscriber.call("SUBSCRIBE __keyevent@0__:set").succeeds();
    subscriber
}

#[test]
fn an_unresponsive_replica_is_named_in_the_error_through_any_node_and_is_counted() {
    let nodes: [Node; 3] = cluster::with().replicas(1).start();
    let owner = nodes[0];
    let key = &owner.key();
    let replica = cluster::replica(key);
    let bystander = *nodes.iter().find(|it| ![owner, replica].contains(it)).expect("a third node");
    NAMENODE.pause();
    replica.kill();
    owner.call(["SET", key, "v"]).fails("INDETERMINATE");
    for node in [owner, bystander] {
        node.call(["GET", key]).fails_with("has a replica that does not answer");
    }
    let stalls = owner.call("INFO stallstats").text();
    assert!(!stalls.contains("stallstat_replica_unresponsive:count=0"), "{stalls}");
    assert!(
        stalls.contains("stallstat_replica_unresponsive:")
            && stalls.contains("stallstat_spill:count=0"),
        "{stalls}"
    );
}

#[test]
fn the_event_of_a_write_arrives_when_an_unresponsive_replica_returns() {
    let [owner, _, _] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let replica = cluster::replica(key);
    let mut subscriber = subscribe_to_set_events(owner);
    NAMENODE.pause();
    replica.pause();
    owner.call(["SET", key, "v"]).fails("INDETERMINATE");
    // A failover could undo the write, so the key is not counted yet.
    let count = format!("CLUSTER COUNTKEYSINSLOT {}", Slot::of_key(key.as_bytes()));
    owner.connect_to(Port::Cluster).call(count).fails("TRYAGAIN");
    replica.resume();
    subscriber.read().item(2).is(key);
}

/// Starts an owner and its replica. The stream between them has stalled, and nothing gives it up.
fn start_with_stalled_stream() -> [Node; 2] {
    let [owner, replica] =
        cluster::with().replicas(1).setting("replica-timeout-ms", "600000").start();
    Trap::set(replica, owner, "ACK").wait().swallow();
    [owner, replica]
}

#[test]
fn leases_are_renewed_while_the_stream_is_stalled() {
    let [owner, _] = start_with_stalled_stream();
    // The lease of the last acknowledgement has ended long before.
    run_for(Duration::from_secs(5));
    owner.call(["GET", &owner.key()]).is(NIL);
}

#[test]
fn subscribers_are_closed_when_a_write_survives_its_owner_and_its_event_does_not() {
    let [owner, replica] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut subscriber = subscribe_to_set_events(replica);
    // The owner dies while its record is on the way. The value looks like a part of a frame.
    let value = "$4\r\nTRAP\r\n";
    let trap = Trap::set(owner, replica, "TRAP");
    let mut writer = owner.connect();
    writer.send(["SET", key, value]);
    let frame = trap.wait().deliver();
    owner.kill();
    frame.release();
    subscriber.closes();
    replica.wait_for_info("pubsub_channels", 0);
    replica.call(["GET", key]).is(value);
}

#[test]
fn subscribers_are_closed_when_the_reply_to_a_write_fails_and_the_write_stays() {
    let [owner, replica] = start_with_stalled_stream();
    let key = &owner.key();
    cluster::config_set("min-replicas-to-write", "1");
    let mut subscriber = subscribe_to_set_events(owner);
    let mut writer = owner.connect();
    writer.send(["SET", key, "v"]);
    wait_until("the write has run", || owner.info("annulet_replication_lag_bytes") > 0);
    replica.kill();
    writer.read().fails("INDETERMINATE");
    owner.call(["GET", key]).is("v");
    subscriber.closes();
    owner.wait_for_info("pubsub_channels", 0);
}
