//! Scripts without a time limit: BUSY, SCRIPT KILL, and joins and shutdowns while a script runs.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::compression::start_pure_cache;
use crate::databases::database_owner;
use crate::support::cluster::{CLUSTER, info, key_of_each};
use crate::support::{Client, Cluster, Endpoint, Value, resp, unsharded, wait};
use crate::unsharded::holder;

const WAIT: Duration = Duration::from_secs(60);
const ENDLESS: &str = "redis.call('SET', KEYS[1], 'new') while true do end";

fn has_code(reply: &Value, code: &str) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with(code))
}

/// Starts a script on `key`, whose value is `old`, and waits until the key's slot answers `-BUSY`.
fn start(endpoint: impl Into<Endpoint>, script: &str, key: &str) -> Client {
    let endpoint = endpoint.into();
    let mut client = Client::connect(endpoint);
    let mut other = Client::connect(endpoint);
    assert_eq!(client.call(&["CONFIG", "SET", "busy-reply-threshold", "50"]), Value::ok());
    assert_eq!(client.call(&["SET", key, "old"]), Value::ok());
    client.send(&resp::request(&["EVAL", script, "1", key])).expect("it is sent");
    wait::until("the script is busy", WAIT, || has_code(&other.call(&["GET", key]), "BUSY "));
    client
}

#[test]
fn only_the_database_of_a_script_is_busy_and_a_forced_kill_rolls_it_back() {
    let mut cluster = Cluster::start(2);
    // On a loaded machine a script can be busy before its first write. The count is too long for a worker, so it logs only when offloaded.
    let logs = "for i = 1, 1e7 do end redis.log(redis.LOG_WARNING, 'has written') while";
    let mut script =
        start(unsharded(database_owner(&cluster, 1)), &ENDLESS.replace("while", logs), "k");
    wait::until("the script has written", WAIT, || {
        cluster.ports().into_iter().any(|port| cluster.node(port).log().contains("has written"))
    });
    for port in cluster.ports() {
        let mut client = Client::connect(unsharded(port));
        for command in
            ["SET a b", "MGET a b", "BLPOP a 0", "KEYS *", "SCAN 0", "FLUSHDB", "EVAL return 0"]
        {
            let reply = client.call(&command.split(' ').collect::<Vec<_>>());
            assert!(has_code(&reply, "BUSY "), "{command}: {reply:?}");
        }
        let refusal = client.call(&["SCRIPT", "KILL"]);
        assert!(has_code(&refusal, "UNKILLABLE "), "{refusal:?}");
        for db in 2..16 {
            client.call(&["SELECT", &db.to_string()]);
            assert_eq!(client.call(&["EVAL", "for i = 1, 3e6 do end return 1", "0"]).integer(), 1);
        }
        assert_eq!(Client::connect(port).call(&["DBSIZE"]).integer(), 0);
    }
    // Database 2 is on the other node.
    let mut killer = Client::connect(unsharded(database_owner(&cluster, 2)));
    assert_eq!(killer.call(&["SCRIPT", "KILL", "FORCE"]), Value::ok());
    assert_eq!(killer.call(&["GET", "k"]).text(), "old");
    assert!(has_code(&script.read().expect("a reply"), "ERR Script killed"));
}

#[test]
fn a_script_is_killed_in_the_middle_of_a_slow_keys() {
    let cluster = Cluster::start(1);
    let endpoint = unsharded(cluster.ports()[0]);
    let mut client = Client::connect(endpoint);
    for number in 0..50 {
        client.call(&["SET", &format!("{number}{}", "a".repeat(1_000_000)), ""]);
    }
    let mut script =
        start(endpoint, "return redis.call('KEYS', '*' .. ('a?'):rep(100) .. 'b*')", "k");
    assert_eq!(client.call(&["SCRIPT", "KILL"]), Value::ok());
    assert!(has_code(&script.read().expect("a reply"), "ERR Script killed"));
}

#[test]
fn no_worker_waits_for_a_busy_slot() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0] + CLUSTER;
    let _script = start(port, ENDLESS, "k");
    let mut client = Client::connect(port);
    let slot = client.call(&["CLUSTER", "KEYSLOT", "k"]).integer().to_string();
    assert!(has_code(&client.call(&["CLUSTER", "GETKEYSINSLOT", &slot, "9"]), "BUSY "));
    assert_eq!(client.call(&["CLUSTER", "COUNTKEYSINSLOT", &slot]).integer(), 1);
}

#[test]
fn a_node_that_is_told_to_stop_leaves_its_endless_scripts_to_the_next_owner_and_loses_no_key() {
    let mut cluster = Cluster::start(2);
    let stay = cluster.ports()[0];
    let leaver = cluster.ports()[1];
    let key = &key_of_each(&cluster)[&leaver];
    let mut script = start(stay, ENDLESS, key);
    cluster.node(leaver).signal(Signal::TERM);
    assert!(cluster.take_node(leaver).wait_for_exit(WAIT).success());
    wait::until("it runs at the new owner", WAIT, || {
        Client::connect(stay).call(&["SCRIPT", "KILL", "FORCE"]) == Value::ok()
    });
    assert!(has_code(&script.read().expect("a reply"), "ERR Script killed"));
    assert_eq!(script.call(&["GET", key]).text(), "old");
}

#[test]
fn the_memory_of_a_script_that_is_rolled_back_evicts_no_key() {
    let cluster = start_pure_cache(1, &[("ANNULET_DATANODE__MAXMEMORY", "64mb")]);
    let port = cluster.ports()[0];
    let value = "v".repeat(1000);
    let sets: Vec<_> =
        (0..50_000).map(|key| vec!["SET".to_owned(), key.to_string(), value.clone()]).collect();
    sets.chunks(1000).for_each(|sets| drop(Client::connect(port).pipeline(sets)));
    let script = "for i = 1, 1e9 do redis.call('SET', i, ARGV[1]) end";
    for _ in 0..3 {
        assert!(has_code(
            &Client::connect(unsharded(port)).call(&["EVAL", script, "0", &value]),
            "OOM "
        ));
    }
    assert_eq!(info(port, "evicted_keys"), 0);
}

#[test]
fn a_drain_waits_for_no_slot_but_the_busy_one() {
    let cluster = Cluster::start(2);
    let stay = cluster.ports()[0];
    let leaver = cluster.ports()[1];
    let key = &key_of_each(&cluster)[&leaver];
    let _script = start(stay, ENDLESS, key);
    let mut drain = cluster.start_subcommand(&["drain", &format!("127.0.0.1:{leaver}")]);
    wait::until("one slot is left", WAIT, || cluster.shares()[&leaver] == 1);
    let mut client = Client::connect(stay);
    assert_eq!(client.call(&["SCRIPT", "KILL", "FORCE"]), Value::ok());
    assert!(drain.wait_for_exit(WAIT).success());
    assert_eq!(client.call(&["GET", key]).text(), "old");
}

/// Lets a node join while a forwarded script writes for about `duration`. Returns for how long it ran after the join began.
fn join_during_script(duration: Duration) -> Duration {
    let mut cluster = Cluster::start(2);
    let owner = holder(&cluster.ports());
    let port = cluster.ports().into_iter().find(|port| *port != owner).expect("two nodes");
    let script = |rounds| {
        format!(
            "for i = 1, {rounds} do redis.call('RPUSH', 'list', i) for j = 1, 1e6 do end end return 1"
        )
    };
    let mut other = Client::connect(port);
    let began = Instant::now();
    other.call(&["SELECT", "2"]);
    other.call(&["EVAL", &script(20), "0"]);
    let rounds = (20.0 * duration.div_duration_f64(began.elapsed())).max(200.0) as i64;
    let mut client = start(unsharded(port), &script(rounds), "k");
    cluster.add_node();
    let joined = Instant::now();
    wait::until("the script has ended", 10 * duration + WAIT, || {
        assert!(other.call(&["INCR", "served"]).integer() > 0);
        !has_code(&Client::connect(unsharded(port)).call(&["GET", "k"]), "BUSY ")
    });
    assert_eq!(client.read().expect("a reply").integer(), 1);
    let elapsed = joined.elapsed();
    cluster.settle();
    assert_eq!(client.call(&["LLEN", "list"]).integer(), rounds);
    assert!(info(owner, "annulet_slots_sent") > 0);
    assert!(!cluster.namenode().log().contains("dead"), "{}", cluster.namenode().log());
    elapsed
}

#[test]
fn a_script_ends_with_all_its_writes_during_a_join() {
    join_during_script(Duration::from_secs(2));
}

#[test]
#[ignore = "takes 30 s; part of scripts/test --long"]
fn a_script_of_thirty_seconds_ends_with_all_its_writes_during_a_join() {
    // A script cannot read a running clock, so its length is an estimate.
    let mut estimates = [40, 80, 160].map(Duration::from_secs).into_iter();
    assert!(estimates.any(|it| join_during_script(it) >= Duration::from_secs(30)));
}
