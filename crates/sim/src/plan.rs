//! Derives the plan of a run from its seed: network latency, replicas, joins and drains, and faults.
//!
//! A seed also chooses which features are on. The constants that end in `_PERCENT`, here and in the submodules, say how often:
//!
//! - **Replicas.** A run has 0, 1 or 2 of them, mostly in sync mode, and sometimes changes that number.
//! - **Data directories** use `fsync always` or `everysec`, and take frequent snapshots. Their runs send no `FORGET`, and damage no durable
//!   data. Every node has to start again, and no slot may become empty.
//! - **etcd** holds the store of two NameNodes. After each commit, its log has to lead to all decisions so far.
//! - **Spilling and compression** are applied to every value after every command.
//! - **Full nodes** have unequal limits, and clients keep them full. Only keys with a time to live may be evicted.
//! - **Pure caches** have policies that may evict every key. Only they may lose the slots of a node that is merely silent.
//! - **Wall clocks** jump on a running node, before a join or a restart, or on the NameNode.
//! - **The near cache** serves further clients that read hot keys.
//! - **Switches** keep changing the mode or the key group of one database, with and without a flush.
//!
//! Some seeds have a single fault and no other event, so that they can check more. After one crash with synchronous replicas, the clients of
//! the other nodes get no error for commands on one slot. A short partition between two DataNodes causes no error at all. `check::takeover`
//! has the rules for a single gray failure.

mod etcd;
mod gray;
mod machines;
mod persistence;

use std::time::Duration;

use annulet_cluster::policy::{ClusterPolicy, ReplicationMode};
use annulet_net::sim::Random;

pub(crate) use self::machines::MemoryPlan;
pub(crate) use self::persistence::PersistencePlan;
use crate::faults::{Fault, FaultKind, FaultTarget, MigrationStage};

/// The stream of random numbers for the plan.
const PLAN_STREAM: u64 = 0x9a_4711;
/// The stream of random numbers for the part of the plan that concerns replicas.
const REPLICATION_STREAM: u64 = 0x4e_911c;
/// The stream of random numbers that decides about spilling.
const SPILL_STREAM: u64 = 0x59_1110;
/// Percentage of seeds in which values are spilled.
const SPILL_PERCENT: u64 = 20;
/// The stream of random numbers that decides about eager compression.
const COMPRESSION_STREAM: u64 = 0xc0_3e55;
/// Percentage of the seeds without full nodes in which every string is compressed.
const COMPRESSION_PERCENT: u64 = 20;
/// The stream of random numbers that decides about the near cache.
const NEAR_CACHE_STREAM: u64 = 0x4e_a2ca;
/// Percentage of seeds in which the near cache is on.
const NEAR_CACHE_PERCENT: u64 = 30;
/// The stream of random numbers that decides about switches of a database's mode.
const SWITCH_STREAM: u64 = 0x5a_17c4;
/// Percentage of seeds with such switches.
const SWITCH_PERCENT: u64 = 30;

/// The largest number of DataNodes of a run.
pub(crate) const NODES_MAX: usize = 5;
/// The largest number of faults of a run; some runs have none.
const FAULTS_MAX: u64 = 5;
/// Percentage of seeds that have one of the following races too.
const RACE_PERCENT: u64 = 40;
/// Percentage of seeds whose boot clocks drift from the beginning, since drift matters only with other faults.
const DRIFT_PERCENT: u64 = 40;
/// Percentage of seeds with asynchronous replication.
const ASYNC_PERCENT: u64 = 20;
/// Percentage of seeds that change the number of replicas while clients work.
const REPLICAS_CHANGE_PERCENT: u64 = 20;
/// Percentage of seeds with synchronous replicas whose only event is one crash.
const SINGLE_CRASH_PERCENT: u64 = 15;
/// Percentage of the other seeds with replicas that have one of the [`FAILOVER_RACES`] too.
const FAILOVER_RACE_PERCENT: u64 = 40;
/// Percentage of seeds with replicas in which an administrator gives up every node that fails.
const FORGET_PERCENT: u64 = 15;
/// Time between the two faults of a race, so that messages in progress arrive before the second one.
const RACE_GAP: Duration = Duration::from_millis(20);

/// Two faults that would rarely coincide by chance: the second occurs at the next such moment after the first. The
/// number is the largest duration of each in milliseconds. Links are those to the NameNode.
type FaultPair = [(MigrationStage, FaultKind, FaultTarget, u64); 2];
const RACES: [FaultPair; 5] = [
    // The target dies with its import and returns, empty, while the request to commit is in progress.
    [
        (MigrationStage::Frozen, FaultKind::Hold, FaultTarget::Source, 1_000),
        (MigrationStage::InDoubt, FaultKind::Crash, FaultTarget::Target, 60),
    ],
    // The target dies with its import and returns, empty, and the source repeats its request on a new link.
    [
        (MigrationStage::Sealed, FaultKind::OneWayCut, FaultTarget::Source, 300),
        (MigrationStage::InDoubt, FaultKind::Crash, FaultTarget::Target, 60),
    ],
    // The target and the NameNode die.
    [
        (MigrationStage::InDoubt, FaultKind::NameNodeCrash, FaultTarget::Any, 600),
        (MigrationStage::InDoubt, FaultKind::Crash, FaultTarget::Target, 600),
    ],
    // Only one side receives the decision.
    [
        (MigrationStage::Sealed, FaultKind::Hold, FaultTarget::Target, 4_000),
        (MigrationStage::InDoubt, FaultKind::Delay, FaultTarget::Source, 1_000),
    ],
    // The source and the NameNode die.
    [
        (MigrationStage::Frozen, FaultKind::NameNodeCrash, FaultTarget::Any, 600),
        (MigrationStage::InDoubt, FaultKind::Crash, FaultTarget::Source, 600),
    ],
];

/// The first fault of each pair causes a failover, and the second one hits a promoted replica.
const FAILOVER_RACES: [(FaultKind, FaultKind); 4] = [
    (FaultKind::Crash, FaultKind::Crash),
    (FaultKind::Crash, FaultKind::NameNodeCrash),
    // The former owner goes on serving its clients, and reaches its replicas.
    (FaultKind::Hold, FaultKind::Hold),
    (FaultKind::Pause, FaultKind::Crash),
];
/// Duration of a fault after which the NameNode has given a silent node up.
const FAILOVER_FAULT: Duration = Duration::from_millis(3_000);

/// What the command line fixes for all seeds.
#[derive(Debug, Clone)]
pub struct RunOptions {
    /// The kinds of faults that may occur.
    pub faults: Vec<FaultKind>,
    /// The number of replicas for the whole run; `None`: the seed chooses it, and may change it.
    pub replicas: Option<usize>,
    /// The replication mode; `None`: the seed chooses it.
    pub replication: Option<ReplicationMode>,
    /// Whether the DataNodes have data directories; `None`: the seed chooses.
    pub data_dirs: Option<bool>,
    /// Whether there are two NameNodes on etcd; `None`: the seed chooses.
    pub etcd: Option<bool>,
    /// Whether the DataNodes spill every value after every command; `None`: the seed chooses.
    pub spill: Option<bool>,
    /// Whether the DataNodes compress every string after every command; `None`: the seed chooses.
    pub compress: Option<bool>,
    /// Whether the near cache is on, and clients read hot keys; `None`: the seed chooses.
    pub near_cache: Option<bool>,
    /// Whether an administrator keeps switching the mode of a database; `None`: the seed chooses.
    pub switches: Option<bool>,
    /// Whether the DataNodes are full; `None`: the seed chooses.
    pub full: Option<bool>,
}

/// The plan of a run. Times count from the moment at which the clients begin.
#[derive(Debug, Clone)]
pub(crate) struct RunPlan {
    /// Number of nodes of the new cluster.
    pub(crate) initial_nodes: usize,
    /// The largest latency of the network.
    pub(crate) latency_max: Duration,
    /// The NameNode's options for replicas.
    pub(crate) replication: ClusterPolicy,
    /// How the DataNodes use their data directories; `None`: they have none.
    pub(crate) persistence: Option<PersistencePlan>,
    /// Whether there are two NameNodes, with their store in etcd.
    pub(crate) has_etcd: bool,
    /// Whether the DataNodes spill every value after every command.
    pub(crate) spills: bool,
    /// Whether the DataNodes compress every string after every command.
    pub(crate) compresses: bool,
    /// Whether the near cache is on, and clients read hot keys.
    pub(crate) has_near_cache: bool,
    /// Whether the eviction policies may give up every key.
    pub(crate) is_pure_cache: bool,
    /// Whether an administrator keeps switching the mode of a database that clients use.
    pub(crate) switches_modes: bool,
    /// The memory limits of the DataNodes; `None`: they have none.
    pub(crate) memory: Option<MemoryPlan>,
    /// The zone of each DataNode; empty if they have none.
    pub(crate) zones: Vec<String>,
    /// The kind of the fault, if the only event is one fault of a settled cluster. A single crash has synchronous replicas.
    pub(crate) single_fault: Option<FaultKind>,
    /// Joins, and the requests of an administrator.
    pub(crate) changes: Vec<(Duration, ClusterChange)>,
    /// Faults.
    pub(crate) faults: Vec<Fault>,
    /// Approximate number of bytes in each slot, so that copies take some time; 0: few.
    pub(crate) filler_bytes: u64,
    /// How long clients work before all faults end.
    pub(crate) work: Duration,
}

/// A change of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClusterChange {
    /// The DataNode with this number starts for the first time.
    Join(usize),
    /// The DataNode with this number is drained.
    Drain(usize),
    /// `CONFIG SET replicas` with this number.
    SetReplicas(usize),
    /// From now on an administrator sends `FORGET` for every node that fails.
    ForgetFailedNodes,
}

impl RunPlan {
    /// Creates the plan of a seed.
    pub(crate) fn new(seed: u64, options: &RunOptions) -> Self {
        let mut plan = Self::without_persistence(seed, options);
        plan.add_persistence(seed, options);
        plan.add_etcd(seed, options);
        plan.add_gray_failures(seed, options);
        plan.spills =
            options.spill.unwrap_or(Random::new(seed, SPILL_STREAM).percent(SPILL_PERCENT));
        plan.has_near_cache = options
            .near_cache
            .unwrap_or(Random::new(seed, NEAR_CACHE_STREAM).percent(NEAR_CACHE_PERCENT));
        plan.switches_modes =
            options.switches.unwrap_or(Random::new(seed, SWITCH_STREAM).percent(SWITCH_PERCENT));
        plan.add_machines(seed, options);
        // Full nodes compress by themselves. With eager compression, they would hardly ever be full.
        plan.compresses = options.compress.unwrap_or(
            plan.memory.is_none()
                && Random::new(seed, COMPRESSION_STREAM).percent(COMPRESSION_PERCENT),
        );
        plan
    }

    /// Creates the part of the plan that does not depend on data directories.
    fn without_persistence(seed: u64, options: &RunOptions) -> Self {
        let kinds = options
            .faults
            .iter()
            .copied()
            .filter(|kind| !kind.needs_data_dir() && !kind.needs_etcd() && !kind.is_gray());
        let mut plan = Self::without_replicas(seed, &kinds.collect::<Vec<_>>());
        let mut random = Random::new(seed, REPLICATION_STREAM);
        let replicas = options.replicas.unwrap_or([0, 0, 1, 1, 2][random.below(5) as usize]);
        let mode = options.replication.unwrap_or(match random.percent(ASYNC_PERCENT) {
            true => ReplicationMode::Async,
            false => ReplicationMode::Sync,
        });
        plan.replication = ClusterPolicy { replicas, mode, ..ClusterPolicy::default() };
        let may_crash = options.faults.contains(&FaultKind::Crash);
        if random.percent(SINGLE_CRASH_PERCENT) && plan.replication.is_sync() && may_crash {
            return plan.with_single_crash(&mut random);
        }
        let at = Duration::from_millis(random.below(plan.work.as_millis() as u64));
        let other = (replicas + 1 + random.below(2) as usize) % 3;
        if random.percent(REPLICAS_CHANGE_PERCENT) && options.replicas.is_none() {
            plan.changes.push((at, ClusterChange::SetReplicas(other)));
        }
        if random.percent(FAILOVER_RACE_PERCENT) && replicas > 0 {
            plan.add_failover_race(&mut random, &options.faults);
        }
        if random.percent(FORGET_PERCENT) && replicas > 0 {
            plan.changes.push((Duration::ZERO, ClusterChange::ForgetFailedNodes));
        }
        plan
    }

    /// Replaces all changes and faults by one crash.
    fn with_single_crash(self, random: &mut Random) -> Self {
        let at = Duration::from_millis(200 + random.below(1_000));
        Self {
            initial_nodes: 2 + random.below(3) as usize,
            single_fault: Some(FaultKind::Crash),
            changes: Vec::new(),
            faults: vec![Fault::new(at, FaultKind::Crash)],
            work: at + FAILOVER_FAULT,
            ..self
        }
    }

    /// Adds one of the [`FAILOVER_RACES`], if its kinds of faults are allowed.
    fn add_failover_race(&mut self, random: &mut Random, kinds: &[FaultKind]) {
        let (first, second) = FAILOVER_RACES[random.below(FAILOVER_RACES.len() as u64) as usize];
        if !kinds.contains(&first) || !kinds.contains(&second) {
            return;
        }
        let at = Duration::from_millis(random.below(self.work.as_millis() as u64 / 2));
        let then = Fault {
            stage: MigrationStage::Promoting,
            victim: FaultTarget::Target,
            ..Fault::new(RACE_GAP, second)
        };
        self.work = self.work.max(at + FAILOVER_FAULT);
        self.faults.push(Fault {
            to_namenode: true,
            lasts: Some(FAILOVER_FAULT),
            then: Some(Box::new(then)),
            ..Fault::new(at, first)
        });
    }

    /// Creates the part of the plan that does not depend on replicas, with these kinds of faults only.
    fn without_replicas(seed: u64, kinds: &[FaultKind]) -> Self {
        let mut random = Random::new(seed, PLAN_STREAM);
        let initial_nodes = 2 + random.below(2) as usize;
        let latency_max = Duration::from_millis([1, 2, 5, 15][random.below(4) as usize]);
        let mut changes = Vec::new();
        let mut at = Duration::from_millis(300 + random.below(700));
        let mut nodes = initial_nodes;
        let mut leavers: Vec<usize> = (0..initial_nodes).collect();
        for _ in 0..1 + random.below(3) {
            // Both at the same time, or one after the other.
            if random.percent(60) {
                at += Duration::from_millis(random.below(2500));
            }
            if nodes < NODES_MAX && (leavers.len() < 2 || random.percent(60)) {
                changes.push((at, ClusterChange::Join(nodes)));
                nodes += 1;
            } else {
                let leaver = leavers.swap_remove(random.below(leavers.len() as u64) as usize);
                changes.push((at, ClusterChange::Drain(leaver)));
            }
        }
        let work = at + Duration::from_millis(2500);
        let faults = Self::faults(&mut random, kinds, at, work);
        let filler_bytes = [0, 20_000, 100_000][random.below(3) as usize];
        Self {
            initial_nodes,
            latency_max,
            replication: ClusterPolicy::default(),
            persistence: None,
            has_etcd: false,
            spills: false,
            compresses: false,
            has_near_cache: false,
            is_pure_cache: false,
            switches_modes: false,
            memory: None,
            zones: Vec::new(),
            single_fault: None,
            changes,
            faults,
            filler_bytes,
            work,
        }
    }

    fn faults(
        random: &mut Random,
        kinds: &[FaultKind],
        last_change: Duration,
        work: Duration,
    ) -> Vec<Fault> {
        let stages = [
            MigrationStage::Any,
            MigrationStage::Exporting,
            MigrationStage::Frozen,
            MigrationStage::Sealed,
            MigrationStage::InDoubt,
        ];
        let victims = [FaultTarget::Any, FaultTarget::Source, FaultTarget::Target];
        let count = if kinds.is_empty() { 0 } else { random.below(FAULTS_MAX + 1) };
        let mut faults = Vec::new();
        for _ in 0..count {
            faults.push(Fault {
                at: Duration::from_millis(random.below(work.as_millis() as u64)),
                stage: stages[random.below(stages.len() as u64) as usize],
                kind: kinds[random.below(kinds.len() as u64) as usize],
                victim: victims[random.below(victims.len() as u64) as usize],
                to_namenode: random.percent(30),
                lasts: None,
                breakpoint: None,
                then: None,
            });
        }
        if random.percent(RACE_PERCENT) {
            let race = RACES[random.below(RACES.len() as u64) as usize];
            // The fault waits for the next migration, if there is one.
            let at = Duration::from_millis(random.below(last_change.as_millis() as u64));
            let [first, second] = race.map(|(stage, kind, victim, millis)| {
                let lasts = Some(Duration::from_millis(1 + random.below(millis)));
                Fault { stage, victim, to_namenode: true, lasts, ..Fault::new(at, kind) }
            });
            if kinds.contains(&first.kind) && kinds.contains(&second.kind) {
                let then = Some(Box::new(Fault { at: RACE_GAP, ..second }));
                faults.push(Fault { then, ..first });
            }
        }
        if random.percent(DRIFT_PERCENT) && kinds.contains(&FaultKind::Drift) {
            faults.push(Fault::new(Duration::ZERO, FaultKind::Drift));
        }
        faults
    }
}

/// Returns a random one of `choices`.
fn pick<T: Clone>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize].clone()
}
