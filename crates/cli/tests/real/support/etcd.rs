//! A cluster whose NameNodes have their store in a real etcd.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::cluster::{DATA_DIRS, Variable, address, info, text, wait_open};
use super::ports::{NODES_MAX, PortRange};
use super::process::{self, Process};
use super::resp::Client;
use super::wait;

/// The longest time for an election, also one of etcd.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the path of etcd, or its name on the PATH.
pub(crate) fn program() -> std::ffi::OsString {
    std::env::var_os("ANNULET_ETCD_BIN").unwrap_or("etcd".into())
}

/// Members of etcd, up to two NameNodes, and DataNodes. They are killed when it is dropped.
pub(crate) struct EtcdCluster {
    /// The running members of etcd, NameNodes and DataNodes, by port.
    pub(crate) processes: BTreeMap<u16, Process>,
    /// The client ports of etcd's members.
    pub(crate) members: Vec<u16>,
    /// The ports for NameNodes.
    pub(crate) namenodes: [u16; 2],
    /// The ports of the DataNodes that were started.
    pub(crate) nodes: Vec<u16>,
    pub(crate) directory: TempDir,
    variables: Vec<Variable>,
    _block: PortRange,
}

impl EtcdCluster {
    /// Starts only etcd. The NameNodes and DataNodes will have these environment variables.
    pub(crate) fn start_etcd(members: u16, variables: &[Variable]) -> Self {
        let block = PortRange::take();
        let mut cluster = Self {
            processes: BTreeMap::new(),
            members: (0..members).map(|it| block.base + NODES_MAX - it).collect(),
            namenodes: [block.base, block.base + 80],
            nodes: Vec::new(),
            directory: TempDir::new().expect("a temporary directory"),
            variables: variables.to_vec(),
            _block: block,
        };
        for port in cluster.members.clone() {
            cluster.start_member(port, &[]);
        }
        cluster.wait_for_etcd();
        cluster
    }

    /// Starts etcd, two NameNodes and DataNodes, and waits until the cluster is settled.
    pub(crate) fn start(members: u16, nodes: usize, variables: &[Variable]) -> Self {
        let mut cluster = Self::start_etcd(members, variables);
        for port in cluster.namenodes {
            cluster.start_namenode(port, &[]);
        }
        for _ in 0..nodes {
            cluster.add_node();
        }
        cluster.settle();
        cluster.wait_for_standby();
        cluster
    }

    /// Starts a member of etcd, with the data that it had before. Later arguments override earlier ones.
    pub(crate) fn start_member(&mut self, port: u16, arguments: &[&str]) {
        let url = |port| format!("http://{}", address(port));
        let peers: Vec<String> =
            self.members.iter().map(|it| format!("etcd-{it}={}", url(it + 100))).collect();
        let name = format!("etcd-{port}");
        let mut command = Command::new(program());
        command.args(["--name", &name, "--initial-cluster", &peers.join(",")]);
        command.args(["--listen-client-urls", &url(port), "--advertise-client-urls", &url(port)]);
        command.args([
            "--listen-peer-urls",
            &url(port + 100),
            "--initial-advertise-peer-urls",
            &url(port + 100),
        ]);
        let process = Process::spawn(self.directory.path(), &name, command.args(arguments));
        self.processes.insert(port, process);
    }

    /// Waits until all running members of etcd serve.
    pub(crate) fn wait_for_etcd(&self) {
        wait::until("etcd serves", ELECTION_TIMEOUT, || {
            let mut running = self.members.iter().filter(|it| self.processes.contains_key(it));
            running.all(|&port| {
                try_post(port, "maintenance/status", &json!({}))
                    .is_some_and(|it| it["leader"].is_string())
            })
        });
    }

    /// Returns the member that leads etcd.
    pub(crate) fn etcd_leader(&self) -> u16 {
        wait::until_some("etcd has a leader", ELECTION_TIMEOUT, || {
            let mut running =
                self.members.iter().copied().filter(|it| self.processes.contains_key(it));
            running.find(|&port| {
                try_post(port, "maintenance/status", &json!({}))
                    .is_some_and(|it| it["leader"] == it["header"]["member_id"])
            })
        })
    }

    /// Sends a request to the JSON gateway of etcd's first member, and returns its response.
    #[track_caller]
    pub(crate) fn post(&self, path: &str, request: &Json) -> Json {
        let response = try_post(self.members[0], path, request).expect("etcd answers");
        assert!(response["header"].is_object(), "{path}: {response}");
        response
    }

    /// Starts a NameNode with the data directory `data-PORT`, which the caller owns. It uses etcd unless `arguments` name one.
    pub(crate) fn spawn_namenode(&self, port: u16, arguments: &[&str]) -> Process {
        let listen = address(port);
        let data_dir = format!("data-{port}");
        let etcd = list(&self.members);
        let mut all = vec!["namenode", "--listen", &listen, "--data-dir", &data_dir];
        if !arguments.contains(&"--etcd") {
            all.extend(["--etcd", &etcd]);
        }
        all.extend(arguments);
        Process::start(self.directory.path(), &format!("namenode-{port}"), &all, &self.variables)
    }

    pub(crate) fn start_namenode(&mut self, port: u16, arguments: &[&str]) {
        let process = self.spawn_namenode(port, arguments);
        self.put(port, process);
    }

    /// Starts a NameNode on its embedded store in `data-PORT`.
    pub(crate) fn start_embedded_namenode(&mut self, port: u16) {
        let all = ["namenode", "--listen", &address(port), "--data-dir", &format!("data-{port}")];
        self.put(port, Process::start(self.directory.path(), "embedded", &all, &self.variables));
        wait::until("its store is written", ELECTION_TIMEOUT, || {
            self.processes[&port].log().contains("NameNode of cluster")
        });
    }

    /// Starts a DataNode that knows both NameNodes, and returns its port.
    pub(crate) fn add_node(&mut self) -> u16 {
        self.add_node_by(&list(&self.namenodes))
    }

    /// Starts a DataNode with this `--namenode`, and returns its port.
    pub(crate) fn add_node_by(&mut self, namenodes: &str) -> u16 {
        let port = self.namenodes[0] + 1 + self.nodes.len() as u16;
        let listen = address(port);
        let data_dir = format!("data-{port}");
        let mut all = vec!["datanode", "--listen", &listen, "--namenode", namenodes];
        if self.variables.contains(&DATA_DIRS) {
            all.extend(["--data-dir", &data_dir]);
        }
        let process = Process::start(
            self.directory.path(),
            &format!("datanode-{port}"),
            &all,
            &self.variables,
        );
        self.put(port, process);
        self.nodes.push(port);
        port
    }

    fn put(&mut self, port: u16, mut process: Process) {
        wait_open(&mut process, port);
        self.processes.insert(port, process);
    }

    /// Takes a process out of the cluster; it runs until the caller drops it.
    pub(crate) fn take(&mut self, port: u16) -> Process {
        self.processes.remove(&port).expect("a process of this cluster")
    }

    /// Waits until one of the NameNodes that were not taken out leads, and returns its port.
    pub(crate) fn leader(&self) -> u16 {
        wait::until_some("a NameNode leads", ELECTION_TIMEOUT, || {
            self.namenodes
                .into_iter()
                .find(|&port| self.processes.contains_key(&port) && is_leader(port))
        })
    }

    /// Waits until the leader knows a stand-by, and returns its port.
    pub(crate) fn wait_for_standby(&self) -> u16 {
        wait::until_some("there is a stand-by", ELECTION_TIMEOUT, || {
            let leader = self.leader();
            let standby = self.namenodes.into_iter().find(|&it| it != leader);
            standby.filter(|_| info(leader, "standbys") == 1)
        })
    }

    /// Runs `annulet ARGUMENTS --namenode A,B` to its end.
    pub(crate) fn annulet(&self, arguments: &[&str]) -> Output {
        let mut command = process::annulet();
        command.args(arguments).args(["--namenode", &list(&self.namenodes)]);
        command.output().expect("the annulet binary starts")
    }

    /// Waits until the cluster is settled, with `annulet status --wait`.
    #[track_caller]
    pub(crate) fn settle(&self) {
        let output = self.annulet(&["status", "--wait", "--timeout", "60"]);
        assert!(output.status.success(), "status --wait: {}", text(&output));
    }

    /// Returns the leader's answer to a command, parsed as JSON.
    pub(crate) fn ask(&self, command: &str) -> Json {
        wait::until_some("the leader answers", ELECTION_TIMEOUT, || {
            let reply = Client::connect(self.leader())
                .try_call(&[command])
                .ok()
                .filter(|it| !it.is_error())?;
            serde_json::from_str(&reply.text()).ok()
        })
    }
}

/// Whether the NameNode on this port leads. One that steps down closes its connections.
pub(crate) fn is_leader(port: u16) -> bool {
    Client::connect(port).try_call(&["PING"]).is_ok_and(|it| !it.is_error())
}

/// Returns the addresses of ports, with commas.
pub(crate) fn list(ports: &[u16]) -> String {
    ports.iter().map(|&port| address(port)).collect::<Vec<_>>().join(",")
}

/// Sends a request to the JSON gateway of a member, and returns its response or error.
pub(crate) fn try_post(port: u16, path: &str, request: &Json) -> Option<Json> {
    let mut stream = TcpStream::connect(address(port)).ok()?;
    let body = request.to_string();
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    let request = format!(
        "POST /v3/{path} HTTP/1.0\r\nHost: 127.0.0.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}
