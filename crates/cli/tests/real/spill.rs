//! Nodes that hold more data than memory: cold values go to disk, and come back when they are used.

mod unwritable_file;

use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::compression::start_pure_cache;
use crate::persistence::{read_all_types, write_twice};
use crate::support::cluster::{DATA_DIRS, ONE_REPLICA, SPILL_MAX, Variable, address, info, text};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Endpoint, Value, both_modes, process, unsharded, wait};

const WITHIN: Duration = Duration::from_secs(30);
const MAXMEMORY_BYTES: u64 = 8 << 20;
const SMALL_MEMORY: Variable = ("ANNULET_DATANODE__MAXMEMORY", "8mb");
const LARGE_DISK: Variable = (SPILL_MAX, "1gb");
/// Room for about 2,000 of the tests' values.
const SMALL_DISK: Variable = (SPILL_MAX, "32mb");
const EAGERLY: [Variable; 3] = [
    LARGE_DISK,
    ("ANNULET_DATANODE__SPILL_EAGERLY", "true"),
    ("ANNULET_DATANODE__SPILL_MIN_VALUE_SIZE", "0"),
];
/// With values of 8,000 bytes, three times the memory.
const KEYS: usize = 3000;
const PIPELINE: usize = 100;

fn value(number: usize) -> String {
    format!("{number:08}").repeat(1000)
}

/// Runs a command for each number in pipelines, and returns the replies.
fn each(
    endpoint: impl Into<Endpoint>,
    numbers: std::ops::Range<usize>,
    command: impl Fn(usize) -> Vec<String>,
) -> Vec<Value> {
    let mut client = Client::connect(endpoint);
    let requests = numbers.map(command).collect::<Vec<_>>();
    requests.chunks(PIPELINE).flat_map(|requests| client.pipeline(requests)).collect()
}

fn set(number: usize) -> Vec<String> {
    vec!["SET".to_owned(), format!("k{number}"), value(number)]
}

fn get(number: usize) -> Vec<String> {
    vec!["GET".to_owned(), format!("k{number}")]
}

#[track_caller]
fn fill(endpoint: impl Into<Endpoint>) {
    assert_eq!(each(endpoint, 0..KEYS, set).into_iter().find(|reply| *reply != Value::ok()), None);
}

#[track_caller]
fn assert_values(endpoint: impl Into<Endpoint>, keys: usize, suffix: &str) {
    let wrong = each(endpoint, 0..keys, get)
        .into_iter()
        .enumerate()
        .find(|(number, reply)| *reply != Value::bulk(value(*number) + suffix));
    assert_eq!(wrong, None);
}

#[track_caller]
fn assert_within_memory(port: u16) {
    assert!(info(port, "used_memory_dataset") <= MAXMEMORY_BYTES + MAXMEMORY_BYTES / 8);
    assert_eq!(info(port, "evicted_keys"), 0);
}

#[test]
fn databases_of_both_modes_exceed_the_memory_through_a_join_a_drain_a_restart_and_a_backup() {
    let mut cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK, DATA_DIRS]);
    let first = cluster.ports()[0];
    both_modes(first).into_iter().for_each(fill);
    assert!(info(first, "spill_disk_bytes") > 4 * MAXMEMORY_BYTES);
    assert_within_memory(first);
    wait::until("status shows the spill file", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains("SPILLING NODE")
    });
    wait::until("the NameNode plans with the spilled values too", WITHIN, || {
        let nodes: serde_json::Value =
            serde_json::from_slice(&cluster.annulet(&["nodes", "--json"]).stdout).expect("JSON");
        nodes[0]["used_bytes"].as_u64() > Some(4 * MAXMEMORY_BYTES)
    });

    let second = cluster.add_node();
    cluster.settle();
    assert!(cluster.annulet(&["drain", &address(first)]).status.success());
    cluster.take_node(first).kill();
    let mut client = Client::connect(second);
    assert_eq!(client.call(&["SAVE"]), Value::ok());
    // The log changes values that the restart has spilled by then.
    each(second, 0..KEYS, |number| vec!["APPEND".to_owned(), format!("k{number}"), "!".to_owned()]);
    assert_eq!(
        Client::connect(second).call(&["CONFIG", "SET", "appendfsync", "always"]),
        Value::ok()
    );
    assert_eq!(client.call(&["SET", "synced", "1"]), Value::ok());
    cluster.restart_all();
    assert_within_memory(second);

    let file = cluster.directory.path().join("dump.rdb");
    let file = file.to_str().expect("a path");
    let transfer = |subcommand| {
        let output = process::annulet()
            .args([subcommand, file, "--node", &address(second)])
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{}", text(&output));
    };
    transfer("backup");
    assert_eq!(Client::connect(second).call(&["FLUSHALL"]), Value::ok());
    wait::until("no value is left on disk", WITHIN, || info(second, "spill_values") == 0);
    transfer("restore");
    assert_values(second, KEYS, "!");
    assert_values(unsharded(second), KEYS, "");
    assert_within_memory(second);
}

#[test]
fn a_replica_spills_too_and_serves_the_changed_values_after_a_failover() {
    let mut cluster = Cluster::start_with(2, &[SMALL_MEMORY, LARGE_DISK, ONE_REPLICA]);
    let [a, b] = cluster.ports()[..] else { panic!("two nodes") };
    fill(a);
    let appended =
        each(b, 0..KEYS, |number| vec!["APPEND".to_owned(), format!("k{number}"), "!".to_owned()]);
    assert!(appended.iter().all(|reply| reply.integer() == 8001));
    cluster.take_node(a).kill();
    wait::until("the replica serves all slots", WITHIN, || {
        cluster.owners().iter().all(|owner| *owner == Some(b))
    });
    assert_values(b, KEYS, "!");
    assert_within_memory(b);
}

/// Rounds the deadlines in a reply to minutes: a migration shifts them by the difference of two clocks.
fn round_deadlines(reply: Value) -> Value {
    match reply {
        Value::Integer(millis @ 1_000_000_000_000..) => Value::Integer((millis + 30_000) / 60_000),
        Value::Array(items) => Value::Array(items.into_iter().map(round_deadlines).collect()),
        other => other,
    }
}

#[test]
fn all_types_survive_replication_snapshots_and_migration_when_every_value_is_spilled() {
    let control = Cluster::start(1);
    write_twice(control.ports()[0], || ());
    let mut cluster = Cluster::start_with(2, &[&EAGERLY[..], &[DATA_DIRS, ONE_REPLICA]].concat());
    let [a, b] = cluster.ports()[..] else { panic!("two nodes") };
    write_twice(a, || assert_eq!(Client::connect(a).call(&["SAVE"]), Value::ok()));
    let expected: Vec<_> =
        read_all_types(control.ports()[0]).into_iter().map(round_deadlines).collect();
    let assert_all_types = |port| {
        let replies = read_all_types(port).into_iter().map(round_deadlines);
        assert_eq!(replies.zip(&expected).find(|(new, old)| new != *old), None);
    };
    assert_all_types(b);
    let c = cluster.add_node();
    cluster.settle();
    cluster.restart_all();
    assert_all_types(c);
    assert!(info(c, "spill_reads") > 0);
}

#[test]
fn scripts_transactions_sort_and_blocked_clients_find_their_spilled_values() {
    let cluster = Cluster::start_with(1, &EAGERLY);
    let endpoint = unsharded(cluster.ports()[0]);
    let mut client = Client::connect(endpoint);
    each(endpoint, 0..300, |number| {
        vec!["SET".to_owned(), format!("k{number}"), number.to_string()]
    });
    // Undeclared keys, and a write that each attempt has to undo. 300 keys need more attempts than a worker makes.
    let script = "local sum = redis.call('INCR', 'runs') for n = 0, ARGV[1] - 1 do sum = sum + redis.call('GET', 'k' .. n) end return sum";
    assert_eq!(client.call(&["EVAL", script, "0", "10"]).integer(), 1 + 45);
    assert_eq!(client.call(&["EVAL", script, "0", "300"]).integer(), 2 + 299 * 150);
    let replies = client.pipeline(&[
        vec!["MULTI"],
        vec!["INCR", "k1"],
        vec!["MGET", "k1", "k2"],
        vec!["EXEC"],
    ]);
    assert_eq!(replies[3].clone().items()[1].clone().items(), ["2", "2"].map(Value::bulk));
    client.call(&["RPUSH", "list", "9", "3", "5"]);
    assert_eq!(
        client.call(&["SORT", "list", "BY", "k*", "GET", "k*"]).items(),
        ["3", "5", "9"].map(Value::bulk)
    );
    assert_eq!(client.call(&["BLPOP", "list", "0"]).items(), ["list", "9"].map(Value::bulk));

    client.call(&["XADD", "stream", "1-1", "f", "old"]);
    let waits: [&[&str]; 2] = [
        &["BLMOVE", "empty", "list", "LEFT", "LEFT", "0"],
        &["XREAD", "BLOCK", "0", "STREAMS", "stream", "$"],
    ];
    let mut blocked = waits.map(|words| {
        let mut client = Client::connect(endpoint);
        client.send(&request(words)).expect("sent");
        client
    });
    wait::until("both clients are blocked", WITHIN, || info(endpoint, "total_blocking_keys") == 2);
    client.call(&["RPUSH", "empty", "x"]);
    client.call(&["XADD", "stream", "2-1", "f", "new"]);
    assert_eq!(blocked[0].read().expect("a reply"), Value::bulk("x"));
    assert_eq!(
        blocked[1].read().expect("a reply"),
        client.call(&["XREAD", "STREAMS", "stream", "1-1"])
    );
    assert_eq!(
        client.call(&["LRANGE", "list", "0", "-1"]).items(),
        ["x", "3", "5"].map(Value::bulk)
    );
}

#[test]
fn with_eager_spilling_a_script_unloads_only_the_values_that_it_has_not_written() {
    let cluster = Cluster::start_with(1, &EAGERLY);
    let endpoint = unsharded(cluster.ports()[0]);
    let mut client = Client::connect(endpoint);
    for (commands, expected, writes) in [
        ("", "old", 0),
        ("call('SET', 'other', 'x')", "old", 1),
        ("call('EXPIRE', 'key', 1000)", "old", 0),
        ("call('APPEND', 'key', '!')", "old!", 1),
        ("call('SET', 'key', 'new')", "new", 1),
        ("call('RENAME', 'other', 'key')", "renamed", 1),
        ("call('FLUSHDB') call('SET', 'key', 'new')", "new", 1),
    ] {
        client.call(&["MSET", "key", "old", "other", "renamed"]);
        let written = info(endpoint, "spill_writes");
        let script = format!("local call = redis.call call('GET', 'key') {commands} return 1");
        assert_eq!(client.call(&["EVAL", &script, "0"]), Value::Integer(1));
        assert_eq!(client.call(&["GET", "key"]), Value::bulk(expected), "{commands}");
        assert_eq!(info(endpoint, "spill_writes") - written, writes, "{commands}");
        assert_eq!(client.call(&["TTL", "key"]).integer() > 0, commands.contains("EXPIRE"));
    }
}

#[test]
fn slow_reads_of_more_than_the_memory_leave_their_values_on_disk() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let endpoint = unsharded(cluster.ports()[0]);
    fill(endpoint);
    // So many keys that the command is offloaded.
    let keys = (0..4 * KEYS).map(|number| format!("k{number}"));
    let request: Vec<_> = ["MGET".to_owned()].into_iter().chain(keys).collect();
    let written = info(endpoint, "spill_writes");
    for _ in 0..3 {
        let values =
            Client::connect(endpoint).pipeline(std::slice::from_ref(&request)).remove(0).items();
        assert!((0..KEYS).all(|number| values[number] == Value::bulk(value(number))));
    }
    assert!(info(endpoint, "spill_writes") - written < KEYS as u64);
    wait::until("the spiller has caught up", WITHIN, || {
        info(endpoint, "used_memory_dataset") <= MAXMEMORY_BYTES
    });
}

#[test]
fn a_value_that_is_read_often_comes_back_into_a_full_memory() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    fill(port);
    wait::until("the values are read from memory", WITHIN, || {
        let reads = info(port, "spill_reads");
        assert_values(port, 100, "");
        info(port, "spill_reads") == reads
    });
}

#[test]
fn a_script_keeps_the_values_that_it_has_read_in_memory() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let endpoint = unsharded(cluster.ports()[0]);
    fill(endpoint);
    // More than a plain read would keep, and with room for all of them.
    each(endpoint, 200..KEYS, |number| vec!["DEL".to_owned(), format!("k{number}")]);
    assert!(info(endpoint, "spill_values") > 0);
    let script = "for n = 0, 199 do redis.call('STRLEN', 'k' .. n) end return 1";
    assert_eq!(Client::connect(endpoint).call(&["EVAL_RO", script, "0"]), Value::Integer(1));
    wait::until("no value is left on disk", WITHIN, || info(endpoint, "spill_values") == 0);
}

#[test]
fn slow_scripts_that_load_more_than_the_memory_cause_no_eviction_and_no_error() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    both_modes(port).into_iter().for_each(fill);
    std::thread::scope(|scope| {
        let scripts = scope.spawn(|| {
            let script = "for n = 0, 1999 do redis.call('STRLEN', 'k' .. n) end for n = 1, 1e6 do end return 1";
            let mut client = Client::connect(unsharded(port));
            (0..8).for_each(|_| assert_eq!(client.call(&["EVAL_RO", script, "0"]), Value::Integer(1)));
        });
        let mut client = Client::connect(port);
        while !scripts.is_finished() {
            assert_eq!(client.call(&["SET", "k0", &value(0)]), Value::ok());
        }
    });
    assert_eq!(info(port, "evicted_keys"), 0);
}

#[test]
fn writers_whose_requests_exceed_the_limit_for_buffers_wait_and_stay_connected() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    std::thread::scope(|scope| {
        for writer in 0..8 {
            scope.spawn(move || {
                let requests: Vec<_> = (writer * 1000..(writer + 1) * 1000).map(set).collect();
                assert!(
                    Client::connect(port).pipeline(&requests).iter().all(|it| *it == Value::ok())
                );
            });
        }
    });
    assert_within_memory(port);
}

/// Runs `work` while many clients load the hashes `h0` to `h{hashes - 1}` with a write that changes nothing.
fn while_hashes_are_loaded(endpoint: impl Into<Endpoint>, hashes: usize, work: impl FnOnce()) {
    const CLIENTS: usize = 32;
    let endpoint = endpoint.into();
    let is_done = &AtomicBool::new(false);
    let deadline = Instant::now() + 2 * WITHIN;
    std::thread::scope(|scope| {
        for first in 0..CLIENTS {
            scope.spawn(move || {
                let mut client = Client::connect(endpoint);
                for number in (first..).step_by(CLIENTS).take_while(|_| !is_done.load(Relaxed)) {
                    assert!(Instant::now() < deadline, "the other client starves");
                    let key = format!("h{}", number % hashes);
                    let replies = client.pipeline(&vec![vec!["HDEL", &key, "missing"]; 16]);
                    assert!(replies.iter().all(|reply| reply.integer() == 0));
                }
            });
        }
        work();
        is_done.store(true, Relaxed);
    });
}

#[test]
fn writes_do_not_starve_while_other_clients_load_values_as_fast_as_they_are_spilled() {
    const HASHES: usize = 320;
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    let large = "v".repeat(200_000);
    let mut client = Client::connect(port);
    (0..HASHES).for_each(|number| drop(client.call(&["HSET", &format!("h{number}"), "f", &large])));
    while_hashes_are_loaded(port, HASHES, || {
        wait::until("the values are loaded", WITHIN, || info(port, "spill_reads") > 500);
        (0..200).for_each(|number| assert_eq!(client.call(&set(number)), Value::ok()));
        for number in 0..30 {
            assert_eq!(client.call(&["HSET", &format!("h{number}"), "g", "v"]).integer(), 1);
        }
    });
    assert_eq!(info(port, "evicted_keys"), 0);
}

#[test]
fn the_policy_applies_when_the_only_value_to_spill_is_in_constant_use() {
    let cluster = start_pure_cache(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    let filler = "k".repeat(8000);
    // Large keys, since they cannot be spilled.
    let set_key = |number| vec!["SET".to_owned(), format!("{filler}{number}"), String::new()];
    Client::connect(unsharded(port)).call(&["HSET", "h0", "f", &"v".repeat(1 << 20)]);
    each(port, 0..700, set_key);
    while_hashes_are_loaded(unsharded(port), 1, || {
        let mut client = Client::connect(port);
        (700..KEYS).for_each(|number| assert_eq!(client.call(&set_key(number)), Value::ok()));
    });
    assert!(info(port, "evicted_keys") > 0);
}

#[test]
fn the_keys_of_blocked_clients_stay_in_memory() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let endpoint = unsharded(cluster.ports()[0]);
    let mut client = Client::connect(endpoint);
    let mut blocked = Client::connect(endpoint);
    for list in ["destination", "other"] {
        client.call(&["RPUSH", list, &value(0)]);
    }
    blocked
        .send(&request(&["BLMOVE", "source", "destination", "LEFT", "LEFT", "0"]))
        .expect("sent");
    wait::until("the client is blocked", WITHIN, || info(endpoint, "blocked_clients") == 1);
    // Large keys fill the memory, so that every value is spilled that can be.
    let filler = "k".repeat(8000);
    each(endpoint, 0..KEYS, |number| {
        vec!["SET".to_owned(), format!("{filler}{number}"), String::new()]
    });
    assert_eq!(info(endpoint, "spill_values"), 1);
    each(endpoint, 0..100, |number| vec!["DEL".to_owned(), format!("{filler}{number}")]);
    let reads = info(endpoint, "spill_reads");
    client.call(&["RPUSH", "source", "x"]);
    assert_eq!(blocked.read().expect("a reply"), Value::bulk("x"));
    assert_eq!(info(endpoint, "spill_reads"), reads);
}

#[test]
fn commands_that_need_no_value_read_no_disk() {
    let cluster = Cluster::start_with(1, &EAGERLY);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    for line in [
        "SET k v",
        "EXISTS k",
        "TYPE k",
        "EXPIRE k 100",
        "TTL k",
        "SCAN 0",
        "SET k w KEEPTTL",
        "SETNX k x",
        "DEL k",
        "GET k",
        "SET k v",
    ] {
        assert!(!client.call(&line.split(' ').collect::<Vec<_>>()).is_error(), "{line}");
    }
    assert_eq!(info(port, "spill_reads"), 0);
    assert_eq!(client.call(&["GET", "k"]), Value::bulk("v"));
    assert_eq!(info(port, "spill_reads"), 1);
    assert_eq!(client.pipeline(&[vec!["SET", "k", ""], vec!["GET", "k"]])[1], Value::bulk(""));
}

#[test]
fn a_full_disk_falls_back_to_the_policy_of_each_mode() {
    let cluster = start_pure_cache(1, &[SMALL_MEMORY, SMALL_DISK]);
    let port = cluster.ports()[0];
    assert!(each(port, 0..2 * KEYS, set).iter().all(|reply| *reply == Value::ok()));
    let kept = Client::connect(port).call(&["DBSIZE"]).integer() as usize;
    assert!(
        (2 * KEYS / 3..KEYS + KEYS / 10).contains(&kept),
        "memory and disk stay in use: {kept} keys"
    );
    wait::until("status warns", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains("cannot spill more values")
    });
    assert_eq!(Client::connect(port).call(&["FLUSHALL"]), Value::ok());

    let replies = each(unsharded(port), 0..2 * KEYS, set);
    let accepted = replies.iter().take_while(|reply| **reply == Value::ok()).count();
    assert!(accepted > 2 * KEYS / 3, "the space is used again: {accepted} keys");
    assert!(replies[accepted].text().starts_with("OOM"));
    assert_values(unsharded(port), accepted, "");
    assert!(info(port, "spill_disk_bytes") <= 32 << 20);
}

/// Fills a database of the only node, and corrupts one value in the spill file. Returns the number of its key.
fn fill_and_corrupt_a_value(cluster: &Cluster, endpoint: impl Into<Endpoint>) -> usize {
    let endpoint = endpoint.into();
    fill(endpoint);
    let path = cluster.data_dir(cluster.ports()[0]).join("spill/values.sqlite");
    let bytes = std::fs::read(&path).expect("the file");
    let file = std::fs::File::options().write(true).open(&path).expect("the file");
    // The first value that lies in the file. Only the checksum can tell that one of its digits has changed.
    let offset = bytes
        .windows(800)
        .position(|window| window.iter().all(u8::is_ascii_digit))
        .expect("a value");
    file.write_at(b"x", offset as u64 + 400).expect("written");

    let replies = each(endpoint, 0..KEYS, get);
    let mut wrong =
        replies.iter().enumerate().filter(|(number, reply)| **reply != Value::bulk(value(*number)));
    let ((number, reply), None) = (wrong.next().expect("a damaged value"), wrong.next()) else {
        panic!("one value is damaged")
    };
    assert!(
        reply.text().starts_with(&format!("IOERR the spilled value of key 'k{number}'")),
        "{reply:?}"
    );
    number
}

#[test]
fn a_damaged_value_is_an_error_that_changes_nothing() {
    let cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    let number = fill_and_corrupt_a_value(&cluster, unsharded(port));
    let key = format!("k{number}");
    let mut client = Client::connect(unsharded(port));
    let script = "redis.call('SET', 'written', 1) redis.pcall('GET', KEYS[1])";
    assert!(client.call(&["EVAL", script, "1", &key]).text().starts_with("IOERR"));
    assert!(client.call(&["APPEND", &key, "x"]).text().starts_with("IOERR"));
    assert_eq!(client.call(&["EXISTS", "written", &key]).integer(), 1);
    assert_eq!(info(port, "spill_read_errors"), 3);
    let file = cluster.directory.path().join("dump.rdb");
    let backup =
        process::annulet().arg("backup").arg(file).args(["--node", &address(port)]).output();
    assert!(text(&backup.expect("it runs")).contains(&format!("key '{key}'")));
    assert_eq!(client.call(&["SET", &key, "new"]), Value::ok());
    assert_eq!(client.call(&["GET", &key]), Value::bulk("new"));
}

#[test]
fn a_chunked_mget_never_returns_an_error_in_place_of_a_value() {
    let mut cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    let damaged = fill_and_corrupt_a_value(&cluster, port);
    let intact = || (0..KEYS).filter(|&number| number != damaged);
    let mget = |numbers: &mut dyn Iterator<Item = usize>| -> Vec<String> {
        std::iter::once("MGET".to_owned())
            .chain(numbers.map(|number| format!("k{number}")))
            .collect()
    };
    let mut client = Client::connect(port);
    let values = intact().map(|number| Value::bulk(value(number))).collect();
    assert!(client.call(&mget(&mut intact())) == Value::Array(values));
    // The damaged value is in a later chunk, and the reply up to there is still buffered.
    let missing = KEYS..KEYS + 10_000;
    let short = mget(&mut intact().take(20).chain(missing.clone()).chain([damaged]));
    assert!(client.call(&short).text().starts_with("IOERR"));
    // The reply has begun by then. A client would take whatever follows it for a value.
    let mut subscriber = Client::connect_resp3(port);
    let mut received = Vec::new();
    subscriber.call(&["SUBSCRIBE", "channel"]);
    let pipeline = [
        request(&mget(&mut intact().chain(missing).chain([damaged]))),
        request(&["SET", "later", "1"]),
    ];
    subscriber.send(&pipeline.concat()).expect("sent");
    subscriber.socket().peek(&mut [0]).expect("the reply begins");
    client.call(&["PUBLISH", "channel", "message"]);
    subscriber.socket().read_to_end(&mut received).expect("the connection is closed");
    assert!(received.ends_with(b"\r\n") && !received.iter().any(u8::is_ascii_alphabetic));
    assert_eq!(client.call(&["EXISTS", "later"]).integer(), 0);
    wait::until("the log has the reason", WITHIN, || {
        cluster.node(port).log().contains("a command failed after its reply had begun")
    });
}

#[test]
fn a_chunk_of_mget_that_exceeds_the_load_limit_is_divided() {
    // Replies may be twice as large as the memory, but loads only 64 MiB.
    let cluster = Cluster::start_with(1, &[&EAGERLY[..], &[(SMALL_MEMORY.0, "128mb")]].concat());
    let mut client = Client::connect(cluster.ports()[0]);
    let large = "v".repeat(2 << 20);
    let keys: Vec<_> = (0..600).map(|number| format!("k{number}")).collect();
    keys[..40].iter().for_each(|key| assert_eq!(client.call(&["SET", key, &large]), Value::ok()));
    let mget = |keys: &[String]| [&["MGET".to_owned()], keys].concat();
    assert!(client.call(&mget(&keys[..40])).text().starts_with("OOM"));
    let reply = client.call(&mget(&keys));
    assert!(!reply.is_error(), "{reply:?}");
    assert!(reply.items()[..40].iter().all(|item| *item == Value::bulk(&large)));
}
