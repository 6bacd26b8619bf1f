//! Latency is the time that a client waits, and a slow request names its cause.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::support::cluster::{
    LONG_FORWARD_TIMEOUT, ONE_REPLICA, TWO_REPLICAS, address, info, key_of_each,
};
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::{Client, Cluster, Value, process, resp, wait};

const WITHIN: Duration = Duration::from_secs(30);
/// For how long the tests let a request wait.
const DELAY: Duration = Duration::from_millis(400);

/// Returns the microseconds and the words of the latest entry in the slow log that begins with this command.
fn logged(port: u16, command: &str) -> Option<(u128, String)> {
    let log = Client::connect(port).call(&["SLOWLOG", "GET", "128"]);
    log.items().into_iter().map(Value::items).find_map(|mut entry| {
        assert_eq!(entry.len(), 6, "an entry has the fields of Redis");
        let words: Vec<_> = entry.remove(3).items().iter().map(Value::text).collect();
        (words[0] == command).then(|| (entry.remove(2).integer() as u128, words.join(" ")))
    })
}

/// Returns the p99 of a command in INFO, in microseconds.
fn p99(port: u16, command: &str) -> u128 {
    let text = Client::connect(port).call(&["INFO", "latencystats"]).text();
    let line = text.split_once(&format!("usec_{command}:")).expect("the command has a line").1;
    let micros = line.split_once("p99=").and_then(|it| it.1.split('.').next());
    micros.and_then(|it| it.parse().ok()).expect("a p99")
}

/// Sends a request, and waits until the node on `port` has read it and [`DELAY`] has passed. Returns when the request was sent.
fn send_and_delay(client: &mut Client, port: u16, request: &[&str]) -> Instant {
    let address = format!(" addr={} ", client.socket().local_addr().expect("an address"));
    let name = format!(" cmd={} ", request[0].to_lowercase());
    let began = Instant::now();
    client.send(&resp::request(request)).expect("it is sent");
    wait::until("the node has read the request", WITHIN, || {
        let list = Client::connect(port).call(&["CLIENT", "LIST"]).text();
        list.lines().any(|line| line.contains(&address) && line.contains(&name))
    });
    // The passing of time is what is measured.
    std::thread::sleep(DELAY);
    began
}

/// Checks that a request which has just been answered is reported with its whole wait, and with this cause.
#[track_caller]
fn assert_reported(port: u16, request: &[&str], began: Instant, cause: &str) {
    let waited = DELAY.as_micros()..=began.elapsed().as_micros();
    let (micros, words) = logged(port, request[0]).expect("an entry in the slow log");
    assert_eq!(words, format!("{} (waited for {cause})", request.join(" ")));
    assert!(waited.contains(&micros), "{micros} is not in {waited:?}");
    assert!(p99(port, &request[0].to_lowercase()) >= *waited.start());
}

#[test]
fn a_request_that_waits_for_a_paused_node_names_it() {
    let mut cluster = Cluster::start_with(2, &[LONG_FORWARD_TIMEOUT]);
    let [port, slow] = cluster.ports()[..] else { panic!("two nodes") };
    let keys = key_of_each(&cluster);
    Client::connect(port).call(&["CONFIG", "SET", "latency-monitor-threshold", "100"]);
    for request in [&["GET", &keys[&slow]][..], &["MGET", &keys[&port], &keys[&slow]], &["DBSIZE"]]
    {
        cluster.node(slow).pause();
        let mut client = Client::connect(port);
        let began = send_and_delay(&mut client, port, request);
        cluster.node(slow).signal(Signal::CONT);
        client.read().expect("a reply");
        assert_reported(port, request, began, &format!("node {}", address(slow)));
    }
    let mut client = Client::connect(port);
    client.call(&["MULTI"]);
    client.call(&["INCR", &keys[&slow]]);
    cluster.node(slow).pause();
    let began = send_and_delay(&mut client, port, &["EXEC"]);
    cluster.node(slow).signal(Signal::CONT);
    client.read().expect("a reply");
    assert_reported(port, &["EXEC"], began, &format!("node {}", address(slow)));

    let text = client.call(&["INFO", "latencystats"]).text();
    assert!(text.contains(&format!(":cause=node,node={},count=", address(slow))), "{text}");
    for event in ["fast-command", "wait-node"] {
        assert!(!client.call(&["LATENCY", "HISTORY", event]).items().is_empty(), "{event}");
    }
}

#[test]
fn a_write_that_waits_for_a_replica_names_it_on_every_node() {
    let mut cluster = Cluster::start_with(3, &[TWO_REPLICAS, LONG_FORWARD_TIMEOUT]);
    let [owner, other, slow] = cluster.ports()[..] else { panic!("three nodes") };
    let key = &key_of_each(&cluster)[&owner];
    for port in [owner, other] {
        let request = ["SET", key, "v"];
        cluster.node(slow).pause();
        let mut client = Client::connect(port);
        let began = send_and_delay(&mut client, port, &request);
        cluster.node(slow).signal(Signal::CONT);
        assert_eq!(client.read().expect("a reply"), Value::ok());
        assert_reported(port, &request, began, &format!("replica {}", address(slow)));
    }
}

#[test]
fn a_request_that_client_pause_holds_back_counts_from_its_arrival() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut admin = Client::connect(port);
    assert_eq!(admin.call(&["CLIENT", "PAUSE", "60000", "WRITE"]), Value::ok());
    let mut client = Client::connect(port);
    let began = Instant::now();
    client.send(&resp::request(&["SET", "k", "v"])).expect("it is sent");
    wait::until("the client is paused", WITHIN, || info(port, "blocked_clients") == 1);
    std::thread::sleep(DELAY);
    admin.call(&["CLIENT", "UNPAUSE"]);
    client.read().expect("a reply");
    assert_reported(port, &["SET", "k", "v"], began, &format!("client pause on {}", address(port)));
}

#[test]
fn the_wait_for_an_element_is_no_latency() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    for key in key_of_each(&cluster).values() {
        let mut client = Client::connect(port);
        client.call(&["CONFIG", "RESETSTAT"]);
        let began = Instant::now();
        let pipeline = [resp::request(&["BLPOP", key, "0"]), resp::request(&["ECHO", "behind"])];
        client.send(&pipeline.concat()).expect("it is sent");
        wait::until("it is blocked", WITHIN, || {
            cluster.ports().iter().any(|port| info(*port, "total_blocking_keys") == 1)
        });
        std::thread::sleep(DELAY);
        Client::connect(port).call(&["RPUSH", key, "job"]);
        (0..2).for_each(|_| drop(client.read().expect("a reply")));
        let otherwise = (began.elapsed() - DELAY).as_micros();
        assert!(p99(port, "blpop").max(p99(port, "echo")) <= otherwise);

        let began = Instant::now();
        client.call(&["BRPOP", key, &DELAY.as_secs_f32().to_string()]);
        assert!(p99(port, "brpop") <= (began.elapsed() - DELAY / 2).as_micros());
    }
}

#[test]
fn every_request_of_a_pipeline_is_in_the_histogram_once() {
    let cluster = Cluster::start_with(2, &[ONE_REPLICA]);
    let mut client = Client::connect(cluster.ports()[0]);
    let request = |number: usize| {
        let key = number.to_string();
        if number % 7 < 3 {
            resp::request(&["SET", &key, "v"])
        } else {
            resp::request(&["GET", &key])
        }
    };
    client.send(&(0..700).flat_map(request).collect::<Vec<_>>()).expect("it is sent");
    (0..700).for_each(|_| drop(client.read().expect("a reply")));
    for (command, count) in [("set", 300), ("get", 400)] {
        let histogram = client.call(&["LATENCY", "HISTOGRAM", command]).items().remove(1);
        assert_eq!(histogram.items().remove(1).integer(), count, "{command}");
    }
}

#[test]
fn requests_that_arrive_during_a_pause_count_from_their_own_arrival() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut admin = Client::connect(port);
    assert_eq!(admin.call(&["CLIENT", "PAUSE", "60000", "WRITE"]), Value::ok());
    let mut client = Client::connect(port);
    client.send(&resp::request(&["SET", "k", "v"])).expect("it is sent");
    wait::until("the client is paused", WITHIN, || info(port, "blocked_clients") == 1);
    // The last command is not in the first batch.
    let later = [resp::request(&["INCR", "n"]).repeat(200), resp::request(&["DECR", "n"])].concat();
    let expected_bytes = info(port, "total_net_input_bytes") + later.len() as u64;
    client.send(&later).expect("it is sent");
    wait::until("the node has read it", WITHIN, || {
        info(port, "total_net_input_bytes") >= expected_bytes
    });
    std::thread::sleep(2 * DELAY);
    admin.call(&["CLIENT", "UNPAUSE"]);
    (0..202).for_each(|_| drop(client.read().expect("a reply")));
    assert!(p99(port, "decr") >= DELAY.as_micros());
}

#[test]
fn a_request_that_waits_for_a_transaction_names_the_key_lock() {
    let mut cluster = Cluster::start_with(1, &[LONG_FORWARD_TIMEOUT]);
    let entry = cluster.ports()[0];
    let owner = ProxiedNode::start(&mut cluster);
    cluster.settle();
    let keys = key_of_each(&cluster);
    let pid = cluster.node(entry).pid();
    // The coordinator stops when it sends APPLY, which is the first step that has no keys.
    owner.peer.set_trap(("*step", Direction::In, 0), FrameAction::Cut, move |_| {
        process::signal(pid, Signal::STOP)
    });
    let mut writer = Client::connect(entry);
    writer
        .send(&resp::request(&["MSET", &keys[&entry], "1", &keys[&owner.port], "1"]))
        .expect("it is sent");
    owner.peer.wait_until_fired();
    let mut reader = Client::connect(owner.port);
    let request = ["GET", &keys[&owner.port]];
    let began = send_and_delay(&mut reader, owner.port, &request);
    cluster.node(entry).signal(Signal::CONT);
    assert_eq!(reader.read().expect("a reply"), Value::bulk("1"));
    let (micros, words) = logged(owner.port, "GET").expect("an entry in the slow log");
    assert!(
        words.contains("(waited for key lock on ") && micros <= began.elapsed().as_micros(),
        "{words}"
    );
}
