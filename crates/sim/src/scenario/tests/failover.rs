//! The owner of replicated slots fails.

use super::*;

/// Kills the owner of a key when it has run the request that `client` sends through `entry`, and loses its reply.
#[track_caller]
pub(super) fn kill_owner_with_reply(
    owner: Node,
    entry: Node,
    client: &mut Connection,
    request: &[&str],
) {
    let trap = Trap::set(owner, entry, "RES");
    client.send(request);
    let frame = trap.wait();
    owner.kill();
    frame.cut();
}

#[test]
fn clients_of_the_other_nodes_do_not_notice_a_kill_and_the_lost_replicas_are_rebuilt() {
    let [a, victim, c] = cluster::with().replicas(1).start();
    let keys = fill(victim, 3000);
    let load = Load::start(&[a, c]);
    victim.kill();
    load.finish_unnoticed();
    assert_holds(a, &keys);
    assert_eq!(cluster::members(), [a, c]);

    a.kill();
    assert_holds(c, &keys);
    assert_eq!(NAMENODE.info("lost_slots"), 0);
}

#[test]
fn a_command_whose_reply_died_with_its_owner_gets_that_reply_and_does_not_run_again() {
    // The first node becomes the replica of slots that it has owned.
    let [a] = cluster::with().replicas(1).start();
    let mut client = a.connect();
    for is_transaction in [false, true] {
        let owner = cluster::join();
        cluster::settle();
        let key = &format!("{{{}}}{is_transaction}", owner.key());
        client.call(["RPUSH", key, "first", "second"]).is(2);
        if is_transaction {
            client.call(["WATCH", key]).ok();
            client.multi([["LPOP", key]]);
            kill_owner_with_reply(owner, a, &mut client, &["EXEC"]);
            client.read().is(["first"]);
        } else {
            kill_owner_with_reply(owner, a, &mut client, &["LPOP", key]);
            client.read().is("first");
        }
        client.call(["LRANGE", key, "0", "-1"]).is(["second"]);
    }
}

#[test]
fn a_write_whose_replica_fails_is_not_acknowledged_below_min_replicas_to_write() {
    let [a, b] = cluster::with().replicas(1).setting("min-replicas-to-write", "1").start();
    let key = a.key();
    let mut writer = a.connect();
    let mut worker = a.connect();
    worker.send(format!("BLPOP {{{key}}}:jobs 3"));
    a.wait_for_info("blocked_clients", 1);
    b.kill();
    writer.call(["SET", &key, "v"]).fails("INDETERMINATE");
    writer.call(["SET", &key, "v"]).fails("NOREPLICAS");
    worker.read().is(NIL);
}

#[test]
fn a_forwarded_write_that_fails_below_min_replicas_to_write_waits_for_no_failover() {
    let [owner, entry, replica] = cluster::with()
        .replicas(2)
        .setting("min-replicas-to-write", "2")
        .setting("forward-timeout-ms", "600000")
        .start();
    let mut client = entry.connect();
    // The replica dies instead of getting the record. The value looks like a part of a frame.
    let trap = Trap::set(owner, replica, "TRAP");
    client.send(["SET", &owner.key(), "$4\r\nTRAP\r\n"]);
    let frame = trap.wait();
    replica.kill();
    frame.cut();
    client.read().fails("INDETERMINATE");
}

#[test]
fn a_node_that_restarts_at_once_under_its_name_takes_no_key_with_it() {
    let [a, _, _] = cluster::with().replicas(1).start();
    let keys = fill(a, 3000);
    a.restart();
    cluster::settle();
    assert_holds(a, &keys);
    assert_key_count(3000);
}

#[test]
fn two_replicas_survive_the_death_of_two_nodes_at_once() {
    let [a, b, c, d] = cluster::with().replicas(2).start();
    let keys = fill(a, 3000);
    let load = Load::start(&[b, d]);
    a.kill();
    c.kill();
    load.finish_unnoticed();
    assert_holds(b, &keys);
    NAMENODE.call("STATUS").contains("replicas = 2 needs 3 DataNodes");
}

#[test]
fn every_type_with_its_expiry_time_and_the_scripts_survive_a_failover() {
    cluster::with().replicas(1).start::<2>();
    let [owner, replica] = cluster::nodes_by_database_role();
    let mut client = owner.connect().select(UNSHARDED);
    let large = "x".repeat(3 << 20);
    let members = keys::numbered(20_000).join(" ");
    let writes = format!(
        "SET string v PX 900000; APPEND string w; SET large {large}; SETRANGE large 7 y; HSET hash a 1 b 2; HDEL hash a; \
         RPUSH list a b c; LMOVE list other LEFT RIGHT; SADD set {members}; SPOP set 100; COPY set copied; RENAME copied renamed; \
         SREM renamed k:1; ZADD zset 1 a 2 b; ZINCRBY zset 0.1 a; XADD stream * f v; XGROUP CREATE stream g 0; \
         XREADGROUP GROUP g c STREAMS stream >; PFADD hll a b; SET gone v; DEL gone; MULTI; INCR counter; EXPIRE counter 900; EXEC"
    );
    writes.split("; ").for_each(|write| client.call(write).succeeds());
    let script = client.call(["SCRIPT", "LOAD", "return redis.call('INCR', 'counter')"]).text();
    client.call(["EVALSHA", &script, "0"]).is(2);
    let reads = "GET string; GET large; HGETALL hash; LRANGE list 0 -1; LRANGE other 0 -1; SORT set ALPHA; SORT renamed ALPHA; \
                 ZRANGE zset 0 -1 WITHSCORES; XRANGE stream - +; XPENDING stream g; PFCOUNT hll; GET counter; DBSIZE";
    let before = client.call_all(reads.split("; "));

    owner.kill();
    let mut client = replica.connect().select(UNSHARDED);
    for (before, after) in before.into_iter().zip(client.call_all(reads.split("; "))) {
        after.succeeds();
        after.is(before.value);
    }
    for key in ["string", "counter"] {
        assert!((890..=900).contains(&client.call(["TTL", key]).integer()), "{key}");
    }
    client.call(["EVALSHA", &script, "0"]).is(3);
}

#[test]
fn a_blocked_client_goes_on_waiting_through_a_failover() {
    let [owner, b, c] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let workers = [b, c].map(|node| {
        let mut worker = node.connect();
        worker.send(["BRPOP", key, "0"]);
        node.wait_for_info("blocked_clients", 1);
        worker
    });
    owner.kill();
    b.call(["RPUSH", key, "a", "b", "c"]).is(3);
    let mut jobs = workers.map(|mut worker| worker.read().item(1).text());
    jobs.sort();
    assert_eq!(jobs, ["b", "c"]);
    b.call(["LLEN", key]).is(1);
}

#[test]
fn an_owner_that_was_paused_and_replaced_serves_no_stale_read_and_acknowledges_no_write() {
    let [paused, other, _] = cluster::with().replicas(1).start();
    let key = &paused.key();
    let lock = &format!("{{{key}}}:lock");
    let mut reader = paused.connect();
    let mut locker = paused.connect();
    reader.call(["SET", key, "old"]).ok();
    locker.call(["GET", lock]).is(NIL);

    paused.pause();
    paused.wait_until_removed();
    other.call(["SET", key, "new"]).ok();
    other.call(["SET", lock, "other", "NX"]).ok();
    // The node runs both requests before it hears of its replacement.
    paused.isolate();
    reader.send(["GET", key]);
    locker.send(["SET", lock, "paused", "NX"]);
    paused.resume();
    run_for(Duration::from_millis(100));
    cluster::heal();

    assert_ne!(reader.try_read().map(|it| it.value), Some("old".into()));
    assert_ne!(locker.try_read().map(|it| it.value), Some(ok()));
    other.call(["GET", lock]).is("other");
}

#[test]
fn slots_whose_copies_are_all_silent_wait_until_one_returns() {
    let [a, _, c, d] = cluster::with().replicas(1).start();
    let keys = fill(a, 3000);
    c.pause();
    d.pause();
    wait_until("slots wait", || cluster::status()["replication"]["unavailable_slots"] != 0);
    let replies = a.connect().call_all(keys[..100].iter().map(|key| ["GET", key]));
    assert!(replies.iter().any(|reply| reply.error_code().is_some()));
    assert!(replies.iter().all(|reply| reply.value != NIL));
    d.kill();
    c.resume();
    cluster::settle();
    assert_holds(a, &keys);
}

#[test]
fn without_the_namenode_replicated_slots_are_served() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let load = Load::start(&[a, b, c]);
    NAMENODE.pause();
    for node in [a, b, c] {
        node.wait_for_info("annulet_namenode_link", "down");
    }
    load.wait_for_progress();
    let keys = fill(a, 1000);
    NAMENODE.restart();
    load.finish_unnoticed();
    a.kill();
    assert_holds(b, &keys);
}

#[test]
fn a_read_of_new_stream_entries_gets_the_one_whose_reply_died_with_its_owner() {
    let [a, owner] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut reader = a.connect();
    reader.call(format!("XADD {key} 1-1 f old")).is("1-1");
    reader.send(format!("XREAD BLOCK 0 STREAMS {key} $"));
    owner.wait_for_info("total_blocking_keys", 1);

    let trap = Trap::set(owner, a, "2-1");
    let mut writer = owner.connect();
    writer.send(format!("XADD {key} 2-1 f new"));
    let frame = trap.wait();
    owner.kill();
    frame.cut();
    reader.read().contains("\"2-1\"");
}

#[test]
fn a_write_does_not_run_again_after_the_node_of_its_client_has_rejoined() {
    let [entry, other, _, owner] = cluster::with().replicas(2).start();
    let key = &owner.key();
    let mut client = entry.connect();
    client.call(["INCR", key]).is(1);

    let trap = Trap::set(owner, entry, "RES");
    client.send(["INCR", key]);
    trap.wait().swallow();
    entry.pause();
    owner.kill();
    owner.wait_until_removed();
    entry.wait_until_removed();
    entry.resume();
    let reply = client.read();
    assert!(reply.value == 2.into() || reply.error_code().is_some(), "{reply}");
    cluster::settle();
    other.call(["GET", key]).is("2");
}
