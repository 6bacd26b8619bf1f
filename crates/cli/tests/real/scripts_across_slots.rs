//! Scripts and blocking commands on keys of several nodes, with real threads. The simulator has their faults, and
//! `scripts/checks/differential --nodes 3` compares their replies with Valkey's.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_client::Client as RustClient;

use crate::support::background::BackgroundTask;
use crate::support::cluster::{info, key_of_each};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, wait};

const PATIENCE: Duration = Duration::from_secs(60);

fn eval(client: &mut Client, script: &str) -> Value {
    client.call(&["EVAL", script, "0"])
}

fn has_code(reply: &Value, code: &str) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with(code))
}

#[test]
fn a_script_sees_its_own_writes_in_the_whole_database() {
    let cluster = Cluster::start(2);
    let client = &mut Client::connect(cluster.ports()[0]);
    let fill =
        "for i = 1, 300 do redis.call('SET', 'key:' .. i, i) end return redis.call('DBSIZE')";
    assert_eq!(eval(client, fill), Value::Integer(300));
    let delete = "redis.call('SET', 'key:1000', 1) local cursor = '0' repeat local page = redis.call('SCAN', cursor, 'MATCH', 'key:1*') \
        cursor = page[1] for _, key in ipairs(page[2]) do redis.call('DEL', key) end until cursor == '0' return #redis.call('KEYS', '*')";
    assert_eq!(eval(client, delete), Value::Integer(300 - 111));
    let flush = "redis.call('FLUSHDB') redis.call('SET', 'only', 1) return redis.call('RANDOMKEY')";
    assert_eq!(eval(client, flush), Value::bulk("only"));
    assert_eq!(client.call(&["DBSIZE"]), Value::Integer(1));
}

#[test]
fn only_the_keys_of_a_busy_script_are_busy_and_a_kill_through_any_node_frees_them() {
    let cluster = Cluster::start(2);
    let [mut script, mut other] = [0, 1].map(|at| Client::connect(cluster.ports()[at]));
    let keys = Vec::from_iter(key_of_each(&cluster).into_values());
    assert_eq!(other.call(&["CONFIG", "SET", "busy-reply-threshold", "50"]), Value::ok());
    assert_eq!(other.call(&["MSET", &keys[0], "old", &keys[1], "old"]), Value::ok());
    for (command, kill) in [
        ("'GET', key", &["SCRIPT", "KILL"][..]),
        ("'SET', key, 'new'", &["SCRIPT", "KILL", "FORCE"]),
    ] {
        let endless =
            format!("for _, key in ipairs(ARGV) do redis.call({command}) end while true do end");
        script.send(&request(&["EVAL", &endless, "0", &keys[0], &keys[1]])).expect("a connection");
        for key in &keys {
            wait::until("the key is busy", PATIENCE, || {
                has_code(&other.call(&["SET", key, "old"]), "BUSY ")
            });
            assert_eq!(other.call(&["SET", &format!("{{{key}}}beside"), "v"]), Value::ok());
        }
        if kill.len() == 3 {
            assert!(has_code(&other.call(&kill[..2]), "UNKILLABLE "));
        }
        assert_eq!(other.call(kill), Value::ok());
        assert!(has_code(&script.read().expect("a reply"), "ERR Script killed"));
        wait::until("the keys are free", PATIENCE, || {
            other.call(&["MGET", &keys[0], &keys[1]]) == Value::Array(vec![Value::bulk("old"); 2])
        });
    }
}

#[test]
fn a_full_owner_refuses_a_whole_script_unless_that_begins_with_a_deletion() {
    let cluster = Cluster::start(2);
    let [entry, full] = cluster.ports()[..] else { panic!("two nodes") };
    let keys = key_of_each(&cluster);
    let client = &mut Client::connect(entry);
    client.call(&["SETRANGE", &format!("{{{}}}large", keys[&full]), "3000000", "x"]);
    assert_eq!(
        Client::connect(full + 100).call(&["CONFIG", "SET", "maxmemory", "1mb"]),
        Value::ok()
    );
    let script = "redis.call('INCR', ARGV[1]) return redis.call('INCR', ARGV[2])";
    for [first, second] in [[full, entry], [entry, full]] {
        assert!(has_code(
            &client.call(&["EVAL", script, "0", &keys[&first], &keys[&second]]),
            "OOM "
        ));
        assert_eq!(client.call(&["EXISTS", &keys[&full], &keys[&entry]]), Value::Integer(0));
    }
    let script = &format!("redis.call('DEL', ARGV[1]) {script}");
    assert_eq!(client.call(&["EVAL", script, "0", &keys[&entry], &keys[&full]]), Value::Integer(1));
}

#[test]
fn a_node_that_refuses_large_jobs_still_takes_the_small_writes_of_workers() {
    let cluster = Cluster::start_with(1, &[("ANNULET_DATANODE__MAXMEMORY", "16mb")]);
    let client = &mut Client::connect(cluster.ports()[0]);
    let job = "x".repeat(50_000);
    assert!((0..1000).any(|_| client.call(&["RPUSH", "jobs", &job]).is_error()));
    for job in 0..1000 {
        assert_eq!(
            client.call(&["RPUSH", "events", &format!("{job:200}")]),
            Value::Integer(job + 1)
        );
    }
}

#[test]
fn a_script_that_writes_without_end_is_rolled_back() {
    let cluster = Cluster::start_with(2, &[("ANNULET_DATANODE__MAXMEMORY", "64mb")]);
    let port = cluster.ports()[0];
    let client = &mut Client::connect(port);
    let reply = eval(
        client,
        "local value = ('v'):rep(1e6) for i = 1, 1e9 do redis.call('SET', i, value) end",
    );
    assert!(has_code(&reply, "OOM "), "{reply:?}");
    assert_eq!(client.call(&["DBSIZE"]), Value::Integer(0));
    wait::until("the memory is free", PATIENCE, || {
        cluster.ports().iter().all(|it| info(*it, "used_memory") < 20_000_000)
    });
}

#[test]
fn each_job_of_two_queues_is_done_once_while_nodes_join_and_leave() {
    const ENQUEUE: &str = "local id = redis.call('INCR', 'last') redis.call('HSET', 'job:' .. id, 'id', id) \
        redis.call('LPUSH', 'queue:' .. id % 2, id) return id";
    const FINISH: &str =
        "assert(redis.call('DEL', 'job:' .. ARGV[1]) == 1) return redis.call('INCR', 'done')";
    let mut cluster = Cluster::start(3);
    let [first, second, leaver] = cluster.ports()[..] else { panic!("three nodes") };
    let workers = [first, second, second].map(|port| {
        BackgroundTask::start(move |stop| {
            let mut client = Client::connect(port);
            let mut jobs = Vec::new();
            while !stop.load(Relaxed) {
                match client.call(&["BRPOP", "queue:0", "queue:1", "0.2"]) {
                    Value::Array(popped) => jobs.push(popped[1].text()),
                    Value::Error(error) => panic!("{error}"),
                    _ => continue,
                }
                assert!(client.call(&["EVAL", FINISH, "0", &jobs[jobs.len() - 1]]).integer() > 0);
            }
            jobs
        })
    });
    let producer = BackgroundTask::start(move |stop| {
        let mut client = Client::connect(first);
        let mut last = 0;
        while !stop.load(Relaxed) || last < 100 {
            last = eval(&mut client, ENQUEUE).integer();
        }
        last
    });
    crate::unsharded::resize(&mut cluster, leaver);
    let count = producer.stop();
    let mut client = Client::connect(first);
    wait::until("all jobs are done", PATIENCE, || {
        client.call(&["GET", "done"]) == Value::bulk(count.to_string())
    });
    let jobs = workers.map(BackgroundTask::stop).concat();
    assert_eq!([jobs.len(), BTreeSet::from_iter(jobs).len()], [count as usize; 2]);
    assert_eq!(client.call(&["DBSIZE"]), Value::Integer(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_sends_scripts_and_blocking_pops_with_any_keys()
-> Result<(), annulet_client::Error> {
    let cluster = Cluster::start(2);
    let client = RustClient::connect(&format!("redis://127.0.0.1:{}", cluster.ports()[0])).await?;
    let keys = Vec::from_iter(key_of_each(&cluster).into_values());
    let script = "redis.call('RPUSH', 'undeclared', 'job') return redis.call('RENAME', 'undeclared', KEYS[#KEYS])";
    for declared in [&["1", &keys[1]][..], &["2", &keys[0], &keys[1]]] {
        let (popped, pushed) = tokio::join!(
            client.cmd(["BLPOP", &keys[0], &keys[1], "60"]),
            client.cmd([&["EVAL", script], declared].concat())
        );
        pushed?;
        assert!(format!("{:?}", popped?).contains("job"));
    }
    Ok(())
}

#[test]
fn only_a_script_that_compiles_exists_on_any_node() {
    let cluster = Cluster::start(2);
    let mut client = Client::connect(cluster.ports()[0]);
    let sha1s = [("return (", true), ("return 1", false)].map(|(text, fails)| {
        assert_eq!(client.call(&["EVAL", text, "1", "key"]).is_error(), fails);
        client.call(&["EVAL", "return redis.sha1hex(ARGV[1])", "0", text]).text()
    });
    for port in cluster.ports().into_iter().rev() {
        let found = Client::connect(port).call(&["SCRIPT", "EXISTS", &sha1s[0], &sha1s[1]]);
        assert_eq!(found.items(), [0, 1].map(Value::Integer));
    }
}
