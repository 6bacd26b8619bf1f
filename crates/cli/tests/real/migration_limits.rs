//! Limits for moves: the memory that a node uses for them, and the rate at which their bytes leave.

use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, SHARDED_DATABASES, address, info, info_text, text, texts};
use crate::support::{Client, Value, both_modes, unsharded, wait};

const VALUE_BYTES: usize = 64 * 1024;
const MIB: usize = 1024 * 1024;

/// Starts a cluster of one node with this many values; returns the address by which others join it.
fn filled(values: usize) -> (Cluster, u16) {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    for number in 0..values {
        assert_eq!(client.call(&["SET", &name(number), &value(number)]), Value::ok());
    }
    (cluster, port)
}

fn name(number: usize) -> String {
    format!("large:{number}")
}

fn value(number: usize) -> String {
    format!("{number}=").repeat(VALUE_BYTES)[..VALUE_BYTES].to_owned()
}

/// Checks every value through this port.
#[track_caller]
fn assert_holds(port: u16, values: usize) {
    let mut client = Client::connect(port);
    for number in 0..values {
        let read = client.call(&["GET", &name(number)]);
        assert!(read == Value::bulk(value(number)), "{} by {port}", name(number));
    }
}

#[test]
fn a_newcomer_without_memory_for_its_share_takes_what_fits_and_nothing_is_harmed() {
    const VALUES: usize = 400;
    const MEMORY_MAX: usize = 8 * MIB;
    let (mut cluster, source) = filled(VALUES);
    let target = cluster.next_port();
    let namenode = cluster.namenode_address();
    let memory_max = MEMORY_MAX.to_string();
    cluster.start_node_by(
        target,
        &namenode,
        &[
            ("ANNULET_DATANODE__MAXMEMORY", memory_max.as_str()),
            ("ANNULET_DATANODE__MAXMEMORY_POLICY", "noeviction"),
            // By its memory it would get a share that fits.
            ("ANNULET_DATANODE__WEIGHT", "10000"),
        ],
    );
    cluster.settle();
    assert!(cluster.namenode().log().contains("lack memory"), "the log says why");
    let shares = cluster.shares();
    assert!((1..8192).contains(&shares[&target]), "{shares:?}");
    let used = info(target, "used_memory") as usize;
    assert!(used <= MEMORY_MAX + MIB / 4, "{used} bytes are in use");
    // Both nodes serve their own keys and those of the other.
    for port in [source, target] {
        assert_holds(port, VALUES);
        assert_eq!(Client::connect(port).call(&["DBSIZE"]), Value::Integer(VALUES as i64));
    }
}

#[test]
fn a_node_is_not_drained_when_the_others_cannot_evict_enough_for_its_keys() {
    for (policy, sharded) in [("allkeys-lru", "0"), ("volatile-lru", "all")] {
        let cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, sharded)]);
        let ports = cluster.ports();
        let mut client = Client::connect(ports[0]);
        let set = ["CONFIG", "SET", "maxmemory", "32mb", "maxmemory-policy", policy];
        assert_eq!(client.call(&set), Value::ok());
        for port in &ports {
            wait::until("every node knows its limit", Duration::from_secs(10), || {
                info(*port, "maxmemory") as usize == 32 * MIB
                    && info_text(*port, "maxmemory_policy") == policy
            });
        }
        // Two thirds of the memory of each node. If databases 1 and 2 are unsharded, they are on different nodes.
        let mut written = 0;
        for db in ["1", "2"] {
            assert_eq!(client.call(&["SELECT", db]), Value::ok());
            for number in 0..320 {
                assert_eq!(client.call(&["SET", &name(number), &value(number)]), Value::ok());
                written += 1;
            }
        }
        let output = cluster.annulet(&["drain", &address(ports[1])]);
        assert!(!output.status.success(), "{policy}: {}", text(&output));
        assert!(text(&output).contains("MB are missing"), "{}", text(&output));
        let keys = |db: &str| {
            let mut client = Client::connect(ports[0]);
            assert_eq!(client.call(&["SELECT", db]), Value::ok());
            client.call(&["DBSIZE"]).integer()
        };
        assert_eq!(keys("1") + keys("2"), written, "{policy}: every key is still there");
        for port in ports {
            let used = info(port, "used_memory") as usize;
            // An eighth more is accepted until the NameNode knows that the drain cannot succeed.
            assert!(used <= 37 * MIB, "{policy}: {port} uses {used} bytes");
        }
    }
}

#[test]
fn a_migration_keeps_to_the_rate_that_its_source_is_given_and_the_status_shows_it() {
    const VALUES: usize = 160;
    const RATE: usize = 2 * MIB;
    let mut cluster = Cluster::start(1);
    let target = cluster.ports()[0];
    let namenode = cluster.namenode_address();
    let source = cluster.next_port();
    let rate = RATE.to_string();
    cluster.start_node_by(source, &namenode, &[("ANNULET_DATANODE__MIGRATION_RATE_LIMIT", &rate)]);
    cluster.settle();
    let mut client = Client::connect(source);
    for number in 0..VALUES {
        assert_eq!(client.call(&["SET", &name(number), &value(number)]), Value::ok());
    }
    let began = Instant::now();
    let mut drain = cluster.start_subcommand(&["drain", "--stay", &address(source)]);
    let mut shown = 0;
    while drain.is_running() {
        let rate = cluster.ask("STATUS")["moves"]["bytes_per_second"].as_u64();
        shown = shown.max(rate.expect("a rate"));
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(drain.wait_for_exit(Duration::ZERO).success(), "{}", drain.log());
    let took = began.elapsed();
    let sent = info(source, "annulet_bytes_sent") as f64;
    eprintln!("{sent} bytes in {took:?}, {:.2} MiB/s", sent / took.as_secs_f64() / MIB as f64);
    assert!(sent > (VALUES * VALUE_BYTES / 3) as f64, "half of the values were there: {sent}");
    // The bytes of a tenth of a second may be sent at once.
    let least = sent / RATE as f64 - 0.1;
    assert!(took.as_secs_f64() >= least, "{sent} bytes have left in {took:?}");
    // One node sends as many bytes as the other receives.
    let possible = (RATE / 2) as u64..(RATE * 3 / 2) as u64;
    assert!(possible.contains(&shown), "the status has shown {shown} bytes a second");
    assert_holds(target, VALUES);
}

#[test]
fn an_eviction_policy_applies_to_the_mode_of_the_selected_database_on_every_node() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let [mut cache, mut queue] = both_modes(ports[0]).map(Client::connect);
    let get = |client: &mut Client, name| texts(client.call(&["CONFIG", "GET", name])).remove(1);
    assert_eq!(get(&mut cache, "maxmemory-policy"), "volatile-lru");
    assert_eq!(get(&mut queue, "maxmemory-policy"), "noeviction");
    assert_eq!(queue.call(&["CONFIG", "SET", "maxmemory-policy", "volatile-lfu"]), Value::ok());
    for port in ports {
        wait::until("every node knows the policy", Duration::from_secs(30), || {
            info_text(unsharded(port), "maxmemory_policy") == "volatile-lfu"
        });
        assert_eq!(info_text(port, "maxmemory_policy"), "volatile-lru");
    }
    for (client, is_lfu) in [(&mut cache, false), (&mut queue, true)] {
        assert_eq!(client.call(&["SET", "key", "value"]), Value::ok());
        assert_eq!(client.call(&["OBJECT", "FREQ", "key"]) == Value::Integer(0), is_lfu);
    }
    assert_eq!(cache.call(&["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]), Value::ok());
    for (database, policy) in [(9, "volatile-lfu"), (0, "volatile-ttl")] {
        cache.select(database);
        assert_eq!(get(&mut cache, "maxmemory-policy"), policy);
        assert_eq!(get(&mut cache, "unsharded-maxmemory-policy"), "volatile-lfu");
    }
}

#[test]
fn by_default_a_full_cache_evicts_no_queue_and_its_oom_names_the_policy_that_helps() {
    let cluster = Cluster::start_with(1, &[("ANNULET_DATANODE__MAXMEMORY", "8mb")]);
    let mut client = Client::connect(cluster.ports()[0]);
    assert_eq!(client.call(&["RPUSH", "queue", "job"]), Value::Integer(1));
    for number in 0..500 {
        assert_eq!(client.call(&["SET", &name(number), &value(number), "EX", "3600"]), Value::ok());
    }
    let mut set = |number| client.call(&["SET", &name(number), &value(number)]);
    let refusal = (500..1000).map(&mut set).find(Value::is_error).expect("a refusal").text();
    assert!(refusal.starts_with("OOM command not allowed when used memory > 'maxmemory'. "));
    assert_eq!(client.call(&["LLEN", "queue"]), Value::Integer(1));

    let advice = refusal.split('"').nth(1).expect("a command");
    assert_eq!(advice, "CONFIG SET maxmemory-policy allkeys-lru");
    assert_eq!(client.call(&Vec::from_iter(advice.split(' '))), Value::ok());
    for number in 1000..1200 {
        assert_eq!(client.call(&["SET", &name(number), &value(number)]), Value::ok());
    }
    assert_eq!(info_text(unsharded(cluster.ports()[0]), "maxmemory_policy"), "noeviction");
}
