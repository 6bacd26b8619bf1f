//! Clients that together need more memory than the buffers have, and clients that read their replies late or not at all.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::Signal;

use crate::compression::start_pure_cache;
use crate::support::cluster::{Cluster, info, key_of_each};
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

/// Sets `maxmemory-clients` on all nodes.
fn limit_buffers(cluster: &Cluster, bytes: u64) {
    let ports = cluster.ports();
    let reply =
        Client::connect(ports[0]).call(&["CONFIG", "SET", "maxmemory-clients", &bytes.to_string()]);
    assert_eq!(reply, Value::ok());
    wait::until("every node knows its limit", Duration::from_secs(30), || {
        ports.iter().all(|port| info(*port, "buffer_clients_max_bytes") == bytes)
    });
}

/// Lets `count` clients run `work` at the same moment. Each gets its number.
fn together(port: u16, count: usize, work: impl Fn(usize, &mut Client) + Sync) {
    let start = std::sync::Barrier::new(count);
    std::thread::scope(|threads| {
        for number in 0..count {
            let work = &work;
            let start = &start;
            threads.spawn(move || {
                let mut client = Client::connect(port);
                start.wait();
                work(number, &mut client);
            });
        }
    });
}

#[test]
fn clients_with_large_requests_of_any_shape_take_turns_and_none_is_closed() {
    let cluster = Cluster::start_patient(2);
    let port = cluster.ports()[0];
    limit_buffers(&cluster, 4 * MIB);
    let small = "v".repeat(1000);
    let large = "v".repeat(500_000);
    together(port, 120, |number, client| {
        // A quarter of the clients use several slots.
        let tag = if number / 3 % 4 == 0 { "none".to_owned() } else { format!("{{{number}}}") };
        let keys: Vec<String> = (0..500).map(|key| format!("{tag}:{number}:{key}")).collect();
        let pairs = || keys.iter().map(|key| [key.as_str(), small.as_str()]);
        let requests = match number % 3 {
            0 => vec![request(&["SET", &keys[0], &large])],
            1 => vec![request(&["MSET"].into_iter().chain(pairs().flatten()).collect::<Vec<_>>())],
            _ => {
                let sets = pairs().map(|[key, value]| request(&["SET", key, value]));
                [request(&["MULTI"])].into_iter().chain(sets).chain([request(&["EXEC"])]).collect()
            }
        };
        client.send(&requests.concat()).expect("the connection stays open");
        for _ in &requests {
            let reply = client.read().expect("a reply");
            assert!(!matches!(reply, Value::Error(_)), "client {number}: {reply:?}");
        }
    });
    assert_eq!(Client::connect(port).call(&["DBSIZE"]), Value::Integer(40 + 80 * 500));
    assert_eq!(info(port, "evicted_clients"), 0);
}

#[test]
fn large_requests_for_a_stalled_node_do_not_delay_those_for_a_healthy_one() {
    let timeouts = [
        ("ANNULET_DATANODE__FORWARD_TIMEOUT_MS", "600000"),
        ("ANNULET_DATANODE__PEER_TIMEOUT_MS", "600000"),
    ];
    let mut cluster = Cluster::start_with(2, &timeouts);
    let [entry, stalled] = cluster.ports()[..] else { panic!("two nodes") };
    let keys = key_of_each(&cluster);
    let mut healthy = Client::connect(entry);
    assert_eq!(healthy.call(&["CONFIG", "SET", "cluster-node-timeout", "600000"]), Value::ok());
    limit_buffers(&cluster, 4 * MIB);
    cluster.node(stalled).pause();
    let value = "v".repeat(500_000);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            together(entry, 30, |_, client| {
                assert_eq!(client.call(&["SET", &keys[&stalled], &value]), Value::ok());
            })
        });
        wait::until("memory is short", Duration::from_secs(60), || {
            info(entry, "buffer_clients_bytes") > MIB
        });
        for _ in 0..20 {
            assert_eq!(healthy.call(&["SET", &keys[&entry], &value]), Value::ok());
        }
        assert!(info(entry, "buffer_clients_bytes") < 8 * MIB, "the others wait in their sockets");
        cluster.node(stalled).signal(Signal::CONT);
    });
    assert_eq!(info(entry, "evicted_clients"), 0);
}

#[test]
fn a_client_that_does_not_finish_its_request_is_closed_with_an_error_and_the_others_go_on() {
    let cluster = Cluster::start_patient(1);
    let port = cluster.ports()[0];
    limit_buffers(&cluster, 4 * MIB);
    let set = request(&["SET", "key", &"v".repeat(3_000_000)]);
    let mut stalled = Client::connect(port);
    stalled.send(&set[..2_900_000]).expect("a connection");
    wait::until("memory is short", Duration::from_secs(60), || {
        info(port, "buffer_clients_bytes") > MIB
    });
    assert_eq!(Client::connect(port).call(&["SET", "key", &"v".repeat(100_000)]), Value::ok());
    let reply = stalled.read().expect("an error");
    assert!(matches!(&reply, Value::Error(text) if text.contains("does not finish")), "{reply:?}");
}

#[test]
fn clients_that_read_large_replies_at_the_same_moment_take_turns_and_none_is_closed() {
    let cluster = Cluster::start_patient(2);
    let port = cluster.ports()[0];
    let value = "v".repeat(100_000);
    let all = Value::Array(vec![Value::bulk(&value); 80]);
    limit_buffers(&cluster, 32 * MIB);
    for key in key_of_each(&cluster).values() {
        let mut client = Client::connect(port);
        (1..=80).for_each(|len| assert_eq!(client.call(&["RPUSH", key, &value]).integer(), len));
        // The clients read one after the other, so most replies would have to wait in the node.
        let reading = std::sync::Mutex::new(());
        together(port, 30, |number, client| {
            let end = (100 + number).to_string();
            client.send(&request(&["LRANGE", key, "0", &end])).expect("a connection");
            client.socket().peek(&mut [0]).expect("the beginning of the reply");
            let _alone = reading.lock();
            assert!(client.read().expect("a reply") == all);
        });
    }
    assert_eq!(info(port, "evicted_clients"), 0);
}

#[test]
fn pipelines_and_mgets_of_large_values_on_several_nodes_take_turns_and_keep_their_order() {
    let cluster = Cluster::start_patient(2);
    let port = cluster.ports()[0];
    limit_buffers(&cluster, 16 * MIB);
    let keys: Vec<String> = (0..8).map(|key| key.to_string()).collect();
    let value_of = |key: &str| key.repeat(1_000_000);
    for key in &keys {
        assert_eq!(Client::connect(port).call(&["SET", key, &value_of(key)]), Value::ok());
    }
    together(port, 40, |number, client| {
        let keys: Vec<&str> = keys.iter().cycle().skip(number).take(8).map(|it| &**it).collect();
        let gets = keys.iter().map(|key| request(&["GET", key]));
        let rest = [request(&["MGET", keys[0], keys[1], keys[2]]), request(&["STRLEN", keys[0]])];
        client.send(&gets.chain(rest).collect::<Vec<_>>().concat()).expect("a connection");
        let values: Vec<Value> = keys.iter().map(|key| Value::bulk(value_of(key))).collect();
        let merged = Value::Array(values[..3].to_vec());
        for expected in values.iter().chain([&merged, &Value::Integer(1_000_000)]) {
            assert!(client.read().expect("a reply") == *expected);
        }
    });
    assert_eq!(info(port, "evicted_clients"), 0);
}

#[test]
fn large_replies_arrive_through_every_node_and_evict_nothing() {
    let cluster = start_pure_cache(2, &[]);
    let ports = cluster.ports();
    let mut cache = Client::connect(ports[0]);
    assert_eq!(cache.call(&["CONFIG", "SET", "maxmemory", "32mb"]), Value::ok());
    wait::until("every node knows its limit", Duration::from_secs(30), || {
        ports.iter().all(|port| info(*port, "maxmemory") == 32 * MIB)
    });
    limit_buffers(&cluster, 8 * MIB);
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

#[test]
fn clients_that_stream_large_writes_and_reads_are_not_closed_for_their_requests() {
    let cluster = Cluster::start_patient(2);
    let port = cluster.ports()[0];
    limit_buffers(&cluster, 4 * MIB);
    let value = "v".repeat(40_000);
    together(port, 20, |number, _| {
        let pair = |index: usize| {
            let key = format!("{number}:{}", index % 10);
            [request(&["SET", &key, &value]), request(&["GET", &key])].concat()
        };
        let requests: Vec<u8> = (0..300).flat_map(pair).collect();
        let expected = format!("+OK\r\n${}\r\n{value}\r\n", value.len()).into_bytes();
        let stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        std::thread::scope(|threads| {
            threads.spawn(|| (&stream).write_all(&requests).expect("the connection stays open"));
            let mut replies = vec![0; expected.len()];
            for _ in 0..300 {
                (&stream).read_exact(&mut replies).expect("the connection stays open");
                assert!(replies == expected, "client {number} has got a wrong reply");
            }
        });
    });
    assert_eq!(info(port, "evicted_clients"), 0);
}

#[cfg(target_os = "linux")]
#[test]
fn a_client_that_reads_slowly_outlasts_one_that_reads_nothing() {
    const VALUE_BYTES: usize = 20_000_000;
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    limit_buffers(&cluster, 32 * MIB);
    let [slow, _silent] = ["slow", "silent"].map(|key| {
        let mut client = Client::connect(port);
        let length = client.call(&["SETRANGE", key, &(VALUE_BYTES - 1).to_string(), "v"]);
        assert_eq!(length, Value::Integer(VALUE_BYTES as i64));
        client.send(&request(&["GET", key])).expect("the request is sent");
        client.socket().peek(&mut [0]).expect("the reply begins");
        client
    });
    let mut socket = slow.socket();
    let mut missing_bytes = format!("${VALUE_BYTES}\r\n").len() + VALUE_BYTES + 2;
    wait::until("a client is closed", Duration::from_secs(60), || {
        // This is at most 160 KB per second, so the socket buffers of the kernel could hide it for five seconds.
        std::thread::sleep(Duration::from_millis(200));
        missing_bytes -= socket.read(&mut [0; 32_000]).expect("a part of the reply");
        info(port, "evicted_clients") > 0
    });
    socket.read_exact(&mut vec![0; missing_bytes]).expect("the rest of the reply");
}
