//! Kills and power losses of nodes with data directories, and the faults of their disks.
//!
//! A disk fills, fails or stalls, and a failed sync drops its pages, as on Linux. A power loss keeps a random part of the unsynced sectors and
//! names. Kills and power losses hit one host or all, also between any two operations on the disk, and during recovery.

use std::time::Duration;

use annulet_net::fs::sim::{Breakpoint, DiskFaults, with_disk};
use turmoil::Sim;

use super::{Fault, FaultInjector, FaultKind, FaultRepair, hosts};
use crate::check;
use crate::world::{SimCluster, node_host, node_name};

/// How long an outage waits for its breakpoint.
const BREAKPOINT_WAIT: Duration = Duration::from_millis(1_000);
/// The largest delay of an outage without a breakpoint, in milliseconds: enough for the commit of a migration.
const DELAY_MS_MAX: u64 = 40;
/// How long a node may take to stop after SIGTERM, before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The percentage of restarts with a grace period that is too short, and the largest such period in milliseconds.
const IMPATIENT_PERCENT: u64 = 20;
const IMPATIENT_MS_MAX: u64 = 400;
/// The largest latency that a slow disk adds before and after each operation, in milliseconds.
const SLOW_DISK_MS_MAX: u64 = 800;

/// A kill or power loss that is about to happen: when a node reaches its breakpoint, or else at a deadline.
#[derive(Debug)]
pub(super) struct PendingOutage {
    kind: FaultKind,
    /// The node with the breakpoint.
    node: usize,
    deadline: Duration,
    /// How long that node stays down.
    lasts: Duration,
}

/// Lets the host of a DataNode that has just crashed run on without it. Otherwise the host is silent, like a container that has ended.
pub(super) fn refuse_connections(sim: &mut Sim<'_>, world: &SimCluster, node: usize) {
    world.boots_without_process.set(true);
    sim.bounce(node_name(node));
    assert!(!world.boots_without_process.get(), "the host has started");
}

impl FaultInjector {
    /// Schedules the outage of a node, or of several with it. False if one is pending for that node.
    pub(super) fn schedule_outage(
        &mut self,
        now: Duration,
        fault: &Fault,
        node: usize,
        lasts: Duration,
    ) -> bool {
        if self.outages.iter().any(|outage| outage.node == node) {
            return false;
        }
        let delay = match fault.breakpoint {
            Some(_) => BREAKPOINT_WAIT,
            None if self.random.percent(50) => Duration::ZERO,
            None => Duration::from_millis(self.random.below(DELAY_MS_MAX)),
        };
        set_breakpoint(node, fault.breakpoint);
        self.outages.push(PendingOutage { kind: fault.kind, node, deadline: now + delay, lasts });
        self.previous_node = Some(node);
        true
    }

    /// Sends SIGTERM to a node, and schedules the end of its process. False if it is not open, or an outage is pending for it.
    pub(super) fn schedule_restart(
        &mut self,
        now: Duration,
        world: &SimCluster,
        node: usize,
        lasts: Duration,
    ) -> bool {
        if self.outages.iter().any(|outage| outage.node == node)
            || !world.terminate(node_host(node))
        {
            return false;
        }
        let grace_period = match self.random.percent(IMPATIENT_PERCENT) {
            true => Duration::from_millis(self.random.below(IMPATIENT_MS_MAX)),
            false => GRACE_PERIOD,
        };
        let deadline = now + grace_period;
        self.outages.push(PendingOutage { kind: FaultKind::Restart, node, deadline, lasts });
        self.previous_node = Some(node);
        true
    }

    /// Drops the pending outages. A node that is stopping cannot go on, so it is killed.
    pub(super) fn cancel_outages(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        for PendingOutage { kind, node, .. } in std::mem::take(&mut self.outages) {
            set_breakpoint(node, None);
            if kind == FaultKind::Restart {
                self.stop_node(sim, world, &[], node, false, Duration::ZERO);
            }
        }
    }

    /// Carries out the outages that are due. Must be called after each step, since a process may have halted in it.
    pub(crate) fn begin_outages(&mut self, sim: &mut Sim<'_>, world: &SimCluster, nodes: &[usize]) {
        let now = sim.elapsed();
        let is_due = |outage: &mut PendingOutage| {
            let host = node_host(outage.node);
            let process = world.processes.borrow().get(&host).cloned().unwrap_or_default();
            outage.deadline <= now
                || process.has_closed
                || process.runs && with_disk(host, |disk| disk.is_halted())
        };
        for outage in self.outages.extract_if(.., is_due).collect::<Vec<_>>() {
            let PendingOutage { kind, node, lasts, .. } = outage;
            set_breakpoint(node, None);
            let is_power_loss = matches!(kind, FaultKind::PowerLoss | FaultKind::ClusterPowerLoss);
            self.stop_node(sim, world, nodes, node, is_power_loss, now + lasts);
            if !matches!(kind, FaultKind::ClusterCrash | FaultKind::ClusterPowerLoss) {
                continue;
            }
            // All hosts or about half of them, which return in any order.
            let percent = if self.random.percent(70) { 100 } else { 50 };
            for &other in nodes.iter().filter(|&&other| other != node) {
                if self.random.percent(percent) {
                    let until = now + self.random_duration();
                    self.stop_node(sim, world, nodes, other, is_power_loss, until);
                }
            }
            if self.random.percent(70) {
                let until = now + self.random_duration();
                for host in world.namenodes() {
                    self.crash(sim, world, host.number, host.name, until);
                }
            }
        }
    }

    /// Kills a DataNode if it runs. A power loss also affects the files of one that does not.
    pub(super) fn stop_node(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        node: usize,
        is_power_loss: bool,
        until: Duration,
    ) {
        let host = node_host(node);
        let name = node_name(node);
        let is_at_breakpoint = with_disk(host, |disk| disk.is_halted());
        tracing::warn!(node = name, is_power_loss, is_at_breakpoint, ?until, "an outage");
        // A host without power does not close its connections.
        if is_power_loss && self.random.percent(30) {
            for other in hosts(world, nodes).into_iter().filter(|other| *other != name) {
                self.begin_link(sim, world, (name.clone(), other), FaultKind::Cut, until);
            }
        }
        self.halt_node(sim, world, node, is_power_loss, until);
    }

    /// Ends the process of a DataNode and the work of its disk. The links of its host stay as they are.
    pub(super) fn halt_node(
        &mut self,
        sim: &mut Sim<'_>,
        world: &SimCluster,
        node: usize,
        is_power_loss: bool,
        until: Duration,
    ) {
        let host = node_host(node);
        check::note_outage(world, host, is_power_loss, sim.elapsed());
        with_disk(host, |disk| disk.halt());
        let has_crashed = self.crash(sim, world, host, &node_name(node), until);
        if is_power_loss {
            with_disk(host, |disk| disk.lose_power());
        } else if has_crashed {
            refuse_connections(sim, world, node);
        }
    }

    /// Makes the disk of a DataNode full, faulty, slow or hung. False if it has a fault already.
    pub(super) fn begin_disk_fault(
        &mut self,
        kind: FaultKind,
        node: usize,
        until: Duration,
    ) -> bool {
        let host = node_host(node);
        let (present, used_bytes) = with_disk(host, |disk| (disk.faults, disk.used_bytes()));
        if present != DiskFaults::default() {
            return false;
        }
        let choice = self.random.below(4) as usize;
        let faults = if kind == FaultKind::DataDiskFull {
            // With a capacity of 0, another program takes all space that becomes free.
            let capacities = [0, 0, used_bytes, used_bytes + self.random.below(100_000)];
            DiskFaults { capacity_bytes: Some(capacities[choice]), ..present }
        } else if kind == FaultKind::DiskError {
            let (write_error_percent, sync_error_percent) =
                [(100, 0), (0, 100), (0, 30), (10, 10)][choice];
            DiskFaults { write_error_percent, sync_error_percent, ..present }
        } else if kind == FaultKind::HungDisk {
            let others_until = if choice < 2 { until } else { Duration::ZERO };
            let stalled_until = others_until;
            let writes_hang_until = others_until;
            DiskFaults { syncs_hang_until: until, stalled_until, writes_hang_until, ..present }
        } else if choice < 2 {
            DiskFaults { stalled_until: until, ..present }
        } else {
            let added_latency = Duration::from_millis(1 + self.random.below(SLOW_DISK_MS_MAX));
            DiskFaults { added_latency, ..present }
        };
        tracing::warn!(node = node_name(node), ?faults, ?until, "a disk");
        with_disk(host, |disk| disk.faults = faults);
        self.previous_node = Some(node);
        self.repairs.push((until, FaultRepair::DataDisk { host }));
        true
    }
}

fn set_breakpoint(node: usize, breakpoint: Option<Breakpoint>) {
    with_disk(node_host(node), |disk| disk.breakpoint = breakpoint);
}
