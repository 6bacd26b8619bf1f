//! Nodes with data directories: restarts of one and of all, snapshots, and the commands around them.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{
    CLUSTER, DATA_DIRS, LONG_FORWARD_TIMEOUT, ONE_REPLICA, Variable, address, assert_holds, fill,
    info, key_of_each, texts,
};
use crate::support::{Client, Cluster, Endpoint, Value, both_modes, unsharded, wait};

const WITHIN: Duration = Duration::from_secs(30);
const KEYS: usize = 3000;
/// Snapshots follow each other as soon as the log is larger than the last one.
const FREQUENT_SNAPSHOTS: Variable = ("ANNULET_DATANODE__COMPACTION_MIN_SIZE", "0");

fn run(endpoint: impl Into<Endpoint>, line: &str) -> Value {
    Client::connect(endpoint).call(&line.split(' ').collect::<Vec<_>>())
}

/// Writes all types, with each kind of change, under keys that end in `suffix`.
fn write_all_types(endpoint: Endpoint, suffix: &str) {
    let many = |each: &dyn Fn(usize) -> String| (0..600).map(each).collect::<Vec<_>>().join(" ");
    let members = many(&|n| format!("m{n}"));
    let pairs = many(&|n| format!("{n} m{n}"));
    let lines = format!(
        "SET text# abc;APPEND text# def;SETRANGE text# 1 X;SET gone# 1;DEL gone#;SET timed# v PXAT 4102444800000;\
         SET kept# v EX 100;PERSIST kept#;SET later# v;PEXPIREAT later# 4102444800001;SETRANGE {{l}}a# 70000 z;COPY {{l}}a# {{l}}b#;DEL {{l}}a#;\
         HSET hash# a 1 b 2 c 3 d 4;HDEL hash# c;HPEXPIREAT hash# 4102444800002 FIELDS 2 a b;HPERSIST hash# FIELDS 1 b;HINCRBY hash# a 1;HSET bighash# {pairs};\
         SADD set# a b c;SREM set# b;SADD bigset# {members};\
         RPUSH list# a b c d e;LPUSH list# z;LSET list# 1 A;LINSERT list# BEFORE c x;LREM list# 0 d;RPOP list#;RPUSH biglist# {members};LTRIM biglist# 5 -5;\
         ZADD zset# 1 a 2 b 3 c 4 d;ZINCRBY zset# 0.5 a;ZREM zset# b;ZPOPMAX zset#;ZADD bigzset# {pairs};ZREMRANGEBYRANK bigzset# 3 9;\
         XADD stream# 1-1 f 1;XADD stream# 2-1 f 2;XADD stream# 3-1 g 3;XADD stream# 4-1 f 4;XADD stream# 5-1 f 5;XTRIM stream# MINID 2;XDEL stream# 5-1;\
         XGROUP CREATE stream# g 0;XGROUP CREATE stream# h 0;XGROUP DESTROY stream# h;XREADGROUP GROUP g ann COUNT 2 STREAMS stream# >;XACK stream# g 2-1;\
         XGROUP CREATECONSUMER stream# g bob;XGROUP DELCONSUMER stream# g bob;PFADD hll# a b c"
    );
    for line in lines.replace('#', suffix).split(';') {
        assert!(!run(endpoint, line).is_error(), "{line}");
    }
}

/// Writes all types to a sharded and an unsharded database, before and after `between`.
pub(crate) fn write_twice(port: u16, between: impl FnOnce()) {
    both_modes(port).into_iter().for_each(|it| write_all_types(it, "1"));
    between();
    both_modes(port).into_iter().for_each(|it| write_all_types(it, "2"));
}

/// Returns what [`write_twice`] has written.
pub(crate) fn read_all_types(port: u16) -> Vec<Value> {
    both_modes(port).map(read_database).concat()
}

/// Returns what [`write_twice`] has written to one database.
fn read_database(endpoint: Endpoint) -> Vec<Value> {
    let lines = "DBSIZE;GET text#;PEXPIRETIME timed#;PTTL kept#;PEXPIRETIME later#;GET {l}b#;HMGET hash# a b c d;HPEXPIRETIME hash# FIELDS 2 a b;\
         HLEN bighash#;HGET bighash# 599;SMISMEMBER set# a b c;SCARD bigset#;SISMEMBER bigset# m599;LRANGE list# 0 -1;LRANGE biglist# 0 -1;\
         ZRANGE zset# 0 -1 WITHSCORES;ZRANGE bigzset# 0 -1 WITHSCORES;XINFO STREAM stream#;XRANGE stream# - +;XINFO GROUPS stream#;XPENDING stream# g;PFCOUNT hll#";
    let lines = ["1", "2"].map(|suffix| lines.replace('#', suffix)).join(";");
    let replies: Vec<_> = lines.split(';').map(|line| run(endpoint, line)).collect();
    assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    replies
}

#[test]
fn all_types_survive_in_the_snapshot_and_in_the_log_also_on_the_disk_of_a_replica() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, ONE_REPLICA]);
    let [a, b] = cluster.ports()[..] else { panic!("two nodes") };
    write_twice(a, || assert_eq!(run(a, "SAVE"), Value::ok()));
    assert_eq!(info(b, "rdb_saves"), 1, "SAVE concerns all nodes");
    let before = read_all_types(a);
    cluster.restart_all();
    assert!(read_all_types(b) == before);
    assert_eq!(info(a, "sync_full") + info(b, "sync_full"), 0, "equal copies stay replicas");

    cluster.kill_all();
    cluster.restart_namenode();
    cluster.start_node(b);
    wait::until("the node is forgotten", WITHIN, || {
        cluster.annulet(&["forget", &address(a)]).status.success()
    });
    wait::until("the node has loaded", WITHIN, || info(b, "loading") == 0);
    let after = read_all_types(b);
    assert_eq!(after.iter().zip(&before).enumerate().find(|(_, (new, old))| new != old), None);
}

#[test]
fn large_databases_are_saved_to_files_of_their_own_while_they_change() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS, FREQUENT_SNAPSHOTS]);
    let port = cluster.ports()[0];
    let connect = |db: u8| {
        let mut client = Client::connect(port);
        assert_eq!(client.call(&["SELECT", &db.to_string()]), Value::ok());
        client
    };
    let for_each_key = |command: &str, rest: &[String]| -> Vec<Vec<String>> {
        (0..1000).map(|key| [&[command.to_owned(), key.to_string()], rest].concat()).collect()
    };
    let mut clients = [1, 2, 3, 4].map(connect);
    let mut expected = String::new();
    while info(port, "rdb_saves") < 4 {
        let part = if expected.is_empty() { "v".repeat(1000) } else { expected.len().to_string() };
        expected += &part;
        let requests = for_each_key("APPEND", &[part]);
        for client in &mut clients {
            assert!(!client.pipeline(&requests).iter().any(Value::is_error));
        }
        run(port, "BGSAVE");
    }
    for index in 0..16 {
        let path = cluster.data_dir(port).join(format!("{index:02}.snapshot"));
        let bytes = std::fs::metadata(path).expect("a file").len();
        assert_eq!(bytes > 1_000_000, (1..=4).contains(&index), "file {index} has {bytes} bytes");
    }
    cluster.restart_all();
    let expected = vec![Value::bulk(expected); 1000];
    assert!((1..=4).all(|db| connect(db).pipeline(&for_each_key("GET", &[])) == expected));
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for file in std::fs::read_dir(from).expect("a directory").flatten() {
        std::fs::copy(file.path(), to.join(file.file_name())).expect("a copy");
    }
}

#[test]
fn nodes_stop_without_a_drain_and_start_before_a_new_namenode_at_new_addresses() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let old = cluster.ports();
    fill(old[0], "k", KEYS);
    cluster.namenode().kill();
    cluster.node(old[0]).signal(Signal::TERM);
    assert!(Client::connect(old[1]).try_call(&["SHUTDOWN"]).is_err(), "no reply");
    for &port in &old {
        assert!(cluster.take_node(port).wait_for_exit(WITHIN).success());
    }
    std::fs::remove_dir_all(cluster.directory.path().join("data")).expect("removed");

    let new = [cluster.next_port(), old[0]];
    for (port, former) in new.into_iter().zip(&old) {
        let process = cluster.start_process(port, &["--data-dir", &format!("node-{former}")]);
        cluster.put_node(port, process);
        crate::support::cluster::wait_for_port(port);
        for line in ["GET k:1", "PING"] {
            assert_eq!(
                run(port, line),
                Value::error("LOADING Redis is loading the dataset in memory")
            );
        }
        assert_eq!(info(port, "loading"), 1);
    }
    cluster.restart_namenode();
    cluster.wait_until_loaded();
    assert_holds(new[0], "k", KEYS);
}

/// Appends to lists in databases of both modes until the connection breaks. Returns their lengths by the last replies, after checking that they
/// had `acknowledged` elements or one more, in order.
fn append_until_killed(port: u16, acknowledged: &[i64]) -> Vec<i64> {
    let mut clients = both_modes(port).map(Client::connect);
    let mut lengths = Vec::new();
    for (index, &known) in acknowledged.iter().enumerate() {
        let list =
            clients[index % 2].call(&["LRANGE", &format!("{port}:{index}"), "0", "-1"]).items();
        assert!(
            (known..=known + 1).contains(&(list.len() as i64)),
            "{} of {known} in list {index} of {port}",
            list.len()
        );
        assert!(list.iter().enumerate().all(|(number, it)| it.text() == number.to_string()));
        lengths.push(list.len() as i64);
    }
    let _ = clients[0].try_call(&["INCR", "writers"]);
    for index in (0..lengths.len()).cycle() {
        match clients[index % 2].try_call(&[
            "RPUSH",
            &format!("{port}:{index}"),
            &lengths[index].to_string(),
        ]) {
            Ok(Value::Integer(length)) => {
                assert_eq!(length, std::mem::replace(&mut lengths[index], length) + 1)
            }
            Ok(_) | Err(_) => break,
        }
    }
    lengths
}

fn kill_everything_under_load(rounds: i64) {
    let mut cluster = Cluster::start_with(3, &[DATA_DIRS, ONE_REPLICA, FREQUENT_SNAPSHOTS]);
    let mut acknowledged: Vec<_> =
        cluster.ports().into_iter().map(|port| (port, vec![0; 16])).collect();
    for round in 1..=rounds + 1 {
        let ports = thread::scope(|scope| {
            for (port, lengths) in &mut acknowledged {
                scope.spawn(|| *lengths = append_until_killed(*port, lengths));
            }
            let port = cluster.ports()[0];
            wait::until("all writers have checked their lists", WITHIN, || {
                run(port, "GET writers") == Value::bulk((3 * round).to_string())
            });
            let commands = info(port, "total_commands_processed");
            assert!(!run(port, if round % 2 == 0 { "BGSAVE" } else { "PING" }).is_error());
            wait::until("they have written", WITHIN, || {
                info(port, "total_commands_processed") > commands + 100
            });
            cluster.kill_all()
        });
        // The NameNode starts first, last and in between.
        for (index, &port) in ports.iter().chain(&[0]).enumerate().filter(|_| round <= rounds) {
            if index as i64 == round % 4 {
                cluster.restart_namenode();
            }
            if port != 0 {
                cluster.put_node(port, cluster.start_process(port, &[]));
            }
        }
        if round <= rounds {
            cluster.wait_until_loaded();
        }
    }
}

#[test]
fn no_acknowledged_write_is_lost_when_all_processes_are_killed_at_once() {
    kill_everything_under_load(3);
}

#[test]
#[ignore = "a minute; scripts/test --long disk runs it"]
fn no_acknowledged_write_is_lost_when_all_processes_are_killed_20_times() {
    kill_everything_under_load(20);
}

#[test]
fn the_directory_stays_small_while_a_large_database_is_overwritten() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS, FREQUENT_SNAPSHOTS]);
    let port = cluster.ports()[0];
    let keys = 5000;
    let mut client = Client::connect(unsharded(port));
    let value = |round: usize| format!("{round:0200}");
    let mut rounds = 0;
    while rounds < 20 || info(port, "rdb_saves") < 3 {
        rounds += 1;
        let write =
            |key| [format!("SET {key} {}", value(rounds)), format!("HSET large {key} {rounds}")];
        let requests: Vec<Vec<String>> = (0..keys)
            .flat_map(write)
            .map(|line| line.split(' ').map(str::to_owned).collect())
            .collect();
        assert!(!client.pipeline(&requests).iter().any(Value::is_error));
    }
    let directory = cluster.data_dir(port);
    let bytes_in = |directory: &Path| {
        std::fs::read_dir(directory)
            .expect("a directory")
            .flatten()
            .filter_map(|it| Some(it.metadata().ok()?.len()))
            .sum::<u64>()
    };
    wait::until("the log is compacted", WITHIN, || bytes_in(&directory) < 4_000_000);
    cluster.restart_all();
    let mut client = Client::connect(unsharded(port));
    let gets: Vec<_> = (0..keys).map(|key| vec!["GET".to_owned(), key.to_string()]).collect();
    assert!(client.pipeline(&gets) == vec![Value::bulk(value(rounds)); keys]);
    assert!(
        client.call(&["HVALS", "large"]).items() == vec![Value::bulk(rounds.to_string()); keys]
    );
    assert_eq!(client.call(&["SAVE"]), Value::ok());
    let saved = bytes_in(&directory);
    assert_eq!(client.call(&["FLUSHALL"]), Value::ok());
    wait::until("deleted keys leave the disk", WITHIN, || bytes_in(&directory) < saved / 2);
}

#[test]
fn a_full_node_loads_all_its_keys_under_the_same_limit() {
    let limit = [
        ("ANNULET_DATANODE__MAXMEMORY", "8mb"),
        ("ANNULET_DATANODE__MAXMEMORY_POLICY", "noeviction"),
    ];
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS, limit[0], limit[1]]);
    let port = cluster.ports()[0];
    let value = "v".repeat(10_000);
    let mut client = Client::connect(port);
    let keys = (0..)
        .take_while(|key: &i64| !client.call(&["SET", &key.to_string(), &value]).is_error())
        .count();
    cluster.restart_all();
    assert_eq!(run(port, "DBSIZE").integer(), keys as i64);
}

#[test]
fn with_fsync_always_a_write_is_synced_before_its_reply() {
    let cluster = Cluster::start_with(2, &[DATA_DIRS, ONE_REPLICA]);
    let mut client = Client::connect(cluster.ports()[0]);
    assert_eq!(client.call(&["CONFIG", "SET", "appendfsync", "always"]), Value::ok());
    cluster.settle();
    for port in cluster.ports() {
        assert!(run(port, "CONFIG GET appendfsync").items().contains(&Value::bulk("always")));
        // The replicas may still be logging their start.
        wait::until("the log is idle", WITHIN, || info(port, "aof_buffer_length") == 0);
    }
    // Access reports enter the log at any time, and no reply waits for them. Each value is larger than all of them together.
    let value = "v".repeat(10_000);
    for key in 0..10 {
        assert_eq!(client.call(&["SET", &key.to_string(), &value]), Value::ok());
        for port in cluster.ports() {
            let unsynced = info(port, "aof_buffer_length");
            assert!(unsynced < 10_000, "port {port} has {unsynced} unsynced bytes after key {key}");
        }
    }
}

#[test]
fn no_forwarded_write_is_in_doubt_when_a_node_without_replicas_restarts() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, LONG_FORWARD_TIMEOUT]);
    let [a, b] = cluster.ports().try_into().expect("two nodes");
    let counter = &key_of_each(&cluster)[&b];
    let jobs = &format!("{{{counter}}}jobs");
    let count = || run(a, &format!("INCRBY {counter} 0")).integer();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let consumer = scope.spawn(|| Client::connect(a).call(&["BLPOP", jobs, "0"]));
        let writer = scope.spawn(|| {
            let mut client = Client::connect(a);
            let mut replies = Vec::new();
            while !is_over.load(Relaxed) && !replies.last().is_some_and(Value::is_error) {
                replies.extend(client.pipeline(&vec![vec!["INCR", counter]; 16]));
            }
            replies
        });
        for _ in 0..3 {
            let before = count();
            wait::until("the writer writes", WITHIN, || count() > before + 100);
            cluster.node(b).signal(Signal::TERM);
            assert!(cluster.take_node(b).wait_for_exit(WITHIN).success());
            cluster.put_node(b, cluster.start_process(b, &[]));
            cluster.wait_until_loaded();
        }
        is_over.store(true, Relaxed);
        assert!(!run(a, &format!("RPUSH {jobs} job")).is_error());
        assert_eq!(texts(consumer.join().expect("no panic")), [jobs, "job"]);
        let replies = writer.join().expect("no panic");
        let wrong = replies.iter().zip(1..).find(|&(reply, count)| *reply != Value::Integer(count));
        assert_eq!(wrong, None);
    });
}

#[test]
fn a_node_that_stops_lets_its_async_replicas_catch_up() {
    let mut cluster = Cluster::start_with(
        2,
        &[
            DATA_DIRS,
            ONE_REPLICA,
            ("ANNULET_NAMENODE__REPLICATION", "async"),
            ("ANNULET_DATANODE__REPLICA_TIMEOUT_MS", "20000"),
        ],
    );
    let [a, b] = cluster.ports().try_into().expect("two nodes");
    let keys = key_of_each(&cluster);
    // So that the replica is not declared dead.
    cluster.namenode().kill();
    cluster.node(b).pause();
    // More than the sockets hold.
    assert_eq!(run(a, &format!("SETRANGE {} 12000000 x", keys[&a])), Value::Integer(12_000_001));
    cluster.node(a).signal(Signal::TERM);
    wait::until("the node has closed its port", WITHIN, || Client::try_connect(a).is_err());
    cluster.node(b).signal(Signal::CONT);
    assert!(cluster.take_node(a).wait_for_exit(WITHIN).success());
    cluster.restart_namenode();
    wait::until("the replica has the write", WITHIN, || {
        run(b, &format!("STRLEN {}", keys[&a])) == Value::Integer(12_000_001)
    });
}

#[test]
fn lastsave_gives_the_oldest_snapshot_and_bgrewriteaof_renews_all() {
    let cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let [a, b] = cluster.ports().try_into().expect("two nodes");
    let last_save = |port| run(port, "LASTSAVE").integer();
    let oldest = last_save(b + CLUSTER);
    wait::until("a has a later snapshot than b", WITHIN, || {
        run(a + CLUSTER, "SAVE") == Value::ok() && last_save(a + CLUSTER) > oldest
    });
    assert_eq!(last_save(a), oldest);
    assert_eq!(run(a, "BGREWRITEAOF").text(), "Background append only file rewriting started");
    wait::until("both have a later snapshot", WITHIN, || last_save(a) > oldest);
}
