//! Causes faults and ends them. Every fault is counted, with the state of migrations at that moment.

mod gray;
mod kind;
mod migrations;
mod outage;
#[cfg(test)]
mod scripted;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulet_cluster::coordinator::DurableState;
use annulet_datanode::sim_hooks::NodeInspector;
use annulet_net::fs::sim::{Breakpoint, DiskFaults, with_disk};
use annulet_net::sim::firewall::{self, DropRule};
use annulet_net::sim::{self, Random, thread};
use turmoil::Sim;

use gray::Stutter;
pub use kind::FaultKind;
use migrations::ActiveMigrations;
pub(crate) use migrations::MigrationStage;
use outage::PendingOutage;

use crate::etcd::EtcdBackup;
use crate::plan::NODES_MAX;
use crate::world::{Process, SimCluster, node_host, node_name};

/// The stream of random numbers for victims and times.
const FAULT_STREAM: u64 = 0xfa_0172;
/// The largest duration of most faults, in milliseconds.
const SHORT_MS_MAX: u64 = 600;
const LONG_MS_MAX: u64 = 4000;
/// The least delay of a slow link, and the largest addition to it, in milliseconds.
const DELAY_MS_MIN: u64 = 20;
const DELAY_MS_MORE: u64 = 400;
/// The largest errors of wall clocks in milliseconds: one that the NameNode tolerates, a small one that it does not, and a large one.
const CLOCK_ERRORS_MS_MAX: [u64; 3] = [1_500, 30_000, 7_200_000];
/// Percentage of wrong clocks that are never corrected.
const UNCORRECTED_PERCENT: u64 = 20;
/// The largest error of the rate of a boot clock, in parts per million.
pub(crate) const DRIFT_PPM_MAX: u32 = 10_000;

/// The node that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    Any,
    /// A node that is sending slots at that moment, or any if there is none.
    Source,
    /// A node that is receiving slots.
    Target,
    /// The node of the latest outage, fault of a disk, or jump of a clock.
    Previous,
    /// The node that joins next. Only its clock can be affected.
    NextToJoin,
}

/// A planned fault: it begins at the first such moment after `at`.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) at: Duration,
    pub(crate) stage: MigrationStage,
    pub(crate) kind: FaultKind,
    pub(crate) victim: FaultTarget,
    /// Whether the fault affects the link to the NameNode, or its clock.
    pub(crate) to_namenode: bool,
    /// The fault's duration; random if `None`.
    pub(crate) lasts: Option<Duration>,
    /// For an outage: the point between two operations on the node's disk at which it happens.
    pub(crate) breakpoint: Option<Breakpoint>,
    /// The fault that follows this one, with a time counted from it.
    pub(crate) then: Option<Box<Fault>>,
}

impl Fault {
    /// Creates a fault of random duration that affects any node at the time `at`.
    pub(crate) fn new(at: Duration, kind: FaultKind) -> Self {
        let stage = MigrationStage::Any;
        let victim = FaultTarget::Any;
        Self {
            at,
            stage,
            kind,
            victim,
            to_namenode: false,
            lasts: None,
            breakpoint: None,
            then: None,
        }
    }
}

/// The action that ends a fault.
#[derive(Debug, Clone)]
enum FaultRepair {
    Link { ends: (String, String), how: FaultKind },
    Firewall(Vec<DropRule>),
    Start { name: String },
    Resume { host: u32 },
    Disk,
    DataDisk { host: u32 },
    Clock { host: u32 },
    Etcd { kind: FaultKind, host: u32 },
}

/// An earlier state of the NameNodes' store.
#[derive(Default)]
struct StoreBackup {
    /// `None`: the store is empty.
    stored: Option<DurableState>,
    /// The keys of that state, in a run with etcd.
    etcd: EtcdBackup,
}

impl StoreBackup {
    fn restore(self, world: &SimCluster) {
        if let Some(etcd) = &world.etcd {
            etcd.state().restore(self.etcd);
        }
        world.disk.content().restore_backup(self.stored);
    }
}

/// The faults of a run.
pub(crate) struct FaultInjector {
    random: Random,
    to_come: Vec<Fault>,
    repairs: Vec<(Duration, FaultRepair)>,
    outages: Vec<PendingOutage>,
    /// The stuttering processes, with the time of their next stop.
    stutters: Vec<(Duration, Stutter)>,
    /// The node of [`FaultTarget::Previous`].
    previous_node: Option<usize>,
    busy: BTreeSet<(String, String)>,
    latency_max: Duration,
    /// Earlier states of the NameNode's disk.
    copies: Vec<StoreBackup>,
    /// The node that the first fault has affected.
    pub(crate) first_victim: Option<usize>,
    /// Number of faults by kind and moment.
    pub(crate) fired: BTreeMap<(FaultKind, MigrationStage), u64>,
}

impl FaultInjector {
    pub(crate) fn new(seed: u64, mut to_come: Vec<Fault>, latency_max: Duration) -> Self {
        to_come.sort_by_key(|fault| fault.at);
        Self {
            random: Random::new(seed, FAULT_STREAM),
            to_come,
            repairs: Vec::new(),
            outages: Vec::new(),
            stutters: Vec::new(),
            previous_node: None,
            busy: BTreeSet::new(),
            latency_max,
            copies: Vec::new(),
            first_victim: None,
            fired: BTreeMap::new(),
        }
    }

    /// Begins and ends the faults that are due. `since` counts from the moment at which the clients began.
    pub(crate) fn act(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        since: Duration,
    ) {
        self.repair_due(sim, world);
        let now = sim.elapsed();
        for (_, stutter) in self.stutters.extract_if(.., |(at, _)| *at <= now).collect::<Vec<_>>() {
            self.stutter(world, stutter, now);
        }
        // A copy may be needed later; any time is suitable.
        if self.random.below(400) == 0 {
            let etcd = world.etcd.as_ref().map(|it| it.state().backup()).unwrap_or_default();
            let stored = world.disk.content().stored.clone();
            self.copies.extend(stored.is_some().then_some(StoreBackup { stored, etcd }));
        }
        let due = self.to_come.iter().take_while(|fault| fault.at <= since).count();
        if due == 0 {
            return;
        }
        let migrations = ActiveMigrations::observe(world, nodes);
        for index in (0..due).rev() {
            if !migrations.stages.contains(&self.to_come[index].stage) {
                continue;
            }
            let fault = self.to_come.remove(index);
            if self.begin(sim, world, nodes, &migrations, &fault) {
                *self.fired.entry((fault.kind, fault.stage)).or_default() += 1;
                if let Some(next) = fault.then {
                    self.to_come.push(Fault { at: since + next.at, ..*next });
                    self.to_come.sort_by_key(|fault| fault.at);
                }
            }
        }
    }

    /// Ends all faults, and causes no more.
    pub(crate) fn end(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        self.to_come.clear();
        self.cancel_outages(sim, world);
        for (at, _) in &mut self.repairs {
            *at = Duration::ZERO;
        }
        self.repair_due(sim, world);
    }

    fn begin(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        migrations: &ActiveMigrations,
        fault: &Fault,
    ) -> bool {
        let Fault { kind, victim, to_namenode, lasts, .. } = *fault;
        let node = self.choose_victim(victim, nodes, migrations);
        self.first_victim.get_or_insert(node);
        let lasts = lasts.unwrap_or(self.random_duration());
        let until = sim.elapsed() + lasts;
        tracing::warn!(kind = kind.name(), node = node_name(node), ?until, "a fault");
        match kind {
            FaultKind::Delay | FaultKind::Hold | FaultKind::Cut | FaultKind::OneWayCut => {
                let other = match to_namenode {
                    true => world.leader().name.to_owned(),
                    false => self.other_end(world, nodes, node),
                };
                let ends = match self.random.percent(50) {
                    true => (node_name(node), other),
                    false => (other, node_name(node)),
                };
                self.begin_link(sim, world, ends, kind, until)
            }
            FaultKind::Stop => self.hold_all_links(sim, world, nodes, node, until),
            FaultKind::Pause => self.pause(world, node, until),
            FaultKind::Isolation
            | FaultKind::PeerIsolation
            | FaultKind::Partition
            | FaultKind::OneWayIsolation
            | FaultKind::OneWayPartition
            | FaultKind::BlackHole => {
                self.begin_partition(sim, world, nodes, (kind, node), until);
                true
            }
            FaultKind::Stutter => {
                self.begin_stutter(world, node, sim.elapsed(), until);
                true
            }
            FaultKind::StuckWorkers => {
                self.stall_workers(node, until);
                true
            }
            FaultKind::StuckNameNode => {
                thread::stall(world.leader().number, "naming", until);
                true
            }
            FaultKind::Drift => {
                self.drift(world);
                true
            }
            FaultKind::Crash if world.persistence.is_none() => {
                let has_crashed = self.crash(sim, world, node_host(node), &node_name(node), until);
                if has_crashed && self.random.percent(70) {
                    outage::refuse_connections(sim, world, node);
                }
                has_crashed
            }
            FaultKind::Crash
            | FaultKind::PowerLoss
            | FaultKind::ClusterCrash
            | FaultKind::ClusterPowerLoss => {
                self.schedule_outage(sim.elapsed(), fault, node, lasts)
            }
            FaultKind::Restart => self.schedule_restart(sim.elapsed(), world, node, lasts),
            FaultKind::DataDiskFull
            | FaultKind::DiskError
            | FaultKind::SlowDisk
            | FaultKind::HungDisk => self.begin_disk_fault(kind, node, until),
            FaultKind::LostStore => self.lose_store(sim, world, nodes, until),
            FaultKind::NameNodeCrash => self.crash_leader(sim, world, until),
            FaultKind::StaleStore => self.restore_backup(sim, world, until),
            FaultKind::DiskFull => {
                world.disk.content().full = true;
                self.repairs.push((until, FaultRepair::Disk));
                true
            }
            FaultKind::NameNodePause
            | FaultKind::EtcdCut
            | FaultKind::EtcdOutage
            | FaultKind::EtcdTimeouts => {
                let host = world.leader().number;
                set_etcd_fault(world, kind, host, true);
                self.repairs.push((until, FaultRepair::Etcd { kind, host }));
                true
            }
            FaultKind::Clock => {
                let host = if to_namenode { world.leader().number } else { node_host(node) };
                self.previous_node = Some(node).filter(|node| nodes.contains(node));
                self.set_clock_wrong(world, host, until);
                true
            }
        }
    }

    /// Chooses a node of the kind that `target` asks for, or any node if there is none of that kind.
    fn choose_victim(
        &mut self,
        target: FaultTarget,
        nodes: &[usize],
        migrations: &ActiveMigrations,
    ) -> usize {
        let previous = self.previous_node;
        let victims = match target {
            FaultTarget::NextToJoin if nodes.len() < NODES_MAX => return nodes.len(),
            FaultTarget::Previous if previous.is_some() => previous.as_slice(),
            FaultTarget::Source if !migrations.sources.is_empty() => &migrations.sources,
            FaultTarget::Target if !migrations.targets.is_empty() => &migrations.targets,
            _ => nodes,
        };
        victims[self.random.below(victims.len() as u64) as usize]
    }

    /// Holds back the traffic between a DataNode and every other host.
    fn hold_all_links(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        node: usize,
        until: Duration,
    ) -> bool {
        let name = node_name(node);
        let mut is_stopped = false;
        for other in hosts(world, nodes).into_iter().filter(|other| *other != name) {
            is_stopped |=
                self.begin_link(sim, world, (name.clone(), other), FaultKind::Hold, until);
        }
        is_stopped
    }

    /// Crashes the leading NameNode and empties its store.
    fn lose_store(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        until: Duration,
    ) -> bool {
        // A node that has not joined yet would start another cluster with the empty NameNode.
        let has_joined = |&node: &usize| world.joined.borrow().contains(&node_host(node));
        let has_crashed = nodes.iter().all(has_joined) && self.crash_leader(sim, world, until);
        if has_crashed {
            StoreBackup::default().restore(world);
        }
        has_crashed
    }

    /// Returns the duration of a fault, which is short in half of the cases.
    fn random_duration(&mut self) -> Duration {
        let ms_max = if self.random.percent(50) { SHORT_MS_MAX } else { LONG_MS_MAX };
        Duration::from_millis(1 + self.random.below(ms_max))
    }

    /// Pauses the process of a DataNode, if it runs.
    fn pause(&mut self, world: &SimCluster, node: usize, until: Duration) -> bool {
        let host = node_host(node);
        let runs = world.processes.borrow().get(&host).is_some_and(|process| process.runs);
        if !runs || sim::is_paused(host) {
            return false;
        }
        sim::pause(host);
        world.hit.borrow_mut().insert(node_name(node));
        self.repairs.push((until, FaultRepair::Resume { host }));
        true
    }

    /// Lets the wall clock of a host jump forward or back. It is mostly corrected at `until`.
    fn set_clock_wrong(&mut self, world: &SimCluster, host: u32, until: Duration) {
        let ms_max = CLOCK_ERRORS_MS_MAX[self.random.below(3) as usize];
        world.set_clock_error(host, self.random.below(2 * ms_max) as i64 - ms_max as i64);
        if !self.random.percent(UNCORRECTED_PERCENT) {
            self.repairs.push((until, FaultRepair::Clock { host }));
        }
    }

    /// Stops the NameNodes, deletes their store, and starts them again, as an operator does.
    pub(crate) fn delete_store(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        for host in world.namenodes() {
            self.crash(sim, world, host.number, host.name, Duration::ZERO);
        }
        StoreBackup::default().restore(world);
        self.repair_due(sim, world);
    }

    /// Kills a DataNode, and starts it again without its data, as an operator does.
    pub(crate) fn restart_empty(&mut self, sim: &mut Sim<'_>, world: &SimCluster, node: usize) {
        self.crash(sim, world, node_host(node), &node_name(node), Duration::ZERO);
        with_disk(node_host(node), |disk| disk.replace_files(&BTreeMap::new()));
        self.repair_due(sim, world);
    }

    /// Gives the boot clock of every host a new rate, including the hosts that join later. The extremes are frequent.
    fn drift(&mut self, world: &SimCluster) {
        let max = i64::from(DRIFT_PPM_MAX);
        for host in
            (0..NODES_MAX).map(node_host).chain(world.namenodes().iter().map(|it| it.number))
        {
            let drift_ppm = (self.random.below(4 * max as u64) as i64 - 2 * max).clamp(-max, max);
            tracing::warn!(host, drift_ppm, "a boot clock drifts");
            sim::set_drift_ppm(host, drift_ppm);
        }
    }

    /// Kills the NameNode, which starts again with an earlier state of its disk.
    fn restore_backup(&mut self, sim: &mut Sim<'_>, world: &SimCluster, until: Duration) -> bool {
        if self.copies.is_empty() {
            return false;
        }
        let backup = self.copies.swap_remove(self.random.below(self.copies.len() as u64) as usize);
        let Some(copy) = &backup.stored else { return false };
        // The backup of a store that had just been lost is as good as none: a new node would start another cluster with it.
        let is_foreign =
            world.disk.content().stored.as_ref().is_none_or(|it| it.cluster_id != copy.cluster_id);
        if is_foreign && copy.members.is_empty() || !self.crash_leader(sim, world, until) {
            return false;
        }
        let generation = copy.generation.0;
        let version = copy.version;
        tracing::warn!(generation, version, "the store is restored from a backup");
        backup.restore(world);
        true
    }

    /// Kills the NameNode that leads.
    fn crash_leader(&mut self, sim: &mut Sim<'_>, world: &SimCluster, until: Duration) -> bool {
        let host = world.leader();
        self.crash(sim, world, host.number, host.name, until)
    }

    fn crash(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        host: u32,
        name: &str,
        until: Duration,
    ) -> bool {
        let runs = world.processes.borrow().get(&host).is_some_and(|process| process.runs);
        if !runs {
            return false;
        }
        let node = world.processes.borrow()[&host].inspector.as_ref().and_then(NodeInspector::me);
        world.crashed.borrow_mut().extend(node.map(|node| (node, sim.elapsed())));
        sim.crash(name);
        sim::resume(host);
        world.hit.borrow_mut().insert(name.to_owned());
        if let Some(process) = world.processes.borrow_mut().get_mut(&host) {
            *process = Process { boot: process.boot, ..Process::default() };
        }
        self.repairs.push((until, FaultRepair::Start { name: name.to_owned() }));
        true
    }

    fn begin_link(
        &mut self,
        sim: &Sim<'_>,
        world: &SimCluster,
        ends: (String, String),
        how: FaultKind,
        until: Duration,
    ) -> bool {
        let pair = ordered(&ends);
        if self.busy.contains(&pair) {
            return false;
        }
        let a = ends.0.as_str();
        let b = ends.1.as_str();
        tracing::warn!(kind = how.name(), a, b, ?until, "a link");
        world.hit.borrow_mut().extend([a.to_owned(), b.to_owned()]);
        match how {
            FaultKind::Delay => {
                let latency =
                    Duration::from_millis(DELAY_MS_MIN + self.random.below(DELAY_MS_MORE));
                sim.set_link_max_message_latency(a, b, latency);
            }
            FaultKind::Cut => sim.partition(a, b),
            FaultKind::OneWayCut => sim.partition_oneway(a, b),
            FaultKind::Hold | FaultKind::Stop => sim.hold(a, b),
            _ => return false,
        }
        self.busy.insert(pair);
        self.repairs.push((until, FaultRepair::Link { ends, how }));
        true
    }

    fn repair_due(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        let now = sim.elapsed();
        let (due, later) =
            std::mem::take(&mut self.repairs).into_iter().partition(|(at, _)| *at <= now);
        self.repairs = later;
        let due: Vec<(Duration, FaultRepair)> = due;
        for (_, repair) in due {
            tracing::warn!(?repair, "mended");
            match repair {
                FaultRepair::Link { ends, how } => {
                    self.busy.remove(&ordered(&ends));
                    let a = ends.0.as_str();
                    let b = ends.1.as_str();
                    match how {
                        FaultKind::Delay => {
                            sim.set_link_max_message_latency(a, b, self.latency_max)
                        }
                        FaultKind::Cut => sim.repair(a, b),
                        FaultKind::OneWayCut => sim.repair_oneway(a, b),
                        _ => sim.release(a, b),
                    }
                }
                FaultRepair::Firewall(rules) => firewall::remove_rules(&rules),
                FaultRepair::Start { name } => sim.bounce(name.as_str()),
                FaultRepair::Resume { host } => sim::resume(host),
                FaultRepair::Clock { host } => world.set_clock_error(host, 0),
                FaultRepair::Disk => world.disk.content().full = false,
                FaultRepair::Etcd { kind, host } => set_etcd_fault(world, kind, host, false),
                FaultRepair::DataDisk { host } => {
                    with_disk(host, |disk| disk.faults = DiskFaults::default());
                }
            }
        }
    }

    /// Returns another host: in half of the cases the NameNode.
    fn other_end(&mut self, world: &SimCluster, nodes: &[usize], node: usize) -> String {
        let mut others = hosts(world, nodes);
        others.retain(|name| *name != node_name(node));
        match self.random.percent(40) {
            true => world.leader().name.to_owned(),
            false => others.swap_remove(self.random.below(others.len() as u64) as usize),
        }
    }
}

/// Begins or ends a fault of etcd, or of the NameNode on `host`.
fn set_etcd_fault(world: &SimCluster, kind: FaultKind, host: u32, is_on: bool) {
    let Some(mut etcd) = world.etcd.as_ref().map(|it| it.state()) else { return };
    match (kind, is_on) {
        (FaultKind::NameNodePause, true) => sim::pause(host),
        (FaultKind::NameNodePause, false) => sim::resume(host),
        (FaultKind::EtcdCut, true) => _ = etcd.cut_off.insert(host),
        (FaultKind::EtcdCut, false) => _ = etcd.cut_off.remove(&host),
        (FaultKind::EtcdOutage, _) => etcd.is_down = is_on,
        _ => etcd.is_overloaded = is_on,
    }
}

/// Returns the hosts between which there may be faults.
fn hosts(world: &SimCluster, nodes: &[usize]) -> Vec<String> {
    let nodes = nodes.iter().map(|&index| node_name(index));
    nodes.chain(world.namenodes().iter().map(|it| it.name.to_owned())).collect()
}

fn ordered(ends: &(String, String)) -> (String, String) {
    let (a, b) = ends.clone();
    if a < b { (a, b) } else { (b, a) }
}
