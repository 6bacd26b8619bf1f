//! This release starts from the data directories that earlier ones have written (docs/internals/namenode.md#versions).
//!
//! An archive has the NameNode's store, and the snapshots and logs of two DataNodes. It must never be replaced, and neither may the
//! commands in `recorded_data/0.1.0.txt`. A new format gets a further archive.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::support::ports::PortRange;
use crate::support::process::{LONG_TIMEOUTS, Process};
use crate::support::{Client, Value, wait};

/// Has data format 4 and store format 8.
const FIRST_ARCHIVE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/recorded_data/0.1.0.tar.gz");
/// Has data format 5 and store format 10, and the intents and decisions of transactions in its logs.
const LATEST_ARCHIVE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real/recorded_data/format-5.tar.gz");
/// Commands that create and change values of every type. `LONG` stands for a string that is stored in several chunks.
/// The other tests of persistence have their own commands, because those may change and these may not.
const WRITES: &str = include_str!("recorded_data/0.1.0.txt");
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";

/// A sharded and an unsharded database whose keys are in the snapshots.
const IN_SNAPSHOTS: [u8; 2] = [0, 4];
/// A sharded and an unsharded database whose keys are only in the logs.
const IN_LOGS: [u8; 2] = [1, 5];
/// A database that is empty in the archive.
const UNUSED: u8 = 6;

/// Starts a cluster on the folder `data` in `directory`.
fn start(directory: &Path, port: u16) -> (Process, Client) {
    let line = format!("dev --nodes 2 --replicas 1 --port {port} --data-dir data");
    // On a busy disk, the NameNode may take seconds to store each restart.
    let variables =
        [&LONG_TIMEOUTS[..], &[("ANNULET_NAMENODE__SHARDED_DATABASES", "0,1")]].concat();
    let mut process =
        Process::start(directory, "dev", &Vec::from_iter(line.split(' ')), &variables);
    wait::until("dev is open", Duration::from_secs(60), || {
        assert!(process.is_running(), "dev has ended: {}", process.log());
        process.output().contains("the data stays in data")
    });
    (process, Client::connect(port))
}

fn call(client: &mut Client, line: &str) -> Value {
    let reply = client.call(&Vec::from_iter(line.split(' ')));
    assert!(!reply.is_error(), "{line:.100}: {reply:?}");
    reply
}

fn write_keys(client: &mut Client, database: u8) {
    client.select(database);
    for line in WRITES.lines() {
        call(client, &line.replace("LONG", &"0123456789".repeat(20_000)));
    }
}

/// Returns the name, the expiry time and the content of each key in a database.
fn read_keys(client: &mut Client, database: u8) -> Vec<(String, Value, Vec<Value>)> {
    client.select(database);
    let mut keys = Vec::from_iter(call(client, "KEYS *").items().iter().map(Value::text));
    keys.sort();
    let read = |key: String| {
        let reads: &[&str] = match &*call(client, &format!("TYPE {key}")).text() {
            "string" => &["GET #"],
            "list" => &["LRANGE # 0 -1"],
            "set" => &["SORT_RO # ALPHA"],
            "zset" => &["ZRANGE # 0 -1 WITHSCORES"],
            "hash" => &["HLEN #", "HMGET # a b c d e", "HPEXPIRETIME # FIELDS 5 a b c d e"],
            "stream" => &["XINFO STREAM #", "XRANGE # - +", "XINFO GROUPS #", "XPENDING # g"],
            other => panic!("{key} has the type {other}"),
        };
        let content = reads.iter().map(|it| call(client, &it.replace('#', &key))).collect();
        let expiry = call(client, &format!("PEXPIRETIME {key}"));
        (key, expiry, content)
    };
    keys.into_iter().map(read).collect()
}

fn tar(directory: &Path, arguments: &[&str]) {
    let status = Command::new("tar").current_dir(directory).args(arguments).status();
    assert!(status.expect("tar is installed").success());
}

#[test]
fn a_cluster_starts_from_the_data_directories_of_the_first_release() {
    check_archive(FIRST_ARCHIVE);
}

#[test]
fn a_cluster_starts_from_data_directories_of_format_5() {
    check_archive(LATEST_ARCHIVE);
}

fn check_archive(archive: &str) {
    let directory = TempDir::new().expect("a temporary directory");
    let ports = PortRange::take();
    tar(directory.path(), &["-xzf", archive]);
    let (_process, mut client) = start(directory.path(), ports.base + 1);

    write_keys(&mut client, UNUSED);
    let expected = read_keys(&mut client, UNUSED);
    assert_eq!(expected.len(), 13);
    for database in [IN_SNAPSHOTS, IN_LOGS].concat() {
        let found = read_keys(&mut client, database);
        assert_eq!(found.len(), expected.len(), "database {database}");
        for (found, expected) in found.iter().zip(&expected) {
            assert!(found == expected, "database {database}: {found:?} instead of {expected:?}");
        }
    }
    assert_eq!(call(&mut client, "FCALL answer 1 key"), Value::Integer(42));
    assert_eq!(call(&mut client, "CONFIG GET timeout").items()[1], Value::bulk("900"));
    call(&mut client, "AUTH app password");
    call(&mut client, "GET app:key");
    let refused = client.call(&["SET", "app:key", "value"]);
    assert!(matches!(&refused, Value::Error(text) if text.starts_with("NOPERM")), "{refused:?}");
}

/// Shows how the archive was made. It writes a new one, so run it only to record a further format under another name.
#[test]
#[ignore = "records an archive"]
fn record() {
    assert!(!Path::new(LATEST_ARCHIVE).exists(), "{LATEST_ARCHIVE} must not be replaced");
    let directory = TempDir::new().expect("a temporary directory");
    let ports = PortRange::take();
    let (mut process, mut client) = start(directory.path(), ports.base + 1);
    call(&mut client, "ACL SETUSER app on >password ~app:* +@read");
    call(&mut client, "CONFIG SET timeout 900");
    assert!(!client.call(&["FUNCTION", "LOAD", LIBRARY]).is_error());
    IN_SNAPSHOTS.into_iter().for_each(|database| write_keys(&mut client, database));
    call(&mut client, "SAVE");
    IN_LOGS.into_iter().for_each(|database| write_keys(&mut client, database));
    client.select(IN_LOGS[0]);
    call(&mut client, "MSET x 1 y 2 z 3");
    call(&mut client, "DEL x y z");
    process.kill();
    tar(directory.path(), &["-czf", LATEST_ARCHIVE, "data"]);
}
