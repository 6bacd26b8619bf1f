//! MOVE and COPY between databases of either mode, on one node and on several.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use annulet_ring::Slot;

use crate::support::cluster::{ONE_REPLICA, SHARDED_DATABASES, key_of_each};
use crate::support::{Client, Cluster, Endpoint, Value, wait};

/// One key of each type, and a request that shows its value.
const KEYS: [(&[&str], &[&str]); 8] = [
    (&["SET", "text", "value"], &["GET", "text"]),
    (&["HSET", "hash", "field", "1", "other", "2"], &["HGETALL", "hash"]),
    (&["RPUSH", "list", "a", "b", "a"], &["LRANGE", "list", "0", "-1"]),
    (&["SADD", "set", "member"], &["SMEMBERS", "set"]),
    (&["ZADD", "zset", "1.5", "a", "-inf", "b"], &["ZRANGE", "zset", "0", "-1", "WITHSCORES"]),
    (&["XADD", "stream", "7-1", "field", "value"], &["XRANGE", "stream", "-", "+"]),
    (&["XGROUP", "CREATE", "empty", "group", "$", "MKSTREAM"], &["XINFO", "GROUPS", "empty"]),
    (&["SETRANGE", "long", "900000", "end"], &["GETRANGE", "long", "899990", "-1"]),
];

/// Returns the client port of the node that owns an unsharded database.
pub(crate) fn database_owner(cluster: &Cluster, database: u8) -> u16 {
    let slot = Slot::of_database(database).expect("a database");
    cluster.owners()[slot.index()].expect("an owner")
}

#[test]
fn keys_of_every_type_go_to_any_other_database_through_any_node() {
    move_every_type(
        &Cluster::start_with(3, &[(SHARDED_DATABASES, "none")]),
        &[5, 7, 11, 12, 15, 1, 0],
    );
}

#[test]
fn keys_of_every_type_go_between_sharded_and_unsharded_databases() {
    for variables in [&[][..], &[ONE_REPLICA]] {
        move_every_type(&Cluster::start_with(3, variables), &[1, 0, 2, 0, 4, 0]);
    }
}

/// Copies and moves keys with a TTL from database 0 along `route`, which ends at database 0. Then checks the errors.
fn move_every_type(cluster: &Cluster, route: &[u8]) {
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let values: Vec<Value> = KEYS
        .iter()
        .map(|(create, show)| {
            assert!(!client.call(create).is_error(), "{create:?}");
            client.call(&["PEXPIRE", create[if create[0] == "XGROUP" { 2 } else { 1 }], "9000000"]);
            client.call(show)
        })
        .collect();
    // The databases lie on all three nodes.
    for (turn, &database) in route.iter().enumerate() {
        let mut next = Client::connect(ports[turn % 3]);
        next.select(database);
        for ((create, show), value) in KEYS.iter().zip(&values) {
            let key = create[if create[0] == "XGROUP" { 2 } else { 1 }];
            let number = database.to_string();
            let copy = format!("{{{key}}}copy");
            assert_eq!(client.call(&["COPY", key, &copy, "DB", &number]), Value::Integer(1));
            assert_eq!(client.call(&["COPY", key, &copy, "DB", &number]), Value::Integer(0));
            let again = ["COPY", key, &copy, "DB", &number, "REPLACE"];
            assert_eq!(client.call(&again), Value::Integer(1));
            assert_eq!(next.call(&["RENAME", &copy, key]), Value::ok());
            assert_eq!(next.call(show), *value, "{create:?} in {database}");
            assert_eq!(client.call(&["MOVE", key, &number]), Value::Integer(0), "it is there");
            assert_eq!(next.call(&["DEL", key]), Value::Integer(1));
            assert_eq!(client.call(&["MOVE", key, &number]), Value::Integer(1));
            assert_eq!(client.call(&["MOVE", key, &number]), Value::Integer(0), "it is gone");
            assert_eq!(client.call(&["COPY", key, key, "DB", &number]), Value::Integer(0));
            assert_eq!(next.call(show), *value, "{create:?} in {database}");
            let left = next.call(&["PTTL", key]).integer();
            assert!((8_900_000..=9_000_100).contains(&left), "{create:?}: {left}");
        }
        client = next;
    }
    client.call(&["SETRANGE", "longer", "3000000", "end"]);
    let owners = cluster.owners();
    let sources = [Some(database_owner(cluster, 0)), owners[Slot::of_key(b"longer").index()]];
    let remote = (1..16).find(|&it| !sources.contains(&Some(database_owner(cluster, it))));
    let remote = remote.expect("a third node");
    assert_eq!(client.call(&["MOVE", "longer", &remote.to_string()]), Value::Integer(1));
    let mut there = Client::connect(ports[0]);
    there.select(remote);
    assert_eq!(there.call(&["GETRANGE", "longer", "3000000", "-1"]), Value::bulk("end"));
    let same = Value::error("ERR source and destination objects are the same");
    assert_eq!(client.call(&["MOVE", "text", "0"]), same);
    assert_eq!(client.call(&["MOVE", "text", "16"]), Value::error("ERR DB index is out of range"));
    let replies = client.pipeline(&[
        vec!["MULTI"],
        vec!["SET", "new", "v"],
        vec!["MOVE", "new", "1"],
        vec!["EXEC"],
    ]);
    assert_eq!(replies[3], Value::Array(vec![Value::ok(), Value::Integer(1)]));
    client.select(1);
    let script = "return {redis.call('COPY', 'new', 'new', 'DB', 0), redis.call('GET', 'new')}";
    assert_eq!(
        client.call(&["EVAL", script, "1", "new"]),
        Value::Array(vec![Value::Integer(1), Value::bulk("v")])
    );
}

#[test]
fn keys_that_were_moved_or_copied_between_the_modes_survive_a_failover_with_their_ttl() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let [survivor, victim] = cluster.ports()[..] else { panic!("two nodes") };
    let tags: Vec<_> = key_of_each(&cluster).into_values().collect();
    let mut client = Client::connect(survivor);
    let mut transfers = Vec::new();
    // Each node is the source and the target for each mode. A copy has another slot than its source.
    for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
        client.select(from);
        for (tag, other) in tags.iter().zip(tags.iter().rev()) {
            let key = format!("{{{tag}}}moved:{from}:{to}");
            let copy = format!("{{{other}}}copied:{from}:{to}");
            assert_eq!(client.call(&["SET", &key, "v", "EX", "9000"]), Value::ok());
            assert_eq!(
                client.call(&["COPY", &key, &copy, "DB", &to.to_string()]),
                Value::Integer(1)
            );
            assert_eq!(client.call(&["MOVE", &key, &to.to_string()]), Value::Integer(1));
            transfers.extend([(from, to, key), (from, to, copy)]);
        }
    }
    cluster.take_node(victim).kill();
    wait::until("the replica serves all slots", Duration::from_secs(30), || {
        cluster.owners().iter().all(|owner| *owner == Some(survivor))
    });
    for (from, to, key) in transfers {
        client.select(from);
        assert_eq!(client.call(&["GET", &key]), Value::Null, "{key}");
        client.select(to);
        assert_eq!(client.call(&["GET", &key]), Value::bulk("v"), "{key}");
        assert!((8000..=9001).contains(&client.call(&["TTL", &key]).integer()), "{key}");
    }
}

#[test]
fn flushall_is_refused_where_it_would_leave_the_other_databases() {
    let cluster = Cluster::start(1);
    let mut client = Client::connect(cluster.ports()[0]);
    for database in [2, 1] {
        client.select(database);
        assert_eq!(client.call(&["SET", "key", "value"]), Value::ok());
    }
    let script = client.call(&["EVAL", "return redis.call('FLUSHALL')", "0"]);
    assert!(script.text().contains("use FLUSHDB"), "{script:?}");
    client.call(&["MULTI"]);
    assert!(client.call(&["FLUSHALL"]).text().contains("use FLUSHDB"));
    assert!(client.call(&["EXEC"]).text().starts_with("EXECABORT"));
    assert_eq!(client.call(&["DBSIZE"]), Value::Integer(1));

    assert_eq!(client.call(&["FLUSHALL"]), Value::ok());
    for database in [1, 2] {
        client.select(database);
        assert_eq!(client.call(&["DBSIZE"]), Value::Integer(0), "database {database}");
    }
}

#[test]
fn a_list_that_is_moved_while_clients_append_to_it_loses_nothing_that_was_acknowledged() {
    move_a_list_under_appends([1, 2]);
}

#[test]
fn a_list_that_is_moved_between_the_modes_while_clients_append_to_it_loses_nothing() {
    // One of the two unsharded databases is on the node of the list's slot, and the other one is not.
    move_a_list_under_appends([0, 1]);
    move_a_list_under_appends([0, 2]);
}

fn move_a_list_under_appends(databases: [u8; 2]) {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut mover = Client::connect(Endpoint { port: ports[0], database: databases[0] });
    assert_eq!(mover.call(&["FLUSHALL"]), Value::ok());
    assert_eq!(mover.call(&["RPUSH", "list", "first"]), Value::Integer(1));
    let stop = AtomicBool::new(false);
    let mut pushed = thread::scope(|scope| {
        let port = ports[1];
        let stop = &stop;
        let writer = scope.spawn(move || {
            let mut client = Client::connect(port);
            let mut pushed = Vec::new();
            for number in 0.. {
                client.select(databases[number % 2]);
                let element = number.to_string();
                match client.call(&["RPUSHX", "list", &element]) {
                    Value::Integer(0) => {}
                    Value::Integer(_) => pushed.push(element),
                    other => panic!("{other:?}"),
                }
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            pushed
        });
        let mut move_list = |moves: usize| {
            mover.select(databases[moves % 2]);
            mover.call(&["MOVE", "list", &databases[(moves + 1) % 2].to_string()])
        };
        let refusal = (0..200).map(&mut move_list).find(|it| *it != Value::Integer(1));
        stop.store(true, Ordering::Relaxed);
        assert_eq!(refusal, None);
        writer.join().expect("no error")
    });
    let mut found = Vec::new();
    for database in databases {
        mover.select(database);
        found.extend(mover.call(&["LRANGE", "list", "0", "-1"]).items().iter().map(Value::text));
    }
    pushed.push("first".to_owned());
    pushed.sort_unstable();
    found.sort_unstable();
    assert!(found == pushed, "{} of {}", found.len(), pushed.len());
}
