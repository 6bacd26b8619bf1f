//! TLS on every port, with real clients: who is refused, what the network sees, reloads, and switching a cluster over.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use annulet_client::{Options, TlsContext, TlsOptions};
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::cluster::{
    CLUSTER, DRAIN, ONE_REPLICA, Variable, address, assert_holds, fill, info, text, wait_for_port,
};
use crate::support::load::ClusterChange;
use crate::support::ports::PortRange;
use crate::support::process::{Process, annulet};
use crate::support::proxy::{ProxiedNode, Proxy};
use crate::support::resp::request;
use crate::support::tls::{CertificateAuthority, TLS};
use crate::support::tools::{Telnet, python, redis_cli};
use crate::support::{Client, Cluster, Load, Value, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
const MUTUAL: [Variable; 2] =
    [("ANNULET_DATANODE__TLS_AUTH_CLIENTS", "yes"), ("ANNULET_NAMENODE__TLS_AUTH_CLIENTS", "yes")];
const ALLOW_PLAINTEXT: [Variable; 2] = [
    ("ANNULET_DATANODE__TLS_ALLOW_PLAINTEXT", "yes"),
    ("ANNULET_NAMENODE__TLS_ALLOW_PLAINTEXT", "yes"),
];

fn start(nodes: u16, variables: &[Variable]) -> Cluster {
    Cluster::start_with(nodes, &[&TLS, variables].concat())
}

/// Returns the NameNode's port, and the client, cluster and peer port of the first node.
fn resp_ports(cluster: &Cluster) -> [u16; 4] {
    let node = cluster.ports()[0];
    [cluster.namenode_port(), node, node + CLUSTER, node + 200]
}

/// Runs `annulet LINE` in a directory, and returns its exit code and what it printed.
fn run(directory: &Path, line: &str) -> (Option<i32>, String) {
    let output =
        annulet().args(line.split(' ')).current_dir(directory).output().expect("it starts");
    (output.status.code(), text(&output))
}

#[test]
fn clients_and_subcommands_work_with_server_and_with_mutual_authentication() {
    for (variables, is_mutual) in [(&[][..], false), (&MUTUAL[..], true)] {
        let cluster = start(2, variables);
        let port = cluster.ports()[0];
        let directory = cluster.directory.path();
        let path = |name: &str| directory.join(name).display().to_string();

        let mut flags = vec!["--tls".to_owned(), "--cacert".to_owned(), path("ca.crt")];
        if is_mutual {
            flags.extend([
                "--cert".to_owned(),
                path("client.crt"),
                "--key".to_owned(),
                path("client.key"),
            ]);
        }
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(redis_cli(port, &[&flags[..], &["SET", key, key]].concat()), "OK");
            assert_eq!(redis_cli(port + CLUSTER, &[&flags[..], &["-c", "GET", key]].concat()), key);
        }
        let shards = redis_cli(port + CLUSTER, &[&flags[..], &["CLUSTER", "SHARDS"]].concat());
        assert!(shards.contains(&format!("tls-port\n{}", port + CLUSTER)), "{shards}");

        let mut arguments = vec![port.to_string(), path("")];
        arguments.extend(is_mutual.then(|| "client".to_owned()));
        let output = python(include_str!("redis_py/tls.py"), &arguments);
        assert!(output.status.success(), "{}", text(&output));

        let tls = TlsContext::client(TlsOptions {
            ca_cert_file: Some(path("ca.crt").into()),
            cert_file: is_mutual.then(|| path("client.crt").into()),
            key_file: is_mutual.then(|| path("client.key").into()),
            server_name: None,
        });
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let url = format!("rediss://{}", address(port));
            // Without options, the URL asks for TLS with the system's certificates, among which the test's CA is not.
            let error = Options::new().connect(&url).await.unwrap_err().to_string();
            assert!(error.contains("certificate"), "{error}");
            let client = Options::new().tls(tls.unwrap()).connect(&url).await.unwrap();
            assert!(client.watch().topology().generation() > 0, "the NameNode has answered");
            let value = vec![7; 8 << 20];
            client.set("large", &value).await.unwrap();
            assert!(client.get("large").await.unwrap().unwrap() == value);
        });

        let identity =
            if is_mutual { " --tls-cert-file client.crt --tls-key-file client.key" } else { "" };
        for command in ["backup dump.rdb", "restore --flush dump.rdb"] {
            let (code, text) = run(
                directory,
                &format!("{command} --node {} --tls-ca-cert-file ca.crt{identity}", address(port)),
            );
            assert_eq!(code, Some(0), "{text}");
        }
        cluster.assert_keys(7);
        let watch = cluster.start_subcommand(&["watch"]);
        wait::until("watch shows the members", TIMEOUT, || watch.output().contains(&address(port)));
    }
}

#[test]
fn plaintext_and_bad_client_certificates_are_refused_on_every_port() {
    let mut cluster = start(1, &MUTUAL);
    let directory = cluster.directory.path();
    cluster.ca.issue("expired", "client", 2020);
    CertificateAuthority::new(directory, "foreign-ca").issue("foreign", "client", 2100);
    for port in resp_ports(&cluster) {
        let reply = Client::connect_with(port, None).call(&["SET", "k", "v"]);
        assert_eq!(reply, Value::error("ERR this port requires TLS"));
        for (name, alert) in [
            (None, "CertificateRequired"),
            (Some("expired"), "CertificateExpired"),
            (Some("foreign"), "UnknownCA"),
        ] {
            let mut client = Client::connect_with(port, Some(cluster.ca.client_config(name)));
            let error = client.try_call(&["SET", "k", "v"]).unwrap_err().to_string();
            assert!(error.contains(alert), "{port}, {name:?}: {error}");
        }
    }
    cluster.assert_no_keys();
    for (flags, reason) in [
        ("--json", "it requires TLS"),
        ("--tls-ca-cert-file ca.crt", "it requires a client certificate"),
        ("--tls-ca-cert-file foreign-ca.crt", "not issued by a trusted CA"),
        ("--tls-ca-cert-file ca.crt --tls-server-name other", "not valid for the name other"),
    ] {
        let (code, text) =
            run(directory, &format!("status --namenode {} {flags}", cluster.namenode_address()));
        assert!(code == Some(1) && text.contains(reason) && !text.contains("start one"), "{text}");
    }
    let port = cluster.ports()[0];
    wait::until("the log has the reason", TIMEOUT, || {
        cluster.node(port).log().contains("its certificate has expired")
    });
}

#[test]
fn a_server_with_an_unusable_certificate_does_not_start() {
    let directory = TempDir::new().unwrap();
    let ca = CertificateAuthority::new(directory.path(), "ca");
    ca.issue("good", "127.0.0.1", 2100);
    ca.issue("expired", "127.0.0.1", 2020);
    ca.issue("misnamed", "other", 2100);
    CertificateAuthority::new(directory.path(), "foreign-ca").issue("foreign", "127.0.0.1", 2100);
    let pair = |cert, key| {
        format!("--tls-ca-cert-file ca.crt --tls-cert-file {cert} --tls-key-file {key}")
    };
    for (flags, reason) in [
        (pair("expired.crt", "expired.key"), "\"expired.crt\" has expired"),
        (pair("foreign.crt", "foreign.key"), "not issued by a trusted CA"),
        (pair("misnamed.crt", "misnamed.key"), "not valid for the name 127.0.0.1"),
        (pair("good.crt", "expired.key"), "does not match"),
        (pair("good.crt", "good.crt"), "no unencrypted private key"),
        (pair("good.key", "good.key"), "no certificate in PEM format"),
        (pair("missing.crt", "good.key"), "cannot read the TLS certificate file \"missing.crt\""),
        ("--tls-ca-cert-file ca.crt".to_owned(), "needs all of"),
        ("--tls-auth-clients yes".to_owned(), "needs all of"),
    ] {
        for server in ["datanode", "namenode --announce 127.0.0.1:7000"] {
            let (code, text) = run(directory.path(), &format!("{server} {flags}"));
            assert!(code == Some(2) && text.contains(reason), "{server} {flags}: {text}");
        }
    }
}

#[test]
fn health_probes_need_no_client_certificate_but_metrics_do() {
    let mut cluster = start(1, &MUTUAL);
    let node = cluster.next_port();
    let port = cluster.next_port();
    let _node = cluster.start_process(node, &["--metrics-listen", &address(port)]);
    wait_for_port(node);
    let get = |path: &str, tls| {
        let mut client = Client::connect_with(port, tls);
        client.send(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
        client.line().unwrap()
    };
    let tls = |name| Some(cluster.ca.client_config(name));
    wait::until("the node is ready", TIMEOUT, || get("/readyz", tls(None)) == "HTTP/1.1 200 OK");
    assert_eq!(get("/healthz", tls(None)), "HTTP/1.1 200 OK");
    assert_eq!(get("/metrics", tls(None)), "HTTP/1.1 403 Forbidden");
    assert_eq!(get("/metrics", tls(Some("client"))), "HTTP/1.1 200 OK");
    assert_eq!(get("/metrics", None), "HTTP/1.1 400 Bad Request");
}

#[test]
fn a_join_and_a_failover_show_no_key_value_or_password_on_the_network() {
    // The run without TLS shows that the capture would contain them.
    for tls in [&[][..], &TLS] {
        let mut cluster = Cluster::start_with(2, &[tls, &[ONE_REPLICA]].concat());
        let first = cluster.ports()[0];
        let victim = cluster.ports()[1];
        fill(first, "confidential", 2000);
        let joined = ProxiedNode::start_capturing(&mut cluster);
        cluster.settle();
        cluster.take_node(victim).kill();
        assert_holds(first, "confidential", 2000);
        cluster.settle();
        let front = Proxy::start(joined.port).capturing();
        let config = (!tls.is_empty()).then(|| cluster.ca.client_config(None));
        Client::connect_with(front.port, config).call(&["AUTH", "default", "confidential"]);
        for (proxy, word) in [
            (&front, "confidential"),
            (&joined.peer, "confidential"),
            (&joined.control, "REGISTER"),
        ] {
            assert_eq!(proxy.has_captured(word), tls.is_empty(), "{word}");
        }
    }
}

#[test]
fn stalled_handshakes_lock_out_neither_clients_nor_nodes() {
    let mut cluster = start(1, &[("ANNULET_DATANODE__MAXCLIENTS", "20")]);
    let port = cluster.ports()[0];
    let mut established = Client::connect(port);
    assert_eq!(established.call(&["SET", "k", "v"]), Value::ok());
    let stall = |port, number: usize| {
        let mut stream = TcpStream::connect(address(port)).unwrap();
        // The connection may be closed already, for a newer one.
        let _ = stream.write_all(&b"\x16\x03\x01\x02\x00\x01"[..number % 7]);
        stream
    };
    let _stalled: Vec<_> = [(cluster.namenode_port(), 600), (port, 100), (port + 200, 200)]
        .into_iter()
        .flat_map(|(port, count)| (0..count).map(move |number| stall(port, number)))
        .collect();
    let joined = cluster.add_node();
    cluster.settle();
    fill(joined, "k", 100);
    assert_eq!(established.call(&["GET", "k"]), Value::bulk("v"));
    let mut clients: Vec<Client> = Vec::new();
    for _ in 1..20 {
        clients.push(Client::connect(port));
        assert_eq!(clients.last_mut().unwrap().call(&["GET", "k"]), Value::bulk("v"));
    }
    assert_eq!(
        Client::connect(port).read().unwrap(),
        Value::error("ERR max number of clients reached")
    );
}

#[test]
fn a_stalled_handshake_ends_at_the_authentication_timeout() {
    let cluster = start(1, &[("ANNULET_DATANODE__AUTH_TIMEOUT_MS", "100")]);
    let mut stream = TcpStream::connect(address(cluster.ports()[0])).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn writes_of_a_client_that_closes_without_reading_still_run() {
    let cluster = start(2, &[]);
    let port = cluster.ports()[0];
    for client in 0..20 {
        let requests = (0..100).flat_map(|key| request(&["SET", &format!("{client}:{key}"), "v"]));
        Client::connect(port).send(&requests.collect::<Vec<u8>>()).unwrap();
    }
    let mut client = Client::connect(port);
    wait::until("all writes have run", TIMEOUT, || client.call(&["DBSIZE"]).integer() == 2000);
}

#[test]
fn certificates_behind_a_swapped_link_are_reloaded_and_a_broken_pair_is_ignored() {
    let mut cluster = start(1, &[]);
    let port = cluster.ports()[0];
    let directory = cluster.directory.path().to_owned();
    let swap = |link: &str, target: &str| {
        std::os::unix::fs::symlink(target, directory.join("link")).unwrap();
        std::fs::rename(directory.join("link"), directory.join(link)).unwrap();
    };
    let mut established = Client::connect(port);
    assert_eq!(established.call(&["SET", "k", "v"]), Value::ok());
    let new_ca = CertificateAuthority::new(&directory, "new-ca");
    new_ca.issue("renewed", "127.0.0.1", 2101);

    swap("node.crt", "renewed.crt");
    wait::until("the reload fails", TIMEOUT, || {
        cluster.node(port).log().contains("stay in use: the key in \"node.key\" does not match")
    });
    assert_eq!(
        (info(port, "tls_reload_failed"), info(port, "tls_certificate_expiry")),
        (1, 4_102_444_800)
    );

    swap("node.key", "renewed.key");
    swap("ca.crt", "new-ca.crt");
    for port in resp_ports(&cluster) {
        wait::until("the port has the new certificate", TIMEOUT, || {
            Client::connect_with(port, Some(new_ca.client_config(None))).try_call(&["PING"]).is_ok()
        });
    }
    // The old processes connect to this node, so they trust the new CA too.
    cluster.add_node();
    cluster.settle();
    assert_eq!(established.call(&["GET", "k"]), Value::bulk("v"));
    let info = established.call(&["INFO", "server"]).text();
    assert!(info.contains("tls_certificate_expiry:4133980800\r\ntls_reload_failed:0"), "{info}");
}

#[test]
fn a_running_cluster_switches_to_tls_under_load_without_an_error() {
    let mut cluster = Cluster::start_patient(2);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    let mut variables = cluster.variables.clone();
    variables.extend(TLS);
    for extra in [ALLOW_PLAINTEXT, MUTUAL] {
        cluster.variables = [&variables[..], &extra].concat();
        cluster.restart_namenode();
        cluster.settle();
        for (restarted, staying) in [(ports[0], ports[1]), (ports[1], ports[0])] {
            let load = Load::start(&[staying], ClusterChange::Resize);
            let mut node = cluster.take_node(restarted);
            node.signal(Signal::TERM);
            assert!(node.wait_for_exit(TIMEOUT).success(), "{}", node.log());
            cluster.start_node(restarted);
            cluster.settle();
            load.finish().assert_no_faults();
            let mut client = Client::connect(staying);
            let keys = client.call(&["KEYS", "*"]).items().into_iter().map(|it| it.text());
            let deletes: Vec<_> = keys
                .filter(|it| !it.starts_with("k:"))
                .map(|it| vec!["DEL".to_owned(), it])
                .collect();
            client.pipeline(&deletes);
        }
        cluster.connect_with_tls();
    }
    assert_holds(ports[0], "k", 1000);
    assert!(Client::connect_with(ports[0], None).call(&["PING"]).is_error());
}

#[test]
fn dev_has_tls_with_one_name_for_all_nodes_and_telnet_still_drains() {
    let block = PortRange::take();
    let directory = TempDir::new().unwrap();
    CertificateAuthority::new(directory.path(), "ca").issue("node", "cache.test", 2100);
    let line = format!(
        "dev --nodes 2 --port {} --tls-ca-cert-file ca.crt --tls-cert-file node.crt --tls-key-file node.key --tls-server-name cache.test --tls-auth-clients yes",
        block.base + 1
    );
    let dev = Process::start(directory.path(), "dev", &line.split(' ').collect::<Vec<_>>(), &[]);
    let suggested = wait::until_some("dev prints its banner", TIMEOUT, || {
        Some(dev.output().split_once(" status ")?.1.split_once("  ")?.0.to_owned())
    });
    assert!(dev.output().contains("--tls --cacert ca.crt --cert FILE --key FILE"));
    let mut telnet = Telnet::open(block.base + 2 + DRAIN);
    telnet.type_line("k");
    let (code, text) = run(directory.path(), &format!("status --wait --members 1 {suggested}"));
    assert_eq!(code, Some(0), "{text}");
}
