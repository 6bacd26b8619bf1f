//! Requests that a node forwards, over links that break with or without notice.

use super::*;

/// Starts two nodes. Returns them, a client of the first one, and a key of the second one with the value 1.
fn start() -> ([Node; 2], Connection, String) {
    let [near, far] = cluster::start();
    let key = far.key();
    let mut client = near.connect();
    client.call(["SET", &key, "1"]).ok();
    ([near, far], client, key)
}

#[test]
fn a_link_that_died_in_silence_is_replaced_before_a_command_has_waited_for_long() {
    let ([near, far], mut client, key) = start();
    // The client is told that a write may have run.
    let trap = Trap::set(near, far, "FWD");
    client.send(["INCR", &key]);
    trap.wait().swallow();
    let reply = client.read();
    reply.fails("INDETERMINATE");
    reply.fails_with("does not answer");
    client.call(["GET", &key]).is("1");

    // A read is repeated on another link, and only takes longer.
    let trap = Trap::set(near, far, "FWD");
    client.send(["GET", &key]);
    trap.wait().swallow();
    client.read().is("1");
    client.call(["INCR", &key]).is(2);
}

#[test]
fn a_flush_that_may_still_run_is_not_sent_again() {
    let ([near, far], mut client, key) = start();
    let trap = Trap::set(near, far, "Gather");
    client.send("FLUSHALL");
    trap.wait().cut();
    client.read().fails("INDETERMINATE");
    client.call(["GET", &key]).is("1");
    client.call("FLUSHALL").ok();
    client.call(["GET", &key]).is(NIL);
}

#[test]
fn a_read_does_not_see_the_write_behind_it_when_both_are_in_doubt() {
    let ([near, far], mut client, key) = start();
    let trap = Trap::set(near, far, "FWD");
    client.send_all([format!("GET {key}"), format!("SET {key} 2")]);
    trap.wait().deliver().cut();
    client.read().is("1");
    client.read().ok();
    far.call(["GET", &key]).is("2");
}

#[test]
fn a_short_pipeline_over_several_nodes_is_answered_with_one_write() {
    assert_one_write(cluster::start());
}

#[test]
fn an_unordered_pipeline_is_answered_with_one_write_although_its_replies_wait_for_replicas() {
    assert_one_write(cluster::with().replicas(1).setting("ordered_pipelines", "false").start());
}

#[test]
fn barriers_that_need_not_wait_share_the_write_of_their_pipeline() {
    let [node] = cluster::start();
    let requests = ["SELECT 0", "WATCH a", "RPUSH list x", "BLPOP list 0", "INCR b"];
    assert_one_write_for(node, requests.map(str::to_owned));
}

fn assert_one_write([near, b, c, d]: [Node; 4]) {
    assert_one_write_for(near, [near, b, c, near, d].map(|owner| format!("INCR {}", owner.key())));
}

/// The last of the `requests` has to increment a counter.
fn assert_one_write_for(near: Node, requests: [String; 5]) {
    let mut client = near.connect();
    let mut observer = near.connect();
    let mut writes = || {
        let info = observer.call("INFO stats").text();
        let line = info.lines().find_map(|line| line.strip_prefix("total_writes_processed:"));
        line.and_then(|count| count.parse::<u64>().ok()).expect("a count")
    };
    // The links are opened, which takes long enough for the replies to be sent one by one.
    client.pipeline(requests.clone()).iter().for_each(Reply::succeeds);
    let before = writes();
    let [.., last] = client.pipeline(requests);
    last.is(2);
    assert_eq!(writes() - before, 2, "one write for the pipeline, and one for INFO");
}

#[test]
fn a_reply_does_not_wait_long_for_a_later_command_whose_owner_is_silent() {
    let ([near, far], mut client, key) = start();
    let trap = Trap::set(near, far, "FWD");
    client.send_all(["PING".to_owned(), format!("GET {key}")]);
    let frame = trap.wait();
    let sent = now();
    client.read().contains("PONG");
    assert!(now() - sent < Duration::from_millis(150), "{:?}", now() - sent);
    frame.release();
    client.read().is("1");
}

#[test]
fn a_silent_replica_delays_no_other_client_of_the_link() {
    let [near, owner, replica] = cluster::with().replicas(1).start();
    let key_with_replica = |wanted: Node| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| cluster::owner(key) == owner && cluster::replica(key) == wanted)
            .expect("a key")
    };
    let stuck_key = key_with_replica(replica);
    let other_key = key_with_replica(near);
    let mut stuck = near.connect();
    let mut other = near.connect();
    other.call(["INCR", &other_key]).is(1);

    let trap = Trap::set(owner, replica, "RECORDS");
    stuck.send(["INCR", &stuck_key]);
    let frame = trap.wait();
    let held = now();
    other.call(["INCR", &other_key]).is(2);
    assert!(now() - held < Duration::from_millis(50), "{:?}", now() - held);
    // The answer waits beyond its first keepalive.
    run_for(Duration::from_millis(300));
    frame.release();
    stuck.read().is(1);
}

#[test]
fn a_write_after_an_idle_time_is_not_mistaken_for_an_earlier_write_of_its_connection() {
    let [entry, _, owner] = cluster::with().replicas(2).start();
    let key = &owner.key();
    let mut client = entry.connect();
    client.call(["INCR", key]).is(1);
    // The connection is parked meanwhile.
    run_for(Duration::from_secs(3));

    let trap = Trap::set(entry, owner, "FWD");
    client.send(["INCR", key]);
    let frame = trap.wait();
    owner.kill();
    frame.cut();
    client.read().is(2);
}

#[test]
fn a_connection_keeps_its_state_through_an_idle_time() {
    let ([near, _], mut client, key) = start();
    let mut watcher = near.connect();
    let mut queued = near.connect();
    client.call("SELECT 3").ok();
    client.call("CLIENT SETNAME idler").ok();
    watcher.call(["WATCH", &key]).ok();
    queued.multi([["INCR", &key]]);
    run_for(Duration::from_secs(3));

    client.call(["GET", &key]).is(NIL);
    client.call("CLIENT GETNAME").is("idler");
    queued.call("EXEC").item(0).is(2);
    watcher.multi([["INCR", &key]]);
    watcher.call("EXEC").is(NIL);
    run_for(Duration::from_secs(3));

    // A parked connection notices what is done to it from outside.
    watcher.call("CLIENT PAUSE 10").ok();
    run_for(Duration::from_secs(3));
    assert!(watcher.call("CLIENT KILL TYPE normal").integer() >= 2);
    client.closes();
}

/// Delays an MSET, and checks that the MGET behind it still gets its whole timeout. Returns the reply to the MSET.
fn time_out_behind_a_slow_write(near: Node, far: Node) -> Reply {
    let [local, remote] = [near, far].map(Node::key);
    let mut client = near.connect();
    let trap = Trap::set(near, far, "FWD");
    client.send_all([format!("MSET {local} 1 {remote} 1"), format!("MGET {local} {remote}")]);
    let first = trap.wait();
    run_for(Duration::from_secs(1));
    let trap = Trap::set(near, far, "MGET");
    first.release();
    let second = trap.wait();
    let began = now();
    NAMENODE.kill();
    far.kill();
    second.cut();
    let reply = client.read();
    client.read().fails("TRYAGAIN");
    let waited = now() - began;
    assert!(waited >= Duration::from_millis(4900), "it has waited for {waited:?}");
    reply
}

#[test]
fn a_split_command_gets_its_whole_timeout_behind_a_slow_one() {
    let [near, far] = cluster::start();
    time_out_behind_a_slow_write(near, far).ok();
}

#[test]
fn a_split_command_gets_its_whole_timeout_behind_a_slow_one_that_is_refused() {
    let [near, far] = cluster::start();
    cluster::config_set("min-replicas-to-write", "1");
    time_out_behind_a_slow_write(near, far).fails("NOREPLICAS");
}

#[test]
fn a_pipeline_pauses_while_large_replies_wait_for_an_earlier_one() {
    const READS: usize = 60;
    let [near, slow, fast] = cluster::start();
    let key = fast.key();
    let value = "v".repeat(1 << 20);
    fast.call(["SET", &key, &value]).ok();
    let mut client = near.connect();
    client.call(["GET", &slow.key()]).is(NIL);
    for (is_split, is_ordered) in [(false, "no"), (true, "no"), (false, "yes"), (true, "yes")] {
        cluster::config_set("ordered-pipelines", is_ordered);
        let hits = fast.info("keyspace_hits");
        let other = near.key();
        // The ranges differ, so that no read is coalesced.
        let read = |start| match is_split {
            true => format!("MGET {key} {other}"),
            false => format!("GETRANGE {key} {start} -1"),
        };
        let trap = Trap::set(slow, near, "RES");
        client.send_all([format!("GET {}", slow.key())].into_iter().chain((0..READS).map(read)));
        let response = trap.wait();
        run_for(Duration::from_millis(900));
        let answered = fast.info("keyspace_hits") - hits;
        assert!(answered <= 33, "{answered} replies of 1 MiB are buffered");
        response.release();
        client.read().is(NIL);
        (0..READS).for_each(|_| _ = client.read().succeeds());
    }
}

#[test]
fn commands_for_an_unreachable_owner_time_out_together_in_a_paused_pipeline() {
    let [near, lost, fast] =
        cluster::with().namenode_setting("cluster_node_timeout", "600000").start();
    let key = fast.key();
    fast.call(["SET", &key, &"v".repeat(1 << 20)]).ok();
    let [lost_key, near_key] = [lost, near].map(|node| node.key());
    let failing = [format!("GET {lost_key}"), format!("MGET {lost_key} {near_key}")];
    let mut client = near.connect();
    client.call("PING").succeeds();
    near.partition_from(lost);
    client.send_all(
        (0..60).flat_map(|at| [failing[at % 2].clone(), format!("GETRANGE {key} {at} -1")]),
    );
    let began = now();
    for _ in 0..60 {
        client.read().fails("TRYAGAIN");
        client.read().succeeds();
    }
    assert!(now() - began < Duration::from_secs(15), "{:?}", now() - began);
    // The first batch of reads is given up, so one read runs twice.
    assert_eq!(fast.info("keyspace_hits"), 61);
}

#[test]
fn local_commands_that_have_waited_for_room_continue_without_a_retry_delay() {
    let [near, far] = cluster::with().setting("ordered_pipelines", "false").start();
    let [small, remote] = [near, far].map(|node| node.key());
    let owners = cluster::owners();
    let large =
        key_in(|slot| owners[slot.index()] == Some(near) && slot != Slot::of_key(small.as_bytes()));
    near.call(["SET", &large, &"v".repeat(17 << 20)]).ok();
    let mut client = near.connect();
    client.call(["MGET", &small, &remote]).succeeds();
    let misses = near.info("keyspace_misses");
    // Each local GET is first tried while the reply to the remote GET before it is missing, so it finds no room.
    let round = [format!("MGET {small} {remote}"), format!("GET {remote}"), format!("GET {small}")];
    client.send_all(round.iter().cycle().take(300).cloned().chain([format!("GET {large}")]));
    run_for(Duration::from_secs(1));
    assert_eq!(near.info("keyspace_misses") - misses, 200);
}

#[test]
fn progress_on_a_healthy_slot_does_not_prolong_the_wait_for_an_unreachable_owner() {
    let [near, lost, fast] =
        cluster::with().namenode_setting("cluster_node_timeout", "600000").start();
    let [lost_key, key] = [lost, fast].map(|node| node.key());
    let mut client = near.connect();
    client.call(["SET", &key, "0"]).ok();
    near.partition_from(lost);
    let round = [format!("MGET {lost_key} {key}"), format!("MGET {key} {}", near.key())];
    client.send_all(round.iter().cycle().take(40).cloned());
    run_for(Duration::from_secs(15));
    for _ in 0..20 {
        let began = now();
        client.read().fails("TRYAGAIN");
        client.read().succeeds();
        assert!(now() - began < Duration::from_secs(1), "the commands time out one after another");
    }
}

#[test]
fn a_long_pipeline_forwards_a_limited_number_of_split_reads_at_a_time() {
    let [near, far] = cluster::with().setting("ordered_pipelines", "false").start();
    let owners = cluster::owners();
    let remote = Slot::all().filter(|slot| owners[slot.index()] == Some(far));
    let keys: Vec<_> = remote.take(100).map(|slot| key_in(|it| it == slot)).collect();
    assert_eq!(keys.len(), 100);
    let mut client = near.connect();
    client.call(["DEL", &keys[0]]).is(0);
    let trap = Trap::set(far, near, "RES");
    client.send_all(keys.chunks(2).map(|it| format!("MGET {} {}", it[0], it[1])));
    let response = trap.wait();
    run_for(Duration::from_millis(500));
    assert_eq!(far.info("keyspace_misses"), 2 * 32);
    response.release();
    (0..50).for_each(|_| _ = client.read().succeeds());
}

#[test]
fn a_silent_link_is_given_up_although_each_request_times_out_before_it() {
    let [near, far] = cluster::with()
        .namenode_setting("cluster_node_timeout", "600000")
        .setting("forward_timeout_ms", "1000")
        .start();
    let mut client = near.connect();
    client.call(["GET", &far.key()]).is(NIL);
    let trap = Trap::set(near, far, "FWD");
    client.send(["GET", &far.key()]);
    trap.wait().swallow();
    client.read().fails("TRYAGAIN");
    (0..4).for_each(|_| _ = client.call(["GET", &far.key()]));
    client.call(["GET", &far.key()]).is(NIL);
}

#[test]
fn the_error_for_an_unreachable_owner_names_that_node() {
    let [near, lost] = cluster::start();
    let key = lost.key();
    near.partition_from(lost);
    near.call(["GET", &key]).fails_with("cannot be reached (no connection from a:7001 to b:7001");
}
