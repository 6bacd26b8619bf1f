//! Blocking commands that end early, at the node of the client and at the owner of the key: by CLIENT UNBLOCK, or because
//! the client has gone.

use std::io::Read;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::cluster::{CLUSTER, info, key_of_each};
use crate::support::{Client, Cluster, Value, resp, wait};

/// Less than the time for which a request waits at the owner of its slot before it is repeated.
const AT_ONCE: Duration = Duration::from_secs(3);

type Words<'a> = &'a [&'a str];

/// Sends a blocking command, and unblocks its client as soon as another client sees that it waits.
fn unblock(port: u16, command: &[&str], reason: &[&str]) -> Value {
    let mut blocked = Client::connect(port);
    let mut other = Client::connect(port);
    let id = blocked.call(&["CLIENT", "ID"]).integer().to_string();
    blocked.send(&resp::request(command)).expect("it is sent");
    wait::until("the client waits", Duration::from_secs(10), || {
        other.call(&["CLIENT", "LIST", "ID", &id]).text().contains(" flags=b ")
    });
    assert_eq!(info(port, "blocked_clients"), 1);
    let began = Instant::now();
    let words = [&["CLIENT", "UNBLOCK", &id], reason].concat();
    assert_eq!(other.call(&words).integer(), 1);
    let reply = blocked.read().expect("a reply");
    assert!(began.elapsed() < AT_ONCE, "{command:?} went on for {:?}", began.elapsed());
    assert_eq!(other.call(&words).integer(), 0, "it does not wait any more");
    assert_eq!(info(port, "blocked_clients"), 0);
    assert_eq!(blocked.call(&["PING"]), Value::Simple("PONG".to_owned()));
    reply
}

#[test]
fn client_unblock_ends_a_wait_for_keys_of_any_node_at_once_and_takes_no_element() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let error = Value::error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    for key in key_of_each(&cluster).values() {
        let pop = ["BLPOP", key, "0"];
        let read = ["XREAD", "BLOCK", "60000", "STREAMS", key, "$"];
        for command in [&pop[..], &read] {
            assert_eq!(unblock(port, command, &[]), Value::Null);
            assert_eq!(unblock(port, command, &["TIMEOUT"]), Value::Null);
            assert_eq!(unblock(port, command, &["ERROR"]), error);
        }
        let mut client = Client::connect(port);
        assert_eq!(client.call(&["RPUSH", key, "element"]).integer(), 1);
        assert_eq!(client.call(&["LLEN", key]).integer(), 1, "no request waits any more");
    }
}

#[test]
fn a_client_that_has_gone_or_was_killed_takes_no_element() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    let keys = key_of_each(&cluster);
    for (key, is_killed) in keys.values().flat_map(|key| [(key, false), (key, true)]) {
        let mut gone = Client::connect(port);
        let id = gone.call(&["CLIENT", "ID"]).integer().to_string();
        // The second one begins to wait when the connection is closed already.
        let pop = resp::request(&["BLPOP", key, "0"]);
        gone.send(&[&pop[..], &pop].concat()).expect("they are sent");
        wait::until("the client waits", AT_ONCE, || info(port, "blocked_clients") == 1);
        match is_killed {
            true => assert_eq!(client.call(&["CLIENT", "KILL", "ID", &id]).integer(), 1),
            false => drop(gone),
        }
        wait::until("it waits no more", AT_ONCE, || info(port, "blocked_clients") == 0);
        assert_eq!(client.call(&["RPUSH", key, "element"]).integer(), 1);
        assert_eq!(client.call(&["DEL", key]).integer(), 1, "nobody has taken it");
    }
}

/// Returns a client that has sent `BLPOP key 0` and then `behind`, and waits.
fn block(port: u16, key: &str, behind: &[u8]) -> Client {
    let mut client = Client::connect(port);
    client.send(&[&resp::request(&["BLPOP", key, "0"]), behind].concat()).expect("it is sent");
    wait::until("the client waits", AT_ONCE, || info(port, "blocked_clients") == 1);
    client
}

#[test]
fn a_push_right_behind_client_kill_stays_in_its_list() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    for key in key_of_each(&cluster).values() {
        let mut killed = block(port, key, b"");
        let kill = vec!["CLIENT", "KILL", "TYPE", "normal"];
        let replies =
            Client::connect(port).pipeline(&[kill, vec!["RPUSH", key, "job"], vec!["LLEN", key]]);
        assert_eq!(replies[2].integer(), 1);
        assert!(killed.read().is_err(), "it is closed without a reply");
    }
}

#[test]
fn a_blocked_client_that_closes_its_sending_side_behind_a_long_pipeline_runs_none_of_it() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    for key in key_of_each(&cluster).values() {
        let gone = block(port, key, &resp::request(&["LPOP", key]).repeat(60_000));
        gone.socket().shutdown(Shutdown::Write).expect("a connection");
        assert_eq!(gone.socket().read(&mut [0]).expect("the end"), 0);
    }
}

#[test]
fn a_client_of_a_node_that_was_declared_dead_takes_no_element() {
    let mut cluster = Cluster::start(3);
    let silent = cluster.ports()[0];
    let owner = cluster.ports()[1];
    let key = &key_of_each(&cluster)[&owner];
    let _gone = block(silent, key, b"");
    let mut client = Client::connect(owner);
    let timeout = Duration::from_secs(30);
    wait::until("it waits at the owner", timeout, || info(owner, "total_blocking_keys") == 1);
    cluster.node(silent).signal(Signal::STOP);
    let mut observer = Client::connect(owner + CLUSTER);
    wait::until("the owner knows that the node is dead", timeout, || {
        observer.call(&["CLUSTER", "NODES"]).text().lines().count() == 2
    });
    assert_eq!(client.call(&["RPUSH", key, "job"]).integer(), 1);
    assert_eq!(client.call(&["LLEN", key]).integer(), 1);
}

#[test]
fn errors_that_come_up_while_clients_wait_are_those_of_redis_through_any_node() {
    const WRONG: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
    const NO_GROUP: &str =
        "NOGROUP No such key '{b}1' or consumer group 'g' in XREADGROUP with GROUP option";
    let cluster = Cluster::start(2);
    let read = ["XREADGROUP", "GROUP", "g", "c", "BLOCK", "0", "STREAMS", "{b}1", ">"];
    let moves = ["BLMOVE", "{b}1", "{b}2", "LEFT", "LEFT", "0"];
    let group = ["XGROUP", "CREATE", "{b}1", "g", "$", "MKSTREAM"];
    let set = ["SET", "{b}1", "v"];
    for port in cluster.ports() {
        let mut blocked = Client::connect(port);
        let mut other = Client::connect(port);
        // What waits, what happens before and meanwhile, and the error.
        let cases: [(Words<'_>, Words<'_>, &[Words<'_>], &str); 4] = [
            (&read, &group, &[&set], WRONG),
            (&read, &group, &[&["DEL", "{b}1"]], NO_GROUP),
            (&read, &group, &[&["XGROUP", "DESTROY", "{b}1", "g"]], NO_GROUP),
            (
                &moves,
                &["SET", "{b}2", "v"],
                &[&set, &["DEL", "{b}1"], &["RPUSH", "{b}1", "v"]],
                WRONG,
            ),
        ];
        for (waits, before, meanwhile, error) in cases {
            other.call(&["DEL", "{b}1", "{b}2"]);
            assert!(!other.call(before).is_error());
            blocked.send(&resp::request(waits)).expect("it is sent");
            wait::until("the client waits", AT_ONCE, || info(port, "blocked_clients") == 1);
            meanwhile.iter().for_each(|words| assert!(!other.call(words).is_error()));
            assert_eq!(blocked.read().expect("a reply"), Value::error(error), "{waits:?}");
        }
    }
}
