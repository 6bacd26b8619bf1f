//! The processes of a scenario: their ports, their faults, and what they say about themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_net::fs::sim::with_disk;
use annulet_net::sim;
use annulet_ring::{NodeRef, Slot};

use super::cluster;
use super::connection::{Connection, Port, Request};
use super::reply::Reply;
use super::runner::{self, step_until, wait_until};
use crate::world::{LEFT, NAMENODES, Process, host_name, node_host, node_name};

/// The largest number of DataNodes that a scenario starts.
pub(super) const NODES_MAX: usize = 10;
/// The NameNode of the cluster.
pub(super) const NAMENODE: Node = Node::Name;
/// Requests the default sections of `INFO` except `keyspace`, for which a node would ask other nodes and wait for them.
const LOCAL_INFO: &str = "INFO server clients memory persistence stats replication cpu errorstats cluster annulet buffers spill";

/// The contents of files by their names.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// The host of a DataNode or of the NameNode. It stays the same when its process restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Node {
    /// The DataNode with this index. The first one is called `a` in the log.
    Data(usize),
    Name,
}

impl Node {
    fn all() -> impl Iterator<Item = Self> {
        (0..NODES_MAX).map(Self::Data).chain([Self::Name])
    }

    /// Returns the node on a host; `None` for the host of a client.
    pub(super) fn on_host(host: u32) -> Option<Self> {
        Self::all().find(|it| it.host() == host)
    }

    /// Returns the node of a member.
    pub(super) fn of(member: &NodeRef) -> Self {
        let name = host_name(member);
        Self::all().find(|it| it.name() == name).expect("a node of the scenario")
    }

    /// Returns the number of the host.
    pub(super) fn host(self) -> u32 {
        match self {
            Self::Data(index) => node_host(index),
            Self::Name => NAMENODES[0].number,
        }
    }

    /// Returns the name of the host.
    pub(super) fn name(self) -> String {
        match self {
            Self::Data(index) => node_name(index),
            Self::Name => NAMENODES[0].name.to_owned(),
        }
    }

    /// Returns the index of a DataNode.
    pub(super) fn index(self) -> usize {
        let Self::Data(index) = self else { panic!("the NameNode is no DataNode") };
        index
    }

    /// Returns the address of a port.
    pub(super) fn address(self, port: Port) -> String {
        match self {
            Self::Data(_) => format!("{}:{}", self.name(), port as u16),
            Self::Name => NAMENODES[0].address(),
        }
    }

    /// Returns the id by which the NameNode knows a DataNode.
    pub(super) fn id(self) -> String {
        self.address(Port::Client)
    }

    /// Connects to the client port of a DataNode, or to the NameNode.
    #[track_caller]
    pub(super) fn connect(self) -> Connection {
        self.connect_to(Port::Client)
    }

    /// Connects to a port of a DataNode.
    #[track_caller]
    pub(super) fn connect_to(self, port: Port) -> Connection {
        let address = self.address(port);
        let Some(connection) = Connection::open(&address) else { panic!("{address} is closed") };
        connection
    }

    /// Whether the client port accepts connections.
    #[track_caller]
    pub(super) fn accepts_connections(self) -> bool {
        Connection::open(&self.id()).is_some()
    }

    /// Sends one request on a new connection, and returns its reply.
    #[track_caller]
    pub(super) fn call(self, request: impl Request) -> Reply {
        self.connect().call(request)
    }

    /// Returns a field of `INFO`.
    #[track_caller]
    pub(super) fn info_text(self, field: &str) -> String {
        let info = self.call(LOCAL_INFO).text();
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let Some(value) = value else { panic!("the INFO of {} has no {field}", self.name()) };
        value.to_owned()
    }

    /// Returns a number of `INFO`.
    #[track_caller]
    pub(super) fn info(self, field: &str) -> u64 {
        self.info_text(field).parse().expect("the field is a number")
    }

    /// Waits until a field of `INFO` has a value.
    #[track_caller]
    pub(super) fn wait_for_info(self, field: &str, value: impl ToString) {
        let value = value.to_string();
        let what = format!("the INFO of {} has {field}:{value}", self.name());
        wait_until(&what, || self.info_text(field) == value);
    }

    /// Returns all that the processes of this host have logged.
    pub(super) fn log(self) -> String {
        runner::log_of(self.host())
    }

    /// Returns a key that this node owns now.
    #[track_caller]
    pub(super) fn key(self) -> String {
        let owners = cluster::owners();
        assert!(owners.contains(&Some(self)), "{} owns no slot", self.name());
        key_in(|slot| owners[slot.index()] == Some(self))
    }

    /// Returns the number of slots that this node owns.
    pub(super) fn slot_count(self) -> usize {
        cluster::owners().into_iter().filter(|owner| *owner == Some(self)).count()
    }

    fn process(self) -> Process {
        let process = runner::with(|it| it.world.processes.borrow().get(&self.host()).cloned());
        process.unwrap_or_default()
    }

    /// Whether the host has a process, which may be paused.
    pub(super) fn is_running(self) -> bool {
        self.process().runs
    }

    /// Waits until the process has joined, has loaded its data directory, and has opened its ports.
    #[track_caller]
    pub(super) fn wait_until_open(self) {
        step_until(&format!("{} is open", self.name()), || self.process().ready.then_some(()));
    }

    /// Kills the process, as SIGKILL does. The host closes its connections.
    #[track_caller]
    pub(super) fn kill(self) {
        assert!(self.is_running(), "{} does not run", self.name());
        tracing::warn!(node = self.name(), "the scenario kills a process");
        runner::with(|it| match self {
            Self::Data(index) => it.faults.kill_node(&mut it.sim, &it.world, index),
            Self::Name => it.faults.kill_namenode(&mut it.sim, &it.world),
        });
    }

    /// Kills the process of a DataNode, and lets its disk lose writes that were not synced.
    pub(super) fn lose_power(self) {
        tracing::warn!(node = self.name(), "the scenario cuts the power");
        runner::with(|it| it.faults.cut_power(&mut it.sim, &it.world, self.index()));
    }

    /// Sends SIGTERM to a node with a data directory, and does not wait for it.
    #[track_caller]
    pub(super) fn terminate(self) {
        tracing::warn!(node = self.name(), "the scenario sends SIGTERM");
        assert!(runner::with(|it| it.world.terminate(self.host())), "{} is not open", self.name());
    }

    /// Waits until the process has exited after a SIGTERM.
    #[track_caller]
    pub(super) fn wait_until_stopped(self) {
        step_until(&format!("{} has stopped", self.name()), || {
            self.process().has_closed.then_some(())
        });
        self.kill();
    }

    /// Stops a node with a data directory by SIGTERM, and waits until its process has exited.
    #[track_caller]
    pub(super) fn stop(self) {
        self.terminate();
        self.wait_until_stopped();
    }

    /// Returns a copy of the node's files.
    pub(super) fn files(self) -> Files {
        with_disk(self.host(), |disk| disk.copy_files())
    }

    /// Replaces the files of a node that does not run.
    pub(super) fn replace_files(self, files: &Files) {
        with_disk(self.host(), |disk| disk.replace_files(files));
    }

    /// Starts a new process, and does not wait for it.
    #[track_caller]
    pub(super) fn start(self) {
        assert!(!self.is_running(), "{} runs already", self.name());
        runner::with(|it| it.sim.bounce(self.name()));
    }

    /// Kills the process if it runs, starts a new one, and waits until that is open.
    #[track_caller]
    pub(super) fn restart(self) {
        if self.is_running() {
            self.kill();
        }
        self.start();
        self.wait_until_open();
    }

    /// Pauses the process, as SIGSTOP does.
    pub(super) fn pause(self) {
        tracing::warn!(node = self.name(), "the scenario pauses a process");
        runner::with(|it| it.world.hit.borrow_mut().insert(self.name()));
        sim::pause(self.host());
    }

    /// Lets a paused process go on.
    pub(super) fn resume(self) {
        tracing::warn!(node = self.name(), "the scenario resumes a process");
        sim::resume(self.host());
    }

    /// Pauses the process, and lets it go on after some time.
    #[track_caller]
    pub(super) fn pause_for(self, duration: Duration) {
        self.pause();
        runner::run_for(duration);
        self.resume();
    }

    /// Sets the wall clock of the host to this many seconds ahead of the right time.
    pub(super) fn set_clock_error(self, seconds: i64) {
        runner::with(|it| it.world.set_clock_error(self.host(), seconds * 1000));
    }

    /// Drops all packets between this host and another one, until [`cluster::heal`].
    pub(super) fn partition_from(self, other: Self) {
        tracing::warn!(one = self.name(), other = other.name(), "the scenario makes a partition");
        runner::with(|it| it.world.hit.borrow_mut().extend([self.name(), other.name()]));
        runner::with(|it| it.faults.partition(&it.sim, &self.name(), &other.name()));
    }

    /// Delays every packet between this host and another one by `latency`, for the rest of the scenario.
    pub(super) fn delay_link_to(self, other: Self, latency: Duration) {
        runner::with(|it| it.sim.set_link_latency(self.name(), other.name(), latency));
    }

    /// Drops all packets between this host and all other nodes, until [`cluster::heal`]. Clients still reach it.
    pub(super) fn isolate(self) {
        Self::all().filter(|other| *other != self).for_each(|other| self.partition_from(other));
    }

    /// Gives this node up, as `annulet forget` does.
    #[track_caller]
    pub(super) fn forget(self) {
        runner::with(|it| it.world.forgotten.borrow_mut().insert(self.name()));
        NAMENODE.call(["FORGET", &self.id()]).succeeds();
    }

    /// Makes the disk of a DataNode hang for some time from now on.
    pub(super) fn hang_disk(self, duration: Duration) {
        runner::with(|it| it.faults.hang_disk(self.index(), runner::now() + duration));
    }

    /// Lets another program take all free space of this node's disk, or give it back.
    pub(super) fn set_disk_full(self, is_full: bool) {
        annulet_net::fs::sim::with_disk(self.host(), |disk| {
            disk.faults.capacity_bytes = is_full.then_some(0)
        });
    }

    /// Waits until the NameNode has removed this node from the cluster.
    #[track_caller]
    pub(super) fn wait_until_removed(self) {
        wait_until(&format!("{} is no member", self.name()), || {
            !cluster::members().contains(&self)
        });
    }

    /// Asks the NameNode to drain this node, and does not wait for that.
    #[track_caller]
    pub(super) fn begin_drain(self) {
        NAMENODE.call(["DRAIN", &self.id()]).succeeds();
    }

    /// Whether a process of this host has ended because it was drained.
    pub(super) fn has_left(self) -> bool {
        !self.is_running() && self.log().contains(LEFT)
    }

    /// Waits until the process has ended because it was drained.
    #[track_caller]
    pub(super) fn wait_until_left(self) {
        wait_until(&format!("{} has left", self.name()), || self.has_left());
    }

    /// Drains this node, and waits until its process has ended.
    #[track_caller]
    pub(super) fn drain(self) {
        self.begin_drain();
        self.wait_until_left();
    }
}

/// Returns a key in one of the slots that `is_wanted` accepts.
pub(super) fn key_in(is_wanted: impl Fn(Slot) -> bool) -> String {
    let mut keys = (0..1_000_000).map(|number| format!("key{number}"));
    keys.find(|key| is_wanted(Slot::of_key(key.as_bytes()))).expect("some slot is wanted")
}
