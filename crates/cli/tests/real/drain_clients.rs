//! The clients of a node that drains get their replies and then a closed connection.

use std::io::{Read, Write};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{info, key_of_each};
use crate::support::resp::request;
use crate::support::{Client, Cluster, wait};

const WAIT: Duration = Duration::from_secs(60);

#[test]
fn blocked_clients_are_closed_without_a_reply_and_nothing_runs_behind_their_command() {
    let mut cluster = Cluster::start(2);
    let leaver = cluster.ports()[0];
    let stays = cluster.ports()[1];
    let keys = key_of_each(&cluster);
    let block = |key: &String| {
        let mut client = Client::connect(leaver);
        let requests = [request(&["BLPOP", key, "0"]), request(&["RPUSH", key, "behind"])];
        client.send(&requests.concat()).expect("it is sent");
        client
    };
    let blocked: Vec<Client> = keys.values().map(block).collect();
    wait::until("both wait", WAIT, || info(leaver, "blocked_clients") == 2);
    let mut process = cluster.take_node(leaver);
    process.signal(Signal::TERM);
    for (client, key) in blocked.iter().zip(keys.values()) {
        let mut replies = String::new();
        client.socket().read_to_string(&mut replies).expect("an orderly close");
        assert_eq!(replies, "");
        let mut other = Client::connect(stays);
        other.call(&["RPUSH", key, "job"]);
        assert_eq!(other.call(&["LLEN", key]).integer(), 1);
    }
    assert_eq!(process.wait_for_exit(WAIT).code(), Some(0), "{}", process.log());
}

#[test]
fn a_client_that_sends_on_and_reads_late_gets_the_reply_to_every_command_that_has_run() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    client.call(&["SET", "{a}padding", &"x".repeat(10_000)]);
    let requests = [request(&["INCR", "{a}count"]), request(&["GET", "{a}padding"])].concat();
    let mut socket = client.socket().try_clone().expect("a socket");
    socket.write_all(&requests.repeat(100)).expect("it is sent");
    let sender = thread::spawn(move || {
        while socket.write_all(&requests).is_ok() {
            thread::sleep(Duration::from_millis(20));
        }
    });
    // The key may move again after the first node has given its slots away.
    ports[..2].iter().for_each(|port| cluster.node(*port).signal(Signal::TERM));
    wait::until("the port is closed", WAIT, || Client::try_connect(ports[0]).is_err());
    let mut replies = 0_u32;
    while let Ok(reply) = client.read() {
        assert!(!reply.is_error(), "{reply:?}");
        replies += 1;
    }
    sender.join().expect("the connection is closed");
    let count = Client::connect(ports[2]).call(&["GET", "{a}count"]).text();
    assert_eq!(count, replies.div_ceil(2).to_string());
}

#[test]
fn a_worker_can_record_its_last_job_on_a_second_connection() {
    let mut cluster = Cluster::start(2);
    let leaver = cluster.ports()[0];
    let [mut consumer, mut recorder] = [leaver; 2].map(Client::connect);
    recorder.call(&["RPUSH", "queue", "job"]);
    assert_eq!(consumer.call(&["BRPOP", "queue", "0"]).items()[1].text(), "job");
    cluster.node(leaver).signal(Signal::TERM);
    assert!(consumer.read().is_err(), "the connection is closed");
    assert_eq!(recorder.call(&["SADD", "running", "job"]).integer(), 1);
}
