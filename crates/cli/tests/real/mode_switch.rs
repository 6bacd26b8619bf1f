//! `annulet shard` and `annulet unshard`. Failures during a switch are in the scenarios of the simulator.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use annulet_client::Options;
use rustix::process::Signal;

use crate::database_modes::is_sharded;
use crate::database_modes::{assert_modes, call, count_keys};
use crate::support::cluster::{DATA_DIRS, ONE_REPLICA, assert_holds, fill, info, text};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, both_modes, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
/// More keys than one step of a flush deletes.
const KEYS: usize = 5000;

/// Runs a command of `annulet` that has to succeed, and returns its output.
#[track_caller]
pub(crate) fn succeeds(cluster: &Cluster, line: &str) -> String {
    let output = cluster.annulet(&line.split(' ').collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

#[track_caller]
pub(crate) fn fails(cluster: &Cluster, line: &str) -> String {
    let output = cluster.annulet(&line.split(' ').collect::<Vec<_>>());
    assert!(!output.status.success(), "{line}: {}", text(&output));
    text(&output)
}

#[test]
fn an_empty_database_is_switched_under_open_connections_and_keeps_its_mode_over_a_restart() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let [cache, queue] = &mut both_modes(port).map(Client::connect);
    assert!(is_sharded(cache));
    assert!(succeeds(&cluster, "unshard 0").contains("database 0 is now unsharded\n"));
    assert!(succeeds(&cluster, "shard 1 --json --yes").contains(r#""changed":true"#));
    assert_modes(&cluster.ports(), "1");
    assert_eq!(call(cache, "MSETNX a 1 b 2"), Value::Integer(1));
    assert!(is_sharded(queue) && !is_sharded(cache));
    assert!(succeeds(&cluster, "unshard 0 --flush").contains("nothing was changed or deleted"));
    cluster.restart_all();
    assert_modes(&cluster.ports(), "1");
    assert_eq!(count_keys(port, 0), 2);
}

#[test]
fn a_switch_keeps_values_of_all_types_with_their_expiry_times_and_consumer_groups() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA, DATA_DIRS]);
    let port = cluster.ports()[0];
    both_modes(port).into_iter().for_each(|it| fill(it, "k", KEYS));
    let mut client = Client::connect(unsharded(port));
    let large = format!("RPUSH large {}", ["an-element-of-a-large-list"; 10_000].join(" "));
    for write in [
        "SET text a PX 9000000",
        "SETRANGE long 300000 end",
        "HSET hash a 1 b 2",
        "HPEXPIRE hash 9000000 FIELDS 1 a",
        "SADD set 1 2",
        "ZADD scores 1 a 2 b",
        "XADD stream 1 a b",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group worker STREAMS stream >",
        &large,
    ] {
        assert!(!call(&mut client, write).is_error());
    }
    let read_all = || {
        let keys = ["text", "long", "hash", "set", "scores", "stream", "large"];
        let reads =
            keys.into_iter().flat_map(|it| [format!("DUMP {it}"), format!("PEXPIRETIME {it}")]);
        let mut client = Client::connect(unsharded(port));
        Vec::from_iter(reads.map(|read| call(&mut client, &read)))
    };
    let before = read_all();
    for (line, sharded) in [("shard 1 --yes", "0,1"), ("unshard 1 --yes", "0")] {
        assert!(succeeds(&cluster, line).contains("keys kept"));
        assert!(read_all() == before, "{line}");
        cluster.restart_all();
        assert_modes(&cluster.ports(), sharded);
        assert!(read_all() == before, "{line}, after a restart");
        both_modes(port).into_iter().for_each(|it| assert_holds(it, "k", KEYS));
        assert_eq!([0, 1].map(|db| count_keys(port, db)), [KEYS, KEYS + 7]);
    }
}

#[test]
fn clients_get_no_error_and_each_write_runs_once_while_their_database_is_switched() {
    let cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    fill(unsharded(cluster.ports()[0]), "k", KEYS);
    let stop = &AtomicBool::new(false);
    let write = move |port: u16| {
        let mut client = Client::connect(unsharded(port));
        for round in (1..).take_while(|_| !stop.load(Relaxed)) {
            let mut call = |line: String| call(&mut client, &line);
            assert_eq!(call(format!("MSET a{port} {round} b{port} {round}")), Value::ok());
            assert_eq!(call(format!("RPUSH list{port} {round}")), Value::Integer(round));
            call("MULTI".to_owned());
            call(format!("INCR count{port}"));
            call(format!("EXISTS a{port} b{port}"));
            assert_eq!(call("EXEC".to_owned()).items(), [round, 2].map(Value::Integer));
        }
    };
    std::thread::scope(|scope| {
        cluster.ports().into_iter().for_each(|port| _ = scope.spawn(move || write(port)));
        let lines = ["shard", "unshard", "shard", "unshard"];
        let outputs = lines.map(|verb| cluster.annulet(&[verb, "1", "--yes"]));
        stop.store(true, Relaxed);
        outputs.iter().for_each(|it| assert!(it.status.success(), "{}", text(it)));
    });
}

#[test]
fn a_scan_that_spans_a_switch_misses_no_key() {
    let cluster = Cluster::start(2);
    let endpoint = unsharded(cluster.ports()[0]);
    fill(endpoint, "k", KEYS);
    let mut client = Client::connect(endpoint);
    for line in ["shard 1 --yes", "unshard 1"] {
        let mut cursor = "0".to_owned();
        let mut keys = BTreeSet::new();
        for page in 0.. {
            let reply = call(&mut client, &format!("SCAN {cursor} COUNT 1000")).items();
            cursor = reply[0].text().to_owned();
            keys.extend(reply[1].clone().items().iter().map(|it| it.text().to_owned()));
            match page {
                _ if cursor == "0" => break,
                1 => _ = succeeds(&cluster, line),
                _ => {}
            }
        }
        assert_eq!(keys.len(), KEYS, "{line}");
    }
}

#[test]
fn a_switch_needs_a_confirmation_for_evictable_keys() {
    let cluster = Cluster::start(2);
    let mut client = Client::connect(unsharded(cluster.ports()[0]));
    call(&mut client, "MSET a 1 b 2");
    assert_eq!(call(&mut client, "CONFIG SET maxmemory 100mb"), Value::ok());
    let refusal = fails(&cluster, "shard 1");
    assert!(refusal.contains("become evictable") && refusal.contains("add --yes"), "{refusal}");
    assert_modes(&cluster.ports(), "0");
    assert!(succeeds(&cluster, "shard 1 --yes").contains("2 keys kept"));
}

#[test]
fn a_switch_needs_a_confirmation_if_a_cache_would_stop_evicting() {
    let cluster = Cluster::start(2);
    let client = &mut Client::connect(cluster.ports()[0]);
    for (command, asks) in [
        ("RPUSH queue job", false),
        ("SET page text EX 3600", true),
        ("CONFIG SET unsharded-maxmemory-policy volatile-ttl", false),
        ("DEL page", false),
        ("CONFIG SET maxmemory-policy allkeys-lru", true),
    ] {
        assert!(!call(client, command).is_error());
        let plan = succeeds(&cluster, "unshard 0 --dry-run");
        assert_eq!(plan.contains("stops evicting"), asks, "{command}: {plan}");
    }
    assert!(fails(&cluster, "unshard 0").contains("add --yes"));
    assert_modes(&cluster.ports(), "0");
    assert!(succeeds(&cluster, "unshard 0 --yes").contains("1 key kept"));
}

#[test]
fn a_full_node_shards_its_database_and_refuses_to_take_back_more_than_fits() {
    let cluster = Cluster::start(3);
    let port = cluster.ports()[0];
    let mut client = Client::connect(unsharded(port));
    assert_eq!(call(&mut client, "CONFIG SET maxmemory 16mb"), Value::ok());
    let value = "v".repeat(4000);
    let mut set = |number: usize| !call(&mut client, &format!("SET {number} {value}")).is_error();
    let keys = (0..).take_while(|number| set(*number)).count();
    succeeds(&cluster, "shard 1 --yes");
    let more = keys + keys / 2;
    assert!((keys..more).all(set));
    let refusal = fails(&cluster, "unshard 1 --yes");
    assert!(refusal.contains("MB for that; raise its maxmemory"), "{refusal}");
    assert_eq!(count_keys(port, 1), more);
}

#[test]
fn a_switch_warns_if_the_tables_of_a_sharded_database_would_not_fit() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut client = Client::connect(unsharded(port));
    let value = "v".repeat(1000);
    (0..20_000).for_each(|number| _ = call(&mut client, &format!("SET {number} {value}")));
    // In one table for each slot, these keys take 520 KB more. Eviction may begin at 31/32 of the limit.
    let used = info(port, "used_memory_dataset");
    let limit = format!("CONFIG SET maxmemory {}", (used + 450_000) / 31 * 32);
    assert_eq!(call(&mut client, &limit), Value::ok());
    let output = succeeds(&cluster, "shard 1 --dry-run");
    assert!(output.contains("would evict about 1 MB"), "{output}");
}

#[test]
fn flushed_keys_return_neither_after_a_switch_back_nor_from_a_replica() {
    let mut cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let ports = cluster.ports();
    // The slot of database 1 gets keys of database 0 too, which have to stay.
    fill(ports[0], "k", 20 * KEYS);
    for line in ["shard 1 --flush", "unshard 1 --flush", "shard 1 --flush"] {
        fill(unsharded(ports[0]), "k", KEYS);
        assert!(succeeds(&cluster, line).contains(&format!("{KEYS} keys deleted")));
        assert_eq!(count_keys(ports[1], 1), 0);
    }
    cluster.take_node(ports[0]).kill();
    cluster.settle();
    assert_eq!([0, 1].map(|db| count_keys(ports[1], db)), [20 * KEYS, 0]);
    succeeds(&cluster, "unshard 1");
    assert_eq!(count_keys(ports[1], 1), 0);
}

#[test]
fn a_switch_ends_watches_but_no_connection_or_blocked_command() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    for (line, port) in
        [("shard 1 -y", ports[0]), ("unshard 1", ports[0]), ("shard 1 -y", ports[1])]
    {
        let [queuing, watching, blocked] = &mut [unsharded(port); 3].map(Client::connect);
        call(queuing, "MULTI");
        call(queuing, "MSETNX {x}a 1 {x}b 2");
        call(queuing, if line.starts_with("shard") { "RENAME {x}a a" } else { "DEL {x}a {x}b" });
        call(watching, "WATCH a");
        blocked.send(&request(&["BLPOP", "jobs", "0"])).expect("sent");
        wait::until("the client is blocked", TIMEOUT, || info(port, "blocked_clients") > 0);
        succeeds(&cluster, line);
        let second = if line.starts_with("shard") { Value::ok() } else { Value::Integer(2) };
        assert_eq!(call(queuing, "EXEC").items(), [Value::Integer(1), second]);
        call(queuing, "DEL a {x}b");
        call(watching, "MULTI");
        call(watching, "SET a 1");
        assert_eq!(call(watching, "EXEC"), Value::Null);
        assert_eq!(call(queuing, "RPUSH jobs first"), Value::Integer(1));
        assert_eq!(blocked.read().expect("a reply").items()[1], Value::bulk("first"));
        for client in [queuing, watching, blocked] {
            assert_eq!(call(client, "DBSIZE"), Value::Integer(0));
        }
    }
}

#[test]
fn a_running_script_keeps_its_database_from_being_switched() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let [script, other] = &mut [unsharded(port); 2].map(Client::connect);
    assert_eq!(call(other, "CONFIG SET busy-reply-threshold 10"), Value::ok());
    script.send(&request(&["EVAL", "while true do end", "0"])).expect("sent");
    wait::until("the script runs", TIMEOUT, || call(other, "GET a").is_error());
    assert!(fails(&cluster, "shard 1 --flush").contains("has not ended in time"));
    assert_eq!(call(other, "SCRIPT KILL"), Value::ok());
    assert!(script.read().expect("a reply").is_error());
    assert_modes(&[port], "0");
}

#[test]
fn a_switch_shows_its_plan_and_its_progress_and_ctrl_c_aborts_it() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    call(&mut Client::connect(unsharded(port)), "EVAL redis.call('SET','key','v') 0");
    // The copy has to wait for this script, which runs in the key's new slot.
    let mut script = Client::connect(port);
    assert_eq!(call(&mut script, "CONFIG SET busy-reply-threshold 600000"), Value::ok());
    let endless = "redis.log(redis.LOG_WARNING, 'endless') while true do end";
    script.send(&request(&["EVAL", endless, "1", "key"])).expect("sent");
    wait::until("the script runs", TIMEOUT, || cluster.node(port).log().contains("endless"));
    let mut command = cluster.start_subcommand(&["shard", "1", "--yes"]);
    wait::until("it shows progress", TIMEOUT, || command.log().contains("copied 0 %"));
    command.signal(Signal::INT);
    assert!(!command.wait_for_exit(TIMEOUT).success());
    let output = command.log();
    for part in ["it keeps its 1 key", "nothing was changed"] {
        assert!(output.contains(part), "{output}");
    }
    assert_modes(&[port], "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_follows_a_switch() -> Result<(), annulet_client::Error> {
    let cluster = Cluster::start(2);
    let client = Options::new().database(1).connect([cluster.namenode_address()]).await?;
    for (line, is_sharded) in [("shard 1 --flush", true), ("unshard 1 --flush", false)] {
        succeeds(&cluster, line);
        wait::until("the client knows the mode", TIMEOUT, || {
            client.topology().is_sharded(1) == is_sharded
        });
        client.mset((0..100).map(|number| (number.to_string(), "v"))).await?;
        assert_eq!(client.dbsize().await?, 100);
        client.cmd(["RENAME", "1", "2"]).await?;
    }
    Ok(())
}
