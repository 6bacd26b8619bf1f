//! Commands that read their sources across slots and nodes. `scripts/checks/differential --nodes 3` compares their replies with Valkey's.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use crate::support::cluster::{ONE_REPLICA, SPILL_MAX, Variable, info, info_text, key_of_each};
use crate::support::resp::{both_modes, request};
use crate::support::{Client, Cluster, Value, wait};

/// Limits what one command may fetch to 8 MiB.
const SMALL_BUFFERS: Variable = ("ANNULET_DATANODE__MAXMEMORY_CLIENTS", "16mb");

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
    assert_eq!(call(&mut client, &script).items().len(), 3);
    call(&mut client, "MULTI");
    call(&mut client, &union);
    assert_eq!(call(&mut client, "EXEC").items()[0].clone().items().len(), 3);
}

#[test]
fn a_node_that_has_all_slots_and_no_replicas_moves_values_without_a_commit() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let [mut client, mut subscriber] = [port; 2].map(Client::connect);
    call(&mut client, "RPUSH a x");
    call(&mut subscriber, "CONFIG SET notify-keyspace-events Eg");
    call(&mut subscriber, "PSUBSCRIBE __keyevent*");
    // The events name the source first, whichever key has the lower slot.
    for (from, to) in [("a", "b"), ("b", "a")] {
        assert_eq!(client.call(&["RENAME", from, to]), Value::ok());
        for (event, key) in [("rename_from", from), ("rename_to", to)] {
            let expected = [Value::bulk(format!("__keyevent@0__:{event}")), Value::bulk(key)];
            assert_eq!(subscriber.read().expect("an event").items()[2..], expected);
        }
    }
    assert_eq!(call(&mut client, "BLMOVE a b LEFT LEFT 0"), Value::bulk("x"));
    assert_eq!(call(&mut client, "BRPOP a b 0").items(), [Value::bulk("b"), Value::bulk("x")]);
    assert_eq!(info(port, "annulet_transaction_commits"), 0);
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
    let cluster = Cluster::start_with(2, &[SMALL_BUFFERS]);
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

/// Returns a member of 400 bytes, so that 25,000 members are too large to be fetched with [`SMALL_BUFFERS`].
fn long_member(number: usize) -> String {
    format!("{number:0400}")
}

/// Adds long members to a set. With a `score`, it adds them to a sorted set, with multiples of that score.
fn add_long_members(
    client: &mut Client,
    key: &str,
    numbers: impl Iterator<Item = usize>,
    score: Option<f64>,
) {
    for numbers in Vec::from_iter(numbers).chunks(500) {
        let mut words = vec![if score.is_some() { "ZADD" } else { "SADD" }.to_owned(), key.into()];
        for &number in numbers {
            words.extend(score.map(|score| (score * (number + 1) as f64).to_string()));
            words.push(long_member(number));
        }
        assert_eq!(client.call(&words), Value::Integer(numbers.len() as i64));
    }
}

/// Runs a command, and returns its reply and the members of its destination, which is then removed. Members of sets are sorted.
fn outcome(client: &mut Client, line: &str) -> [Value; 2] {
    let words = Vec::from_iter(line.split(' '));
    let mut values = [client.call(&words), Value::Null];
    if words[0].ends_with("STORE") {
        values[1] = client.call(&["ZINTER", "1", words[1], "WITHSCORES"]);
        client.call(&["DEL", words[1]]);
    } else if let (Value::Array(members), true) = (&mut values[0], line.starts_with('S')) {
        members.sort_by_key(Value::text);
    }
    values
}

/// Compares commands in database 0 with the same commands in an unsharded database. Fetching a whole large value would fail.
fn assert_parts_give_the_results_of_one_slot(variables: &[Variable]) {
    let cluster = Cluster::start_with(3, variables);
    let mut clients = both_modes(cluster.ports()[0]).map(Client::connect);
    for client in &mut clients {
        add_long_members(client, "set", 0..25_000, None);
        add_long_members(client, "zset", (0..25_000).map(|it| it * 2), Some(0.1));
        add_long_members(client, "medium", (0..2000).map(|it| it * 3), Some(1.0 / 7.0));
        for key in ["few", "{result}few", "{set}few", "both"] {
            add_long_members(client, key, (0..30).chain(60_000..60_005), None);
        }
        add_long_members(client, "zfew", (0..200).chain(60_000..60_005), Some(1.0 / 3.0));
        add_long_members(client, "zboth", 0..20, Some(0.7));
        add_long_members(client, "strangers", 70_000..70_005, None);
        assert_eq!(call(client, "SETRANGE string 9999999 x"), Value::Integer(10_000_000));
        call(client, "GEOADD zset 13.4 52.5 berlin 13.1 52.4 potsdam 2.3 48.9 paris");
    }
    let lines = "SINTERSTORE result few set;SINTERSTORE result set few set few;SINTERSTORE result set none
        SINTERSTORE result {result}few set;SINTERSTORE result result set;SINTERSTORE result strangers set
        SINTERSTORE both both set;SINTERSTORE result few zset;SINTERSTORE result none string
        SINTERSTORE result zfew set;SINTER few set string;SINTER set few;SINTERCARD 2 set few LIMIT 3
        SDIFFSTORE result few set none;SDIFFSTORE result {result}few set;SDIFFSTORE result none set
        SDIFFSTORE result strangers set;SDIFFSTORE result few set few;SDIFF few set;SDIFF few set zset
        ZINTERSTORE result 4 zset set medium zfew WEIGHTS 0.3 1e-3 1.1 7;ZINTERSTORE result 2 few zset
        ZINTER 4 zset set medium zfew WEIGHTS 0.3 1e-3 1.1 7 WITHSCORES;ZINTER 3 set zset {set}few
        ZINTERSTORE result 4 zset set medium zfew WEIGHTS inf 1 -inf 1;ZINTER 3 set zset strangers
        ZINTERSTORE zboth 3 set zboth zset AGGREGATE MAX;ZINTERSTORE result 2 zfew zset WEIGHTS 1
        ZINTERSTORE result 2 zfew string;ZINTERCARD 3 set zset few;ZINTERCARD 3 set zset zfew LIMIT 7
        ZDIFF 3 zfew set zset WITHSCORES;ZDIFFSTORE result 3 few zset medium;ZDIFFSTORE result 2 zfew set
        ZRANGESTORE result zset 5 14 REV;ZRANGESTORE result zset 10 +inf BYSCORE LIMIT 3 1000
        ZRANGESTORE few zset 9 1;ZRANGESTORE zfew none 0 1;ZRANGESTORE result set 0 1;ZRANGESTORE result zset a b
        GEOSEARCHSTORE result zset FROMMEMBER berlin BYRADIUS 50 km STOREDIST
        GEOSEARCHSTORE result zset FROMMEMBER rome BYRADIUS 50 km";
    for line in lines.split([';', '\n']).map(str::trim) {
        let [across_slots, in_one_slot] = clients.each_mut().map(|client| outcome(client, line));
        assert!(across_slots == in_one_slot, "{line}: {:.300}", format!("{across_slots:?}"));
    }
    let refusal = call(&mut clients[0], "SUNIONSTORE result set").text();
    assert!(refusal.contains("would fetch"), "{refusal}");
}

#[test]
fn commands_fetch_only_the_needed_part_of_a_large_value() {
    assert_parts_give_the_results_of_one_slot(&[SMALL_BUFFERS]);
}

#[test]
fn commands_fetch_only_the_needed_part_of_a_spilled_value() {
    assert_parts_give_the_results_of_one_slot(&[
        SMALL_BUFFERS,
        (SPILL_MAX, "1gb"),
        ("ANNULET_DATANODE__SPILL_EAGERLY", "true"),
    ]);
}

#[test]
fn a_filtered_source_keeps_the_order_of_the_reply_and_is_no_miss() {
    let cluster = Cluster::start(2);
    let mut client = Client::connect(cluster.ports()[0]);
    add_members(&mut client, "large", 5000);
    add_members(&mut client, "larger", 10_000);
    call(&mut client, "SADD few 9 x 3 7");
    call(&mut client, "SADD strangers x y");
    assert_eq!(
        call(&mut client, "SINTER larger large few").items(),
        ["9", "3", "7"].map(Value::bulk)
    );
    assert_eq!(call(&mut client, "SINTERCARD 3 larger large strangers"), Value::Integer(0));
    let total = |field| cluster.ports().iter().map(|port| info(*port, field)).sum::<u64>();
    assert_eq!((total("keyspace_hits"), total("keyspace_misses")), (6, 0));
}

#[test]
fn a_filter_that_is_the_destination_loses_no_write_while_slots_migrate() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    add_members(&mut Client::connect(ports[0]), "large", 20_000);
    let has_settled = &AtomicBool::new(false);
    thread::scope(|scope| {
        for (writer, port) in ports.into_iter().enumerate() {
            scope.spawn(move || {
                let mut client = Client::connect(port);
                for round in (0..).take_while(|round| *round < 200 || !has_settled.load(Relaxed)) {
                    let member = round % 5000 * 2 + writer;
                    let lines = format!(
                        "SADD kept {member} x{writer};SINTERSTORE kept kept large;SREM kept {member} x{writer};\
                         SADD rest {member} x{writer};SDIFFSTORE rest rest large;SREM rest {member} x{writer}"
                    );
                    let replies = Vec::from_iter(lines.split(';').map(|it| call(&mut client, it)));
                    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
                    assert_eq!([replies[2].integer(), replies[5].integer()], [1, 1], "round {round}");
                }
            });
        }
        let join = std::panic::catch_unwind(AssertUnwindSafe(|| {
            cluster.add_node();
            cluster.settle();
        }));
        has_settled.store(true, Relaxed);
        join.expect("the third node joins");
    });
}
