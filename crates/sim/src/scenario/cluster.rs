//! Starts the cluster of a scenario, adds nodes to it, and tells who owns what.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_cluster::coordinator::DurableState;
use annulet_cluster::policy::{ClusterPolicy, ReplicationMode};
use annulet_cluster::protection::ProtectedSlots;
use annulet_ring::{SLOT_COUNT, Slot};
use serde_json::Value as Json;

use super::node::{NAMENODE, NODES_MAX, Node};
use super::runner::{self, wait_until};
use crate::check;
use crate::plan::{PersistencePlan, RunPlan};
use crate::world::TICK;

/// The database that is sharded by default.
pub(super) const SHARDED: u8 = 0;
/// The first database that is unsharded by default.
pub(super) const UNSHARDED: u8 = 1;

/// The name and the value of a setting, as in a configuration file.
type Setting = (&'static str, &'static str);

/// The options of a cluster that is about to start.
#[derive(Default)]
pub(super) struct ClusterBuilder {
    replication: ClusterPolicy,
    persistence: Option<PersistencePlan>,
    settings: Vec<Setting>,
    namenode_settings: Vec<Setting>,
}

/// Starts a cluster with default settings. The pattern that takes the DataNodes determines their number.
#[track_caller]
pub(super) fn start<const NODES: usize>() -> [Node; NODES] {
    with().start()
}

/// Begins the options of a cluster. Its DataNodes do not compress, so that repeated bytes can fill them.
pub(super) fn with() -> ClusterBuilder {
    ClusterBuilder::default().setting("compression", "no")
}

impl ClusterBuilder {
    /// Gives each slot this many replicas.
    pub(super) fn replicas(mut self, replicas: usize) -> Self {
        self.replication.replicas = replicas;
        self
    }

    /// Makes the replication asynchronous.
    pub(super) fn async_replication(mut self) -> Self {
        self.replication.mode = ReplicationMode::Async;
        self
    }

    /// Gives each DataNode a data directory.
    pub(super) fn data_dirs(mut self) -> Self {
        self.persistence = Some(PersistencePlan {
            syncs_always: false,
            compaction_min_size: annulet_datanode::Config::default().compaction_min_size,
            large_slots: 0,
            save_pause_ms_max: None,
        });
        self
    }

    /// Chooses the sharded databases, as in `0,2`, `none` or `all`.
    pub(super) fn sharded_databases(self, databases: &'static str) -> Self {
        self.namenode_setting("sharded_databases", databases)
    }

    /// Gives a setting to all DataNodes, also to those that join later.
    pub(super) fn setting(mut self, name: &'static str, value: &'static str) -> Self {
        self.settings.push((name, value));
        self
    }

    /// Gives a setting to the NameNode.
    pub(super) fn namenode_setting(mut self, name: &'static str, value: &'static str) -> Self {
        self.namenode_settings.push((name, value));
        self
    }

    /// Starts the cluster, and waits until it is settled. The pattern that takes the DataNodes determines their number.
    #[track_caller]
    pub(super) fn start<const NODES: usize>(self) -> [Node; NODES] {
        runner::begin(RunPlan {
            initial_nodes: NODES,
            latency_max: TICK,
            replication: self.replication,
            persistence: self.persistence,
            has_etcd: false,
            spills: false,
            compresses: false,
            has_near_cache: false,
            is_pure_cache: false,
            switches_modes: false,
            memory: None,
            zones: Vec::new(),
            single_fault: None,
            changes: Vec::new(),
            faults: Vec::new(),
            filler_bytes: 0,
            work: Duration::ZERO,
        });
        runner::with(|simulation| {
            let hosts = (0..NODES_MAX).map(|index| Node::Data(index).host());
            let mut settings: BTreeMap<_, _> =
                hosts.map(|it| (it, self.settings.clone())).collect();
            settings.insert(NAMENODE.host(), self.namenode_settings);
            simulation.world.settings.replace(settings);
            simulation.form_cluster();
        });
        runner::assert_no_violations();
        settle();
        std::array::from_fn(Node::Data)
    }
}

/// Starts one more DataNode, and waits until its ports are open. It has no slots yet.
#[track_caller]
pub(super) fn join() -> Node {
    let node = begin_join(&[]);
    node.wait_until_open();
    node
}

/// Starts one more DataNode with settings of its own, and does not wait for it.
pub(super) fn begin_join(settings: &[Setting]) -> Node {
    runner::with(|simulation| {
        let index = simulation.nodes.len();
        assert!(index < NODES_MAX, "a scenario has at most {NODES_MAX} DataNodes");
        let node = Node::Data(index);
        simulation.world.settings.borrow_mut().entry(node.host()).or_default().extend(settings);
        simulation.start_node(index);
        node
    })
}

/// Returns the node that joins next. It has no process yet.
pub(super) fn next_to_join() -> Node {
    Node::Data(runner::with(|simulation| simulation.nodes.len()))
}

/// Lets one node join, and then drains another one. Returns the new node.
#[track_caller]
pub(super) fn replace(leaver: Node) -> Node {
    let newcomer = join();
    settle();
    leaver.drain();
    settle();
    newcomer
}

/// Kills all processes at once, starts them again, and waits until the cluster is settled.
#[track_caller]
pub(super) fn restart_all() {
    let processes = [nodes(), vec![NAMENODE]].concat();
    processes.iter().for_each(|it| it.kill());
    processes.iter().for_each(|it| it.start());
    settle();
}

/// Ends all partitions. Bytes that were dropped arrive with their next retransmission.
pub(super) fn heal() {
    runner::with(|simulation| simulation.faults.heal_partitions());
}

/// Whether the running nodes are the members, each of them has its slots and replicas, and `STATUS` says so too.
#[track_caller]
pub(super) fn is_settled() -> bool {
    runner::with(|simulation| check::is_settled(&simulation.world)) && status()["settled"] == true
}

/// Waits until the cluster [is settled](is_settled).
#[track_caller]
pub(super) fn settle() {
    wait_until("the cluster is settled", is_settled);
    runner::assert_no_violations();
}

/// Returns the NameNode's reply to `STATUS`.
#[track_caller]
pub(super) fn status() -> Json {
    NAMENODE.call("STATUS").json()
}

/// Changes a setting with `CONFIG SET`, and waits until all running nodes have the same value.
#[track_caller]
pub(super) fn config_set(name: &str, value: &str) {
    let nodes = nodes();
    let get = |node: &Node| node.call(["CONFIG", "GET", name]).texts();
    nodes[0].call(["CONFIG", "SET", name, value]).ok();
    wait_until("all nodes have the setting", || nodes.iter().all(|it| get(it) == get(&nodes[0])));
}

/// Returns the DataNodes whose processes run.
pub(super) fn nodes() -> Vec<Node> {
    (0..NODES_MAX).map(Node::Data).filter(|node| node.is_running()).collect()
}

/// Returns the sum of a number in the `INFO` of all running DataNodes.
#[track_caller]
pub(super) fn total(field: &str) -> u64 {
    nodes().into_iter().map(|node| node.info(field)).sum()
}

/// Reads the NameNode's store. That takes no virtual time, and also works while the NameNode is down.
fn stored<T>(read: impl FnOnce(&DurableState) -> T) -> T {
    runner::with(|it| read(it.world.disk.content().stored.as_ref().expect("a formed cluster")))
}

/// Restarts the NameNode without its store, and waits until it has rebuilt the store from the DataNodes.
pub(super) fn lose_store() {
    NAMENODE.kill();
    runner::with(|it| it.world.disk.content().restore_backup(None));
    NAMENODE.restart();
    settle();
}

/// Returns the DataNodes that the NameNode counts as members.
pub(super) fn members() -> Vec<Node> {
    stored(|it| it.members.values().map(|member| Node::of(&member.info.node)).collect())
}

/// Waits until the NameNode knows that no member has a key which the eviction policy keeps.
#[track_caller]
pub(super) fn wait_until_unprotected() {
    wait_until("no slot is protected", || {
        stored(|it| it.members.values().all(|it| it.protected == ProtectedSlots::NONE))
    });
}

/// Returns the owner of each slot.
pub(super) fn owners() -> Vec<Option<Node>> {
    stored(|it| Slot::all().map(|slot| it.slots[slot].owner.as_ref().map(Node::of)).collect())
}

/// Returns the owner of a slot, and then its replicas that are in sync.
pub(super) fn holders(slot: Slot) -> Vec<Node> {
    stored(|it| it.slots[slot].holders().map(Node::of).collect())
}

/// Returns the owner of a key.
pub(super) fn owner(key: &str) -> Node {
    holders(Slot::of_key(key.as_bytes()))[0]
}

/// Returns the first replica of a key.
pub(super) fn replica(key: &str) -> Node {
    holders(Slot::of_key(key.as_bytes()))[1]
}

/// Returns the owner of an unsharded database.
pub(super) fn database_owner(database: u8) -> Node {
    holders(Slot::of_database(database).expect("the database exists"))[0]
}

/// Returns the owner of the database [`UNSHARDED`], then its replicas, and then the other running DataNodes.
#[track_caller]
pub(super) fn nodes_by_database_role<const NODES: usize>() -> [Node; NODES] {
    let holders = holders(Slot::of_database(UNSHARDED).expect("the database exists"));
    let others = nodes().into_iter().filter(|node| !holders.contains(node));
    let all: Vec<Node> = holders.iter().copied().chain(others).collect();
    all.try_into().expect("the pattern has a name for each running node")
}

/// Checks that the running nodes own all slots, and that no two of them differ by more than one slot.
#[track_caller]
pub(super) fn assert_fair() {
    assert_eq!(members(), nodes(), "the members are the running nodes");
    let shares: Vec<usize> = nodes().into_iter().map(Node::slot_count).collect();
    assert_eq!(shares.iter().sum::<usize>(), SLOT_COUNT, "{shares:?}");
    let least = SLOT_COUNT / shares.len();
    assert!(shares.iter().all(|share| (least..=least + 1).contains(share)), "{shares:?}");
}
