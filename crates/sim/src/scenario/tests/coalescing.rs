//! Identical reads that a node forwards together are sent once.

use super::*;

/// Starts two nodes. Returns them, three clients of the first one, and a key of the second one with the value 1.
fn start() -> ([Node; 2], [Connection; 3], String) {
    // Only the clients of one worker share reads.
    let [near, far] = cluster::with().sharded_databases("0,1").setting("threads", "1").start();
    let key = far.key();
    let mut clients = [(); 3].map(|()| near.connect());
    clients.iter_mut().for_each(|client| client.call(["SET", &key, "1"]).ok());
    ([near, far], clients, key)
}

/// Makes `node` receive all that `send` sends at the same moment.
fn together(node: Node, send: impl FnOnce()) {
    node.pause();
    send();
    run_for(Duration::from_millis(5));
    node.resume();
}

#[test]
fn identical_reads_are_sent_once_and_counted_each() {
    let ([near, far], mut clients, key) = start();
    let received = far.info("annulet_peer_commands_received");
    let get = format!("GET {key}");
    let pipeline = [get.clone(), get, format!("GET {{{key}}}missing"), format!("LLEN {key}")];
    together(near, || clients.iter_mut().for_each(|client| client.send_all(pipeline.clone())));
    for client in &mut clients {
        client.read().is("1");
        client.read().is("1");
        client.read().is(NIL);
        client.read().fails("WRONGTYPE");
    }
    assert_eq!(far.info("annulet_peer_commands_received") - received, 3);
    assert_eq!(near.info("annulet_coalesced_reads"), 9);
    assert_eq!(["keyspace_hits", "keyspace_misses"].map(cluster::total), [9, 3]);
    near.call("INFO errorstats").contains("WRONGTYPE:count=3");
}

#[test]
fn a_read_does_not_share_the_reply_to_a_read_that_was_sent_before_it_arrived() {
    let ([near, far], [mut early, mut late, _], key) = start();
    let trap = Trap::set(far, near, "RES");
    early.send_all([["GET", &key]; 2]);
    let response = trap.wait();
    far.call(["SET", &key, "2"]).ok();
    late.send_all([["GET", &key]; 2]);
    run_for(Duration::from_millis(5));
    response.release();
    early.read().is("1");
    late.read().is("2");
}

#[test]
fn reads_stay_on_their_side_of_a_write_of_their_connection() {
    let ([near, _], mut clients, key) = start();
    let pipeline = ["GET", "GET", "INCR", "GET", "GET"].map(|name| [name, &key]);
    together(near, || clients.iter_mut().for_each(|client| client.send_all(pipeline)));
    for client in &mut clients {
        let [a, b, incremented, c, d] = [(); 5].map(|()| client.read());
        let [before, after] = [-1, 0].map(|step| (incremented.integer() + step).to_string());
        assert_eq!([a, b, c, d].map(|it| it.text()), [&*before, &before, &after, &after]);
    }
}

#[test]
fn reads_differ_by_database_and_protocol_version() {
    let ([near, _], [mut plain, mut other_db, resp3], key) = start();
    let mut resp3 = resp3.resp3();
    other_db.call("SELECT 1").ok();
    together(near, || {
        for client in [&mut plain, &mut other_db, &mut resp3] {
            client.send(["GET", &key]);
        }
    });
    plain.read().is("1");
    other_db.read().is(NIL);
    resp3.read().is("1");
    assert_eq!(near.info("annulet_coalesced_reads"), 0);
}

#[test]
fn each_random_read_gets_a_reply_of_its_own() {
    let ([near, _], [mut client, ..], key) = start();
    client.call(format!("SADD {{{key}}}set a b c d")).is(4);
    let replies = client.call_all(vec![format!("SRANDMEMBER {{{key}}}set"); 50]);
    assert!(replies.iter().any(|it| it.text() != replies[0].text()));
    assert_eq!(near.info("annulet_coalesced_reads"), 0);
}

#[test]
fn acl_monitor_and_tracking_see_each_read() {
    let ([near, far], [mut plain, mut denied, tracker], key) = start();
    near.call("ACL SETUSER guest on nopass +@all ~public:*").ok();
    denied.call("AUTH guest any").ok();
    let mut tracker = tracker.resp3();
    tracker.call("CLIENT TRACKING ON").ok();
    plain = plain.resp3();
    let mut monitor = near.connect();
    monitor.call("MONITOR").ok();
    together(near, || {
        for client in [&mut plain, &mut denied, &mut tracker] {
            client.send(["GET", &key]);
        }
    });
    denied.read().fails("NOPERM");
    for client in [&mut plain, &mut tracker] {
        client.read().is("1");
        monitor.read().contains(&key);
    }
    assert_eq!(near.info("annulet_coalesced_reads"), 1);
    far.call(["SET", &key, "2"]).ok();
    tracker.read().item(0).is("invalidate");
}

#[test]
fn each_miss_publishes_its_event() {
    let ([near, _], [mut client, mut subscriber, _], key) = start();
    near.call("CONFIG SET notify-keyspace-events Em").ok();
    subscriber.call("SUBSCRIBE __keyevent@0__:keymiss").succeeds();
    let missing = format!("{{{key}}}missing");
    client.pipeline([["GET", &missing]; 3]).iter().for_each(Reply::succeeds);
    (0..3).for_each(|_| subscriber.read().item(2).is(missing.as_str()));
}

#[test]
fn coalesced_reads_make_a_key_as_hot_as_other_reads() {
    let ([near, far], [mut client, ..], key) = start();
    near.call("CONFIG SET maxmemory-policy allkeys-lfu").ok();
    let [local, described] = ["local", "described"].map(|name| format!("{{{key}}}{name}"));
    far.call(["MSET", &local, "1", &described, "1"]).ok();
    far.connect().pipeline([["GET", &local]; 200]).iter().for_each(Reply::succeeds);
    client.pipeline([["GET", &key]; 200]).iter().for_each(Reply::succeeds);
    client.pipeline([["TTL", &described]; 200]).iter().for_each(Reply::succeeds);
    assert!(near.info("annulet_coalesced_reads") > 300);
    let [coalesced, local, described] =
        [key, local, described].map(|key| far.call(["OBJECT", "FREQ", &key]).integer());
    assert!(coalesced.abs_diff(local) < 16 && described == 0, "{coalesced} {local} {described}");
}

#[test]
fn coalesced_reads_are_repeated_after_a_failover_and_writes_beside_them_run_once() {
    let [near, _, owner] =
        cluster::with().replicas(2).setting("ordered_pipelines", "false").start();
    let mut keys =
        (0..).map(|number| format!("key{number}")).filter(|it| cluster::owner(it) == owner);
    let [hot, counter] = [(); 2].map(|()| keys.next().expect("a key"));
    let mut client = near.connect();
    client.call(["SET", &hot, "hot"]).ok();
    // The node learns that the reply is small.
    client.pipeline([["GET", &hot]; 2]).iter().for_each(Reply::succeeds);
    let trap = Trap::set(near, owner, "FWD");
    client.send_all([["GET", &hot], ["INCR", &counter]].repeat(2));
    let frame = trap.wait();
    assert_eq!(frame.text().matches("GET").count(), 1, "the reads are coalesced");
    let frame = frame.deliver();
    owner.kill();
    frame.cut();
    for count in 1..=2 {
        client.read().is("hot");
        client.read().is(count);
    }
}

#[test]
fn a_coalesced_read_does_not_wait_for_another_command_of_the_first_reader() {
    let [near, owner, replica] = cluster::with().setting("threads", "1").replicas(1).start();
    let [stuck_key, hot] = [replica, near].map(|wanted| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| cluster::owner(key) == owner && cluster::replica(key) == wanted)
            .expect("a key")
    });
    let [mut stuck, mut other] = [(); 2].map(|()| near.connect());
    other.call(["SET", &hot, "1"]).ok();
    // The node learns that the reply is small.
    other.pipeline([["GET", &hot]; 2]).iter().for_each(Reply::succeeds);
    let trap = Trap::set(owner, replica, "RECORDS");
    together(near, || {
        stuck.send_all([["GET", &hot], ["INCR", &stuck_key]]);
        other.send(["GET", &hot]);
    });
    let frame = trap.wait();
    let held = now();
    other.read().is("1");
    assert!(now() - held < Duration::from_millis(50), "{:?}", now() - held);
    assert_eq!(near.info("annulet_coalesced_reads"), 2);
    frame.release();
    stuck.read().is("1");
    stuck.read().is(1);
}

#[test]
fn a_large_reply_is_copied_only_up_to_a_limit_and_the_other_reads_are_sent_again() {
    let ([near, _], [mut client, ..], key) = start();
    near.call("CONFIG SET maxmemory-clients 8mb").ok();
    let value = "v".repeat(75_000);
    client.call(["SET", &key, &value]).ok();
    client.pipeline([["GET", &key]; 8]).iter().for_each(|reply| reply.is(value.as_str()));
    assert_eq!(near.info("annulet_coalesced_reads"), 1, "two replies fill the window");
    assert_eq!(cluster::total("keyspace_hits"), 8);
}

#[test]
fn a_parked_reply_goes_to_the_readers_that_have_room_and_no_read_runs_twice() {
    let ([near, far], mut clients, key) = start();
    near.call("CONFIG SET maxmemory-clients 8mb").ok();
    for (value_bytes, hits) in [(300_000, 3), (600_000, 6)] {
        far.call(["SET", &key, &"v".repeat(value_bytes)]).ok();
        together(near, || clients.iter_mut().for_each(|it| it.send(["GET", &key])));
        clients.iter_mut().for_each(|it| assert_eq!(it.read().text().len(), value_bytes));
        assert_eq!(near.info("annulet_coalesced_reads"), 2, "only the smaller value is copied");
        assert_eq!(cluster::total("keyspace_hits"), hits);
    }
}

#[test]
fn reads_for_an_overloaded_owner_are_collected_although_they_arrive_one_by_one() {
    let ([near, far], _, key) = start();
    let mut clients: Vec<_> = (0..30).map(|_| near.connect()).collect();
    let mut read_one_by_one = |is_slow: bool| {
        if is_slow {
            far.pause();
        }
        for client in &mut clients {
            client.send(["GET", &key]);
            run_for(Duration::from_millis(2));
        }
        if is_slow {
            run_for(Duration::from_millis(80));
            far.resume();
        }
        clients.iter_mut().for_each(|client| client.read().is("1"));
        near.info("annulet_coalesced_reads")
    };
    assert_eq!(read_one_by_one(false), 0, "reads for a fast owner do not wait");
    read_one_by_one(true);
    let coalesced = read_one_by_one(true);
    assert!(coalesced >= 10, "{coalesced}");
}
