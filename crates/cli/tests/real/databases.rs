//! MOVE and COPY between databases of the port for unsharded ones, on one node and on several.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use annulet_store::Db;

use crate::support::{Client, Cluster, Value};
use crate::unsharded::UNSHARDED;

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

/// Returns the sharded port of the node that owns an unsharded database.
pub(crate) fn database_owner(cluster: &Cluster, database: u8) -> u16 {
    let slot = Db::unsharded(database).and_then(Db::slot).expect("a database");
    cluster.owners()[slot.index()].expect("an owner")
}

fn select(client: &mut Client, database: usize) {
    assert_eq!(client.call(&["SELECT", &database.to_string()]), Value::ok());
}

#[test]
fn keys_of_every_type_go_to_any_other_database_through_any_node() {
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0] + UNSHARDED);
    let values: Vec<Value> = KEYS
        .iter()
        .map(|(create, show)| {
            assert!(!client.call(create).is_error(), "{create:?}");
            client.call(&["PEXPIRE", create[if create[0] == "XGROUP" { 2 } else { 1 }], "9000000"]);
            client.call(show)
        })
        .collect();
    // The databases lie on all three nodes.
    for (turn, database) in [5, 7, 11, 12, 15, 1, 0].into_iter().enumerate() {
        let mut next = Client::connect(ports[turn % 3] + UNSHARDED);
        select(&mut next, database);
        for ((create, show), value) in KEYS.iter().zip(&values) {
            let key = create[if create[0] == "XGROUP" { 2 } else { 1 }];
            let number = database.to_string();
            assert_eq!(client.call(&["COPY", key, "copy", "DB", &number]), Value::Integer(1));
            assert_eq!(client.call(&["COPY", key, "copy", "DB", &number]), Value::Integer(0));
            let again = ["COPY", key, "copy", "DB", &number, "REPLACE"];
            assert_eq!(client.call(&again), Value::Integer(1));
            assert_eq!(next.call(&["RENAME", "copy", key]), Value::ok());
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
    client.call(&["SETRANGE", "longer", "2000000", "end"]);
    let refused = client.call(&["MOVE", "longer", "15"]).text();
    assert!(refused.contains("use DUMP and RESTORE"), "{refused}");
    let same = Value::error("ERR source and destination objects are the same");
    assert_eq!(client.call(&["MOVE", "text", "0"]), same);
    assert_eq!(client.call(&["MOVE", "text", "16"]), Value::error("ERR DB index is out of range"));
    client.call(&["MULTI"]);
    assert!(client.call(&["MOVE", "text", "1"]).text().contains("transaction"));
    assert!(client.call(&["EXEC"]).text().starts_with("EXECABORT"));
    let script = client.call(&["EVAL", "return redis.call('COPY', 'text', 'text', 'DB', 1)", "0"]);
    assert!(script.text().contains("script"), "{script:?}");
}

#[test]
fn flushall_is_refused_where_it_would_leave_the_other_databases() {
    let cluster = Cluster::start(1);
    let mut client = Client::connect(cluster.ports()[0] + UNSHARDED);
    for database in [1, 0] {
        select(&mut client, database);
        assert_eq!(client.call(&["SET", "key", "value"]), Value::ok());
    }
    let script = client.call(&["EVAL", "return redis.call('FLUSHALL')", "0"]);
    assert!(script.text().contains("use FLUSHDB"), "{script:?}");
    client.call(&["MULTI"]);
    assert!(client.call(&["FLUSHALL"]).text().contains("use FLUSHDB"));
    assert!(client.call(&["EXEC"]).text().starts_with("EXECABORT"));
    assert_eq!(client.call(&["DBSIZE"]), Value::Integer(1));

    assert_eq!(client.call(&["FLUSHALL"]), Value::ok());
    for database in [0, 1] {
        select(&mut client, database);
        assert_eq!(client.call(&["DBSIZE"]), Value::Integer(0), "database {database}");
    }
}

#[test]
fn a_list_that_is_moved_while_clients_append_to_it_loses_nothing_that_was_acknowledged() {
    const DATABASES: [usize; 2] = [0, 1];
    /// Longer than a move takes: two changes during one of them leave the list in both databases.
    const BETWEEN_WRITES: Duration = Duration::from_millis(5);
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut mover = Client::connect(ports[0] + UNSHARDED);
    assert_eq!(mover.call(&["RPUSH", "list", "first"]), Value::Integer(1));
    let stop = AtomicBool::new(false);
    let (moves, refused, mut pushed) = thread::scope(|scope| {
        let port = ports[1] + UNSHARDED;
        let stop = &stop;
        let writer = scope.spawn(move || {
            let mut client = Client::connect(port);
            let mut pushed = Vec::new();
            for number in 0.. {
                select(&mut client, DATABASES[number % 2]);
                let element = number.to_string();
                match client.call(&["RPUSHX", "list", &element]) {
                    Value::Integer(0) => {}
                    Value::Integer(_) => pushed.push(element),
                    other => panic!("{other:?}"),
                }
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                thread::sleep(BETWEEN_WRITES);
            }
            pushed
        });
        let mut moves = 0;
        let mut refused = None;
        let began = Instant::now();
        while began.elapsed() < Duration::from_secs(3) && refused.is_none() {
            let [from, to] = [DATABASES[moves % 2], DATABASES[(moves + 1) % 2]];
            select(&mut mover, from);
            match mover.call(&["MOVE", "list", &to.to_string()]) {
                Value::Integer(1) => moves += 1,
                other => refused = Some(format!("{other:?}")),
            }
        }
        stop.store(true, Ordering::Relaxed);
        (moves, refused, writer.join().expect("no error"))
    });
    eprintln!("{moves} moves, {} elements, then {refused:?}", pushed.len());
    let mut found = Vec::new();
    for database in DATABASES {
        select(&mut mover, database);
        found.extend(mover.call(&["LRANGE", "list", "0", "-1"]).items().iter().map(Value::text));
    }
    pushed.push("first".to_owned());
    pushed.sort_unstable();
    found.sort_unstable();
    if let Some(reason) = refused {
        assert!(reason.contains("may be in both databases"), "{reason}");
        found.dedup();
    }
    assert!(moves > 0 && found == pushed, "{} of {}", found.len(), pushed.len());
}
