//! Commands that ask for too much: each is answered as the table beside this file says, and others are served meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use crate::databases::database_owner;
use crate::support::cluster::{Cluster, Variable, key_of_each};
use crate::support::process::PeakMemory;
use crate::support::resp::request;
use crate::support::{Client, Endpoint, Value, unsharded};

const TABLE: &str = include_str!("malicious_commands.txt");
/// How long another client may wait. The machine may be busy.
const PATIENCE: Duration = Duration::from_secs(20);
/// The most memory of a node. A reply may take 512 MiB, and it exists twice while it is copied to a larger buffer.
const MEMORY_MIB_MAX: usize = 2 * 512 + 128;
/// Makes jemalloc return freed pages at once. By default it keeps them for a second. The peak would then include the
/// memory of earlier commands, and so depend on timing.
const KEEPS_NO_FREE_PAGES: Variable = ("_RJEM_MALLOC_CONF", "dirty_decay_ms:0");
/// Requests that are sent before the first reply is read.
const PIPELINE: usize = 1000;

/// Returns the words of a request in the table.
fn words(line: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for (index, part) in line.split('`').enumerate() {
        if index % 2 == 1 {
            words.push(part.to_owned());
            continue;
        }
        for word in part.split_whitespace() {
            let digits = |text: &str| text.chars().take_while(char::is_ascii_digit).count();
            match word.split_once('^').map(|(text, rest)| (text, rest.split_at(digits(rest)))) {
                Some(("", (count, _))) => {
                    let last = words.last().expect("a word before it").clone();
                    words.extend(vec![last; count.parse::<usize>().expect("a number") - 1]);
                }
                Some((text, (count, rest))) => {
                    words.push(text.repeat(count.parse().expect("a number")) + rest);
                }
                None => words.push(word.to_owned()),
            }
        }
    }
    words
}

/// Sends a request, or many equal ones, and returns the last reply.
fn ask(client: &mut Client, line: &str) -> String {
    if let Some(line) = line.strip_prefix("killed ") {
        let mut killer = Client::connect_to(client.socket().peer_addr().expect("an address"));
        client.send(&request(&words(line))).expect("sent");
        crate::support::wait::until(line, PATIENCE, || {
            killer.call(&["SCRIPT", "KILL", "FORCE"]) == Value::ok()
        });
        return shown(client.read().expect("a reply"));
    }
    let (count, line) = match line.split_once(" times ") {
        Some((count, line)) => (count.parse().expect("a number"), line),
        None => (1, line),
    };
    let request = request(&words(line));
    let mut reply = Value::Null;
    let mut left = count;
    while left > 0 {
        let some = left.min(PIPELINE);
        client.send(&request.repeat(some)).expect("sent");
        for _ in 0..some {
            reply = client.read().unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        left -= some;
    }
    shown(reply)
}

fn shown(reply: Value) -> String {
    match reply {
        Value::Array(items) => {
            let items: Vec<String> = items.into_iter().map(shown).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Integer(number) => number.to_string(),
        Value::Null => "nil".to_owned(),
        reply => reply.text(),
    }
}

/// Sends all requests of the table and returns those with an unexpected reply.
fn wrong_replies(endpoint: impl Into<Endpoint>) -> String {
    let mut client = Client::connect(endpoint);
    let mut wrong = String::new();
    let mut lines = TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    while let Some(request) = lines.next() {
        let request = &request[2..];
        let expected = lines.next().expect("a reply");
        let reply = ask(&mut client, request);
        let is_right = match expected.split_once("...") {
            Some((begin, end)) => reply.starts_with(begin) && reply.ends_with(end),
            None => reply == expected,
        };
        if !is_right {
            wrong += &format!("> {request}\n{reply:.200}\n");
        }
    }
    wrong
}

#[test]
fn hostile_commands_are_answered_as_the_table_says_and_harm_no_other_client() {
    let mut cluster = Cluster::start_alone_with(2, &[KEEPS_NO_FREE_PAGES]);
    let ports = cluster.ports();
    let memory = [0, 1].map(|index| PeakMemory::watch(cluster.node(ports[index]).pid()));
    let endpoint = unsharded(database_owner(&cluster, 1));
    let hostile = thread::spawn(move || wrong_replies(endpoint));
    // Some on each worker of each node, which ask for keys of their node.
    let keys = key_of_each(&cluster);
    let keys = keys.iter().flat_map(|(port, key)| [(port, key); 3]);
    let mut others: Vec<_> = keys.map(|(port, key)| (Client::connect(*port), key)).collect();
    let mut slowest = Duration::ZERO;
    while !hostile.is_finished() {
        for (other, key) in &mut others {
            let began = Instant::now();
            assert_eq!(other.call(&["GET", key]), Value::Null);
            slowest = slowest.max(began.elapsed());
        }
        thread::sleep(Duration::from_millis(1));
    }
    let wrong = hostile.join().expect("every reply came");
    assert!(wrong.is_empty(), "{wrong}");
    eprintln!("others waited {slowest:?} at most");
    assert!(slowest < PATIENCE, "{slowest:?}");
    for (port, memory) in ports.into_iter().zip(memory) {
        let peak = memory.stop() >> 20;
        eprintln!("{port}: at most {peak} MiB");
        assert!(peak < MEMORY_MIB_MAX, "{peak} MiB");
        assert!(cluster.node(port).is_running() && !cluster.node(port).log().contains("panicked"));
    }
}
