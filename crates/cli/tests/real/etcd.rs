//! NameNodes on etcd: a stand-by takes over, and nothing is lost or overwritten.

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use crate::metrics::page;
use crate::support::cluster::{
    DATA_DIRS, LONG_FORWARD_TIMEOUT, ONE_REPLICA, Variable, address, assert_holds, fill, info,
    info_text, owners, text,
};
use crate::support::etcd::{ELECTION_TIMEOUT, EtcdCluster, is_leader, list, try_post};
use crate::support::load::ClusterChange;
use crate::support::process::{self, Process};
use crate::support::{Client, Load, Value, wait};

const KEYS: usize = 20_000;

/// The default of `etcd_lease_s`.
const LEASE: Duration = Duration::from_secs(2);

/// What happens during a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    LeaderKilled,
    /// The leader is paused until the nodes have left it, and then resumes.
    LeaderPaused,
    /// The member that leads etcd is killed.
    EtcdMemberKilled,
    /// The leader, the member that leads etcd and a DataNode stop without closing a connection.
    MachineLost,
}

/// Causes a fault in the middle of a join, under load on the first of three nodes with one replica. Checks that the join completes and
/// nothing is lost. Returns for how long after etcd was available no NameNode led.
fn join_with(fault: Fault, variables: &[Variable]) -> Duration {
    let mut cluster = EtcdCluster::start(3, 3, &[variables, &[ONE_REPLICA]].concat());
    let first = cluster.nodes[0];
    fill(first, "k", KEYS);
    let load = Load::start(&[first], ClusterChange::Resize);
    let leader = cluster.leader();
    let etcd_leader = cluster.etcd_leader();
    let newcomer = cluster.add_node();
    wait::until("some slots have moved, and not all", ELECTION_TIMEOUT, || {
        let moves = &cluster.ask("STATUS")["moves"];
        moves["done"] != 0 && moves["done"] != moves["total"]
    });
    let victims = match fault {
        Fault::LeaderKilled | Fault::LeaderPaused => vec![leader],
        Fault::EtcdMemberKilled => vec![etcd_leader],
        Fault::MachineLost => vec![leader, etcd_leader, cluster.nodes[1]],
    };
    let mut victims: Vec<Process> = victims.into_iter().map(|it| cluster.take(it)).collect();
    match fault {
        Fault::LeaderKilled | Fault::EtcdMemberKilled => victims[0].kill(),
        Fault::LeaderPaused | Fault::MachineLost => {
            victims.iter().for_each(|it| it.signal(Signal::STOP))
        }
    }
    cluster.etcd_leader();
    let available = Instant::now();
    // A leader that has lost etcd steps down only when its lease ends.
    let mut takeover = Duration::ZERO;
    wait::until("a NameNode leads under a lease from after the fault", ELECTION_TIMEOUT, || {
        let mut running =
            cluster.namenodes.into_iter().filter(|it| cluster.processes.contains_key(it));
        let has_leader = running.any(is_leader);
        if !has_leader {
            takeover = available.elapsed();
        }
        has_leader && available.elapsed() > LEASE
    });
    cluster.settle();
    if fault == Fault::LeaderPaused {
        victims[0].signal(Signal::CONT);
        wait::until("it steps down", ELECTION_TIMEOUT, || victims[0].log().contains("steps down"));
        cluster.processes.insert(leader, victims.remove(0));
        assert_eq!(cluster.wait_for_standby(), leader);
    }
    load.wait_for_more(500);
    let members = cluster.nodes.iter().filter(|it| cluster.processes.contains_key(it)).count();
    let share =
        owners(&cluster.ask("TOPOLOGY")).into_iter().filter(|it| *it == Some(newcomer)).count();
    // The slots are not balanced while the cluster waits for a node.
    let shares = members + usize::from(fault == Fault::MachineLost);
    assert!(share >= 16384 / shares, "{share}");
    assert_holds(newcomer, "k", KEYS);
    let report = load.finish();
    report.assert_no_wrong_values();
    assert_eq!(report.vanished(), 0);
    if fault != Fault::MachineLost {
        report.assert_no_faults();
    }
    println!(
        "{fault:?}: a leader after {takeover:.1?}; slowest request {:.1?}; errors {:?}",
        report.slowest, report.faults.errors
    );
    takeover
}

#[test]
fn a_takeover_undoes_config_set_only_if_the_standby_has_started_after_it() {
    let explicit = ("ANNULET_NAMENODE__REPLICA_REBUILD_DELAY", "1000");
    let mut cluster = EtcdCluster::start(1, 1, &[explicit]);
    let mut client = Client::connect(cluster.nodes[0]);
    assert_eq!(client.call(&["CONFIG", "SET", "replica-rebuild-delay", "2000"]), Value::ok());
    for expected in ["2000", "1000"] {
        let leader = cluster.leader();
        cluster.take(leader).kill();
        cluster.settle();
        // The node has all earlier decisions when this one is answered.
        assert_eq!(client.call(&["CONFIG", "SET", "timeout", "0"]), Value::ok());
        let shown = client.call(&["CONFIG", "GET", "replica-rebuild-delay"]).items();
        assert_eq!(shown[1].text(), expected);
        cluster.start_namenode(leader, &[]);
        cluster.wait_for_standby();
    }
}

#[test]
fn clients_do_not_notice_that_the_leader_is_killed_during_a_join() {
    join_with(Fault::LeaderKilled, &[LONG_FORWARD_TIMEOUT, DATA_DIRS]);
}

#[test]
fn a_leader_that_is_paused_past_its_lease_during_a_join_resumes_as_a_standby() {
    join_with(Fault::LeaderPaused, &[LONG_FORWARD_TIMEOUT]);
}

#[test]
fn clients_do_not_notice_that_the_leading_member_of_etcd_is_killed_during_a_join() {
    join_with(Fault::EtcdMemberKilled, &[LONG_FORWARD_TIMEOUT]);
}

#[test]
fn no_write_is_lost_with_a_machine_that_has_both_leaders_and_a_datanode() {
    join_with(Fault::MachineLost, &[LONG_FORWARD_TIMEOUT]);
}

#[test]
#[ignore = "measures time: scripts/test --long etcd"]
fn with_default_timeouts_a_standby_leads_within_two_lease_periods() {
    for fault in
        [Fault::LeaderKilled, Fault::LeaderPaused, Fault::EtcdMemberKilled, Fault::MachineLost]
    {
        assert!(join_with(fault, &[]) <= 2 * LEASE);
    }
}

#[test]
#[ignore = "takes a minute: scripts/test --long etcd"]
fn checkpoints_bound_the_keys_and_the_history_in_etcd() {
    let mut cluster = EtcdCluster::start(1, 1, &[]);
    let mut client = Client::connect(cluster.nodes[0]);
    // Each change is a chunk of the log, and 1,000 of them lead to a checkpoint.
    for value in 1..=2100 {
        assert_eq!(
            client.call(&["CONFIG", "SET", "slowlog-max-len", &value.to_string()]),
            Value::ok()
        );
    }
    let all_keys = |revision| json!({ "key": "AA==", "range_end": "AA==", "count_only": true, "revision": revision });
    let keys = cluster.post("kv/range", &all_keys(0));
    assert!(
        keys["count"].as_str().and_then(|it| it.parse::<u32>().ok()).is_some_and(|it| it <= 1004),
        "{keys}"
    );
    let history = try_post(cluster.members[0], "kv/range", &all_keys(500));
    assert!(format!("{history:?}").contains("compacted"), "{history:?}");
    let settings = cluster.ask("STATUS")["settings"].clone();
    cluster.take(cluster.nodes[0]).kill();
    cluster.take(cluster.leader()).signal(Signal::TERM);
    assert_eq!(cluster.ask("STATUS")["settings"], settings);
}

#[test]
fn clients_are_served_while_etcd_has_no_quorum_and_a_leader_returns_with_it() {
    let mut cluster = EtcdCluster::start(3, 2, &[ONE_REPLICA]);
    let load = Load::start(&cluster.nodes, ClusterChange::Resize);
    let [first, second] = [cluster.members[0], cluster.members[1]];
    [first, second].into_iter().for_each(|it| cluster.take(it).kill());
    wait::until("no NameNode leads", ELECTION_TIMEOUT, || {
        !cluster.namenodes.into_iter().any(is_leader)
    });
    let status = text(&cluster.annulet(&["status"]));
    assert!(status.contains("no leader is known") && status.contains("etcd at"), "{status}");
    assert_eq!(cluster.namenodes.map(|it| info(it, "store_available")), [0, 0]);
    load.wait_for_more(2000);
    cluster.start_member(first, &[]);
    cluster.add_node();
    cluster.settle();
    load.finish().assert_no_faults();
}

#[test]
fn a_standby_names_the_leader_and_watchers_go_on_when_it_takes_over() {
    let mut cluster = EtcdCluster::start(1, 1, &[]);
    let standby = cluster.wait_for_standby();
    let leader = cluster.leader();
    let refusal = Client::connect(standby).call(&["TOPOLOGY"]);
    assert!(
        format!("{refusal:?}").contains(&format!("NOTLEADER {} is", address(leader))),
        "{refusal:?}"
    );
    assert_eq!(
        (info(standby, "is_leader"), info_text(standby, "leader_address")),
        (0, address(leader))
    );
    let status = process::annulet()
        .args(["status", "--namenode", &address(standby)])
        .output()
        .expect("it starts");
    assert!(
        text(&status).contains(&format!(
            "leader {}  stand-by {}",
            address(leader),
            address(standby)
        )),
        "{}",
        text(&status)
    );
    // The first uses the client library.
    let watchers = [&["watch"][..], &["watch", "--json"]].map(|arguments| {
        let namenodes = list(&cluster.namenodes);
        Process::start(
            cluster.directory.path(),
            "watch",
            &[arguments, &["--namenode", &namenodes]].concat(),
            &[],
        )
    });
    let wait_until_shown = |port| {
        wait::until("the watchers show the node", ELECTION_TIMEOUT, || {
            watchers.iter().all(|it| it.output().contains(&address(port)))
        })
    };
    wait_until_shown(cluster.nodes[0]);

    let mut old = cluster.take(leader);
    old.signal(Signal::TERM);
    assert!(old.wait_for_exit(ELECTION_TIMEOUT).success());
    // It has revoked its lease.
    let leases = cluster.post("lease/leases", &json!({}));
    assert_eq!(leases["leases"].as_array().map(Vec::len), Some(1), "{leases}");
    wait_until_shown(cluster.add_node());
    assert_eq!(cluster.leader(), standby);
}

#[test]
fn a_watch_that_starts_while_no_namenode_leads_says_so() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let namenode = cluster.namenodes[0];
    cluster.take(cluster.members[0]).kill();
    cluster.start_namenode(namenode, &[]);
    let arguments = ["watch", "--namenode", &address(namenode)];
    let output = process::annulet().args(arguments).output().expect("it starts");
    assert!(text(&output).contains("leads: no leader is known"), "{}", text(&output));
    assert!(!text(&output).contains("annulet namenode"), "{}", text(&output));
}

#[test]
fn a_running_cluster_moves_from_the_embedded_store_to_etcd() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let [first, second] = cluster.namenodes;
    cluster.start_embedded_namenode(first);
    // These nodes know one NameNode only.
    let nodes = [(); 2].map(|()| cluster.add_node_by(&address(first)));
    cluster.settle();
    fill(nodes[0], "k", 2000);
    let load = Load::start(&nodes, ClusterChange::Resize);
    let before = cluster.ask("TOPOLOGY");

    cluster.take(first).kill();
    cluster.start_namenode(first, &[]);
    let file = cluster.directory.path().join(format!("data-{first}/namenode.redb"));
    wait::until("the file is retired", ELECTION_TIMEOUT, || !file.exists());
    cluster.start_namenode(second, &[]);
    cluster.wait_for_standby();
    cluster.take(first).kill();
    // As after a crash between the import and the renaming.
    std::fs::rename(file.with_extension("redb.imported"), &file).expect("the retired file");
    // Neither the directory of the imported store nor that of a stand-by starts a NameNode without etcd.
    for data_dir in [first, second].map(|it| format!("data-{it}")) {
        let arguments = ["namenode", "--listen", &address(first), "--data-dir", &data_dir];
        let mut refused = Process::start(cluster.directory.path(), "embedded", &arguments, &[]);
        assert_eq!(refused.wait_for_exit(ELECTION_TIMEOUT).code(), Some(1));
        assert!(refused.log().contains("has its store in etcd"), "{}", refused.log());
    }
    cluster.start_namenode(first, &[]);
    wait::until("the file is retired again", ELECTION_TIMEOUT, || !file.exists());
    assert_eq!(cluster.leader(), second);
    cluster.settle();

    let after = cluster.ask("TOPOLOGY");
    assert_eq!(
        (&after["cluster_id"], &after["ranges"]),
        (&before["cluster_id"], &before["ranges"])
    );
    load.finish().assert_no_faults();
    assert_holds(nodes[1], "k", 2000);
}

#[test]
fn the_state_of_another_cluster_is_not_overwritten_and_another_prefix_is_free() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let [ours, theirs] = cluster.namenodes;
    cluster.start_namenode(theirs, &[]);
    let id = cluster.ask("TOPOLOGY")["cluster_id"].clone();
    cluster.take(theirs).kill();
    cluster.start_embedded_namenode(ours);
    let our_id = cluster.ask("TOPOLOGY")["cluster_id"].clone();
    cluster.take(ours).kill();

    let mut refused = cluster.spawn_namenode(ours, &[]);
    assert_eq!(refused.wait_for_exit(ELECTION_TIMEOUT).code(), Some(1));
    assert!(
        refused.log().contains(&format!("but etcd has cluster {}", id.as_str().expect("an id"))),
        "{}",
        refused.log()
    );
    std::fs::write(cluster.directory.path().join("secret"), "of another cluster").expect("a file");
    let mut refused = cluster.spawn_namenode(theirs, &["--secret-file", "secret"]);
    assert_eq!(refused.wait_for_exit(ELECTION_TIMEOUT).code(), Some(1));
    assert!(refused.log().contains("a cluster with another secret"), "{}", refused.log());
    for (port, prefix, id) in [(ours, "/other", our_id), (theirs, "/annulet", id)] {
        cluster.start_namenode(port, &["--etcd-prefix", prefix]);
        let topology = cluster.ask("TOPOLOGY");
        assert_eq!((&topology["cluster_id"], &topology["generation"]), (&id, &json!(2)));
        cluster.take(port).kill();
    }
}

#[test]
fn a_store_that_has_gone_on_without_etcd_is_neither_imported_nor_retired() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let [moved, stayed] = cluster.namenodes;
    let file = |port| cluster.directory.path().join(format!("data-{port}/namenode.redb"));
    let original = file(moved);
    let duplicate = file(stayed);
    cluster.start_embedded_namenode(moved);
    cluster.take(moved).kill();
    std::fs::create_dir(duplicate.parent().expect("a directory")).expect("a new directory");
    std::fs::copy(original, &duplicate).expect("a file");
    cluster.start_namenode(moved, &[]);
    cluster.leader();
    cluster.start_embedded_namenode(stayed);
    cluster.take(stayed).kill();

    let mut refused = cluster.spawn_namenode(stayed, &[]);
    assert_eq!(refused.wait_for_exit(ELECTION_TIMEOUT).code(), Some(1));
    assert!(refused.log().contains("at generation 2, but etcd has"), "{}", refused.log());
    assert!(duplicate.exists());
}

#[test]
fn metrics_show_leader_and_standbys_and_no_namenode_is_ready_without_etcd() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let metrics = cluster.namenodes.map(|it| it + 1);
    for (port, metrics) in cluster.namenodes.into_iter().zip(metrics) {
        cluster.start_namenode(port, &["--metrics-listen", &address(metrics)]);
        wait::until("the metrics port is open", ELECTION_TIMEOUT, || {
            std::net::TcpStream::connect(address(metrics)).is_ok()
        });
        cluster.leader();
    }
    wait::until("one leads, and both are ready", ELECTION_TIMEOUT, || {
        let mut leaders =
            metrics.map(|it| page(it, "/metrics").1.contains("annulet_namenode_leader 1\n"));
        leaders.sort_unstable();
        leaders == [false, true]
            && metrics.iter().all(|&it| {
                page(it, "/metrics").1.contains("annulet_namenode_standbys 1\n")
                    && page(it, "/readyz").0 == 200
            })
    });
    cluster.take(cluster.members[0]).kill();
    wait::until("neither is ready", ELECTION_TIMEOUT, || {
        metrics.iter().all(|&it| page(it, "/readyz").0 == 503)
    });
    assert_eq!(metrics.map(|it| page(it, "/healthz").0), [200, 200]);
}

#[test]
fn a_namenode_waits_for_an_unreachable_etcd_and_finds_its_cluster_when_etcd_has_lost_it() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let member = cluster.members[0];
    let namenode = cluster.namenodes[0];
    cluster.take(member).kill();
    cluster.start_namenode(namenode, &[]);
    let error = format!("cannot reach etcd at http://{}", address(member));
    wait::until("it says so", ELECTION_TIMEOUT, || {
        cluster.processes[&namenode].log().contains(&error)
    });
    cluster.start_member(member, &[]);
    let node = cluster.add_node();
    cluster.settle();
    fill(node, "k", 1000);

    cluster.take(member).kill();
    cluster.start_member(member, &["--data-dir", "empty.etcd"]);
    cluster.add_node();
    cluster.settle();
    assert_holds(node, "k", 1000);
}

#[test]
fn an_etcd_that_was_restored_from_a_backup_is_repaired_by_deleting_its_keys() {
    let mut cluster = EtcdCluster::start(1, 2, &[]);
    let member = cluster.members[0];
    let files = cluster.directory.path().join(format!("etcd-{member}.etcd"));
    cluster.take(member).kill();
    let copied = Command::new("cp")
        .arg("-a")
        .arg(files)
        .arg(cluster.directory.path().join("backup"))
        .status();
    assert!(copied.expect("cp runs").success());
    cluster.start_member(member, &[]);
    let newcomer = cluster.add_node();
    cluster.settle();
    fill(newcomer, "k", 1000);

    cluster.take(member).kill();
    wait::until("no NameNode leads", ELECTION_TIMEOUT, || {
        !cluster.namenodes.into_iter().any(is_leader)
    });
    cluster.start_member(member, &["--data-dir", "backup"]);
    wait::until("the status names the step", ELECTION_TIMEOUT, || {
        text(&cluster.annulet(&["status"])).contains("run \"etcdctl del --prefix /annulet/\"")
    });
    assert_holds(newcomer, "k", 1000);

    // What that command sends: the range from "/annulet/" to "/annulet0", in Base64.
    cluster.post("kv/deleterange", &json!({"key": "L2FubnVsZXQv", "range_end": "L2FubnVsZXQw"}));
    cluster.settle();
    assert_eq!(cluster.ask("STATUS")["members"], 3);
    assert_holds(newcomer, "k", 1000);
}

#[test]
fn etcd_is_reached_with_tls_and_a_password_and_wrong_ones_end_the_start() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let member = cluster.members[0];
    let namenode = cluster.namenodes[0];
    let directory = cluster.directory.path().to_owned();
    let openssl = |name: &str, arguments: &str| {
        let common = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.crt {arguments}"
        );
        let output = Command::new("openssl")
            .args(common.split(' '))
            .current_dir(&directory)
            .output()
            .expect("openssl starts; scripts/test installs it");
        assert!(output.status.success(), "{}", text(&output));
    };
    let leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE";
    openssl("ca", "-subj /CN=ca");
    openssl("foreign", "-subj /CN=foreign");
    openssl("etcd", &format!("-subj /O=etcd -addext subjectAltName=IP:127.0.0.1 {leaf}"));
    // With users, etcd's gateway refuses a client certificate that has a common name.
    openssl("client", &format!("-subj /O=annulet {leaf}"));
    for (name, password) in [("right", "open sesame\n"), ("wrong", "guess")] {
        std::fs::write(directory.join(name), password).expect("a file");
    }
    // The range is /annulet/ to /annulet0, in base64.
    let permission =
        json!({ "permType": "READWRITE", "key": "L2FubnVsZXQv", "range_end": "L2FubnVsZXQw" });
    for name in ["root", "annulet"] {
        cluster.post("auth/user/add", &json!({ "name": name, "password": "open sesame" }));
        cluster.post("auth/role/add", &json!({ "name": name }));
        cluster.post("auth/user/grant", &json!({ "user": name, "role": name }));
    }
    cluster.post("auth/role/grant", &json!({ "name": "annulet", "perm": permission }));
    cluster.post("auth/enable", &json!({}));
    let url = format!("https://{}", address(member));
    let tls = format!(
        "--listen-client-urls {url} --advertise-client-urls {url} --cert-file etcd.crt --key-file etcd.key --trusted-ca-file ca.crt --client-cert-auth"
    );
    let restart_etcd = |cluster: &mut EtcdCluster| {
        cluster.take(member).kill();
        cluster.start_member(member, &tls.split(' ').collect::<Vec<_>>());
    };
    restart_etcd(&mut cluster);

    let right = "--etcd-ca-cert-file ca.crt --etcd-cert-file client.crt --etcd-key-file client.key --etcd-user annulet --etcd-password-file right --etcd-prefix /annulet --log-level trace,ureq_proto::util=trace";
    for (from, to, error) in [
        ("ca.crt", "foreign.crt", "invalid peer certificate"),
        ("client.key", "foreign.key", "does not match the first certificate"),
        ("right", "wrong", "invalid user ID or password"),
        ("/annulet", "/other", "permission denied"),
    ] {
        let mut refused = cluster
            .spawn_namenode(namenode, &right.replace(from, to).split(' ').collect::<Vec<_>>());
        assert!(!refused.wait_for_exit(ELECTION_TIMEOUT).success());
        assert!(refused.log().contains(error), "{}", refused.log());
        // The HTTP client would dump each request in lines of 16 bytes, so only its first word is sure to be in one piece.
        assert!(!refused.log().contains("POST"), "a request is logged: {}", refused.log());
    }
    cluster.start_namenode(namenode, &right.split(' ').collect::<Vec<_>>());
    cluster.add_node();
    // The token is void after that.
    restart_etcd(&mut cluster);
    cluster.add_node();
    cluster.settle();
}

#[test]
fn a_store_opens_that_had_no_secret_or_a_byte_order_mark_or_a_comment_as_its_secret() {
    // In Base64: "/annulet/secret-fingerprint", "none", and the fingerprints of the first line of two files below.
    let key = "L2FubnVsZXQvc2VjcmV0LWZpbmdlcnByaW50";
    let marked =
        "OWNmZmIzZmU4YzVkMWZmNmE4NDg5ODQ4ZDBjYWRlNzE0OTdiZmM5YzkyY2EwMmQ2Yzg3M2Q1ODhkMjQyNzk2YQ==";
    let comment =
        "YmNlNjlmNWJjOGUzMGJjYzU2YzdmYzA5NTFlZDJlY2FjNDZhNWEwMGM0MTM1ZWJlNzllZTRkOGUzZGQ5NmQwZA==";
    for (former, text) in [
        ("bm9uZQ==", "saved by an editor"),
        (marked, "\u{feff}saved by an editor"),
        (comment, "# the cluster secret\nsaved by an editor"),
    ] {
        let mut cluster = EtcdCluster::start_etcd(1, &[]);
        cluster.post("kv/put", &json!({ "key": key, "value": former }));
        std::fs::write(cluster.directory.path().join("secret"), text).expect("a file");
        cluster.start_namenode(cluster.namenodes[0], &["--secret-file", "secret"]);
        wait::until("the fingerprint is replaced", ELECTION_TIMEOUT, || {
            cluster.post("kv/range", &json!({ "key": key }))["kvs"][0]["value"] != former
        });
    }
}

#[test]
fn a_leader_that_no_datanode_reaches_resigns() {
    let mut cluster = EtcdCluster::start_etcd(1, &[]);
    let [open, blocked] = cluster.namenodes;
    cluster.start_namenode(open, &[]);
    let node = cluster.add_node_by(&address(open));
    cluster.settle();
    // The DataNode learns only this address, at which nothing listens.
    cluster.start_namenode(blocked, &["--announce", &address(blocked + 1)]);
    cluster.wait_for_standby();
    cluster.take(open).kill();
    assert_eq!(cluster.leader(), blocked);

    cluster.start_namenode(open, &[]);
    wait::until("the stand-by takes over", ELECTION_TIMEOUT, || is_leader(open));
    let log = cluster.processes[&blocked].log();
    assert!(log.contains("steps down: only 0 of 1 DataNodes reach it"), "{log}");
    cluster.settle();
    assert_eq!(Client::connect(node).call(&["CONFIG", "SET", "timeout", "0"]), Value::ok());
}
