//! Full nodes that compress their cold strings.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::process::Output;
use std::time::Duration;

use crate::database_modes::{call, count_keys};
use crate::support::cluster::{
    COMPRESSION, DATA_DIRS, ONE_REPLICA, SPILL_MAX, Variable, address, info, text,
};
use crate::support::process::annulet;
use crate::support::{Client, Cluster, Value, wait};

const WITHIN: Duration = Duration::from_secs(60);
const MAXMEMORY_BYTES: u64 = 16 << 20;
const SMALL_MEMORY: Variable = ("ANNULET_DATANODE__MAXMEMORY", "16mb");
/// The plain values take nearly twice the memory.
const KEYS: usize = 15_000;
const PIPELINE: usize = 100;

/// Starts a cluster that may evict, and therefore compress, every key of database 0.
pub(crate) fn start_pure_cache(nodes: u16, variables: &[Variable]) -> Cluster {
    let cluster = Cluster::start_with(nodes, variables);
    let client = &mut Client::connect(cluster.ports()[0]);
    assert_eq!(call(client, "CONFIG SET maxmemory-policy allkeys-lru"), Value::ok());
    cluster
}

fn mixed(seed: usize) -> u64 {
    (seed as u64 + 1)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .rotate_left(31)
        .wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Returns a record of about 2,000 bytes that shrinks about fourfold.
fn value(number: usize) -> String {
    (0..80)
        .map(|field| format!("\"{:x}\":{},", mixed(field), mixed(80 * number + field) % 10_000))
        .collect()
}

/// Returns 2,000 characters that shrink only by a quarter, like the Base64 of encrypted data.
fn random_text(number: usize) -> String {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let bytes = (0..250).flat_map(|it| hasher.hash_one((number, it)).to_le_bytes());
    bytes.map(|byte| char::from(b'0' + byte % 64)).collect()
}

fn pipeline(
    client: &mut Client,
    numbers: Range<usize>,
    command: impl Fn(usize) -> String,
) -> Vec<Value> {
    let requests: Vec<Vec<String>> =
        numbers.map(|it| command(it).split(' ').map(str::to_owned).collect()).collect();
    requests.chunks(PIPELINE).flat_map(|requests| client.pipeline(requests)).collect()
}

/// Writes the keys with these SET options, and no faster than the nodes compress them.
#[track_caller]
fn fill(cluster: &Cluster, options: &str) {
    let mut client = Client::connect(cluster.ports()[0]);
    for first in (0..KEYS).step_by(PIPELINE) {
        let replies = pipeline(&mut client, first..first + PIPELINE, |it| {
            format!("SET k{it} {}{options}", value(it))
        });
        assert!(replies.iter().all(|reply| *reply == Value::ok()), "{replies:?}");
        wait_until_compressed(cluster);
    }
    assert_eq!(count_keys(cluster.ports()[0], 0), KEYS);
}

#[track_caller]
fn wait_until_compressed(cluster: &Cluster) {
    wait::until("compression has made room", WITHIN, || {
        let has_room = |port| {
            info(port, "maxmemory") == 0
                || info(port, "used_memory_dataset") < MAXMEMORY_BYTES / 10 * 9 + (64 << 10)
        };
        cluster.ports().into_iter().all(has_room)
    });
}

/// Returns the number of keys that exist, and checks their values.
#[track_caller]
fn count_checked(port: u16) -> usize {
    let replies = pipeline(&mut Client::connect(port), 0..KEYS, |it| format!("GET k{it}"));
    let found = replies.into_iter().enumerate().filter(|(_, reply)| *reply != Value::Null);
    found.inspect(|(number, reply)| assert_eq!(*reply, Value::bulk(value(*number)))).count()
}

#[test]
fn a_compressed_cache_keeps_its_keys_through_a_join_a_crash_a_restart_and_a_drain() {
    let mut cluster = start_pure_cache(2, &[COMPRESSION, ONE_REPLICA, DATA_DIRS]);
    let first = cluster.ports()[0];
    // A node that restarts has to find this limit in its data directory.
    assert_eq!(
        call(&mut Client::connect(first), "CONFIG SET maxmemory 16mb appendfsync always"),
        Value::ok()
    );
    fill(&cluster, "");
    wait::until("status shows compression", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains("MEMORY SAVED")
    });
    cluster.restart_all();
    assert_eq!(count_checked(first), KEYS);
    let third = cluster.add_node();
    cluster.settle();
    cluster.take_node(first).kill();
    assert_eq!(count_checked(third), KEYS);
    cluster.start_node(first);
    wait::until("the node has returned", WITHIN, || cluster.shares().get(&first) > Some(&0));
    cluster.wait_until_loaded();
    assert!(cluster.annulet(&["drain", &address(first)]).status.success());
    assert_eq!(count_checked(third), KEYS);
    assert!(info(third, "compression_saved_bytes") > MAXMEMORY_BYTES / 2);
}

#[test]
fn a_node_compresses_for_the_replicas_of_an_absent_node_only_after_the_rebuild_delay() {
    let mut cluster = start_pure_cache(3, &[COMPRESSION, ONE_REPLICA, SMALL_MEMORY]);
    let [first, second, third] = cluster.ports()[..] else { unreachable!("three nodes") };
    fill(&cluster, "");
    cluster.take_node(third).kill();
    // The replicas would fit if the nodes compressed them.
    wait::until("a node refuses replicas", WITHIN, || {
        cluster.namenode().log().contains("it has no memory for")
    });
    let client = &mut Client::connect(first);
    assert_eq!(call(client, "CONFIG SET replica-rebuild-delay 0"), Value::ok());
    cluster.settle();
    cluster.take_node(second).kill();
    assert_eq!(count_checked(first), KEYS);
}

#[test]
fn a_lower_limit_compresses_before_it_evicts_and_flushall_drops_the_dictionary() {
    let cluster = start_pure_cache(1, &[COMPRESSION, ("ANNULET_DATANODE__MAXMEMORY", "0")]);
    let port = cluster.ports()[0];
    let client = &mut Client::connect(port);
    fill(&cluster, "");
    assert_eq!(info(port, "compression_usec"), 0, "a node with free memory does nothing");
    assert_eq!(call(client, "CONFIG SET maxmemory 16mb"), Value::ok());
    assert_eq!(call(client, "SET meanwhile 1"), Value::ok());
    wait_until_compressed(&cluster);
    assert_eq!((count_checked(port), info(port, "compression_dictionaries")), (KEYS, 1));
    assert_eq!(call(client, "FLUSHALL"), Value::ok());
    wait::until("the dictionary is gone", WITHIN, || info(port, "compression_dictionaries") == 0);

    assert_eq!(call(client, "CONFIG SET compression no"), Value::ok());
    pipeline(client, 0..KEYS, |it| format!("SET k{it} {}", value(it)));
    assert!(count_checked(port) < KEYS * 2 / 3 && info(port, "compressed_values") == 0);
}

#[test]
fn a_hot_value_becomes_plain_and_reads_evict_nothing() {
    let cluster = start_pure_cache(1, &[COMPRESSION, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    fill(&cluster, "");
    wait::until("hot keys need no decompression", WITHIN, || {
        let before = info(port, "decompressions");
        pipeline(&mut Client::connect(port), 0..100, |it| format!("GET k{it}"));
        info(port, "decompressions") == before
    });
    assert_eq!([(); 4].map(|()| count_checked(port)), [KEYS; 4]);
}

#[test]
fn a_policy_that_evicts_less_is_refused_until_the_plain_values_fit_on_every_node() {
    let mut cluster = start_pure_cache(2, &[COMPRESSION, ONE_REPLICA, SMALL_MEMORY]);
    let [small, large] = cluster.ports()[..] else { unreachable!("two nodes") };
    fill(&cluster, " EX 100000");
    let raise = |port| {
        call(
            &mut Client::connect(port + crate::support::cluster::CLUSTER),
            "CONFIG SET maxmemory 64mb",
        )
    };
    assert_eq!(raise(large), Value::ok());
    let client = &mut Client::connect(large);
    let Value::Error(refusal) = call(client, "CONFIG SET maxmemory-policy noeviction") else {
        panic!("it was accepted")
    };
    assert!(
        refusal.contains(&format!("MB on {}, which has room for 16 MB", address(small))),
        "{refusal}"
    );
    assert_eq!(call(client, "CONFIG SET maxmemory-policy volatile-lru"), Value::ok());
    assert_eq!(call(client, "CONFIG SET maxmemory-policy noeviction maxmemory 64mb"), Value::ok());
    wait::until("all values are plain", WITHIN, || {
        [small, large].map(|it| info(it, "compressed_values")) == [0; 2]
    });
    cluster.take_node(large).kill();
    assert_eq!(count_checked(small), KEYS);
}

#[test]
fn persist_evicts_other_keys_to_make_room_for_the_plain_value() {
    let cluster = Cluster::start_with(1, &[COMPRESSION, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    fill(&cluster, " EX 100000");
    let replies = pipeline(&mut Client::connect(port), 0..KEYS, |it| format!("PERSIST k{it}"));
    let persistent = replies.iter().map(Value::integer).sum::<i64>() as usize;
    assert!(info(port, "used_memory_dataset") < MAXMEMORY_BYTES + MAXMEMORY_BYTES / 50);
    assert!(persistent > KEYS / 3 && count_checked(port) == persistent, "{persistent}");
    wait::until("all values are plain", WITHIN, || info(port, "compressed_values") == 0);
}

#[test]
fn a_switch_keeps_the_gain_if_the_new_mode_evicts_and_is_refused_otherwise() {
    let cluster = start_pure_cache(1, &[COMPRESSION, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    fill(&cluster, "");
    let refused = cluster.annulet(&["unshard", "0", "--yes"]);
    assert!(
        !refused.status.success() && text(&refused).contains("raise its maxmemory"),
        "{}",
        text(&refused)
    );
    assert_eq!(
        call(&mut Client::connect(port), "CONFIG SET unsharded-maxmemory-policy allkeys-lru"),
        Value::ok()
    );
    for switch in ["unshard", "shard"] {
        let output = cluster.annulet(&[switch, "0", "--yes"]);
        assert!(output.status.success(), "{}", text(&output));
        wait_until_compressed(&cluster);
        assert_eq!(count_checked(port), KEYS, "{switch}");
    }
}

#[test]
fn a_node_that_spills_compresses_first_and_then_spills_compressed_values() {
    let cluster = start_pure_cache(
        1,
        &[COMPRESSION, ("ANNULET_DATANODE__MAXMEMORY", "6mb"), (SPILL_MAX, "1gb")],
    );
    let port = cluster.ports()[0];
    fill(&cluster, "");
    // No client has read a value yet, so only the spiller can have decompressed one.
    assert!(info(port, "decompressions") > 0 && info(port, "spill_values") > 0);
    assert_eq!(count_checked(port), KEYS);
}

#[test]
fn a_node_that_has_missed_a_stricter_policy_keeps_its_keys_within_its_limit() {
    let mut cluster = start_pure_cache(1, &[COMPRESSION, DATA_DIRS, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    fill(&cluster, "");
    assert_eq!(call(&mut Client::connect(port), "SAVE"), Value::ok());
    cluster.take_node(port).kill();
    let other = cluster.add_node();
    assert_eq!(
        call(&mut Client::connect(other), "CONFIG SET maxmemory-policy noeviction"),
        Value::ok()
    );
    cluster.take_node(other).kill();
    cluster.start_node(port);
    wait::until("the node warns", WITHIN, || cluster.node(port).log().contains("stay compressed"));
    wait::until("the node serves", WITHIN, || {
        call(&mut Client::connect(port), "DBSIZE") == Value::Integer(KEYS as i64)
    });
    let client = &mut Client::connect(port);
    pipeline(client, 0..KEYS, |it| format!("RENAME k{it} {{k{it}}}"));
    pipeline(client, 0..3 * KEYS, |it| match (it % 3, it / 3) {
        (0, _) => "MULTI".to_owned(),
        (1, number) => format!("RENAME k{number} {{k{number}}}"),
        _ => "EXEC".to_owned(),
    });
    let script = "return(redis.call('RENAME',KEYS[1],KEYS[2]))";
    pipeline(client, 0..KEYS, |it| format!("EVAL {script} 2 k{it} {{k{it}}}"));
    assert!(info(port, "used_memory_dataset") < MAXMEMORY_BYTES + MAXMEMORY_BYTES / 50);
    assert_eq!(call(client, "CONFIG SET maxmemory 64mb"), Value::ok());
    wait::until("all values are plain", WITHIN, || info(port, "compressed_values") == 0);
    assert_eq!(count_keys(port, 0), KEYS);
}

/// Runs `annulet backup` or `annulet restore` with a file in the cluster's directory.
fn transfer(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = annulet();
    command.args(arguments).args(["dump.rdb", "--node", &address(cluster.ports()[0])]);
    command.current_dir(cluster.directory.path()).output().expect("annulet starts")
}

#[test]
fn a_backup_is_restored_into_the_memory_that_it_came_from_unless_its_keys_cannot_be_evicted() {
    let cluster = start_pure_cache(1, &[COMPRESSION, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    fill(&cluster, "");
    for arguments in [&["backup"][..], &["restore", "--flush"]] {
        let output = transfer(&cluster, arguments);
        assert!(output.status.success(), "{}", text(&output));
    }
    assert_eq!(count_checked(port), KEYS);
    let refusal = text(&transfer(&cluster, &["restore", "--db", "0:1"]));
    assert!(refusal.contains("the keys need at least"), "{refusal}");
}

#[test]
fn a_backup_whose_values_shrink_too_little_is_refused_before_the_flush() {
    let cluster = start_pure_cache(1, &[COMPRESSION, SMALL_MEMORY]);
    let port = cluster.ports()[0];
    let set_maxmemory = |limit| {
        assert_eq!(
            call(&mut Client::connect(port), &format!("CONFIG SET maxmemory {limit}")),
            Value::ok()
        );
    };
    set_maxmemory("64mb");
    pipeline(&mut Client::connect(port), 0..KEYS, |it| format!("SET k{it} {}", random_text(it)));
    assert!(transfer(&cluster, &["backup"]).status.success());
    assert_eq!(call(&mut Client::connect(port), "FLUSHALL"), Value::ok());
    set_maxmemory("16mb");
    assert_eq!(call(&mut Client::connect(port), "SET kept 1"), Value::ok());
    let refusal = text(&transfer(&cluster, &["restore", "--flush"]));
    assert!(refusal.contains("the keys need at least"), "{refusal}");
    assert_eq!(count_keys(port, 0), 1);
}

#[test]
fn a_file_of_redis_is_judged_by_the_plain_length_of_its_live_strings() {
    let cluster = start_pure_cache(1, &[COMPRESSION, SMALL_MEMORY]);
    let length = |bytes: usize| (0x4000 | bytes as u16).to_be_bytes();
    let restore = |keys: usize| {
        let mut file = b"REDIS0011".to_vec();
        for number in 0..keys {
            // The LZF of 256 bytes, and seven copies of 264 bytes from 256 bytes before.
            let mut lzf = Vec::new();
            for literals in value(number).as_bytes()[..256].chunks(32) {
                lzf.extend([&[31], literals].concat());
            }
            lzf.extend([0xe0, 255, 255].repeat(7));
            file.extend(format!("\0\x06k{number:05}").bytes());
            file.extend([&[0xc3][..], &length(lzf.len()), &length(256 + 7 * 264), &lzf].concat());
        }
        // These keys have expired in 1970.
        for number in 0..2 * KEYS {
            file.extend([0xfc, 1, 0, 0, 0, 0, 0, 0, 0]);
            file.extend(format!("\0\x06e{number:05}").bytes());
            file.extend([&length(2000), random_text(number).as_bytes()].concat());
        }
        file.extend([0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
        std::fs::write(cluster.directory.path().join("dump.rdb"), file)
            .expect("the file is written");
        transfer(&cluster, &["restore", "--flush"])
    };
    let output = restore(KEYS);
    assert!(output.status.success(), "{}", text(&output));
    let refusal = text(&restore(3 * KEYS));
    assert!(refusal.contains("the keys need at least"), "{refusal}");
    assert_eq!(count_keys(cluster.ports()[0], 0), KEYS);
}
