//! `annulet dev`: one command, a whole cluster.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::database_modes::assert_modes;
use crate::support::cluster::{DRAIN, SENTINEL, address};
use crate::support::ports::PortRange;
use crate::support::process::{Process, annulet};
use crate::support::tools::{Telnet, redis_cli};
use crate::support::{Client, Value, wait};

/// Distance of the peer port from the client port.
const PEER: u16 = 200;

struct DevCluster {
    process: Process,
    first: u16,
    directory: TempDir,
    _block: PortRange,
}

fn start(nodes: u16) -> DevCluster {
    start_with(nodes, &[], &[])
}

fn start_with(nodes: u16, flags: &[&str], variables: &[(&str, &str)]) -> DevCluster {
    let block = PortRange::take();
    let directory = TempDir::new().expect("a temporary directory");
    let first = block.base + 1;
    let nodes = nodes.to_string();
    let port = first.to_string();
    let arguments = [&["dev", "--nodes", &nodes, "--port", &port], flags].concat();
    let mut process = Process::start(directory.path(), "dev", &arguments, variables);
    wait::until("dev says where to connect", Duration::from_secs(20), || {
        assert!(process.is_running(), "dev has ended: {}", process.log());
        process.output().contains(&format!("redis-cli -p {port}"))
    });
    DevCluster { process, first, directory, _block: block }
}

/// Returns the HTTP status of the dashboard at the address that was printed.
fn dashboard_status(dev: &DevCluster) -> String {
    let mut stream = wait::until_some("the dashboard is open", Duration::from_secs(20), || {
        TcpStream::connect(dev.process.output().split_once("http://")?.1.split_once('/')?.0).ok()
    });
    stream.write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response.split(' ').nth(1).expect("a status").to_owned()
}

#[test]
fn dev_says_where_to_connect_serves_every_key_on_every_port_and_stops_at_once() {
    let mut dev = start(3);
    let first = dev.first;
    for number in 0..9 {
        let key = format!("k{number}");
        let value = format!("v{number}");
        assert_eq!(redis_cli(first, &["SET", &key, &value]), "OK");
        for option in ["-2", "-3"] {
            assert_eq!(redis_cli(first + 2, &[option, "GET", &key]), value);
        }
    }
    assert_eq!(redis_cli(first + 1, &["DBSIZE"]), "9");
    assert_eq!(dashboard_status(&dev), "200");
    let status = annulet()
        .args(["status", "--wait", "--timeout", "20", "--namenode", &address(first - 1)])
        .output()
        .expect("annulet starts");
    assert!(status.status.success(), "{status:?}");

    dev.process.signal(Signal::TERM);
    let exit = dev.process.wait_for_exit(Duration::from_secs(2));
    assert_eq!(exit.code(), Some(0), "{}", dev.process.log());
    let kept: Vec<String> = std::fs::read_dir(dev.directory.path())
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned())
        .filter(|name| !name.starts_with("dev-"))
        .collect();
    assert_eq!(kept, Vec::<String>::new(), "dev keeps nothing on disk");
}

#[test]
fn dev_shards_database_0_or_the_databases_that_its_flag_names() {
    for flag in [None, Some("none"), Some("all"), Some("0,2")] {
        let flags: Vec<_> = flag.into_iter().flat_map(|it| ["--sharded-databases", it]).collect();
        let dev = start_with(2, &flags, &[]);
        assert_modes(&[dev.first, dev.first + 1], flag.unwrap_or("0"));
    }
}

#[test]
fn a_password_holds_for_the_ports_of_nodes_and_administrators_too() {
    let password = ("ANNULET_DATANODE__REQUIREPASS", "open sesame");
    let dev = start_with(2, &[], &[password]);
    let no_auth = Value::error("NOAUTH Authentication required.");
    let mut client = Client::connect(dev.first);
    assert_eq!(client.call(&["GET", "k"]), no_auth);
    let mut administrator = Client::connect(dev.first - 1);
    assert_eq!(administrator.call(&["TOPOLOGY"]), no_auth);
    assert_eq!(administrator.call(&["DRAIN", &address(dev.first)]), no_auth);
    assert_eq!(administrator.call(&["AUTH", password.1]), Value::ok());
    let topology = administrator.call(&["TOPOLOGY"]);
    let topology: serde_json::Value = serde_json::from_str(&topology.text()).expect("a document");
    let id = topology["cluster_id"].as_str().expect("an id");
    let version = annulet_cluster::message::PROTOCOL_VERSION.to_string();
    let greeting = ["PEER", &version, id, "stranger", &"0".repeat(32), "link"];
    let answer = Client::connect(dev.first + PEER).call(&greeting).items();
    assert_eq!(answer[1], Value::bulk("refused"), "{answer:?}");
    let answer = Client::connect(dev.first + PEER).call(&["ACTIVITY"]).items();
    assert_eq!(answer[1], Value::bulk("refused"), "{answer:?}");
    assert_eq!(dashboard_status(&dev), "401");

    let status = |variables: &[(&str, &str)]| {
        let mut status = annulet();
        status.args(["status", "--namenode", &address(dev.first - 1)]);
        status.envs(variables.iter().copied()).output().expect("annulet starts").status
    };
    assert!(status(&[]).success());
    let other_home = tempfile::tempdir().expect("a directory");
    let other_home = other_home.path().to_str().expect("a path of text");
    assert!(!status(&[("HOME", other_home), ("TMPDIR", other_home), password]).success());
}

#[test]
fn dev_takes_the_settings_of_both_servers_as_flags() {
    let flags = "--requirepass sesame --maxmemory 1gb --replica-rebuild-delay 1234 --bind 0.0.0.0";
    let dev = start_with(2, &Vec::from_iter(flags.split(' ')), &[]);
    let no_auth = Value::error("NOAUTH Authentication required.");
    assert_eq!(Client::connect(dev.first - 1).call(&["TOPOLOGY"]), no_auth);
    assert_eq!(dashboard_status(&dev), "401");
    let mut client = Client::connect(dev.first + 1);
    assert_eq!(client.call(&["GET", "k"]), no_auth);
    assert_eq!(client.call(&["AUTH", "sesame"]), Value::ok());
    for (name, value) in [("maxmemory", "1073741824"), ("replica-rebuild-delay", "1234")] {
        assert_eq!(client.call(&["CONFIG", "GET", name]).items()[1], Value::bulk(value));
    }
    assert!(TcpStream::connect(("127.0.0.2", dev.first)).is_ok());
    assert!(TcpStream::connect(("127.0.0.2", dev.first + PEER)).is_err());
}

#[test]
fn a_drain_in_dev_stops_that_node_and_not_the_process() {
    let mut dev = start(3);
    let first = dev.first;
    for number in 0..50 {
        assert_eq!(redis_cli(first, &["SET", &format!("k{number}"), "v"]), "OK");
    }
    let mut telnet = Telnet::open(first + 2 + DRAIN);
    telnet.type_line("k");
    let last = telnet.wait_for("drained:", Duration::from_secs(20));
    assert!(!last.contains("drained; exiting"), "the process has other nodes: {last}");
    telnet.wait_for_close(Duration::from_secs(5));
    wait::until("the node's port is closed", Duration::from_secs(5), || {
        redis_cli(first + 2, &["PING"]).contains("refused")
            || redis_cli(first + 2, &["PING"]).is_empty()
    });
    assert!(dev.process.is_running());
    assert_eq!(redis_cli(first + 1, &["DBSIZE"]), "50");
}

#[test]
fn scripts_are_removed_behind_the_requests_that_were_sent_before() {
    let dev = start(3);
    let mut clients: Vec<_> = (0..3).map(|node| Client::connect(dev.first + node)).collect();
    for round in 0..60 {
        let sha1 = clients[0].call(&["SCRIPT", "LOAD", "return KEYS[1]"]).text();
        let keys = ["k0", "k1", "k2", "k3"];
        let mut requests: Vec<_> = keys.map(|key| vec!["EVALSHA", &sha1, "1", key]).into();
        requests.push(vec!["SCRIPT", "FLUSH"]);
        let replies = clients[round % 3].pipeline(&requests);
        assert_eq!(replies[..4], keys.map(Value::bulk), "round {round}");
    }
}

#[test]
fn with_a_data_directory_it_keeps_its_keys_also_on_other_ports() {
    let block = PortRange::take();
    let directory = TempDir::new().expect("a temporary directory");
    let start = |nodes: &str, port: u16| {
        let arguments = [
            "dev",
            "--nodes",
            nodes,
            "--port",
            &port.to_string(),
            "--data-dir",
            "data",
            "--fsync",
            "always",
        ];
        Process::start(directory.path(), "dev", &arguments, &[])
    };
    for (port, count) in [(block.base + 1, 1), (block.base + 2, 2)] {
        let mut process = start("2", port);
        wait::until("dev is open", Duration::from_secs(20), || {
            process.output().contains("the data stays in data")
        });
        let mut client = Client::connect(port);
        (0..20).for_each(|key| {
            assert_eq!(client.call(&["INCR", &key.to_string()]), Value::Integer(count))
        });
        assert!(client.try_call(&["SHUTDOWN"]).is_err());
        assert!(process.wait_for_exit(Duration::from_secs(20)).success());
    }
    let mut fewer = start("1", block.base + 1);
    assert!(
        !fewer.wait_for_exit(Duration::from_secs(20)).success()
            && fewer.log().contains("use --nodes 2")
    );
}

#[test]
fn dev_opens_a_sentinel_port_on_each_node() {
    let block = PortRange::take();
    let directory = TempDir::new().expect("a temporary directory");
    let first = block.base + 1;
    let [port, sentinel] = [first, first + SENTINEL].map(|port| port.to_string());
    let arguments = ["dev", "--nodes", "2", "--port", &port, "--sentinel-port", &sentinel];
    let process = Process::start(directory.path(), "dev", &arguments, &[]);
    wait::until("dev names the Sentinel port", Duration::from_secs(20), || {
        process.output().contains(&format!("Sentinel port   redis-cli -p {sentinel}"))
    });
    let mut second = Client::connect(first + 1 + SENTINEL);
    wait::until("the second node lists the first", Duration::from_secs(20), || {
        let others = second.call(&["SENTINEL", "SENTINELS", "mymaster"]).items();
        matches!(&others[..], [Value::Array(fields)] if fields.contains(&Value::bulk(&sentinel)))
    });
}
