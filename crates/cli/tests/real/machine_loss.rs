//! What `annulet status` says about the loss of a machine is what happens, and the errors of clients say why nothing fails over.
//!
//! Machine N is the address 127.0.0.N, from 2 on. It is lost when all its processes are paused, so that they close no connection.

use std::net::SocketAddr;
use std::time::Duration;

use annulet_namenode::etcd::{Etcd, Gateway};

use crate::support::cluster::{
    Cluster, FORWARD_TIMEOUT, ONE_REPLICA, info_text, key_of_each, text,
};
use crate::support::etcd::{EtcdCluster, list};
use crate::support::process::{self, Process};
use crate::support::{Client, Value, wait};

const PATIENCE: Duration = Duration::from_secs(60);
const SURVIVES: &str = "survives the loss of any one machine";
const NO_NAMENODE: &str = "No NameNode can be reached from this node, and a failover needs one";

/// A cluster with one replica on several machines. Its etcd is on none of them.
struct Machines {
    processes: Vec<(u8, Process)>,
    datanodes: Vec<(u8, SocketAddr)>,
    /// The addresses of all NameNodes, with commas.
    namenodes: String,
    etcd: EtcdCluster,
}

impl Machines {
    /// Starts NameNodes and DataNodes on these machines. The first NameNode leads, and the DataNodes know the first `listed` ones.
    fn start(namenodes: &[u8], listed: usize, datanodes: &[u8]) -> Self {
        let etcd = EtcdCluster::start_etcd(1, &[]);
        let base = etcd.namenodes[0];
        let addresses = Vec::from_iter(namenodes.iter().map(|it| format!("127.0.0.{it}:{base}")));
        let members = list(&etcd.members);
        let mut cluster = Self {
            processes: Vec::new(),
            datanodes: Vec::new(),
            namenodes: addresses.join(","),
            etcd,
        };
        let nodes = datanodes.len().to_string();
        for (&machine, address) in namenodes.iter().zip(&addresses) {
            let data_dir = format!("data-{machine}");
            let store = ["--etcd", &members, "--data-dir", &data_dir];
            let bootstrap = ["--bootstrap-nodes", &nodes, "--bootstrap-ms", "30000"];
            cluster.spawn(
                machine,
                &[&["namenode", "--listen", address], &store[..], &bootstrap].concat(),
            );
            cluster.wait_for_status(&format!("leader {}", addresses[0]));
        }
        let listed = addresses[..listed].join(",");
        for (&machine, port) in datanodes.iter().zip(base + 1..) {
            let address = SocketAddr::from(([127, 0, 0, machine], port));
            cluster.spawn(
                machine,
                &["datanode", "--listen", &address.to_string(), "--namenode", &listed],
            );
            cluster.datanodes.push((machine, address));
        }
        cluster.wait_for_status("\nsettled\n");
        cluster
    }

    fn spawn(&mut self, machine: u8, arguments: &[&str]) {
        let name = format!("{}-{}", arguments[0], self.processes.len());
        let variables = [ONE_REPLICA, ("ANNULET_SECRET", "0123456789abcdef")];
        let process = Process::start(self.etcd.directory.path(), &name, arguments, &variables);
        self.processes.push((machine, process));
    }

    #[track_caller]
    fn wait_for_status(&self, part: &str) {
        wait::until(part, PATIENCE, || {
            let mut status = process::annulet();
            status.args(["status", "--namenode", &self.namenodes]);
            text(&status.env("ANNULET_SECRET", "0123456789abcdef").output().expect("it starts"))
                .contains(part)
        });
    }

    /// Writes keys of all nodes, and loses a machine. Returns a function that reads and writes them through a survivor, and returns the
    /// replies that differ from those of a healthy cluster.
    fn lose(&self, machine: u8) -> impl FnMut() -> Vec<Value> {
        let survivor = self.datanodes.iter().find(|it| it.0 != machine).expect("a survivor").1;
        let mut client = Client::connect_to(survivor);
        let keys = Vec::from_iter((0..60).map(|it| format!("key:{it}")));
        keys.iter().for_each(|key| assert_eq!(client.call(&["SET", key, "kept"]), Value::ok()));
        self.processes.iter().filter(|it| it.0 == machine).for_each(|it| it.1.pause());
        move || {
            let requests = Vec::from_iter(keys.iter().map(|key| vec!["GETSET", key, "kept"]));
            client.pipeline(&requests).into_iter().filter(|it| *it != Value::bulk("kept")).collect()
        }
    }
}

#[test]
fn a_cluster_that_status_calls_safe_survives_the_machine_of_its_leader() {
    let cluster = Machines::start(&[2, 3], 2, &[2, 3, 4]);
    cluster.wait_for_status(SURVIVES);
    let mut failures = cluster.lose(2);
    wait::until("all keys are served", PATIENCE, || failures().is_empty());
    cluster.wait_for_status("loss of machine 127.0.0.3: no NameNode would be left");
}

#[test]
fn clients_are_served_after_the_loss_of_a_machine_with_only_the_namenode() {
    let cluster = Machines::start(&[2], 1, &[3, 4]);
    cluster.wait_for_status(SURVIVES);
    assert_eq!(cluster.lose(2)(), []);
}

#[test]
fn status_notices_that_a_standby_has_stopped() {
    let cluster = Machines::start(&[2, 4], 2, &[2, 3]);
    cluster.wait_for_status(SURVIVES);
    assert_eq!(cluster.lose(4)(), []);
    cluster.wait_for_status("loss of machine 127.0.0.2: no NameNode would be left");
    assert_survivor_is_alone(&cluster.lose(2)());
}

#[test]
fn a_standby_that_the_datanodes_do_not_know_is_no_help() {
    let cluster = Machines::start(&[2, 4], 1, &[2, 3]);
    cluster.wait_for_status("loss of machine 127.0.0.2: some DataNodes list only the");
    let mut failures = cluster.lose(2);
    cluster.wait_for_status("leader 127.0.0.4");
    assert_survivor_is_alone(&failures());
}

#[test]
fn a_machine_with_most_of_the_datanodes_is_not_survived() {
    let cluster = Machines::start(&[4], 1, &[2, 2, 3]);
    cluster.wait_for_status("loss of machine 127.0.0.2: more than half of the DataNodes");
    drop(cluster.lose(2));
    cluster.wait_for_status("most members are unreachable");
}

/// Checks the errors of one of two nodes without a NameNode. A command that began before the node's lease ended names only the NameNode.
#[track_caller]
fn assert_survivor_is_alone(replies: &[Value]) {
    assert!(!replies.is_empty());
    for text in replies.iter().map(Value::text) {
        assert!(text.contains("neither the NameNode nor") || text.ends_with(NO_NAMENODE), "{text}");
    }
}

#[track_caller]
fn assert_no_namenode(replies: &[Value]) {
    assert!(!replies.is_empty());
    for reply in replies {
        assert!(reply.is_error() && reply.text().ends_with(NO_NAMENODE), "{reply:?}");
    }
}

#[test]
fn without_a_namenode_the_error_of_every_waiting_command_says_so() {
    // The survivors are a majority, and the lost node has a copy of every slot.
    let mut cluster = Cluster::start_with(3, &[(ONE_REPLICA.0, "2"), (FORWARD_TIMEOUT, "1000")]);
    let [survivor, _, lost] = cluster.ports()[..] else { panic!("three nodes") };
    let keys = key_of_each(&cluster);
    cluster.namenode().kill();
    wait::until("the link is down", PATIENCE, || {
        info_text(survivor, "annulet_namenode_link") == "down"
    });
    cluster.node(lost).kill();
    // SCAN returns the survivor's slots first. Only a call that begins at a slot of the lost node has to wait.
    let mut client = Client::connect(survivor);
    let mut page = client.call(&["SCAN", "0", "COUNT", "100000"]);
    while !page.is_error() {
        let cursor = page.items()[0].text();
        assert_ne!(cursor, "0", "the scan has skipped the slots of the lost node");
        page = client.call(&["SCAN", &cursor, "COUNT", "100000"]);
    }
    assert_no_namenode(&[page]);
    let own = &*keys[&survivor];
    let other = &*keys[&lost];
    let mut pipelines = vec![
        vec![vec!["MGET", own, other]],
        vec![vec!["MSET", own, "1", other, "2"]],
        vec![vec!["DBSIZE"]],
        vec![vec!["KEYS", "*"]],
        vec![vec!["FLUSHALL"]],
        vec![vec!["SET", own, "1"], vec!["SCAN", "0", "COUNT", "100000"]],
    ];
    for key in [own, other] {
        pipelines.extend([
            // This read follows a write, because alone it would succeed until the replica's lease ends.
            vec![vec!["SET", key, "1"], vec!["GET", key]],
            vec![vec!["SET", key, "1"]],
            vec![vec!["BLPOP", key, "0"]],
            vec![vec!["EVAL", "return redis.call('incr', KEYS[1])", "1", key]],
            vec![vec!["MULTI"], vec!["INCR", key], vec!["EXEC"]],
        ]);
    }
    let last_replies: Vec<Value> = std::thread::scope(|scope| {
        let run = |requests| scope.spawn(move || Client::connect(survivor).pipeline(requests));
        let threads = Vec::from_iter(pipelines.iter().map(|it| run(&it[..])));
        threads.into_iter().filter_map(|it| it.join().expect("a reply").pop()).collect()
    });
    assert_no_namenode(&last_replies);
}

#[test]
fn a_namenode_finds_the_members_of_etcd_that_do_not_answer() {
    let etcd = EtcdCluster::start_etcd(3, &[]);
    let config = annulet_namenode::Config { etcd: Some(list(&etcd.members)), ..Default::default() };
    let gateway = Gateway::new(&config).expect("usable settings");
    wait::until("all members answer", PATIENCE, || gateway.silent_members().is_empty());
    etcd.processes[&etcd.members[1]].pause();
    wait::until("one member is silent", PATIENCE, || gateway.silent_members() == [1]);
    etcd.processes[&etcd.members[2]].pause();
    wait::until("the last member has no leader", PATIENCE, || {
        gateway.silent_members() == [0, 1, 2]
    });
}
