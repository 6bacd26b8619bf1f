//! Commands that read their sources across slots and nodes. `scripts/differential --nodes 3` compares their replies with Valkey's.

use std::thread;
use std::time::Duration;

use crate::support::cluster::{ONE_REPLICA, info, info_text, key_of_each};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, wait};

fn call(client: &mut Client, line: &str) -> Value {
    client.call(&Vec::from_iter(line.split(' ')))
}

/// Returns one key of each node, in the order of their ports.
fn keys<const N: usize>(cluster: &Cluster) -> [String; N] {
    let keys = key_of_each(cluster);
    std::array::from_fn(|at| keys[&cluster.ports()[at]].clone())
}

fn add_members(client: &mut Client, key: &str, count: usize) {
    let members = (0..count).map(|it| it.to_string());
    let words = Vec::from_iter(["SADD".to_owned(), key.to_owned()].into_iter().chain(members));
    assert_eq!(client.call(&words), Value::Integer(count as i64));
}

#[test]
fn sources_are_read_in_pipeline_order_and_counted_once() {
    let cluster = Cluster::start(3);
    let port = cluster.ports()[0];
    let [a, b, c] = keys(&cluster);
    let mut client = Client::connect(port);
    let lines = format!(
        "SADD {a} 1 2;SADD {b} 2 3;SUNIONSTORE {c} {a} {b} {b} none;SREM {b} 2;SINTERCARD 3 {b} {c} {b};SINTERCARD 2 {a} none"
    );
    let requests = Vec::from_iter(lines.split(';').map(|it| Vec::from_iter(it.split(' '))));
    assert_eq!(client.pipeline(&requests), [2, 2, 3, 1, 1, 0].map(Value::Integer));
    let total = |field| cluster.ports().iter().map(|port| info(*port, field)).sum::<u64>();
    assert_eq!((total("keyspace_hits"), total("keyspace_misses")), (4, 1));
    let stats = call(&mut client, "INFO commandstats").text();
    assert!(stats.contains("sunionstore:calls=1,") && !stats.contains("copy"), "{stats}");
    assert!(call(&mut client, &format!("BITOP OR {c} {a}")).text().starts_with("WRONGTYPE"));

    let union = format!("SUNION {a} {b}");
    assert!(call(&mut Client::connect(port + 100), &union).is_crossing());
    let script = format!("EVAL return(redis.call('SUNION',KEYS[1],ARGV[1])) 1 {a} {b}");
    assert!(call(&mut client, &script).text().contains("Database 0 is sharded"));
    call(&mut client, "MULTI");
    assert!(call(&mut client, &union).is_crossing());
}

#[test]
fn a_destination_that_is_a_source_loses_no_concurrent_write() {
    let cluster = Cluster::start(2);
    thread::scope(|scope| {
        for port in cluster.ports() {
            scope.spawn(move || {
                let mut client = Client::connect(port);
                for number in 0..200 {
                    call(&mut client, &format!("SADD {port}:{number} {port}:{number}"));
                    call(&mut client, &format!("SUNIONSTORE all all {port}:{number}"));
                }
            });
        }
    });
    assert_eq!(call(&mut Client::connect(cluster.ports()[0]), "SCARD all"), Value::Integer(400));
}

#[test]
fn subscribers_trackers_and_blocked_clients_see_the_command_of_a_client_that_has_left() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let [a, b] = keys(&cluster);
    let mut tracker = Client::connect_resp3(port);
    call(&mut tracker, &format!("ZADD {a} 1 m"));
    call(&mut tracker, "CLIENT TRACKING ON");
    assert_eq!(call(&mut tracker, &format!("ZINTERCARD 2 {a} {b}")), Value::Integer(0));
    let [mut subscriber, mut blocked, mut leaving] = [port; 3].map(Client::connect);
    blocked.send(&request(&["BZPOPMIN", &b, "0"])).expect("a connection");
    wait::until("the client blocks", Duration::from_secs(30), || {
        info_text(port, "blocked_clients") == "1"
    });
    call(&mut subscriber, "CONFIG SET notify-keyspace-events EAm");
    let mut other = Client::connect(cluster.ports()[1]);
    wait::until("the other node has the setting", Duration::from_secs(30), || {
        call(&mut other, "CONFIG GET notify-keyspace-events").items()[1] != Value::bulk("")
    });
    call(&mut subscriber, "PSUBSCRIBE __keyevent*");
    leaving.send(&request(&["ZUNIONSTORE", &b, "2", &a, "none"])).expect("a connection");
    drop(leaving);
    assert_eq!(blocked.read().expect("a reply").items()[1], Value::bulk("m"));
    assert!(matches!(tracker.read(), Ok(Value::Push(_))));
    for (event, key) in [("keymiss", "none"), ("zunionstore", &b), ("zpopmin", &b)] {
        let expected = [Value::bulk(format!("__keyevent@0__:{event}")), Value::bulk(key)];
        assert_eq!(subscriber.read().expect("an event").items()[2..], expected);
    }
}

#[test]
fn large_results_and_the_deadlines_of_copies_survive_a_failover() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let [survivor, victim] = cluster.ports()[..] else { panic!("two nodes") };
    let [a, b] = keys(&cluster);
    let mut client = Client::connect(survivor);
    add_members(&mut client, &a, 60_000);
    call(&mut client, "HSETEX hash EX 5000 FIELDS 1 f v");
    call(&mut client, "EXPIRE hash 9000");
    assert_eq!(call(&mut client, &format!("COPY {a} {b}")), Value::Integer(1));
    assert_eq!(call(&mut client, &format!("COPY hash {{{b}}}hash")), Value::Integer(1));
    assert_eq!(call(&mut client, "WAIT 1 0"), Value::Integer(1));
    cluster.take_node(victim).kill();
    wait::until("the replica serves all slots", Duration::from_secs(30), || {
        cluster.owners().iter().all(|owner| *owner == Some(survivor))
    });
    assert_eq!(call(&mut client, &format!("SINTERCARD 2 {a} {b}")), Value::Integer(60_000));
    assert!((8000..=9010).contains(&call(&mut client, &format!("TTL {{{b}}}hash")).integer()));
    let field = call(&mut client, &format!("HTTL {{{b}}}hash FIELDS 1 f")).items();
    assert!((4000..=5010).contains(&field[0].integer()));
}

#[test]
fn values_above_the_limit_are_refused_and_those_of_many_clients_wait_for_room() {
    let cluster = Cluster::start_with(2, &[("ANNULET_DATANODE__MAXMEMORY_CLIENTS", "16mb")]);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    for line in ["SETRANGE a 2999999 x", "SETRANGE huge 9999999 x", "SET result old"] {
        assert!(!call(&mut client, line).is_error());
    }
    for line in ["BITOP OR result a huge", "COPY huge result REPLACE", "MOVE huge 1"] {
        assert!(call(&mut client, line).text().contains("would fetch more than 8388608 bytes"));
    }
    assert_eq!(call(&mut client, "GET result"), Value::bulk("old"));
    // A read runs where its largest value is, and a repeated key is fetched once.
    assert!(call(&mut client, "SUNION a a a a huge").text().starts_with("WRONGTYPE"));
    let mut clients = [port; 12].map(Client::connect);
    for client in &mut clients {
        client.send(&request(&["COPY", "a", "result", "REPLACE"])).expect("a connection");
    }
    for client in &mut clients {
        assert_eq!(client.read().expect("a reply"), Value::Integer(1));
    }

    let sources = Vec::from_iter((0..3000).map(|it| it.to_string()));
    client.pipeline(&Vec::from_iter(sources.iter().map(|it| vec!["SADD", it, it])));
    let union = format!("SUNIONSTORE result {}", sources.join(" "));
    assert_eq!(call(&mut client, &union), Value::Integer(3000));
}
