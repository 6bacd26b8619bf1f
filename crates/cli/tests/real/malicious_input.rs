//! Malicious input of the kinds that have caused faults in Redis and similar servers. After each test the same
//! processes are running, have not grown, and serve clients.

use std::io::{ErrorKind, Read, Write};
use std::thread;
use std::time::{Duration, Instant};

use crate::support::cluster::{CLUSTER, Cluster};
use crate::support::resp::request;
use crate::support::{Client, Value};

/// Distance of the port for other nodes from the client port.
const PEER: u16 = 200;
/// The growth of a process that is allowed after malicious input.
const GROWTH_MIB_MAX: u64 = 64;

/// Checks that the node serves clients and has not grown.
#[track_caller]
fn assert_well(cluster: &mut Cluster, port: u16, before_mib: u64) {
    assert_eq!(Client::connect(port).call(&["PING"]), Value::Simple("PONG".to_owned()));
    let node = cluster.node(port);
    assert!(node.is_running(), "it has ended: {}", node.log());
    assert!(!node.log().contains("panicked"), "{}", node.log());
    let after_mib = node.resident_kib() >> 10;
    assert!(after_mib < before_mib + GROWTH_MIB_MAX, "{before_mib} MiB, then {after_mib} MiB");
}

#[test]
fn lengths_that_are_declared_and_never_sent_take_no_memory() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let before = cluster.node(port).resident_kib() >> 10;
    let declared: [&[u8]; 5] = [
        b"*1048576\r\n",
        b"*1048576\r\n$536870912\r\n",
        b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\n",
        b"*2\r\n$3\r\nGET\r\n$536870912\r\nabc",
        b"*1048576\r\n$1\r\na\r\n$1\r\n",
    ];
    let mut open = Vec::new();
    for _ in 0..20 {
        for input in declared {
            for port in [port, port + CLUSTER, port + PEER] {
                let mut client = Client::connect(port);
                // Some connections are refused at once.
                let _ = client.send(input);
                open.push(client);
            }
        }
    }
    assert_well(&mut cluster, port, before);
    drop(open);
    assert_well(&mut cluster, port, before);
}

#[test]
fn a_storm_of_protocol_errors_keeps_no_other_client_waiting() {
    const PATIENCE: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::start_alone(1);
    let port = cluster.ports()[0];
    let before = cluster.node(port).resident_kib() >> 10;
    let slowest = thread::scope(|scope| {
        let storm = scope.spawn(move || {
            for round in 0..1500_u32 {
                let Ok(mut client) = Client::try_connect(port) else { continue };
                let input: [&[u8]; 3] =
                    [b"*1\r\n$x\r\n", b"*-5000000000\r\n", b"\x00\xff*\r\n\"\r\n"];
                let _ = client.send(input[round as usize % 3]);
            }
        });
        let mut good = Client::connect(port);
        let mut slowest = Duration::ZERO;
        while !storm.is_finished() {
            let began = Instant::now();
            assert_eq!(good.call(&["SET", "k", "v"]), Value::ok());
            slowest = slowest.max(began.elapsed());
        }
        slowest
    });
    eprintln!("others waited {slowest:?} at most");
    assert!(slowest < PATIENCE, "took {slowest:?}");
    assert_well(&mut cluster, port, before);
}

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

/// Returns a `FWD` frame that claims to have `count` commands. `number` is its id, its topology version and its tracker.
fn forward(db: u8, count: u16, number: u64, requests: &[u8]) -> Vec<u8> {
    let lengths = [&count.to_le_bytes()[..], &[0; 2], &(requests.len() as u32).to_le_bytes()];
    let numbers = number.to_le_bytes().repeat(3);
    [&b"FWD\x02"[..], &[db], &lengths.concat(), &[u8::MAX; 8], &numbers, requests].concat()
}

#[test]
fn unauthenticated_connections_to_the_peer_port_are_closed_whatever_they_send() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let before = cluster.node(port).resident_kib() >> 10;
    let forward = forward(0, 1, 1, PING);
    let large = request(&["PEER", &"x".repeat(20_000)]);
    let inputs: [&[u8]; 9] = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"*1\r\n$999999999\r\n",
        b"*99999\r\n",
        b"*1\r\n*1\r\n*1\r\n",
        b"*6\r\n$4\r\nPEER\r\n$1\r\n1\r\n$1\r\nc\r\n$1\r\nn\r\n$1\r\n0\r\n$4\r\nlink\r\n",
        b"*7\r\n$5\r\nLEARN\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n",
        b"\xff\xfe\xfd\x00\r\n",
        &forward,
        &large,
    ];
    for input in inputs {
        let mut anonymous = Client::connect(port + PEER);
        // The connection may be closed before everything is sent.
        let _ = anonymous.send(input);
        let mut answer = Vec::new();
        if let Err(error) = anonymous.socket().read_to_end(&mut answer) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{}", input.escape_ascii());
        }
        let answer = String::from_utf8_lossy(&answer);
        assert!(!answer.contains("PONG") && answer.len() < 1000, "{answer}");
        assert_well(&mut cluster, port, before);
    }
}

#[test]
fn frames_that_lie_end_the_link_between_nodes_and_nothing_else() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let before = cluster.node(port).resident_kib() >> 10;
    let topology = cluster.ask("TOPOLOGY");
    let cluster_id = topology["cluster_id"].as_str().expect("an id").to_owned();
    let version = annulet_cluster::message::PROTOCOL_VERSION.to_string();
    let inc = "0".repeat(32);
    let greeting = request(&["PEER", &version, &cluster_id, "stranger", &inc, "link"]);
    let call = |name: &str, body: &[u8]| {
        let head = format!("*4\r\n$4\r\nCALL\r\n$1\r\n1\r\n${}\r\n{name}\r\n", name.len());
        [head.as_bytes(), format!("${}\r\n", body.len()).as_bytes(), body, b"\r\n"].concat()
    };
    let frames: Vec<Vec<u8>> = vec![
        forward(0, u16::MAX, 1, b"x"),
        forward(0, 256, 1, b""),
        forward(0, 1, u64::MAX, b"*1\r\n$9999\r\nx"),
        forward(99, 1, 1, PING),
        forward(0, 3, 1, PING),
        forward(0, 0, 1, PING),
        [&forward(0, 1, 1, PING)[..9], &[0xff; 32]].concat(),
        call("Gather", b"\0\x01\x070-99999\0\x06PING\r\n"),
        call("Gather", b"\0\x01\x035-1\0\x08DBSIZE\r\n"),
        call("Gather", b"\0\x01\x070-16383\0\x06PING\r\n"),
        call("Gather", b"\0\x01\x070-16383\0\x10*2\r\n$6\r\nDBSIZE\r\n"),
        call("Scan", b"\0\xff\x7f\x08SCAN x\r\n"),
        call("Scan", b"\0\xff\x7f\x06PING\r\n"),
        call("Scan", b"\0\x80\x80\x01\x08SCAN 0\r\n"),
        call("Scan", b"\0\xff\x7f\x1bSCAN 18446744073709551615\r\n"),
        call("GetScripts", b"\xff\xff\xff\xff\xff\xff\xff\x7f"),
        call("StoreScript", b"\x01\xff\xff\xff\xff\x0f"),
        call("Unknown", b""),
        b"RES\x01\0\x01\0\0\0\0\0\0\0\x01\x01\x01\x01".to_vec(),
        b"*1\r\n$3\r\nFWD\r\n".to_vec(),
        b"*4\r\n$4\r\nCALL\r\n$1\r\n1\r\n$4\r\nScan\r\n$1073741825\r\n".to_vec(),
    ];
    for frame in frames {
        let mut peer = Client::connect(port + PEER).prove(&format!("{cluster_id} stranger {inc}"));
        peer.send(&greeting).expect("sent");
        let welcome = peer.read().expect("an answer").items();
        assert_eq!(welcome[1], Value::bulk("ok"), "{welcome:?}");
        peer.socket().write_all(&frame).expect("sent");
        // The node may close the connection or answer, but must not hang.
        peer.socket().shutdown(std::net::Shutdown::Write).expect("closed");
        let mut answer = Vec::new();
        if let Err(error) = peer.socket().read_to_end(&mut answer) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{}", frame.escape_ascii());
        }
        assert!(answer.len() < 10_000, "{} bytes", answer.len());
        assert_well(&mut cluster, port, before);
    }
}

#[test]
fn a_web_page_runs_nothing_on_any_port() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    let shares = cluster.shares();
    let drain = format!("DRAIN {}\r\n", crate::support::cluster::address(ports[0]));
    let set = "SET web page\r\nFLUSHALL\r\n".to_owned();
    assert_eq!(Client::connect(ports[0]).call(&["SET", "k", "v"]), Value::ok());
    let header = "Host: localhost\r\nContent-Type: text/plain\r\n\r\n";
    let targets = [(ports[0], &set), (ports[0] + CLUSTER, &set), (cluster.namenode_port(), &drain)];
    for (port, body) in targets {
        for line in ["POST / HTTP/1.1", "post / HTTP/1.1", "GET / HTTP/1.1", "PUT /k HTTP/1.1"] {
            let mut page = Client::connect(port);
            let text = format!("{line}\r\n{header}{body}");
            page.send(text.as_bytes()).expect("sent");
            let mut answer = Vec::new();
            // Closing a connection with unread input resets it.
            if let Err(error) = page.socket().read_to_end(&mut answer) {
                assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{line}");
            }
            let answer = String::from_utf8_lossy(&answer);
            let is_post = line.to_ascii_uppercase().starts_with("POST");
            assert!(!is_post || answer.is_empty(), "no reply to {line}: {answer}");
            assert!(!answer.contains("+OK"), "{line}: {answer}");
        }
    }
    for process in [cluster.node(ports[0]).log(), cluster.namenode().log()] {
        assert!(process.contains("a web page sends HTTP"), "{process}");
    }
    assert_eq!(
        Client::connect(ports[1]).call(&["MGET", "web", "k"]).items(),
        [Value::Null, Value::bulk("v")]
    );
    cluster.settle();
    assert_eq!(cluster.shares(), shares);
}
