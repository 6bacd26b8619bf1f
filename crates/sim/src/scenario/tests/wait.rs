//! WAIT counts only the replicas that have the writes of its connection.

use super::*;

#[test]
fn wait_and_min_replicas_to_write_count_the_replicas_that_have_the_writes() {
    let [a, b] = cluster::with().replicas(1).start();
    cluster::config_set("replication", "async");
    cluster::settle();
    let near = &a.key();
    let far = &b.key();
    let mut client = a.connect();
    for key in [near, far] {
        client.call(["SET", key, "1"]).ok();
        client.call("WAIT 1 0").is(1);
    }
    client.call(["SET", near, "2"]).ok();
    client.call("WAIT 2 200").is(1);

    cluster::config_set("min-replicas-to-write", "1");
    b.pause();
    client.call(["SET", near, "3"]).ok();
    client.call("WAIT 1 50").is(0);
    b.kill();
    let refusal = error("NOREPLICAS Not enough good replicas to write.");
    wait_until("writes are refused", || client.call(["SET", near, "4"]).value == refusal);
    client.call(["GET", far]).is("1");
    assert_eq!(cluster::status()["replication"]["under_replicated_slots"], SLOT_COUNT);

    cluster::join();
    cluster::settle();
    client.call(["SET", near, "5"]).ok();
}

#[test]
fn wait_never_confirms_a_write_that_an_async_failover_may_have_lost() {
    let [owner, b, _] = cluster::with().replicas(1).async_replication().start();
    let key = &owner.key();
    let mut client = b.connect();
    client.call(["SET", key, "v"]).ok();
    owner.kill();
    cluster::settle();
    for _ in 0..2 {
        client.call("WAIT 1 0").is(0);
    }
    client.call(["SET", key, "again"]).ok();
    client.call("WAIT 1 0").is(1);
}

#[test]
fn a_write_that_wait_has_confirmed_after_a_partition_survives_its_owner() {
    let [owner, replica] = cluster::with().replicas(1).async_replication().start();
    let key = &owner.key();
    let mut client = owner.connect();
    owner.partition_from(replica);
    client.call(["SET", key, "v"]).ok();
    client.call("WAIT 1 500").is(0);
    client.send("WAIT 1 0");
    cluster::heal();
    client.read().is(1);
    owner.kill();
    replica.call(["GET", key]).is("v");
}

#[test]
fn a_wait_in_progress_does_not_confirm_a_write_that_dies_with_its_owner() {
    let [owner, _, _] = cluster::with().replicas(1).async_replication().start();
    let key = &owner.key();
    let replica = cluster::replica(key);
    let entry = cluster::nodes().into_iter().find(|it| ![owner, replica].contains(it));
    let mut client = entry.expect("a third node").connect();
    owner.partition_from(replica);
    client.call(["SET", key, "lost"]).ok();
    client.send("WAIT 1 10000");
    run_for(Duration::from_millis(100));
    owner.kill();
    client.read().is(0);
    client.call(["GET", key]).is(NIL);
}

#[test]
fn wait_confirms_a_write_whose_slot_has_migrated_since() {
    let [owner, b, _] = cluster::with().replicas(1).async_replication().start();
    let key = &owner.key();
    let mut client = b.connect();
    client.call(["SET", key, "v"]).ok();
    owner.drain();
    client.call("WAIT 1 0").is(1);
}

#[test]
fn a_write_that_wait_has_found_on_some_replicas_still_counts_for_the_next_wait() {
    let [a, b, c] = cluster::with().replicas(2).async_replication().start();
    let mut client = b.connect();
    a.partition_from(c);
    client.call(["SET", &a.key(), "v"]).ok();
    client.call("WAIT 1 0").is(1);
    client.call(["SET", &b.key(), "v"]).ok();
    client.call("WAIT 2 50").is(1);

    // The failover comes before the next write, so it cannot have lost that write.
    client.call("WAIT 1 0").is(1);
    c.kill();
    cluster::settle();
    client.call(["SET", &b.key(), "v"]).ok();
    client.call("WAIT 1 0").is(1);
}

#[test]
fn wait_and_waitaof_end_although_the_replica_of_a_busy_slot_lags() {
    let [owner, replica] = cluster::with().replicas(1).async_replication().data_dirs().start();
    let key = &owner.key();
    owner.delay_link_to(replica, Duration::from_millis(150));
    let [mut client, mut writer] = [owner; 2].map(Node::connect);
    // A round trip to the replica takes 300 ms.
    client.send_all([
        &format!("SET {key} v"),
        "WAIT 1 400",
        "WAITAOF 1 1 0",
        &format!("DEL {key}"),
    ]);
    client.read().ok();
    keys::keep_writing(&mut writer, &format!("{{{key}}}:busy"), Duration::from_secs(4));
    // The key is gone, so both commands have ended while the slot was busy.
    writer.call(["EXISTS", key]).is(0);
    client.read().is(1);
    client.read().is([1, 1]);
}

#[test]
fn wait_ends_when_enough_replicas_have_the_writes_although_another_one_is_silent() {
    let [owner, slow, silent] = cluster::with().replicas(2).async_replication().start();
    let mut client = owner.connect();
    owner.delay_link_to(slow, Duration::from_millis(400));
    owner.partition_from(silent);
    client.call(["SET", &owner.key(), "v"]).ok();
    let began = now();
    client.call("WAIT 1 0").is(1);
    assert!(now() - began < Duration::from_millis(1000), "{:?}", now() - began);
}

#[test]
fn a_client_that_is_killed_while_it_waits_for_a_silent_replica_gets_its_reply_at_once() {
    let [owner, replica] = cluster::with().replicas(1).async_replication().start();
    let mut client = owner.connect();
    let id = client.call("CLIENT ID").integer();
    owner.partition_from(replica);
    client.call(["SET", &owner.key(), "v"]).ok();
    client.send("WAIT 1 0");
    run_for(Duration::from_millis(800));
    let killed = now();
    owner.call(format!("CLIENT KILL ID {id}")).is(1);
    client.read().is(0);
    assert!(now() - killed < Duration::from_millis(200), "{:?}", now() - killed);
}

#[test]
fn client_unblock_ends_a_wait_for_replicas() {
    let [owner, _] = cluster::with().replicas(1).start();
    let mut client = owner.connect();
    let id = client.call("CLIENT ID").integer();
    client.call(["SET", &owner.key(), "v"]).ok();
    client.send("WAIT 2 0");
    owner.wait_for_info("blocked_clients", 1);
    owner.call(format!("CLIENT UNBLOCK {id}")).is(1);
    client.read().is(1);
    client.send("WAIT 2 0");
    owner.wait_for_info("blocked_clients", 1);
    owner.call(format!("CLIENT UNBLOCK {id} ERROR")).is(1);
    client.read().fails("UNBLOCKED");
}

#[test]
fn wait_asks_the_successor_of_an_owner_that_hangs() {
    let [owner, b, _] = cluster::with().replicas(2).start();
    let mut client = b.connect();
    client.call(["SET", &owner.key(), "v"]).ok();
    owner.pause();
    client.call("WAIT 1 3500").is(1);
}

#[test]
fn waitaof_reports_the_disk_of_the_owner_when_it_times_out_for_a_replica() {
    let [owner, _, _] = cluster::with().replicas(1).async_replication().data_dirs().start();
    let key = &owner.key();
    let replica = cluster::replica(key);
    let entry = cluster::nodes().into_iter().find(|it| ![owner, replica].contains(it));
    let mut client = entry.expect("a third node").connect();
    owner.partition_from(replica);
    client.call(["SET", key, "v"]).ok();
    client.call("WAITAOF 1 1 500").is([1, 0]);
}

#[test]
fn a_wait_that_times_out_reports_the_replicas_that_it_has_found() {
    let [owner, replica] = cluster::with().replicas(1).async_replication().data_dirs().start();
    let key = &owner.key();
    owner.delay_link_to(replica, Duration::from_millis(20));
    let [mut client, mut writer] = [owner; 2].map(Node::connect);
    let timeouts = (200..250).step_by(10);
    client.send(["SET", key, "v"]);
    for ms in timeouts.clone() {
        client.send_all([format!("WAIT 2 {ms}"), format!("WAITAOF 1 2 {ms}")]);
    }
    keys::keep_writing(&mut writer, &format!("{{{key}}}:busy"), Duration::from_secs(4));
    client.read().ok();
    for _ in timeouts {
        client.read().is(1);
        client.read().is([1, 1]);
    }
}
