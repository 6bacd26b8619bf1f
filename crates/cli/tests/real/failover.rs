//! The owner of replicated slots fails.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::process::Signal;

use crate::replicas::assert_no_replica_was_dropped;
use crate::support::background::BackgroundTask;
use crate::support::cluster::{
    Cluster, FORWARD_TIMEOUT, LONG_FORWARD_TIMEOUT, ONE_REPLICA, TWO_REPLICAS, address,
    assert_holds, fill, info, info_text, key_of_each, text, texts,
};
use crate::support::load::ClusterChange;
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::resp::request;
use crate::support::{Client, Load, Value, process, wait};
use crate::unsharded::UNSHARDED;

const TIMEOUT: Duration = Duration::from_secs(30);

fn wait_for_departure(cluster: &Cluster, port: u16) {
    wait::until("the node is declared dead", TIMEOUT, || !cluster.shares().contains_key(&port));
}

#[test]
fn clients_of_the_other_nodes_do_not_notice_a_kill_and_no_write_is_lost_or_runs_twice() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let victim = ports[1];
    let stay = [ports[0], ports[2]];
    fill(victim, "k", 3000);
    let load = Load::start(&stay, ClusterChange::Resize);
    let counters = stay.map(|port| {
        let key = format!("{{{}}}:{port}", key_of_each(&cluster)[&victim]);
        BackgroundTask::start(move |stop| {
            let mut client = Client::connect(port);
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                for reply in client.pipeline(&vec![vec!["INCR", &key]; 20]) {
                    count += 1;
                    assert_eq!(reply, Value::Integer(count));
                }
            }
        })
    });
    load.wait_for_more(1000);

    cluster.take_node(victim).kill();
    wait_for_departure(&cluster, victim);
    cluster.settle();
    load.wait_for_more(1000);
    counters.into_iter().for_each(BackgroundTask::stop);
    load.finish().assert_no_faults();
    assert_holds(stay[0], "k", 3000);
    cluster.assert_fair();

    // The lost replicas were rebuilt.
    cluster.take_node(stay[0]).kill();
    assert_holds(stay[1], "k", 3000);
    assert_eq!(info(cluster.namenode_port(), "lost_slots"), 0);
}

#[test]
fn a_command_whose_reply_died_with_its_owner_gets_that_reply_and_does_not_run_again() {
    // The first node becomes the replica of slots that it has owned.
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let mut client = Client::connect(cluster.ports()[0]);
    for is_transaction in [false, true] {
        let owner = ProxiedNode::start(&mut cluster);
        cluster.settle();
        let key = &format!("{{{}}}{is_transaction}", key_of_each(&cluster)[&owner.port]);
        assert_eq!(client.call(&["RPUSH", key, "first", "second"]), Value::Integer(2));
        let mut pop = vec!["LPOP", key];
        let mut popped = Value::bulk("first");
        if is_transaction {
            client.pipeline(&[vec!["WATCH", key], vec!["MULTI"], pop]);
            (pop, popped) = (vec!["EXEC"], Value::Array(vec![popped]));
        }

        let pid = owner.pid;
        let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
        owner.peer.set_trap(("RES", Direction::Out, 0), FrameAction::Cut, kill);
        assert_eq!(client.call(&pop), popped);
        owner.peer.wait_until_fired();
        assert_eq!(client.call(&["LRANGE", key, "0", "-1"]).items(), [Value::bulk("second")]);
        drop(cluster.take_node(owner.port));
    }
}

#[test]
fn a_transaction_with_watch_that_has_run_is_not_called_refused_when_no_failover_follows() {
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA]);
    let mut client = Client::connect(cluster.ports()[0]);
    let owner = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner.port];
    client.pipeline(&[vec!["WATCH", key], vec!["MULTI"], vec!["SET", key, "written"]]);

    owner.peer.set_trap(("RES", Direction::Out, 0), FrameAction::Cut, |_| {});
    let reply = client.call(&["EXEC"]).text();
    owner.peer.wait_until_fired();
    assert!(reply.starts_with("INDETERMINATE"), "{reply}");
    assert_eq!(client.call(&["GET", key]), Value::bulk("written"));
}

#[test]
fn wait_never_confirms_a_write_that_an_async_failover_may_have_lost() {
    let mode = ("ANNULET_NAMENODE__REPLICATION", "async");
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, mode]);
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut client = Client::connect(ports[1]);
    assert_eq!(client.call(&["SET", key, "v"]), Value::ok());
    cluster.take_node(ports[0]).kill();
    wait_for_departure(&cluster, ports[0]);
    cluster.settle();
    for _ in 0..2 {
        assert_eq!(client.call(&["WAIT", "1", "0"]), Value::Integer(0));
    }
    assert_eq!(client.call(&["SET", key, "again"]), Value::ok());
    assert_eq!(client.call(&["WAIT", "1", "0"]), Value::Integer(1));
}

#[test]
fn a_write_whose_replica_fails_is_not_acknowledged_below_min_replicas_to_write() {
    let minimum = ("ANNULET_DATANODE__MIN_REPLICAS_TO_WRITE", "1");
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, minimum]);
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let [mut writer, mut worker] = [(); 2].map(|()| Client::connect(ports[0]));
    worker.send(&request(&["BLPOP", &format!("{{{key}}}:jobs"), "3"])).expect("a connection");
    wait::until("it waits", TIMEOUT, || info(ports[0], "blocked_clients") == 1);
    cluster.take_node(ports[1]).kill();
    let reply = writer.call(&["SET", key, "v"]).text();
    assert!(reply.starts_with("INDETERMINATE") || reply.starts_with("NOREPLICAS"), "{reply}");
    assert_eq!(worker.read().expect("its timeout"), Value::Null);
}

#[test]
fn a_forwarded_write_that_fails_below_min_replicas_to_write_waits_for_no_failover() {
    let minimum = ("ANNULET_DATANODE__MIN_REPLICAS_TO_WRITE", "2");
    let mut cluster = Cluster::start_with(2, &[TWO_REPLICAS, minimum, (FORWARD_TIMEOUT, "600000")]);
    let replica = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let pid = replica.pid;
    // The replica dies instead of getting the record. The value looks like a frame.
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    replica.peer.set_trap(("TRAP", Direction::In, 0), FrameAction::Cut, kill);
    let reply = Client::connect(ports[1]).call(&["SET", key, "$4\r\nTRAP\r\n"]).text();
    assert!(reply.starts_with("INDETERMINATE"), "{reply}");
}

#[test]
fn a_script_that_only_publishes_does_not_run_again_when_its_reply_dies_with_its_owner() {
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let survivor = cluster.ports()[0];
    let owner = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner.port];
    let mut client = Client::connect(survivor);
    // A second run would not count this subscriber.
    let mut subscriber = Client::connect(owner.port);
    subscriber.call(&["SUBSCRIBE", "news"]);
    let pid = owner.pid;
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    owner.peer.set_trap(("RES", Direction::Out, 0), FrameAction::Cut, kill);
    let reply = client.call(&["EVAL", "return redis.call('PUBLISH', 'news', 'once')", "1", key]);
    owner.peer.wait_until_fired();
    assert_eq!(reply, Value::Integer(1));
}

#[test]
fn a_node_that_restarts_at_once_under_its_name_takes_no_key_with_it() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let victim = cluster.ports()[0];
    fill(victim, "k", 3000);
    cluster.take_node(victim).kill();
    cluster.start_node(victim);
    cluster.settle();
    assert_holds(victim, "k", 3000);
    cluster.assert_keys(3000);
}

#[test]
fn two_replicas_survive_the_death_of_two_nodes_at_once() {
    let mut cluster = Cluster::start_with(4, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    fill(ports[0], "k", 3000);
    let load = Load::start(&[ports[1], ports[3]], ClusterChange::Resize);
    let mut victims = [cluster.take_node(ports[0]), cluster.take_node(ports[2])];
    victims.iter_mut().for_each(process::Process::kill);
    wait_for_departure(&cluster, ports[0]);
    wait_for_departure(&cluster, ports[2]);
    load.wait_for_more(1000);
    load.finish().assert_no_faults();
    assert_holds(ports[1], "k", 3000);
    let warnings = cluster.ask("STATUS")["warnings"].to_string();
    assert!(warnings.contains("replicas = 2 needs 3 DataNodes"), "{warnings}");
}

#[test]
fn every_type_with_its_expiry_time_and_the_scripts_survive_a_failover() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let mut ports = cluster.ports();
    let mut client = Client::connect(ports[0] + UNSHARDED);
    let large = "x".repeat(3 << 20);
    let members: Vec<String> = (0..20_000).map(|number| format!("member:{number}")).collect();
    let members = members.join(" ");
    let writes = format!(
        "SET string v PX 900000; APPEND string w; SET large {large}; SETRANGE large 7 y; HSET hash a 1 b 2; HDEL hash a; \
         RPUSH list a b c; LMOVE list other LEFT RIGHT; SADD set {members}; SPOP set 100; COPY set copied; RENAME copied renamed; \
         SREM renamed member:1; ZADD zset 1 a 2 b; ZINCRBY zset 0.1 a; XADD stream * f v; XGROUP CREATE stream g 0; \
         XREADGROUP GROUP g c STREAMS stream >; PFADD hll a b; SET gone v; DEL gone; MULTI; INCR counter; EXPIRE counter 900; EXEC"
    );
    for write in writes.split("; ") {
        let reply = client.call(&write.split(' ').collect::<Vec<_>>());
        assert!(!reply.is_error(), "{write:.40}: {reply:?}");
    }
    let script = client.call(&["SCRIPT", "LOAD", "return redis.call('INCR', 'counter')"]).text();
    assert_eq!(client.call(&["EVALSHA", &script, "0"]), Value::Integer(2));
    let reads = "GET string; GET large; HGETALL hash; LRANGE list 0 -1; LRANGE other 0 -1; SORT set ALPHA; SORT renamed ALPHA; \
                 ZRANGE zset 0 -1 WITHSCORES; XRANGE stream - +; XPENDING stream g; PFCOUNT hll; GET counter; DBSIZE";
    let reads: Vec<Vec<&str>> = reads.split("; ").map(|read| read.split(' ').collect()).collect();
    let before = client.pipeline(&reads);

    ports.sort_by_key(|&port| info(port, "annulet_unsharded_keys"));
    cluster.take_node(ports[1]).kill();
    let mut client = Client::connect(ports[0] + UNSHARDED);
    for ((read, before), after) in reads.iter().zip(before).zip(client.pipeline(&reads)) {
        assert!(before == after && !after.is_error(), "{read:?} differs");
    }
    for key in ["string", "counter"] {
        assert!((800..=900).contains(&client.call(&["TTL", key]).integer()), "{key}");
    }
    assert_eq!(client.call(&["EVALSHA", &script, "0"]), Value::Integer(3));
}

#[test]
fn a_blocked_client_goes_on_waiting_through_a_failover() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let victim = ports[0];
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut workers = [Client::connect(ports[1]), Client::connect(ports[2])];
    for (worker, port) in workers.iter_mut().zip(&ports[1..]) {
        worker.send(&request(&["BRPOP", key, "0"])).expect("a connection");
        wait::until("it waits", TIMEOUT, || info(*port, "blocked_clients") == 1);
    }
    cluster.take_node(victim).kill();
    let mut producer = Client::connect(ports[1]);
    assert_eq!(producer.call(&["RPUSH", key, "a", "b", "c"]), Value::Integer(3));
    let mut jobs = workers.map(|mut worker| worker.read().expect("a job").items()[1].text());
    jobs.sort();
    assert_eq!(jobs, ["b", "c"]);
    assert_eq!(producer.call(&["LLEN", key]), Value::Integer(1));
}

#[test]
fn an_owner_that_was_paused_and_replaced_serves_no_stale_read_and_acknowledges_no_write() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let victim = ports[0];
    let key = &key_of_each(&cluster)[&ports[0]];
    let lock = &format!("{{{key}}}:lock");
    let [mut reader, mut locker] = [(); 2].map(|()| Client::connect(victim));
    assert_eq!(reader.call(&["SET", key, "old"]), Value::ok());
    assert_eq!(locker.call(&["GET", lock]), Value::Null);

    cluster.node(victim).pause();
    let mut other = Client::connect(ports[1]);
    wait_for_departure(&cluster, victim);
    assert_eq!(other.call(&["SET", key, "new"]), Value::ok());
    assert_eq!(other.call(&["SET", lock, "other", "NX"]), Value::ok());
    // The requests are there before the node can hear of its replacement.
    reader.send(&request(&["GET", key])).expect("a connection");
    locker.send(&request(&["SET", lock, "paused", "NX"])).expect("a connection");
    cluster.node(victim).signal(Signal::CONT);

    assert_ne!(reader.read().ok(), Some(Value::bulk("old")));
    assert_ne!(locker.read().ok(), Some(Value::ok()));
    assert_eq!(other.call(&["GET", lock]), Value::bulk("other"));
}

#[test]
fn slots_whose_copies_are_all_silent_wait_until_one_returns_or_they_are_forgotten() {
    let mut cluster = Cluster::start_with(4, &[ONE_REPLICA, (FORWARD_TIMEOUT, "2000")]);
    let ports = cluster.ports();
    let namenode = cluster.namenode_port();
    fill(ports[0], "k", 3000);
    let unavailable_slots = |cluster: &Cluster| {
        cluster.ask("STATUS")["replication"]["unavailable_slots"].as_u64().expect("a number")
    };

    ports[2..].iter().for_each(|&port| cluster.node(port).pause());
    wait::until("slots wait", TIMEOUT, || unavailable_slots(&cluster) > 0);
    let gets: Vec<_> = (0..100).map(|it| vec!["GET".to_owned(), format!("k:{it}")]).collect();
    let replies = Client::connect(ports[0]).pipeline(&gets);
    assert!(replies.iter().any(Value::is_error) && !replies.contains(&Value::Null));
    cluster.take_node(ports[3]).kill();
    cluster.node(ports[2]).signal(Signal::CONT);
    cluster.settle();
    assert_holds(ports[0], "k", 3000);
    let refused = cluster.annulet(&["forget", &address(ports[2])]);
    assert!(text(&refused).contains("has not failed"), "{}", text(&refused));

    let mut victims = [cluster.take_node(ports[1]), cluster.take_node(ports[2])];
    victims.iter_mut().for_each(process::Process::kill);
    wait::until("both have failed", TIMEOUT, || {
        cluster.ask("STATUS")["reasons"].to_string().matches("annulet forget").count() == 2
    });
    assert_eq!(info(namenode, "lost_slots"), 0);
    for port in [ports[1], ports[2]] {
        let forgotten = cluster.annulet(&["forget", &address(port)]);
        assert!(forgotten.status.success(), "{}", text(&forgotten));
    }
    cluster.settle();
    assert!(info(namenode, "lost_slots") > 0);
    assert!(text(&cluster.annulet(&["status"])).contains("lost:"));
    assert!(cluster.namenode().log().contains("are reassigned empty"));
    cluster.assert_fair();
}

#[test]
fn without_the_namenode_replicated_slots_are_served() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let ports = cluster.ports();
    let load = Load::start(&ports, ClusterChange::Resize);
    cluster.namenode().pause();
    for &port in &ports {
        wait::until("the node has given the link up", TIMEOUT, || {
            info_text(port, "annulet_namenode_link") == "down"
        });
    }
    load.wait_for_more(1000);
    fill(ports[0], "k", 1000);
    cluster.restart_namenode();
    cluster.settle();
    load.finish().assert_no_faults();
    cluster.take_node(ports[0]).kill();
    assert_holds(ports[1], "k", 1000);
}

#[test]
fn a_read_of_new_stream_entries_gets_the_one_whose_reply_died_with_its_owner() {
    let mut cluster = Cluster::start_with(1, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let survivor = cluster.ports()[0];
    let owner = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner.port];
    let mut reader = Client::connect(survivor);
    reader.call(&["XADD", key, "1-1", "f", "old"]);
    reader.send(&request(&["XREAD", "BLOCK", "0", "STREAMS", key, "$"])).expect("a connection");
    wait::until("it waits at the owner", TIMEOUT, || info(owner.port, "total_blocking_keys") == 1);

    let pid = owner.pid;
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    owner.peer.set_trap(("2-1", Direction::Out, 0), FrameAction::Cut, kill);
    let mut writer = Client::connect(owner.port);
    writer.send(&request(&["XADD", key, "2-1", "f", "new"])).expect("a connection");
    owner.peer.wait_until_fired();
    let reply = format!("{:?}", reader.read().expect("the entry"));
    assert!(reply.contains(&format!("{:?}", Value::bulk("2-1"))), "{reply}");
}

#[test]
fn the_records_of_slow_commands_reach_every_replica_in_order() {
    let mut cluster = Cluster::start_with(3, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut client = Client::connect(ports[2]);
    let string = &format!("{{{key}}}s");
    let large = "x".repeat(20 << 20);
    let fill = "for i = 1, 30000 do redis.call('ZADD', KEYS[1], i, i) end";
    let replies = client.pipeline(&[
        vec!["EVAL", fill, "1", key],
        vec!["ZREMRANGEBYRANK", key, "1", "-2"],
        vec!["SET", string, &large],
        vec!["ZADD", key, "2", "last"],
        vec!["APPEND", string, "end"],
    ]);
    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    assert_no_replica_was_dropped(&mut cluster);
    for &port in &ports[..2] {
        cluster.take_node(port).kill();
        assert_eq!(texts(client.call(&["ZRANGE", key, "0", "-1"])), ["1", "last", "30000"]);
        assert!(client.call(&["GET", string]) == Value::bulk(format!("{large}end")));
        cluster.settle();
    }
}

#[test]
fn a_write_does_not_run_again_after_the_node_of_its_client_has_rejoined() {
    let mut cluster = Cluster::start_with(3, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let owner = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let key = &key_of_each(&cluster)[&owner.port];
    let mut client = Client::connect(ports[0]);
    assert_eq!(client.call(&["INCR", key]), Value::Integer(1));

    let origin_pid = cluster.node(ports[0]).pid();
    let owner_pid = owner.pid;
    owner.peer.set_trap(("RES", Direction::Out, 0), FrameAction::Swallow, move |_| {
        process::signal(origin_pid, Signal::STOP);
        process::signal(owner_pid, Signal::KILL);
    });
    client.send(&request(&["INCR", key])).expect("a connection");
    owner.peer.wait_until_fired();
    wait_for_departure(&cluster, owner.port);
    wait_for_departure(&cluster, ports[0]);
    cluster.node(ports[0]).signal(Signal::CONT);
    let reply = client.read().expect("a reply");
    assert!(reply == Value::Integer(2) || reply.is_error(), "{reply:?}");
    assert_eq!(Client::connect(ports[1]).call(&["GET", key]), Value::bulk("2"));
}

#[test]
fn a_slow_write_that_the_replicas_are_applying_when_its_owner_dies_runs_once() {
    const MEMBERS: i64 = 200_000;
    let mut cluster = Cluster::start_with(2, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let replica = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let ports = cluster.ports();
    let key = &key_of_each(&cluster)[&ports[0]];
    let mut client = Client::connect(ports[1]);
    // The last member looks like a frame: the owner dies when the end of its record passes the proxy.
    let script = "for i = 1, ARGV[1] do redis.call('ZINCRBY', KEYS[1], 1, i) end \
        return redis.call('ZINCRBY', KEYS[1], 1, '$4\\r\\nTRAP\\r\\n')";
    let pid = cluster.node(ports[0]).pid();
    let kill = move |_: &[u8]| process::signal(pid, Signal::KILL);
    replica.peer.set_trap(("TRAP", Direction::In, 0), FrameAction::Forward, kill);
    assert_eq!(client.call(&["EVAL", script, "1", key, &MEMBERS.to_string()]), Value::bulk("1"));
    replica.peer.wait_until_fired();

    drop(cluster.take_node(ports[0]));
    cluster.settle();
    cluster.take_node(ports[1]).kill();
    let count = Client::connect(replica.port).call(&["ZCOUNT", key, "1", "1"]);
    assert_eq!(count, Value::Integer(MEMBERS + 1));
}
