//! Clients that read their replies late, or not at all.

use std::io::ErrorKind;
use std::time::Duration;

use crate::support::cluster::{Cluster, info};
use crate::support::resp::request;
use crate::support::{Client, Value, unsharded, wait};

const MIB: u64 = 1024 * 1024;

#[test]
fn a_pipeline_that_is_sent_whole_before_the_first_reply_is_read_gets_all_replies() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    let value = "v".repeat(8000);
    let keys: Vec<String> = (0..100).map(|key| format!("key:{key}")).collect();
    for key in &keys {
        assert_eq!(client.call(&["SET", key, &value]), Value::ok());
    }
    // 400 MB of replies, more than sockets and nodes can hold.
    let mut requests = Vec::new();
    for number in 0..50_000 {
        requests.extend(request(&["GET", &keys[number % keys.len()]]));
    }
    client.send(&requests).expect("all requests are taken before a reply is read");
    for _ in 0..50_000 {
        assert_eq!(client.read().expect("a reply"), Value::bulk(&value));
    }
    let peak = info(port, "used_memory_peak");
    assert!(peak < 200 * MIB, "what waits are requests, not replies: {peak} bytes");
}

#[test]
fn clients_that_read_nothing_are_closed_when_their_requests_fill_the_room_of_all() {
    let mut cluster = Cluster::start(1);
    let port = cluster.next_port();
    let limit = ("ANNULET_DATANODE__MAXMEMORY_CLIENTS", "64000000");
    let namenode = cluster.namenode_address();
    cluster.start_node_by(port, &namenode, &[limit]);
    let mut reader = Client::connect(port);
    assert_eq!(reader.call(&["SET", "key", &"v".repeat(15_000)]), Value::ok());
    let requests = request(&["GET", "key"]).repeat(400_000);
    let mut silent: Vec<Client> = Vec::new();
    wait::until("one of them is closed", Duration::from_secs(60), || {
        let mut client = Client::connect(port);
        client.socket().set_write_timeout(Some(Duration::from_secs(5))).expect("a timeout");
        for _ in 0..10 {
            if let Err(error) = client.send(&requests) {
                assert_ne!(error.kind(), ErrorKind::WouldBlock, "nothing hangs");
                break;
            }
        }
        silent.push(client);
        info(port, "evicted_clients") > 0
    });
    assert_eq!(reader.call(&["STRLEN", "key"]), Value::Integer(15_000));
    let held = info(port, "mem_clients_normal");
    assert!(held <= 64_000_000, "{held} bytes");
}

#[test]
fn clients_that_write_large_values_at_the_same_moment_take_turns_and_none_is_closed() {
    let mut cluster = Cluster::start(1);
    let port = cluster.next_port();
    let limit = ("ANNULET_DATANODE__MAXMEMORY_CLIENTS", "8000000");
    let namenode = cluster.namenode_address();
    cluster.start_node_by(port, &namenode, &[limit]);
    let value = "v".repeat(2_000_000);
    let start = std::sync::Barrier::new(20);
    std::thread::scope(|threads| {
        for number in 0..20 {
            let value = &value;
            let start = &start;
            threads.spawn(move || {
                let mut client = Client::connect(port);
                let set = request(&["SET", &format!("key:{number}"), value]);
                start.wait();
                client.send(&set).expect("the connection stays open");
                assert_eq!(client.read().expect("a reply"), Value::ok());
            });
        }
    });
    assert_eq!(info(port, "evicted_clients"), 0);
}

#[test]
fn large_replies_arrive_through_every_node_and_evict_nothing() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut cache = Client::connect(ports[0]);
    assert_eq!(cache.call(&["CONFIG", "SET", "maxmemory", "32mb"]), Value::ok());
    wait::until("every node knows its limit", Duration::from_secs(30), || {
        ports.iter().all(|port| info(*port, "maxmemory") == 32 * MIB)
    });
    let value = "v".repeat(100_000);
    for key in 0..80 {
        assert_eq!(cache.call(&["SET", &key.to_string(), &value]), Value::ok());
    }
    let all = Value::Array(vec![Value::bulk(&value); 200]);
    for &port in &ports {
        let mut client = Client::connect(unsharded(port));
        (1..=200)
            .for_each(|len| assert_eq!(client.call(&["RPUSH", "list", &value]).integer(), len));
        assert!(client.call(&["LRANGE", "list", "0", "-1"]) == all);
        let _silent = [(); 4].map(|()| {
            let mut reader = Client::connect(unsharded(port));
            reader.send(&request(&["LRANGE", "list", "0", "-1"])).expect("a connection");
            reader
        });
        wait::until("readers are closed", Duration::from_secs(60), || {
            info(port, "evicted_clients") >= 3
        });
        assert!(client.call(&["LPOP", "list", "200"]) == all);
    }
    assert_eq!(cache.call(&["DBSIZE"]), Value::Integer(80));
}
