//! A cluster of separate processes on this machine, with helpers to query it.

use std::collections::{BTreeMap, HashMap};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use annulet_ring::{Slot, SlotSet};
use rustix::process::Signal;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::ports::{NODES_MAX, PortRange};
use super::process::{self, Process};
use super::resp::{Client, Endpoint, Value};
use super::tls::{self, CertificateAuthority, TLS};
use super::wait;

/// The longest time until a process opens its port.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The time-out for `annulet status --wait`, in seconds.
const SETTLE_TIMEOUT_S: &str = "80";
/// The time-out for `annulet status --wait` with [long timeouts](wait::has_long_timeouts).
const LONG_SETTLE_TIMEOUT_S: &str = "240";
/// An environment variable and its value.
pub(crate) type Variable = (&'static str, &'static str);
/// The variable for how long commands wait for their slot, in milliseconds.
pub(crate) const FORWARD_TIMEOUT: &str = "ANNULET_DATANODE__FORWARD_TIMEOUT_MS";
/// Commands wait nearly as long as the tests' client does.
pub(crate) const LONG_FORWARD_TIMEOUT: Variable = (FORWARD_TIMEOUT, "25000");
/// Each slot has one replica, or two.
pub(crate) const ONE_REPLICA: Variable = ("ANNULET_NAMENODE__REPLICAS", "1");
pub(crate) const TWO_REPLICAS: Variable = ("ANNULET_NAMENODE__REPLICAS", "2");
/// The variable that names the sharded databases of a new cluster.
pub(crate) const SHARDED_DATABASES: &str = "ANNULET_NAMENODE__SHARDED_DATABASES";
/// Each DataNode has the data directory `node-PORT`. Only the tests read this variable.
pub(crate) const DATA_DIRS: Variable = ("DATA_DIRS", "yes");
/// Each DataNode has a Sentinel port, at the distance [`SENTINEL`]. Only the tests read this variable.
pub(crate) const SENTINEL_PORTS: Variable = ("SENTINEL_PORTS", "yes");
/// The DataNodes compress as they do by default. Without this variable they do not, so that repeated bytes can fill a node.
/// Only the tests read this variable.
pub(crate) const COMPRESSION: Variable = ("COMPRESSION", "yes");
/// The size of a spill file. With it, each DataNode has the spill directory `node-PORT`.
pub(crate) const SPILL_MAX: &str = "ANNULET_DATANODE__SPILL_MAX";

/// Distances of a DataNode's other ports from its client port.
pub(crate) const SENTINEL: u16 = 50;
pub(crate) const CLUSTER: u16 = 100;
pub(crate) const DRAIN: u16 = 300;
/// Length of the values that `fill` writes.
const FILL_BYTES: usize = 64;
/// Number of commands that `fill` and `assert_holds` send before they read.
const PIPELINE: usize = 500;

/// A NameNode and DataNodes. They are killed when it is dropped.
pub(crate) struct Cluster {
    nodes: BTreeMap<u16, Process>,
    namenode: Process,
    last_port: u16,
    pub(crate) directory: TempDir,
    block: PortRange,
    /// The cluster secret, which every process of the test has; `None`: they use the default secret.
    secret: Option<&'static str>,
    /// The settings of every process that starts from now on.
    pub(crate) variables: Vec<Variable>,
    /// The issuer of the certificates `node` and `client` in the directory, which are used with [`TLS`].
    pub(crate) ca: CertificateAuthority,
}

impl Cluster {
    /// Starts a NameNode and this many DataNodes, and waits until the cluster is settled.
    pub(crate) fn start(nodes: u16) -> Self {
        Self::start_on(PortRange::take(), nodes, None, &[])
    }

    /// Starts a cluster whose processes, also later ones, have these environment variables.
    pub(crate) fn start_with(nodes: u16, variables: &[Variable]) -> Self {
        let secret = variables.iter().find(|(name, _)| *name == SECRET).map(|(_, secret)| *secret);
        Self::start_on(PortRange::take(), nodes, secret, variables)
    }

    /// Starts a cluster with a cluster secret.
    pub(crate) fn start_with_secret(nodes: u16, secret: &'static str) -> Self {
        Self::start_on(PortRange::take(), nodes, Some(secret), &[])
    }

    /// Starts a cluster whose commands wait long for the NameNode, so that it has time to restart even on a slow disk.
    pub(crate) fn start_patient(nodes: u16) -> Self {
        Self::start_with(nodes, &[LONG_FORWARD_TIMEOUT])
    }

    /// Starts a cluster whose commands wait for 200 ms at most.
    pub(crate) fn start_impatient(nodes: u16) -> Self {
        Self::start_with(nodes, &[(FORWARD_TIMEOUT, "200")])
    }

    /// Starts a cluster for a test that measures time: no other test cluster runs at the same time.
    pub(crate) fn start_alone(nodes: u16) -> Self {
        Self::start_alone_with(nodes, &[])
    }

    /// Starts a cluster that runs alone, and whose processes have these environment variables.
    pub(crate) fn start_alone_with(nodes: u16, variables: &[Variable]) -> Self {
        Self::start_on(PortRange::take_all(), nodes, None, variables)
    }

    fn start_on(
        block: PortRange,
        nodes: u16,
        secret: Option<&'static str>,
        variables: &[Variable],
    ) -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        let ca = CertificateAuthority::new(directory.path(), "ca");
        ca.issue("node", "127.0.0.1", 2100);
        ca.issue("client", "client", 2100);
        let bootstrap = nodes.to_string();
        let namenode = start_namenode(&directory, block.base, &bootstrap, secret, variables);
        let mut variables = variables.to_vec();
        if !variables.contains(&COMPRESSION) {
            variables.push(("ANNULET_DATANODE__COMPRESSION", "no"));
        }
        let last_port = block.base;
        let started = BTreeMap::new();
        let mut cluster =
            Self { nodes: started, namenode, last_port, directory, block, secret, variables, ca };
        if cluster.variables.contains(&TLS[0]) {
            cluster.connect_with_tls();
        }
        wait_open(&mut cluster.namenode, cluster.block.base);
        for _ in 0..nodes {
            let port = cluster.next_port();
            let process = cluster.start_process(port, &[]);
            cluster.nodes.insert(port, process);
        }
        for (port, process) in &mut cluster.nodes {
            wait_open(process, *port);
        }
        cluster.settle();
        cluster
    }

    /// Makes the tests' client use TLS for this cluster from now on.
    pub(crate) fn connect_with_tls(&self) {
        tls::set_client_config(self.block.all(), Some(self.ca.client_config(Some("client"))));
    }

    /// Starts one more DataNode and returns its port, which is open.
    pub(crate) fn add_node(&mut self) -> u16 {
        let port = self.next_port();
        self.start_node(port);
        port
    }

    /// Starts a DataNode on a port, which may have belonged to another one before.
    pub(crate) fn start_node(&mut self, port: u16) {
        let mut process = self.start_process(port, &[]);
        wait_open(&mut process, port);
        self.nodes.insert(port, process);
    }

    /// Starts a DataNode that reaches the NameNode by another address, and returns its process id.
    pub(crate) fn start_node_by(
        &mut self,
        port: u16,
        namenode: &str,
        variables: &[(&str, &str)],
    ) -> u32 {
        let listen = address(port);
        let all = ["datanode", "--listen", &listen, "--namenode", namenode];
        let name = format!("datanode-{port}");
        let variables = [&self.variables, variables].concat();
        let mut process = Process::start(self.directory.path(), &name, &all, &variables);
        wait_open(&mut process, port);
        let pid = process.pid();
        self.nodes.insert(port, process);
        pid
    }

    /// Starts a DataNode with more arguments, which the caller owns.
    pub(crate) fn start_process(&self, port: u16, arguments: &[&str]) -> Process {
        let listen = address(port);
        let namenode = self.namenode_address();
        let mut all = vec!["datanode", "--listen", &listen, "--namenode", &namenode];
        all.extend(arguments);
        let data_dir = format!("node-{port}");
        if self.variables.contains(&DATA_DIRS) && !arguments.contains(&"--data-dir") {
            all.extend(["--data-dir", &data_dir]);
        }
        if self.variables.iter().any(|(name, _)| *name == SPILL_MAX) {
            all.extend(["--spill-dir", &data_dir]);
        }
        let sentinel = address(port + SENTINEL);
        if self.variables.contains(&SENTINEL_PORTS) {
            all.extend(["--sentinel-listen", &sentinel]);
        }
        let secret = self.secret.map(|secret| (SECRET, secret));
        let variables = [secret.as_slice(), &self.variables].concat();
        Process::start(self.directory.path(), &format!("datanode-{port}"), &all, &variables)
    }

    /// Returns the data directory of the node that first started on a port.
    pub(crate) fn data_dir(&self, port: u16) -> PathBuf {
        self.directory.path().join(format!("node-{port}"))
    }

    /// Kills the NameNode and all DataNodes at once, and returns the ports of these.
    pub(crate) fn kill_all(&mut self) -> Vec<u16> {
        let ports = self.ports();
        self.nodes.values().chain([&self.namenode]).for_each(|it| it.signal(Signal::KILL));
        self.nodes.values_mut().chain([&mut self.namenode]).for_each(Process::kill);
        self.nodes.clear();
        ports
    }

    /// Waits until all nodes have loaded their data directories, and the cluster is settled.
    #[track_caller]
    pub(crate) fn wait_until_loaded(&mut self) {
        for (&port, process) in &mut self.nodes {
            wait_open(process, port);
        }
        self.settle();
        assert!(self.nodes.keys().all(|&port| info(port, "loading") == 0));
    }

    /// Kills all processes at once, and starts them again.
    #[track_caller]
    pub(crate) fn restart_all(&mut self) {
        let ports = self.kill_all();
        self.restart_namenode();
        for port in ports {
            self.put_node(port, self.start_process(port, &[]));
        }
        self.wait_until_loaded();
    }

    /// Returns a port for one more node.
    pub(crate) fn next_port(&mut self) -> u16 {
        assert!(self.last_port < self.block.base + NODES_MAX, "the block of ports is used up");
        self.last_port += 1;
        self.last_port
    }

    /// Returns the client ports of the nodes that the test has not taken out.
    pub(crate) fn ports(&self) -> Vec<u16> {
        self.nodes.keys().copied().collect()
    }

    pub(crate) fn node(&mut self, port: u16) -> &mut Process {
        self.nodes.get_mut(&port).expect("a node of this cluster")
    }

    /// Adds a process of [`Self::start_process`] to the cluster.
    pub(crate) fn put_node(&mut self, port: u16, process: Process) {
        self.nodes.insert(port, process);
    }

    /// Takes a node out of the cluster; its process runs until the caller drops it.
    pub(crate) fn take_node(&mut self, port: u16) -> Process {
        self.nodes.remove(&port).expect("a node of this cluster")
    }

    pub(crate) fn namenode(&mut self) -> &mut Process {
        &mut self.namenode
    }

    pub(crate) fn namenode_port(&self) -> u16 {
        self.block.base
    }

    pub(crate) fn namenode_address(&self) -> String {
        address(self.block.base)
    }

    /// Starts the NameNode again with its data. The old process has ended before, and its locks are released.
    pub(crate) fn restart_namenode(&mut self) {
        self.namenode.kill();
        self.namenode =
            start_namenode(&self.directory, self.block.base, "0", self.secret, &self.variables);
        wait_open(&mut self.namenode, self.block.base);
    }

    /// Returns the command `annulet ARGUMENTS --namenode ...`, which is not started.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = process::annulet();
        command.args(arguments).args(["--namenode", &self.namenode_address()]);
        command.envs(self.secret.map(|secret| (SECRET, secret)));
        let files = self.variables.iter().filter(|it| TLS.contains(it));
        command.envs(files.map(|(name, file)| (name, self.directory.path().join(file))));
        command
    }

    /// Runs `annulet ARGUMENTS --namenode ...` to its end.
    pub(crate) fn annulet(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("the annulet binary starts")
    }

    /// Starts `annulet ARGUMENTS --namenode ...`, whose output can be read while it runs.
    pub(crate) fn start_subcommand(&self, arguments: &[&str]) -> Process {
        Process::spawn(self.directory.path(), arguments[0], &mut self.command(arguments))
    }

    /// Waits until the cluster is settled, with `annulet status --wait`.
    #[track_caller]
    pub(crate) fn settle(&self) {
        let timeout_s =
            if wait::has_long_timeouts() { LONG_SETTLE_TIMEOUT_S } else { SETTLE_TIMEOUT_S };
        let output = self.annulet(&["status", "--wait", "--timeout", timeout_s]);
        assert!(output.status.success(), "status --wait: {}", text(&output));
    }

    /// Returns the NameNode's answer to a command, parsed as JSON. Waits while a slow disk holds the NameNode up.
    pub(crate) fn ask(&self, command: &str) -> Json {
        let mut client = Client::connect(self.namenode_port());
        if let Some(secret) = self.secret {
            assert_eq!(client.call(&["AUTH", secret]), Value::ok());
        } else {
            client = client.prove("client");
        }
        let reply =
            wait::until_some("the NameNode's store is writable", Duration::from_secs(60), || {
                Some(client.call(&[command]).text())
                    .filter(|it| !it.starts_with("ERR the NameNode is degraded"))
            });
        serde_json::from_str(&reply).unwrap_or_else(|_| panic!("{command}: {reply}"))
    }

    /// Returns the owner of each slot, by its port.
    pub(crate) fn owners(&self) -> Vec<Option<u16>> {
        owners(&self.ask("TOPOLOGY"))
    }

    /// Returns the number of slots of each member, by its port.
    pub(crate) fn shares(&self) -> BTreeMap<u16, usize> {
        let mut shares: BTreeMap<u16, usize> = self.ask("TOPOLOGY")["members"]
            .as_array()
            .expect("members")
            .iter()
            .map(|member| (port_of(&member["id"]), 0))
            .collect();
        for owner in self.owners().into_iter().flatten() {
            *shares.entry(owner).or_default() += 1;
        }
        shares
    }

    /// Checks that every slot is served, and that no two nodes differ by more than one slot.
    #[track_caller]
    pub(crate) fn assert_fair(&self) {
        let shares = self.shares();
        let ports: Vec<u16> = shares.keys().copied().collect();
        assert_eq!(ports, self.ports(), "the members are not the nodes of the story");
        assert_eq!(shares.values().sum::<usize>(), 16384, "{shares:?}");
        let least = shares.values().min();
        let most = shares.values().max();
        assert!(most <= least.map(|least| least + 1).as_ref(), "{shares:?}");
    }

    /// Checks that the client ports count and list no keys.
    #[track_caller]
    pub(crate) fn assert_no_keys(&self) {
        for port in self.ports() {
            let mut client = Client::connect(port);
            assert_eq!(client.call(&["DBSIZE"]), Value::Integer(0), "DBSIZE on {port}");
            assert_eq!(client.call(&["KEYS", "*"]), Value::Array(Vec::new()), "KEYS on {port}");
        }
    }

    /// Checks that every client port counts `keys` keys and lists each once, that the counts of the cluster ports add up
    /// to them, and that no node has a key of a slot that it does not own. For database 0.
    #[track_caller]
    pub(crate) fn assert_keys(&self, keys: usize) {
        let owners = self.owners();
        let mut local = 0;
        for port in self.ports() {
            let mut client = Client::connect(port);
            assert_eq!(client.call(&["DBSIZE"]).integer(), keys as i64, "DBSIZE on {port}");
            let mut listed = texts(client.call(&["KEYS", "*"]));
            listed.sort();
            listed.dedup();
            assert_eq!(listed.len(), keys, "different keys that KEYS lists on {port}");
            let mut node = Client::connect(port + CLUSTER);
            let held = texts(node.call(&["KEYS", "*"]));
            assert_eq!(node.call(&["DBSIZE"]).integer(), held.len() as i64, "node-local, {port}");
            for key in &held {
                let slot = Slot::of_key(key.as_bytes());
                assert_eq!(owners[slot.index()], Some(port), "{key} of slot {slot} is on {port}");
            }
            local += held.len();
        }
        assert_eq!(local, keys, "the sum of the node-local counts");
    }
}

/// The variable with the cluster secret.
pub(crate) const SECRET: &str = "ANNULET_SECRET";

fn start_namenode(
    directory: &TempDir,
    port: u16,
    bootstrap_nodes: &str,
    secret: Option<&str>,
    settings: &[Variable],
) -> Process {
    let listen = address(port);
    let data = directory.path().join("data");
    let data = data.to_str().expect("a path of text");
    // The NameNode waits for this many nodes.
    let mut variables = vec![
        ("ANNULET_NAMENODE__BOOTSTRAP_NODES", bootstrap_nodes),
        ("ANNULET_NAMENODE__BOOTSTRAP_MS", "10000"),
    ];
    variables.extend(secret.map(|secret| (SECRET, secret)));
    variables.extend(settings);
    let arguments = ["namenode", "--listen", &listen, "--data-dir", data];
    Process::start(directory.path(), "namenode", &arguments, &variables)
}

/// Waits until the process accepts connections on `port`.
#[track_caller]
pub(crate) fn wait_open(process: &mut Process, port: u16) {
    wait::until(&format!("port {port} is open"), OPEN_TIMEOUT, || {
        assert!(process.is_running(), "the process of {port} has ended: {}", process.log());
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
}

/// Waits until `port` accepts connections.
#[track_caller]
pub(crate) fn wait_for_port(port: u16) {
    wait::until(&format!("port {port} is open"), OPEN_TIMEOUT, || {
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
}

pub(crate) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Returns stdout and stderr of a verb.
pub(crate) fn text(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{} {stdout} {stderr}", output.status)
}

/// Returns the port of an id such as `127.0.0.1:7001`.
fn port_of(id: &Json) -> u16 {
    let port = id.as_str().and_then(|id| id.rsplit_once(':')).map(|(_, port)| port.parse());
    port.expect("an id").expect("a port")
}

/// Returns the owner of each slot in a TOPOLOGY document.
pub(crate) fn owners(topology: &Json) -> Vec<Option<u16>> {
    let mut owners = vec![None; 16384];
    for range in topology["ranges"].as_array().expect("ranges") {
        let slots: SlotSet = range["slots"].as_str().expect("slots").parse().expect("slots");
        let owner = (!range["owner"].is_null()).then(|| port_of(&range["owner"]));
        for slot in slots.iter() {
            assert_eq!(owners[slot.index()], None, "slot {slot} stands there twice");
            owners[slot.index()] = owner;
        }
    }
    owners
}

/// Returns the strings of a list.
pub(crate) fn texts(list: Value) -> Vec<String> {
    list.items().iter().map(Value::text).collect()
}

/// Returns for each port a key in a slot of that node.
pub(crate) fn key_of_each(cluster: &Cluster) -> HashMap<u16, String> {
    let owners = cluster.owners();
    let mut keys = HashMap::new();
    let wanted = cluster.ports().len();
    for key in (0..).map(|number| format!("mine:{number}")) {
        if let Some(owner) = owners[Slot::of_key(key.as_bytes()).index()] {
            keys.entry(owner).or_insert(key);
        }
        if keys.len() == wanted {
            break;
        }
    }
    keys
}

/// Returns a number in the INFO of a node.
#[track_caller]
pub(crate) fn info(endpoint: impl Into<Endpoint>, field: &str) -> u64 {
    info_text(endpoint, field).parse().expect("a number")
}

/// Returns a line in the INFO of a node.
#[track_caller]
pub(crate) fn info_text(endpoint: impl Into<Endpoint>, field: &str) -> String {
    let endpoint = endpoint.into();
    let info = Client::connect(endpoint).call(&["INFO"]).text();
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {field} in the INFO of {endpoint:?}")).trim().to_owned()
}

/// Returns the value that `fill` gives a key.
fn filled(prefix: &str, number: usize) -> String {
    format!("{prefix}:{number}=").repeat(FILL_BYTES)[..FILL_BYTES].to_owned()
}

/// Sets `PREFIX:0` and so on to values that contain their key.
pub(crate) fn fill(endpoint: impl Into<Endpoint>, prefix: &str, keys: usize) {
    let mut client = Client::connect(endpoint);
    for first in (0..keys).step_by(PIPELINE) {
        let requests: Vec<Vec<String>> = (first..keys.min(first + PIPELINE))
            .map(|number| {
                vec!["SET".to_owned(), format!("{prefix}:{number}"), filled(prefix, number)]
            })
            .collect();
        for reply in client.pipeline(&requests) {
            assert_eq!(reply, Value::ok());
        }
    }
}

/// Checks the values that `fill` has set.
#[track_caller]
pub(crate) fn assert_holds(endpoint: impl Into<Endpoint>, prefix: &str, keys: usize) {
    let endpoint = endpoint.into();
    let mut client = Client::connect(endpoint);
    for first in (0..keys).step_by(PIPELINE) {
        let numbers: Vec<usize> = (first..keys.min(first + PIPELINE)).collect();
        let requests: Vec<Vec<String>> = numbers
            .iter()
            .map(|number| vec!["GET".to_owned(), format!("{prefix}:{number}")])
            .collect();
        for (number, reply) in numbers.iter().zip(client.pipeline(&requests)) {
            assert_eq!(
                reply,
                Value::bulk(filled(prefix, *number)),
                "{prefix}:{number} by {endpoint:?}"
            );
        }
    }
}
