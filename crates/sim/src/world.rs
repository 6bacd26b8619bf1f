//! The hosts of a run with their software, and the state that they share with the run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::policy::ClusterPolicy;
use annulet_datanode::sim_hooks::NodeInspector;
use annulet_datanode::{Config, DataNode, Workers};
use annulet_namenode::NameNode;
use annulet_net::fs::sim::with_disk;
use annulet_net::secret::Secret;
use annulet_net::settings::SettingsTable;
use annulet_net::sim::{self, Random};
use annulet_ring::NodeRef;
use tokio::task::LocalSet;

use crate::check::{self, DurabilityChecker};
use crate::disk::Disk;
use crate::etcd::{self, SimEtcd};
use crate::history::History;
use crate::object::ObjectHistory;
use crate::plan::{MemoryPlan, NODES_MAX, PersistencePlan, RunPlan};
use crate::raw_client::{RawClient, RawReply};

/// The length of a simulation step.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// The hosts of the NameNodes. The second exists only in runs with etcd.
pub(crate) const NAMENODES: [NameNodeHost; 2] =
    [NameNodeHost { number: 1, name: "n" }, NameNodeHost { number: 2, name: "m" }];
/// The cluster secret of every run.
pub(crate) const SECRET: &str = "the secret of a simulated cluster";
/// Number of the first DataNode's host.
const NODE_HOST_FIRST: u32 = 10;
/// The beginning of the error with which a DataNode ends after leaving the cluster.
pub(crate) const LEFT: &str = "has left: ";
/// Workers of each DataNode: more than one, so that several threads' state is involved.
const WORKERS: usize = 2;
/// How often a DataNode looks for a SIGTERM.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The host of a NameNode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameNodeHost {
    pub(crate) number: u32,
    pub(crate) name: &'static str,
}

impl NameNodeHost {
    pub(crate) fn address(self) -> String {
        format!("{}:7000", self.name)
    }
}

/// The state that all software of a run shares with the run itself.
#[derive(Debug)]
pub(crate) struct SimCluster {
    pub(crate) seed: u64,
    pub(crate) disk: Disk,
    /// `None`: there is one NameNode, with its store on `disk`.
    pub(crate) etcd: Option<SimEtcd>,
    pub(crate) history: RefCell<History>,
    pub(crate) objects: RefCell<ObjectHistory>,
    /// Names of the hosts that a fault has affected, so that their nodes may be dead or seem so.
    pub(crate) hit: RefCell<BTreeSet<String>>,
    /// Whether the next host that starts runs no DataNode, so that it refuses connections.
    pub(crate) boots_without_process: Cell<bool>,
    /// The hosts whose DataNodes have ever opened their ports.
    pub(crate) joined: RefCell<BTreeSet<u32>>,
    /// The DataNodes whose processes a fault has killed, with the time.
    pub(crate) crashed: RefCell<BTreeMap<NodeRef, Duration>>,
    /// The hosts of the nodes for which the NameNode has or may have accepted `FORGET`.
    pub(crate) forgotten: RefCell<BTreeSet<String>>,
    /// The errors and broken connections that commands on one slot have met.
    pub(crate) client_errors: RefCell<Vec<ClientError>>,
    /// The NameNode's options for replicas.
    pub(crate) replication: ClusterPolicy,
    /// How the DataNodes use their data directories; `None`: they have none.
    pub(crate) persistence: Option<PersistencePlan>,
    /// Whether the DataNodes spill every value after every command.
    spills: bool,
    /// Whether the DataNodes compress every string after every command.
    compresses: bool,
    has_near_cache: bool,
    /// Whether the eviction policies may give up every key.
    is_pure_cache: bool,
    /// The memory limits of the DataNodes; `None`: they have none.
    memory: Option<MemoryPlan>,
    /// Whether the operator has removed those limits.
    pub(crate) has_more_memory: Cell<bool>,
    zones: Vec<String>,
    pub(crate) durability: RefCell<DurabilityChecker>,
    pub(crate) processes: RefCell<BTreeMap<u32, Process>>,
    /// Number of nodes of the new cluster.
    pub(crate) initial_nodes: usize,
    /// The DataNodes to which the clients of the workloads connect.
    pub(crate) entry_nodes: RefCell<Vec<usize>>,
    /// The names and values of the settings that a scenario gives to the processes of a host.
    pub(crate) settings: RefCell<BTreeMap<u32, Vec<(&'static str, &'static str)>>>,
    /// Whether clients should finish.
    pub(crate) stop: Cell<bool>,
    /// Keys that are not changed any more, with the time since when.
    pub(crate) stable_since: RefCell<BTreeMap<String, Duration>>,
    pub(crate) listings: RefCell<Vec<KeyListing>>,
    /// When the cluster was settled after the last fault.
    pub(crate) settled: Cell<Option<Duration>>,
    /// For each host, the errors of its wall clock in milliseconds, each with the time from which it holds. A clock is right at first.
    pub(crate) clock_errors: RefCell<BTreeMap<u32, Vec<(Duration, i64)>>>,
    /// Violations that clients have seen, until the checkers take them.
    pub(crate) client_violations: RefCell<Vec<String>>,
}

/// The keys that a cluster port has listed.
#[derive(Debug)]
pub(crate) struct KeyListing {
    pub(crate) host: u32,
    pub(crate) invoked: Duration,
    pub(crate) ended: Duration,
    pub(crate) keys: Vec<String>,
}

/// An error reply to a command on one slot, or the reason why it had no reply.
#[derive(Debug)]
pub(crate) struct ClientError {
    pub(crate) at: Duration,
    /// The host to which the client was connected.
    pub(crate) host: String,
    pub(crate) text: String,
}

/// The software of a host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Process {
    /// How often the process has started.
    pub(crate) boot: u32,
    pub(crate) runs: bool,
    pub(crate) inspector: Option<NodeInspector>,
    /// Whether a DataNode's ports are open, or the NameNode has started.
    pub(crate) ready: bool,
    /// Whether a DataNode has got SIGTERM, and whether it has done all that it does before it exits.
    pub(crate) is_terminated: bool,
    pub(crate) has_closed: bool,
    /// Why the process has ended by itself, if it has.
    pub(crate) ended: Option<String>,
}

impl SimCluster {
    /// Returns the hosts of the NameNodes of this run.
    pub(crate) fn namenodes(&self) -> &'static [NameNodeHost] {
        &NAMENODES[..1 + usize::from(self.etcd.is_some())]
    }

    /// Returns the addresses of all NameNodes, with commas.
    pub(crate) fn namenode_addresses(&self) -> String {
        self.namenodes().iter().map(|it| it.address()).collect::<Vec<_>>().join(",")
    }

    /// Returns the host of the elected NameNode, or else of the first one.
    pub(crate) fn leader(&self) -> NameNodeHost {
        let name = self.etcd.as_ref().and_then(|it| it.state().leader());
        NAMENODES.into_iter().find(|it| Some(it.name) == name.as_deref()).unwrap_or(NAMENODES[0])
    }

    pub(crate) fn new(seed: u64, plan: &RunPlan) -> Rc<Self> {
        let RunPlan { initial_nodes, replication, persistence, spills, .. } = *plan;
        let disk = Disk::new(replication);
        Rc::new(Self {
            seed,
            etcd: plan.has_etcd.then(|| SimEtcd::new(seed, disk.clone())),
            disk,
            history: RefCell::default(),
            objects: RefCell::default(),
            hit: RefCell::default(),
            joined: RefCell::default(),
            crashed: RefCell::default(),
            forgotten: RefCell::default(),
            client_errors: RefCell::default(),
            replication,
            persistence,
            spills,
            compresses: plan.compresses,
            has_near_cache: plan.has_near_cache,
            is_pure_cache: plan.is_pure_cache,
            memory: plan.memory,
            has_more_memory: Cell::new(false),
            zones: plan.zones.clone(),
            durability: RefCell::default(),
            processes: RefCell::default(),
            initial_nodes,
            entry_nodes: RefCell::new((0..initial_nodes).collect()),
            settings: RefCell::default(),
            stop: Cell::new(false),
            boots_without_process: Cell::new(false),
            stable_since: RefCell::default(),
            listings: RefCell::default(),
            settled: Cell::new(None),
            clock_errors: RefCell::default(),
            client_violations: RefCell::default(),
        })
    }

    /// Registers the start of a process on the current host.
    fn boot(&self, host: u32, name: &str) {
        let mut processes = self.processes.borrow_mut();
        let process = processes.entry(host).or_default();
        *process = Process { boot: process.boot + 1, runs: true, ..Process::default() };
        let error_ms = self.clock_errors.borrow().get(&host).and_then(|all| Some(all.last()?.1));
        sim::boot(self.seed, host, name, process.boot, error_ms.unwrap_or(0));
        with_disk(host, |disk| disk.restart());
        tracing::info!(host, boot = process.boot, "a process starts");
    }

    /// Applies the [settings](Self::settings) of a host to the configuration of its process.
    fn configure<C: SettingsTable>(&self, host: u32, config: &mut C) {
        for (name, value) in self.settings.borrow().get(&host).into_iter().flatten() {
            let setting = C::setting(name).unwrap_or_else(|| panic!("there is no setting {name}"));
            (setting.set)(config, value).unwrap_or_else(|error| panic!("{name} {value}: {error}"));
        }
    }

    /// Returns whether the DataNodes have started with limits at which they are full.
    pub(crate) fn has_memory_limits(&self) -> bool {
        self.memory.is_some()
    }

    /// Chooses one of the [entry nodes](Self::entry_nodes).
    pub(crate) fn choose_entry_node(&self, random: &mut Random) -> usize {
        let nodes = self.entry_nodes.borrow();
        nodes[random.below(nodes.len() as u64) as usize]
    }

    /// Sets the wall clock of a host to this many milliseconds ahead of the right time. That outlasts its processes.
    pub(crate) fn set_clock_error(&self, host: u32, error_ms: i64) {
        tracing::warn!(host, error_ms, "a wall clock jumps");
        self.clock_errors.borrow_mut().entry(host).or_default().push((sim::elapsed(), error_ms));
        sim::set_skew_ms(host, error_ms);
    }

    /// Adds a violation that a client has seen; `what` begins with the invariant's name and a colon.
    pub(crate) fn report_violation(&self, what: String) {
        self.client_violations.borrow_mut().push(what);
    }

    /// Records the answer to a command on one slot, if it is an error.
    pub(crate) fn note_answer(&self, client: &RawClient, answer: &Result<RawReply, String>) {
        if let Ok(RawReply::Error(text)) | Err(text) = answer {
            let host = client.host().to_owned();
            let text = text.clone();
            self.client_errors.borrow_mut().push(ClientError { at: sim::elapsed(), host, text });
        }
    }

    fn change(&self, host: u32, change: impl FnOnce(&mut Process)) {
        if let Some(process) = self.processes.borrow_mut().get_mut(&host) {
            change(process);
        }
    }

    /// Sends SIGTERM to a DataNode with a data directory. Returns false if its ports are not open.
    pub(crate) fn terminate(&self, host: u32) -> bool {
        self.change(host, |process| process.is_terminated = process.ready);
        self.is_terminated(host)
    }

    fn is_terminated(&self, host: u32) -> bool {
        self.processes.borrow().get(&host).is_some_and(|process| process.is_terminated)
    }

    /// Returns the host names of the DataNodes that have ever started.
    pub(crate) fn started_nodes(&self) -> Vec<String> {
        let processes = self.processes.borrow();
        let hosts = processes.keys().filter_map(|host| host.checked_sub(NODE_HOST_FIRST));
        hosts.map(|index| node_name(index as usize)).collect()
    }

    /// Registers the start of a client on the current host.
    pub(crate) fn boot_client(&self, host: u32) {
        sim::boot(self.seed, host, &client_name(host), 1, 0);
    }
}

/// Returns the name of the host of DataNode `index`.
pub(crate) fn node_name(index: usize) -> String {
    char::from(b'a' + index as u8).to_string()
}

/// Returns the name of a client's host.
pub(crate) fn client_name(host: u32) -> String {
    format!("client{host}")
}

/// Returns the name of a node's host.
pub(crate) fn host_name(node: &NodeRef) -> String {
    node.id.to_string().split(':').next().unwrap_or_default().to_owned()
}

/// Returns the number of a node's host.
pub(crate) fn host_number(node: &NodeRef) -> Option<u32> {
    (0..NODES_MAX).find(|&index| node_name(index) == host_name(node)).map(node_host)
}

/// Returns the number of the host of DataNode `index`.
pub(crate) fn node_host(index: usize) -> u32 {
    NODE_HOST_FIRST + index as u32
}

/// Fills a machine of 256 MiB with holes every 700 ms, so that writes have to wait for a defragmentation.
async fn fragment(host: u32) {
    use annulet_net::sim::machine::{self, Machine};
    loop {
        machine::set(
            host,
            Machine { bytes: 256 << 20, movable_bytes: 240 << 20, lasting_bytes: 0 },
        );
        tokio::time::sleep(Duration::from_millis(700)).await;
    }
}

pub(crate) fn secret() -> Secret {
    Secret::new(SECRET).expect("the secret is long enough")
}

/// Runs the software of a NameNode's host.
pub(crate) async fn namenode(world: Rc<SimCluster>, host: NameNodeHost) -> turmoil::Result {
    world.boot(host.number, host.name);
    let mut config = annulet_namenode::Config {
        listen: "0.0.0.0:7000".to_owned(),
        announce: Some(host.address()),
        etcd_prefix: etcd::PREFIX.to_owned(),
        // No real file is there, so nothing is imported.
        data_dir: "/nonexistent".into(),
        bootstrap_nodes: world.initial_nodes,
        replicas: world.replication.replicas,
        replication: world.replication.mode.to_string(),
        secret: Some(secret()),
        // The checkers expect the keys of database 0 in their hash slots.
        automatic_groups: false,
        ..annulet_namenode::Config::default()
    };
    world.configure(host.number, &mut config);
    let started = match world.etcd.clone() {
        Some(etcd) => NameNode::start_on_etcd(&config, Arc::new(etcd)),
        None => NameNode::start(config, Box::new(world.disk.clone())).await,
    };
    let ended = match started {
        Ok(mut namenode) => {
            world.change(host.number, |process| process.ready = true);
            format!("{:?}", namenode.ended().await)
        }
        Err(error) => error.to_string(),
    };
    tracing::error!(%ended, "the NameNode has ended");
    world.change(host.number, |process| process.ended = Some(ended));
    // turmoil does not simulate a host whose software has returned; the run ends it like a crash.
    pending().await
}

/// Runs the software of a DataNode's host.
pub(crate) async fn datanode(world: Rc<SimCluster>, index: usize) -> turmoil::Result {
    let host = node_host(index);
    world.boot(host, &node_name(index));
    // The node's threads are local tasks. In a set of their own they do not run while the process is paused.
    let threads = LocalSet::new();
    let ended = match sim::pausable(threads.run_until(serve(&world, index))).await {
        Ok(farewell) => farewell,
        Err(error) => error.to_string(),
    };
    tracing::info!(%ended, "the DataNode has ended");
    world.change(host, |process| process.ended = Some(ended));
    pending().await
}

async fn serve(
    world: &Rc<SimCluster>,
    index: usize,
) -> Result<String, annulet_datanode::StartError> {
    let mut config = Config {
        listen: "0.0.0.0:7001".to_owned(),
        announce: Some(node_name(index)),
        namenode: world.namenode_addresses(),
        protected_mode: false,
        threads: WORKERS,
        secret: Some(secret()),
        ..Config::default()
    };
    if let Some(plan) = world.persistence {
        config.data_dir = Some("data".into());
        config.fsync = if plan.syncs_always { "always" } else { "everysec" }.to_owned();
        config.compaction_min_size = plan.compaction_min_size;
    }
    // Only a pure cache gives up the slots of a silent node. No key is evicted, because these nodes never fill.
    if world.is_pure_cache {
        config.maxmemory_policy = "allkeys-lru".to_owned();
        config.unsharded_maxmemory_policy = "allkeys-lru".to_owned();
    }
    config.zone = world.zones.get(index).cloned();
    if let Some(MemoryPlan { limits, policy, is_fragmented }) =
        world.memory.filter(|_| !world.has_more_memory.get())
    {
        config.maxmemory = limits[index].to_string();
        config.maxmemory_policy = policy.to_owned();
        // The values that fill the nodes shrink to almost nothing, so a node that compresses begins to evict much later.
        config.compression = world.seed.is_multiple_of(2);
        if is_fragmented {
            tokio::task::spawn_local(fragment(node_host(index)));
        }
    }
    if world.has_near_cache {
        config.near_cache_size = 1 << 20;
    }
    config.compress_eagerly = world.compresses;
    if world.spills {
        config.spill_dir = Some("spill".into());
        (config.spill_max, config.spill_min_value_size, config.spill_eagerly) = (1 << 30, 0, true);
    }
    world.configure(node_host(index), &mut config);
    let workers = Workers::start(config.threads)?;
    let node = DataNode::start(config, workers)?;
    world.change(node_host(index), |process| process.inspector = Some(node.inspector()));
    tokio::task::spawn_local(check::watch_leases(Rc::clone(world), node.inspector()));
    node.opened().await?;
    world.joined.borrow_mut().insert(node_host(index));
    world.change(node_host(index), |process| process.ready = true);
    let terminated = async {
        while !world.is_terminated(node_host(index)) {
            tokio::time::sleep(SIGNAL_POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        farewell = node.finished() => return Ok(format!("{LEFT}{farewell}")),
        () = terminated, if node.is_persistent() => {}
    }
    node.hand_over().await;
    let closed = node.close().await;
    tracing::info!(?closed, "the DataNode is about to exit");
    world.change(node_host(index), |process| process.has_closed = true);
    pending().await
}
