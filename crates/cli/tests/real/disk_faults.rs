//! Data directories that are damaged, wrong, or cannot be written.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use crate::persistence::copy_directory;
use crate::support::cluster::{
    DATA_DIRS, ONE_REPLICA, assert_holds, fill, info, info_text, key_of_each, text,
};
use crate::support::{Client, Cluster, Value, wait};

const WITHIN: Duration = Duration::from_secs(30);
const KEYS: usize = 1000;

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(directory).expect("a directory").flatten().map(|it| it.path());
    paths.map(|path| (path.clone(), std::fs::read(path).expect("a file"))).collect()
}

fn file_with(directory: &Path, extension: &str) -> (PathBuf, Vec<u8>) {
    files(directory)
        .into_iter()
        .rfind(|(path, _)| path.extension().is_some_and(|it| it == extension))
        .expect("a file")
}

fn stop(cluster: &mut Cluster, port: u16) {
    let mut process = cluster.take_node(port);
    process.signal(Signal::TERM);
    assert!(process.wait_for_exit(WITHIN).success());
}

/// Checks that a node does not start with a directory, says all of `parts`, and leaves the files as they are.
#[track_caller]
fn assert_refused(cluster: &Cluster, port: u16, directory: &Path, parts: &[&str]) {
    let before = files(directory);
    let mut process =
        cluster.start_process(port, &["--data-dir", directory.to_str().expect("text")]);
    assert_eq!(process.wait_for_exit(WITHIN).code(), Some(1));
    assert!(parts.iter().all(|part| process.log().contains(part)), "{}", process.log());
    assert!(before.is_empty() || files(directory) == before);
}

#[test]
fn damage_stops_the_start_and_a_torn_tail_is_cut() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let directory = cluster.data_dir(port);
    fill(port, "saved", KEYS);
    assert_eq!(Client::connect(port).call(&["SAVE"]), Value::ok());
    fill(port, "logged", KEYS);
    stop(&mut cluster, port);

    for extension in ["snapshot", "log"] {
        let (path, bytes) = file_with(&directory, extension);
        let mut damaged = bytes.clone();
        damaged[bytes.len() / 2] ^= 1;
        std::fs::write(&path, damaged).expect("written");
        assert_refused(
            &cluster,
            port,
            &directory,
            &[path.to_str().expect("text"), "checksum mismatch", "Restore it"],
        );
        std::fs::write(&path, bytes).expect("written");
    }

    let (path, bytes) = file_with(&directory, "log");
    std::fs::write(&path, [&bytes[..], &bytes[..50]].concat()).expect("written");
    cluster.start_node(port);
    cluster.wait_until_loaded();
    assert!(cluster.node(port).log().contains("torn tail: cutting 50 bytes"));
    assert_holds(port, "saved", KEYS);
    assert_holds(port, "logged", KEYS);
    assert_eq!(info(port, "rdb_last_load_keys_loaded"), 2 * KEYS as u64);

    // The NameNode knows how far the log was synced.
    stop(&mut cluster, port);
    std::fs::write(&path, &bytes[..bytes.len() / 2]).expect("written");
    assert_refused(&cluster, port, &directory, &["truncated", "--accept-data-loss"]);
}

#[test]
fn a_directory_in_use_of_another_cluster_or_format_or_outdated_stops_the_start() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let other_port = cluster.next_port();
    let [foreign, older, empty] =
        ["foreign", "older", "empty"].map(|name| cluster.directory.path().join(name));
    let mut other_cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let its_port = other_cluster.ports()[0];
    stop(&mut other_cluster, its_port);
    copy_directory(&other_cluster.data_dir(its_port), &foreign);
    drop(other_cluster);
    assert_refused(
        &cluster,
        other_port,
        &foreign,
        &["data directory belongs to cluster", "foreign"],
    );
    std::fs::write(foreign.join("identity"), "annulet data directory, format 99\n")
        .expect("written");
    assert_refused(&cluster, other_port, &foreign, &["has format 99", "the release that wrote it"]);
    assert_eq!(Client::connect(port).call(&["SET", "k", "old"]), Value::ok());
    let mut second = cluster.start_process(other_port, &["--data-dir", &format!("node-{port}")]);
    assert!(
        !second.wait_for_exit(WITHIN).success()
            && second.log().contains("in use by another process")
    );

    stop(&mut cluster, port);
    copy_directory(&cluster.data_dir(port), &older);
    cluster.start_node(port);
    cluster.wait_until_loaded();
    assert_eq!(Client::connect(port).call(&["SET", "k", "new"]), Value::ok());
    let newest = info_text(port, "annulet_incarnation");
    stop(&mut cluster, port);
    std::fs::create_dir(&empty).expect("a directory");
    for directory in [&older, &empty] {
        assert_refused(
            &cluster,
            port,
            directory,
            &["has the last copy of 16384 slots", &format!("--accept-data-loss {newest}")],
        );
    }
    let process =
        cluster.start_process(port, &["--data-dir", "older", "--accept-data-loss", &newest]);
    cluster.put_node(port, process);
    cluster.wait_until_loaded();
    assert_eq!(Client::connect(port).call(&["GET", "k"]), Value::bulk("old"));
}

#[test]
fn a_node_that_the_namenode_refuses_leaves_its_files_unchanged() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    fill(port, "k", KEYS);
    cluster.kill_all();
    let directory = cluster.data_dir(port);
    // A node that is accepted would cut this torn tail.
    let (path, bytes) = file_with(&directory, "log");
    std::fs::write(&path, [&bytes[..], &bytes[..50]].concat()).expect("written");

    let namenode = TcpListener::bind(cluster.namenode_address()).expect("the NameNode's port");
    std::thread::spawn(move || {
        let body = "cluster secret mismatch";
        let refusal = format!("*2\r\n$7\r\nREFUSED\r\n${}\r\n{body}\r\n", body.len());
        for stream in namenode.incoming().flatten() {
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                let answer = match line.as_str() {
                    "PING" => "+PONG\r\n",
                    "CHALLENGE" => &refusal,
                    _ => continue,
                };
                (&stream).write_all(answer.as_bytes()).expect("sent");
            }
        }
    });
    assert_refused(&cluster, port, &directory, &["secret mismatch"]);
}

/// Lets all writes to the files of a node fail, or succeed again.
pub(crate) fn break_disk(cluster: &mut Cluster, port: u16, is_broken: bool) {
    limit_file_size(cluster, port, is_broken.then_some(0));
}

fn limit_file_size(cluster: &mut Cluster, port: u16, bytes: Option<u64>) {
    let pid = Pid::from_raw(cluster.node(port).pid() as i32);
    prlimit(pid, Resource::Fsize, Rlimit { current: bytes, maximum: None }).expect("a limit");
}

#[test]
fn a_failing_disk_refuses_writes_serves_reads_and_recovers_by_itself() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let [a, b] = cluster.ports().try_into().expect("two nodes");
    let keys = key_of_each(&cluster);
    let key = keys[&b].as_str();
    let mut client = Client::connect(a);
    assert_eq!(client.call(&["INCR", key]), Value::Integer(1));
    break_disk(&mut cluster, b, true);
    let is_error =
        |reply: Value, code: &str| matches!(reply, Value::Error(text) if text.starts_with(code));
    let first = client.call(&["INCR", key]);
    let count = if is_error(first.clone(), "MISCONF") { 1 } else { 2 };
    assert!(count == 1 || is_error(first, "INDETERMINATE"));

    for request in [
        &["INCR", key][..],
        &["EVAL", "return redis.call('incr', KEYS[1])", "1", key],
        &["BLPOP", key, "0"],
    ] {
        let reply = Client::connect(a).call(request);
        assert!(is_error(reply.clone(), "MISCONF"), "{request:?}: {reply:?}");
    }
    assert!(is_error(
        client.pipeline(&[vec!["MULTI"], vec!["INCR", key], vec!["EXEC"]]).remove(2),
        "EXECABORT"
    ));
    assert!(is_error(client.call(&["MSET", &keys[&a], "v", key, "v"]), "MISCONF"));
    assert_eq!(client.call(&["GET", key]), Value::bulk(count.to_string()));
    assert_eq!(client.call(&["SET", &keys[&a], "v"]), Value::ok());
    assert!(client.call(&["SAVE"]).is_error());
    assert_eq!(info_text(b, "aof_last_write_status"), "err");
    wait::until("status warns", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains("-MISCONF")
    });

    break_disk(&mut cluster, b, false);
    wait::until("writes resume", WITHIN, || {
        client.call(&["INCR", key]) == Value::Integer(count + 1)
    });
    cluster.restart_all();
    assert_eq!(Client::connect(a).call(&["GET", key]), Value::bulk((count + 1).to_string()));
}

#[test]
fn a_blocked_client_times_out_although_a_failed_disk_holds_writes_back() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let port = cluster.ports()[0];
    let blocked = std::thread::spawn(move || Client::connect(port).call(&["BLPOP", "queue", "3"]));
    wait::until("the client is blocked", WITHIN, || {
        blocked.is_finished() || info(port, "blocked_clients") == 1
    });
    limit_file_size(&mut cluster, port, Some(30 << 20));
    // The first write that fails. It is more than may be unsynced, so the client that is woken cannot pop it.
    let reply = Client::connect(port).call(&["RPUSH", "queue", &"x".repeat(33 << 20)]);
    assert!(matches!(&reply, Value::Error(text) if text.starts_with("INDETERMINATE")), "{reply:?}");
    wait::until("the client has its reply", WITHIN, || blocked.is_finished());
    let reply = blocked.join().expect("a reply");
    assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
}

#[test]
fn a_replica_whose_disk_fails_is_removed_and_rebuilt() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, ONE_REPLICA]);
    let [a, b] = cluster.ports().try_into().expect("two nodes");
    let keys = key_of_each(&cluster);
    break_disk(&mut cluster, b, true);
    assert_eq!(Client::connect(a).call(&["SET", &keys[&a], "v"]), Value::ok());
    wait::until("the replica is removed", WITHIN, || info(b, "annulet_replica_slots") == 0);
    break_disk(&mut cluster, b, false);
    cluster.settle();
    cluster.take_node(a).kill();
    assert_eq!(Client::connect(b).call(&["GET", &keys[&a]]), Value::bulk("v"));
}

#[test]
fn a_node_from_after_the_backups_is_refused_when_the_cluster_has_gone_on_from_them() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS]);
    let first = cluster.ports()[0];
    fill(first, "old", KEYS);
    cluster.kill_all();
    let directories = [cluster.data_dir(first), cluster.directory.path().join("data")];
    directories.iter().for_each(|it| copy_directory(it, &it.with_extension("backup")));
    let restart = |cluster: &mut Cluster| {
        cluster.restart_namenode();
        cluster.start_node(first);
        cluster.wait_until_loaded();
    };
    restart(&mut cluster);
    let second = cluster.add_node();
    cluster.settle();
    cluster.kill_all();
    for directory in &directories {
        std::fs::remove_dir_all(directory).expect("removed");
        copy_directory(&directory.with_extension("backup"), directory);
    }
    restart(&mut cluster);
    fill(first, "new", KEYS);

    // Without the store, only the timelines on the disks tell the two histories apart.
    cluster.kill_all();
    std::fs::remove_dir_all(&directories[1]).expect("removed");
    restart(&mut cluster);
    assert_refused(&cluster, second, &cluster.data_dir(second), &["have diverged"]);
    assert_holds(first, "old", KEYS);
    assert_holds(first, "new", KEYS);
}
