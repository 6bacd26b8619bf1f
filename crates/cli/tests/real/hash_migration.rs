//! Hashes move while they are written: many small ones, and one that is sent in segments.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::support::cluster::{Cluster, address, text};
use crate::support::{Client, Value};

const SMALL: usize = 50_000;
const LARGE_FIELDS: usize = 500_000;
const PIPELINE: usize = 500;

/// Sets one field with its number in every small hash, and all fields of the large one.
fn fill(port: u16) {
    let mut client = Client::connect(port);
    for first in (0..SMALL).step_by(PIPELINE) {
        let sets: Vec<_> = (first..first + PIPELINE)
            .map(|number| {
                ["HSET".into(), format!("small:{number}"), "n".into(), number.to_string()]
            })
            .map(Vec::from)
            .collect();
        assert!(client.pipeline(&sets).iter().all(|reply| *reply == Value::Integer(1)));
    }
    for first in (0..LARGE_FIELDS).step_by(PIPELINE) {
        let fields = (first..first + PIPELINE).flat_map(|n| [format!("f{n}"), format!("v{n}")]);
        let set: Vec<String> =
            ["HSET", "large"].map(String::from).into_iter().chain(fields).collect();
        assert_eq!(client.call(&set), Value::Integer(PIPELINE as i64));
    }
}

/// Counts in small hashes and in the large one, and reads them, until it is stopped. Returns how often it has counted.
fn count(port: u16, writer: usize, stop: &AtomicBool) -> usize {
    let mut client = Client::connect(port);
    let counter = format!("counter{writer}");
    let mut counted = 0;
    while !stop.load(Ordering::Relaxed) {
        let small = format!("small:{}", counted % SMALL);
        let read = counted * 7919 % LARGE_FIELDS;
        let replies = client.pipeline(&[
            vec!["HINCRBY", "large", &counter, "1"],
            vec!["HINCRBY", &small, &counter, "1"],
            vec!["HSET", "large", &format!("new{writer}:{counted}"), "x"],
            vec!["HGET", "large", &format!("f{read}")],
            vec!["HGET", &small, "n"],
        ]);
        let expected = [
            Value::Integer(counted as i64 + 1),
            Value::Integer((counted / SMALL) as i64 + 1),
            Value::Integer(1),
            Value::bulk(format!("v{read}")),
            Value::bulk((counted % SMALL).to_string()),
        ];
        assert_eq!(replies, expected);
        counted += 1;
    }
    counted
}

/// Checks that all writes are there, `counted` by each writer.
fn check(port: u16, counted: [usize; 2]) {
    let mut client = Client::connect(port);
    let fields = LARGE_FIELDS + counted.len() + counted.iter().sum::<usize>();
    assert_eq!(client.call(&["HLEN", "large"]), Value::Integer(fields as i64));
    for first in (0..LARGE_FIELDS).step_by(PIPELINE) {
        let names = (first..first + PIPELINE).map(|number| format!("f{number}"));
        let get: Vec<String> =
            ["HMGET", "large"].map(String::from).into_iter().chain(names).collect();
        let values = (first..first + PIPELINE).map(|number| Value::bulk(format!("v{number}")));
        assert_eq!(client.call(&get).items(), values.collect::<Vec<_>>());
    }
    for first in (0..SMALL).step_by(PIPELINE) {
        let numbers = first..first + PIPELINE;
        let get =
            |number| ["HMGET".into(), format!("small:{number}"), "n".into(), "counter0".into()];
        let gets: Vec<_> = numbers.clone().map(get).map(Vec::from).collect();
        for (number, reply) in numbers.zip(client.pipeline(&gets)) {
            // The writer goes through all of them in turn.
            let times = counted[0] / SMALL + usize::from(number < counted[0] % SMALL);
            let times = if times == 0 { Value::Null } else { Value::bulk(times.to_string()) };
            assert_eq!(reply.items(), [Value::bulk(number.to_string()), times], "small:{number}");
        }
    }
}

#[test]
fn hashes_of_all_sizes_move_while_they_are_written_and_lose_nothing() {
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    fill(first);
    let stop = Arc::new(AtomicBool::new(false));
    let writers = [0, 1].map(|writer| {
        let stop = Arc::clone(&stop);
        std::thread::spawn(move || count(first, writer, &stop))
    });
    // The new node takes half of the slots, and then all of them.
    let newcomer = cluster.add_node();
    cluster.settle();
    cluster.assert_fair();
    let output = cluster.annulet(&["drain", "--stay", &address(first)]);
    assert!(output.status.success(), "{}", text(&output));
    stop.store(true, Ordering::Relaxed);
    let counted = writers.map(|writer| writer.join().expect("no reply was wrong"));
    assert_eq!(cluster.shares()[&first], 0);
    for port in [first, newcomer] {
        check(port, counted);
    }
}
