//! A cluster that was given no secret: once it has a password, every port asks for a credential.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use crate::metrics::page;
use crate::support::cluster::{
    CLUSTER, Cluster, DATA_DIRS, DRAIN, address, text, wait_for_port, wait_open,
};
use crate::support::ports::PortRange;
use crate::support::process::Process;
use crate::support::{Client, Value, wait};

const TIMEOUT: Duration = Duration::from_secs(20);
/// Distance of the peer port from the client port.
const PEER: u16 = 200;
const NO_DELAY: (&str, &str) = ("ANNULET_DATANODE__AUTH_FAILURE_DELAY_MS", "0");

fn call(client: &mut Client, line: &str) -> Value {
    client.call(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn assert_needs_credential(client: &mut Client, line: &str) {
    let reply = call(client, line);
    assert!(reply.is_error() && reply.text().starts_with("NOAUTH"), "{line}: {reply:?}");
}

/// Types lines at the drain port of a node, and returns all answers.
fn type_at_drain_port(port: u16, lines: &str) -> String {
    let mut stream = TcpStream::connect(address(port + DRAIN)).expect("the drain port");
    stream.write_all(lines.as_bytes()).expect("sent");
    stream.shutdown(Shutdown::Write).expect("closed");
    let mut answers = String::new();
    stream.read_to_string(&mut answers).expect("answers");
    answers
}

#[test]
fn without_a_password_anyone_reads_the_state_and_only_the_secret_changes_it() {
    let cluster = Cluster::start(1);
    let mut anonymous = Client::connect(cluster.namenode_port());
    for line in ["TOPOLOGY", "STATUS", "NODES", "INFO", "HELLO 2 AUTH default any"] {
        assert!(!call(&mut anonymous, line).is_error(), "{line}");
    }
    for line in ["RESETUSERS", "DRAIN a", "FORGET a", "REBALANCE", "UNSHARD 0 FLUSH", "ACCESS"] {
        assert_needs_credential(&mut anonymous, line);
    }
    let answer = call(&mut Client::connect(cluster.ports()[0] + PEER), "ACTIVITY").items();
    assert_eq!(answer[1], Value::bulk("refused"));

    // Another user has no default secret at first, and later one of their own.
    let home = tempfile::tempdir().expect("a directory");
    let home = home.path().to_str().expect("a path of text");
    let variables = [("HOME", home), ("TMPDIR", home)];
    let reset_users = || {
        let output = cluster.command(&["reset-users"]).envs(variables).output().expect("it starts");
        assert!(text(&output).contains("~/.annulet/secret of the user who"), "{}", text(&output));
        assert!(!output.status.success());
    };
    reset_users();
    let listen = address(cluster.ports()[0] + 1);
    let namenode = cluster.namenode_address();
    let arguments = ["datanode", "--listen", &listen, "--namenode", &namenode];
    let mut node = Process::start(cluster.directory.path(), "other", &arguments, &variables);
    assert_eq!(node.wait_for_exit(TIMEOUT).code(), Some(1));
    assert!(node.log().contains("differs for each user"), "{}", node.log());
    reset_users();
}

#[test]
fn a_password_of_a_command_closes_every_port() {
    for command in ["CONFIG SET requirepass sesame", "ACL SETUSER default >sesame"] {
        let block = PortRange::take();
        let namenode = block.base;
        let port = block.base + 1;
        let dashboard = block.base + 2;
        let metrics = block.base + 3;
        let directory = tempfile::tempdir().expect("a directory");
        let arguments = format!(
            "dev --nodes 1 --port {port} --dashboard-listen {} --metrics-listen {} --metrics-key-names yes",
            address(dashboard),
            address(metrics)
        );
        let arguments = Vec::from_iter(arguments.split(' '));
        let mut dev = Process::start(directory.path(), "dev", &arguments, &[NO_DELAY]);
        wait_open(&mut dev, port);
        wait_for_port(dashboard);
        let mut admin = Client::connect(port);
        let mut hot_key_is = |label: &str| {
            wait::until("the metrics have the hot key", TIMEOUT, || {
                admin.pipeline(&vec![vec!["INCR", "private"]; 1000]);
                page(metrics, "/metrics").1.contains(label)
            });
        };
        hot_key_is("key=\"private\"");
        assert_eq!(dashboard_status(dashboard, ""), "200");
        let mut watcher = Client::connect(namenode);
        assert!(!call(&mut watcher, "SUBSCRIBE topology").is_error());

        assert_eq!(call(&mut Client::connect(port), command), Value::ok());
        assert!(!page(metrics, "/metrics").1.contains("private"));
        assert_needs_credential(&mut Client::connect(port), "GET private");
        assert_needs_credential(&mut Client::connect(port + CLUSTER), "GET private");
        for line in ["TOPOLOGY", "NODES", "OVERVIEW", "RESETUSERS"] {
            assert_needs_credential(&mut Client::connect(namenode), line);
        }
        let end = std::iter::repeat_with(|| watcher.read()).find_map(Result::err);
        assert_eq!(end.map(|it| it.kind()), Some(std::io::ErrorKind::UnexpectedEof));
        assert!(!type_at_drain_port(port, "s\n").contains("serving"));
        assert!(type_at_drain_port(port, "s\nsesame\n").contains("serving"));
        assert_eq!(dashboard_status(dashboard, ""), "401");
        // The credentials are ":sesame".
        let header = "Authorization: Basic OnNlc2FtZQ==\r\n";
        assert_eq!(dashboard_status(dashboard, header), "200");

        assert_eq!(call(&mut admin, "CONFIG SET requirepass another"), Value::ok());
        assert_eq!(dashboard_status(dashboard, header), "401");
        assert!(type_at_drain_port(port, "s\nsesame\n").contains("wrong password"));
    }
}

fn dashboard_status(port: u16, header: &str) -> String {
    let mut stream = TcpStream::connect(address(port)).expect("the dashboard");
    write!(stream, "GET /api/cluster HTTP/1.0\r\nHost: localhost\r\n{header}\r\n").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response.split(' ').nth(1).expect("a status").to_owned()
}

#[test]
fn the_drain_port_asks_for_a_user_who_may_shut_the_node_down() {
    let password = ("ANNULET_DATANODE__REQUIREPASS", "open sesame");
    let mut cluster = Cluster::start_with(2, &[password, NO_DELAY]);
    let port = cluster.ports()[1];
    let mut admin = Client::connect(port);
    assert_eq!(admin.call(&["AUTH", password.1]), Value::ok());
    for line in ["ACL SETUSER app on >a ~* +@all -@admin", "ACL SETUSER operator on >b +shutdown"] {
        assert_eq!(call(&mut admin, line), Value::ok());
    }
    drop(admin);
    assert!(type_at_drain_port(port, "k\n").ends_with("password:\r\n"));
    for lines in ["k\nk\n", "k\nopen\n", "k\napp a\n", "k\noperator a\n", "GET / HTTP/1.1\n"] {
        assert!(type_at_drain_port(port, lines).contains("closed: wrong password"), "{lines}");
    }
    assert!(type_at_drain_port(port, "s\r\nopen sesame\r\n").contains("serving: 8192 slots"));
    assert!(type_at_drain_port(port, "k\noperator b\n").contains("drained"));
    assert!(cluster.node(port).wait_for_exit(TIMEOUT).success());
}

#[test]
fn a_node_that_is_loading_has_the_latest_password() {
    for setting in [None, Some(("ANNULET_DATANODE__REQUIREPASS", "old"))] {
        let mut cluster = Cluster::start_with(1, &[&[DATA_DIRS], setting.as_slice()].concat());
        let port = cluster.ports()[0];
        let mut admin = Client::connect(port);
        assert_eq!(call(&mut admin, "AUTH default old"), Value::ok());
        assert_eq!(call(&mut admin, "CONFIG SET requirepass new"), Value::ok());
        // The SHA-256 of "new" begins with these digits.
        wait::until("the data directory has the password", TIMEOUT, || {
            std::fs::read_to_string(cluster.data_dir(port).join("users"))
                .is_ok_and(|it| it.contains("#11507a0e"))
        });
        // Without a NameNode, the node never ends its loading.
        cluster.kill_all();
        cluster.start_node(port);
        let mut client = Client::connect(port);
        assert!(call(&mut client, "AUTH default old").is_error());
        assert_needs_credential(&mut client, "INFO");
        assert_eq!(call(&mut client, "AUTH new"), Value::ok());
        assert!(call(&mut client, "INFO").text().contains("loading:1"));
    }
}
