//! Drains at the limits: of a node that is full, and of a database that changes faster than it can be sent.

use std::time::Duration;

use rustix::process::Signal;

use crate::databases::database_owner;
use crate::support::cluster::{Cluster, info};
use crate::support::{Client, Value, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn a_database_that_answers_oom_moves_to_a_node_of_the_same_size_whose_cache_is_full() {
    let mut cluster = Cluster::start(2);
    let source = database_owner(&cluster, 1);
    let target = database_owner(&cluster, 2);
    let mut cache = Client::connect(target);
    assert_eq!(cache.call(&["CONFIG", "SET", "maxmemory", "16mb"]), Value::ok());
    wait::until("the limit is known", TIMEOUT, || info(source, "maxmemory") == 16 << 20);
    let value = "v".repeat(50_000);
    for number in 0..600 {
        assert_eq!(cache.call(&["SET", &number.to_string(), &value, "EX", "3600"]), Value::ok());
    }
    let mut queue = Client::connect(unsharded(target));
    let pushed = (0..1000).take_while(|_| !queue.call(&["RPUSH", "jobs", &value]).is_error());
    let jobs = pushed.count() as i64;
    assert!((200..1000).contains(&jobs), "{jobs} jobs");

    let mut process = cluster.take_node(source);
    process.signal(Signal::TERM);
    assert_eq!(process.wait_for_exit(TIMEOUT).code(), Some(0), "{}", process.log());
    assert_eq!(queue.call(&["LLEN", "jobs"]), Value::Integer(jobs));
}

#[test]
fn a_large_key_that_is_renamed_all_the_time_moves_and_its_writer_sees_no_error() {
    const ELEMENTS: i64 = 400;
    let mut cluster = Cluster::start(2);
    let mut client = Client::connect(unsharded(database_owner(&cluster, 2)));
    let value = "v".repeat(50_000);
    for length in 1..=ELEMENTS {
        assert_eq!(client.call(&["RPUSH", "a", &value]), Value::Integer(length));
    }
    let mut process = cluster.take_node(database_owner(&cluster, 1));
    process.signal(Signal::TERM);
    while process.is_running() {
        let replies = client.pipeline(&[vec!["RENAME", "a", "b"], vec!["RENAME", "b", "a"]]);
        assert_eq!(replies, [Value::ok(), Value::ok()]);
    }
    assert_eq!(process.wait_for_exit(TIMEOUT).code(), Some(0), "{}", process.log());
    assert_eq!(client.call(&["LLEN", "a"]), Value::Integer(ELEMENTS));
}
