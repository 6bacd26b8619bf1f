//! One seed, from the first registration to the last check.

mod operator;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;
use std::sync::Once;
use std::time::Duration;

use annulet_cluster::policy::ClusterPolicy;
use annulet_net::sim::{self, firewall};
use turmoil::{Builder, Sim};

use crate::check::{self, Checkers, ExcusedLosses, TakeoverChecker};
use crate::faults::{FaultInjector, FaultKind};
use crate::object::Completion;
use crate::plan::{ClusterChange, RunOptions, RunPlan};
use crate::raw_client::RawClient;
use crate::report::Report;
use crate::workload::{self, APPEND_KEYS, COUNTERS, append_key, counter_key};
use crate::world::{self, LEFT, Process, SimCluster, TICK, client_name, node_host, node_name};

/// Capacity of a connection in segments.
const TCP_SEGMENTS_MAX: usize = 64;
/// Upper bound for the virtual time of a run.
const RUN_MAX: Duration = Duration::from_secs(900);
/// The longest time in which a cluster forms without faults.
const FORMATION_MAX: Duration = Duration::from_secs(20);
/// The longest pause between two retransmissions (`TCP_RTO_MAX`).
const RETRANSMISSION_MAX: Duration = Duration::from_secs(120);
/// The longest time in which clients end their requests: no call takes longer than 10 s.
const CLIENTS_END_MAX: Duration = Duration::from_secs(15);
/// The longest time in which nodes free the state of interrupted work: a target waits 15 s for a source whose
/// connection broke without notice.
const REST_MAX: Duration = Duration::from_secs(20);
/// How often replicas are compared with their owners before a difference counts, and the pause in between. Keys still
/// expire when the clients have ended.
const COMPARISONS_MAX: u32 = 10;
const COMPARISON_PAUSE: Duration = Duration::from_millis(130);
/// Pause before a process that has ended by itself is started again.
const RESTART_PAUSE: Duration = Duration::from_millis(300);
/// Number of the first client's host.
const CLIENT_HOST_FIRST: u32 = 100;
/// The violation of a run in which a task has panicked.
const PANICKED: &str = "a task panicked; see above";

thread_local! {
    /// Whether a task of the run on this thread has panicked.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Records panics from now on: turmoil does not notice those in the set of local tasks of a DataNode.
fn watch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            print(info);
        }));
    });
    HAS_PANICKED.set(false);
}

/// Runs one seed to its end or to the first violation.
pub fn run(seed: u64, options: &RunOptions) -> Report {
    annulet_datanode::sim_hooks::use_small_windows();
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        let mut run = Simulation::new(seed, RunPlan::new(seed, options));
        run.whole();
        run.report()
    }));
    outcome.unwrap_or_else(|_| Report {
        seed,
        violations: vec![PANICKED.to_owned()],
        ..Report::default()
    })
}

/// The hosts of a run with their checkers. A seed drives it by its plan, and a scenario by its script.
pub(crate) struct Simulation<'a> {
    pub(crate) sim: Sim<'a>,
    pub(crate) world: Rc<SimCluster>,
    plan: RunPlan,
    pub(crate) checks: Checkers,
    pub(crate) faults: FaultInjector,
    /// DataNodes that have been started.
    pub(crate) nodes: Vec<usize>,
    /// Hosts whose software has ended by itself, with the time of its restart.
    restarts: Vec<(Duration, String)>,
    clients: u32,
    /// How often the operator has done what.
    operator_actions: BTreeMap<String, u64>,
    /// Whether the histories of the clients were checked.
    is_checked: bool,
}

impl Simulation<'_> {
    /// Begins a run on this thread. It has no hosts yet.
    pub(crate) fn new(seed: u64, plan: RunPlan) -> Self {
        sim::begin(seed);
        watch_panics();
        tracing::info!(seed, ?plan, "the run");
        let sim = Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(RUN_MAX)
            .max_message_latency(plan.latency_max)
            .tcp_capacity(TCP_SEGMENTS_MAX)
            .enable_random_order()
            .build();
        let world = SimCluster::new(seed, &plan);
        let faults = FaultInjector::new(seed, plan.faults.clone(), plan.latency_max);
        Self {
            sim,
            world,
            plan,
            checks: Checkers::default(),
            faults,
            nodes: Vec::new(),
            restarts: Vec::new(),
            clients: 0,
            operator_actions: BTreeMap::new(),
            is_checked: false,
        }
    }

    /// Starts the NameNodes and the first DataNodes, and runs until their ports are open. False after a violation.
    pub(crate) fn form_cluster(&mut self) -> bool {
        for &host in self.world.namenodes() {
            let world = Rc::clone(&self.world);
            self.sim.host(host.name, move || world::namenode(Rc::clone(&world), host));
        }
        for index in 0..self.plan.initial_nodes {
            self.start_node(index);
        }
        self.until(FORMATION_MAX, "I25: the cluster has formed", Self::is_formed)
    }

    fn whole(&mut self) {
        if !self.form_cluster() {
            return;
        }
        if self.plan.single_fault.is_some() {
            self.settle();
        }
        self.client(workload::by_library);
        self.client(workload::by_library);
        self.client(|world, host| workload::by_pipeline(world, host, 20));
        if self.plan.faults.iter().any(|fault| fault.kind == FaultKind::Isolation) {
            // A client stops at its first request for the isolated node. So more late requests need more clients, which may be slow.
            for _ in 0..3 {
                self.client(|world, host| workload::by_pipeline(world, host, 400));
            }
        }
        if self.plan.filler_bytes > 0 {
            let bytes = self.plan.filler_bytes;
            self.client(move |world, host| workload::fill(world, host, bytes));
        }
        for _ in 0..3 {
            self.client(workload::by_raw_client);
        }
        self.client(workload::expire);
        self.client(workload::scan_stable_keys);
        self.client(workload::use_objects);
        if let Some(plan) = self.plan.persistence {
            self.client(move |world, host| workload::request_snapshots(world, host, plan));
        }
        if self.plan.memory.is_some() {
            self.client(workload::keep_full);
            self.client(workload::use_cache);
            self.client(workload::use_cache);
        }
        if self.plan.has_near_cache {
            self.client(workload::use_hot_keys);
        }
        if self.plan.switches_modes {
            self.client(workload::use_switched_objects);
            self.client(workload::switch_modes);
        }
        self.work();
        self.until(RETRANSMISSION_MAX, "I25: all late bytes have arrived", |_| {
            !firewall::has_late_bytes()
        });
        if self.settle() {
            self.check_clients();
        }
    }

    /// Stops the clients of a settled cluster, and compares their histories with its content.
    pub(crate) fn check_clients(&mut self) {
        self.world.settled.set(Some(self.sim.elapsed()));
        self.world.stop.set(true);
        self.until(CLIENTS_END_MAX, "I25: every client call has returned", |run| {
            run.clients_done()
        });
        let values = self.read();
        // A drain or a change of settings may have been accepted at the last moment.
        if self.checks.violations.is_empty() && self.settle() {
            self.until(REST_MAX, "K4: all databases are open, and no key is hidden", |run| {
                check::are_switches_complete(&run.world)
            });
            self.sweep();
            self.compare_replicas();
        }
        if !self.checks.violations.is_empty() {
            return;
        }
        let checks = &mut self.checks;
        let world = &*self.world;
        let excused = &ExcusedLosses::new(world);
        check::check_appends(checks, world, excused, &values);
        check::check_counters(checks, world, excused, &values);
        check::check_registers(checks, world, excused);
        check::check_objects(checks, world, excused);
        check::check_what_stays(checks, world, excused);
        check::check_times_to_live(checks, world, excused);
        check::check_cache(checks, world, excused);
        check::check_resets(checks, world);
        match self.plan.single_fault {
            Some(FaultKind::Crash) => check::check_no_client_errors(checks, world),
            Some(kind) => check::check_no_failover(checks, world, kind),
            None => {}
        }
        // A node that loses the NameNode may be replaced, and its own clients then get errors.
        if self.plan.is_short_outage() && world.hit.borrow().is_empty() {
            check::check_no_client_errors(checks, world);
        }
        self.is_checked = true;
    }

    /// Checks that all replicas have the content of their owners (I14).
    fn compare_replicas(&mut self) {
        for _ in 1..COMPARISONS_MAX {
            if check::replica_differences(&self.world).is_empty() {
                return;
            }
            let next = self.sim.elapsed() + COMPARISON_PAUSE;
            while self.sim.elapsed() < next && self.step() {}
        }
        for difference in check::replica_differences(&self.world) {
            self.checks.violated(format!("I14: {difference}"));
        }
    }

    /// Checks that no state of interrupted work is left (I9).
    fn sweep(&mut self) {
        let is_clean = self.until(REST_MAX, "I9: nothing is left over", |run| {
            check::leftovers(&run.world).is_empty()
        });
        if !is_clean {
            let left = check::leftovers(&self.world).join(", ");
            self.checks.violated(format!("I9: there are {left}"));
        }
    }

    /// Starts a DataNode on a new host.
    pub(crate) fn start_node(&mut self, index: usize) {
        let world = Rc::clone(&self.world);
        self.sim.host(node_name(index), move || {
            let world = (!world.boots_without_process.take()).then(|| Rc::clone(&world));
            async move {
                let Some(world) = world else { return std::future::pending().await };
                world::datanode(world, index).await
            }
        });
        self.nodes.push(index);
    }

    /// Starts a client on a new host.
    pub(crate) fn client<F>(&mut self, work: impl FnOnce(Rc<SimCluster>, u32) -> F)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        let host = CLIENT_HOST_FIRST + self.clients;
        self.clients += 1;
        self.sim.client(client_name(host), work(Rc::clone(&self.world), host));
    }

    fn clients_done(&mut self) -> bool {
        (0..self.clients)
            .all(|client| !self.sim.is_host_running(client_name(CLIENT_HOST_FIRST + client)))
    }

    /// Runs one step of the simulation and the checkers. False: the run is over, or there was a violation, after which
    /// further checks are meaningless.
    pub(crate) fn step(&mut self) -> bool {
        let stepped = self.sim.step();
        if let Err(error) = &stepped {
            self.checks.violated(format!("the simulation: {error}"));
        }
        if HAS_PANICKED.take() {
            self.checks.violated(PANICKED.to_owned());
        }
        let now = self.sim.elapsed();
        sim::set_now(now);
        if let Some(etcd) = &self.world.etcd {
            etcd.state().step(now);
        }
        self.checks.step(&self.world, now);
        self.faults.begin_outages(&mut self.sim, &self.world, &self.nodes);
        self.supervise();
        self.checks.violations.is_empty()
    }

    /// Restarts processes that have ended by themselves, except nodes that have left.
    fn supervise(&mut self) {
        let now = self.sim.elapsed();
        let mut ended = Vec::new();
        for (&host, process) in self.world.processes.borrow_mut().iter_mut() {
            if let Some(reason) = process.ended.take() {
                ended.push((host, reason));
                *process = Process { boot: process.boot, ..Process::default() };
            }
        }
        for (host, reason) in ended {
            let node = self.nodes.iter().copied().find(|&index| node_host(index) == host);
            let namenode = self.world.namenodes().iter().find(|it| it.number == host);
            let name =
                node.map(node_name).or(namenode.map(|it| it.name.to_owned())).unwrap_or_default();
            if namenode.is_some() && self.world.etcd.is_some() {
                self.checks.violated(format!("R22: the NameNode {name} has ended: {reason}"));
            }
            self.sim.crash(name.as_str());
            if !reason.starts_with(LEFT) {
                if self.world.persistence.is_some()
                    && node.is_some()
                    && let Some(violation) = check::check_start_error(&self.world, host, &reason)
                {
                    self.checks.violated(violation);
                }
                self.restarts.push((now + RESTART_PAUSE, name));
            }
        }
        for (_, name) in self.restarts.extract_if(.., |(at, _)| *at <= now) {
            self.sim.bounce(name.as_str());
        }
    }

    /// Runs until `is_so` returns true; after `limit` that is a violation.
    fn until(&mut self, limit: Duration, what: &str, is_so: impl Fn(&mut Self) -> bool) -> bool {
        let started = self.sim.elapsed();
        while !is_so(self) {
            if self.sim.elapsed() - started > limit {
                self.checks.violated(format!("{what}: not so within {limit:?}"));
                return false;
            }
            if !self.step() {
                return false;
            }
        }
        tracing::info!("{what}");
        true
    }

    /// Runs the clients, with joins, drains and faults.
    fn work(&mut self) {
        let started = self.sim.elapsed();
        let mut changes = self.plan.changes.clone();
        changes.sort_by_key(|(at, _)| *at);
        let mut changes = changes.into_iter().peekable();
        while self.sim.elapsed() - started < self.plan.work {
            // A NameNode without its store has to meet a node with data before a new one.
            while !self.is_store_lost()
                && let Some((_, change)) =
                    changes.next_if(|(at, _)| *at <= self.sim.elapsed() - started)
            {
                self.change(change);
            }
            let since = self.sim.elapsed() - started;
            self.faults.act(&mut self.sim, &self.world, &self.nodes, since);
            if let Some((node, limit)) = self.faults.first_victim.zip(self.plan.takeover_limit()) {
                let now = self.sim.elapsed();
                self.checks.takeover.get_or_insert_with(|| TakeoverChecker::new(node, now, limit));
            }
            if !self.step() {
                break;
            }
        }
        self.faults.end(&mut self.sim, &self.world);
        tracing::info!("all faults have ended");
    }

    /// Whether the NameNode has lost its store, and has not learned the cluster from a node yet.
    fn is_store_lost(&self) -> bool {
        let content = self.world.disk.content();
        self.world.persistence.is_some()
            && content.stored.as_ref().is_none_or(|it| it.members.is_empty())
    }

    fn change(&mut self, change: ClusterChange) {
        tracing::info!(?change, "a change of the cluster");
        match change {
            ClusterChange::Join(index) => self.start_node(index),
            ClusterChange::Drain(index) => {
                self.client(move |world, host| workload::drain(world, host, index));
            }
            ClusterChange::ForgetFailedNodes => self.client(workload::forget_failed_nodes),
            ClusterChange::SetReplicas(replicas) => {
                self.client(move |world, host| workload::set_replicas(world, host, replicas));
            }
        }
    }

    fn is_formed(&mut self) -> bool {
        let processes = self.world.processes.borrow();
        self.nodes
            .iter()
            .all(|&index| processes.get(&node_host(index)).is_some_and(|process| process.ready))
    }

    /// Returns the host name of a DataNode whose ports are open.
    fn open_node(&self) -> String {
        let processes = self.world.processes.borrow();
        let is_open =
            |index: &&usize| processes.get(&node_host(**index)).is_some_and(|it| it.ready);
        self.nodes.iter().find(is_open).map_or_else(String::new, |&index| node_name(index))
    }

    /// Reads the final value of every key.
    fn read(&mut self) -> BTreeMap<String, String> {
        let values = Rc::new(RefCell::new(BTreeMap::new()));
        let found = Rc::clone(&values);
        let node = self.open_node();
        self.client(move |world, host| async move {
            world.boot_client(host);
            let mut wire = RawClient::connect(&format!("{node}:7001")).await?;
            let keys = (0..APPEND_KEYS).map(append_key).chain((0..COUNTERS).map(counter_key));
            for key in keys {
                let answer = match workload::is_list(&key) {
                    true => wire.call(&["LRANGE", &key, "0", "-1"]).await?,
                    false => wire.call(&["GET", &key]).await?,
                };
                let value = answer.text().ok_or_else(|| format!("{key}: {answer:?}"))?;
                found.borrow_mut().insert(key, value);
            }
            Ok(workload::read_objects(&world, &node).await?)
        });
        self.until(CLIENTS_END_MAX, "I25: all keys are read", Self::clients_done);
        values.take()
    }

    /// Describes the replicas and the data directories of the plan.
    fn replication_summary(&self) -> String {
        let ClusterPolicy { replicas, mode, .. } = self.plan.replication;
        let change = self.plan.changes.iter().find_map(|(_, change)| match change {
            ClusterChange::SetReplicas(other) => Some(format!(" then {other}")),
            ClusterChange::Join(_) | ClusterChange::Drain(_) | ClusterChange::ForgetFailedNodes => {
                None
            }
        });
        let fsync = match self.plan.persistence {
            Some(plan) if plan.syncs_always => ", fsync always",
            Some(_) => ", fsync everysec",
            None => "",
        };
        let spill = if self.plan.spills { ", spilling" } else { "" };
        let compress = if self.plan.compresses { ", compressing" } else { "" };
        let near_cache = if self.plan.has_near_cache { ", near cache" } else { "" };
        let full = if self.plan.memory.is_some() { ", full nodes" } else { "" };
        format!(
            "{replicas}{} {mode} replicas{fsync}{spill}{compress}{near_cache}{full}",
            change.unwrap_or_default()
        )
    }

    fn report(&mut self) -> Report {
        let excused_slots = ExcusedLosses::new(&self.world).slot_count();
        let processes = self.world.processes.borrow();
        let inspectors = processes.values().filter_map(|it| it.inspector.as_ref());
        let evicted_keys = inspectors.map(|it| it.evicted_keys()).sum();
        let history = self.world.history.borrow();
        let mut content = self.world.disk.content();
        for what in std::mem::take(&mut content.violations) {
            self.checks.violations.add(what);
        }
        let done = |op: &&crate::history::Op| {
            matches!(op.ended, Some((_, crate::history::Outcome::Done(_))))
        };
        let objects = &self.world.objects.borrow().operations;
        let replied = objects.iter().filter(|it| matches!(it.completion, Completion::Replied(_)));
        Report {
            seed: self.world.seed,
            violations: self.checks.violations.lines(),
            requests: history.ops.len() + objects.len(),
            acknowledged: history.ops.iter().filter(done).count() + replied.count(),
            migrations: content.migrations,
            replication: self.replication_summary(),
            failovers: content.failovers.len(),
            restored: self.world.durability.borrow().restored_count(),
            switches: content.modes.commits.len(),
            resets: content.resets.len(),
            is_checked: self.is_checked,
            excused_slots,
            forked_slots: content.forks.len(),
            evicted_keys,
            operator_actions: self.operator_actions.clone(),
            faults: self
                .faults
                .fired
                .iter()
                .map(|((kind, stage), count)| (format!("{} at {stage}", kind.name()), *count))
                .collect(),
            elapsed: self.sim.elapsed(),
        }
    }
}
