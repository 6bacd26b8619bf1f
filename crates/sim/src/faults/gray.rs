//! Gray failures: a part of the network or of a node fails, and the rest goes on working.
//!
//! On Linux, one thread can hang while the others send heartbeats and renew leases. The node then looks healthy and does not serve, and its
//! stuck thread later goes on with an outdated view. `StuckWorkers` and `StuckNameNode` do this.
//!
//! A NAT gateway or one bad path of several can break some connections between two hosts, and spare the others. Probes then succeed, and new
//! messages overtake old ones by many seconds without any failover. `BlackHole` does this.
//!
//! The partitions drop packets as a firewall does, so the bytes of old connections may arrive seconds after new connections work again. The
//! clients work until the last of these bytes have arrived.

use std::time::Duration;

use annulet_net::sim::firewall::{self, DropRule};
use annulet_net::sim::thread;
use turmoil::Sim;

use super::{FaultInjector, FaultKind, FaultRepair};
use crate::plan::NODES_MAX;
use crate::world::{SimCluster, node_host, node_name};

/// A stuttering process is stopped once in each period of this length.
const STUTTER_PERIOD: Duration = Duration::from_secs(1);
/// The shortest time for which it is stopped, and the largest addition to it, in milliseconds.
const STUTTER_MS_MIN: u64 = 500;
const STUTTER_MS_MORE: u64 = 400;

/// A process that is stopped again and again.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stutter {
    node: usize,
    stopped: Duration,
    until: Duration,
}

impl FaultInjector {
    /// Drops packets between a DataNode and other hosts, including the nodes that join later.
    pub(super) fn begin_partition(
        &mut self,
        sim: &Sim<'_>,
        world: &SimCluster,
        nodes: &[usize],
        (kind, node): (FaultKind, usize),
        until: Duration,
    ) {
        let name = node_name(node);
        let mut others: Vec<String> =
            (0..NODES_MAX).filter(|&other| other != node).map(node_name).collect();
        if matches!(kind, FaultKind::Partition | FaultKind::OneWayPartition) {
            others = vec![self.other_end(world, nodes, node)];
        } else if matches!(kind, FaultKind::Isolation | FaultKind::BlackHole) {
            others.extend(world.namenodes().iter().map(|it| it.name.to_owned()));
        }
        let is_one_way = matches!(kind, FaultKind::OneWayIsolation | FaultKind::OneWayPartition);
        let (drops_outbound, drops_inbound) = match is_one_way {
            true => [(true, false), (false, true)][self.random.below(2) as usize],
            false => (true, true),
        };
        let port_divisor =
            if kind == FaultKind::BlackHole { 2 + self.random.below(4) as u16 } else { 1 };
        tracing::warn!(name, ?others, drops_outbound, drops_inbound, port_divisor, "a partition");
        // Only a node that the NameNode does not hear may be taken for dead.
        if world.namenodes().iter().any(|it| others.iter().any(|other| other == it.name)) {
            world.hit.borrow_mut().insert(name.clone());
        }
        let mut rules = Vec::new();
        for other in others {
            let own = sim.lookup(name.as_str());
            let other = sim.lookup(other);
            rules.extend(drops_outbound.then_some(DropRule {
                caller: own,
                callee: other,
                port_divisor,
            }));
            rules.extend(drops_inbound.then_some(DropRule {
                caller: other,
                callee: own,
                port_divisor,
            }));
        }
        firewall::add_rules(&rules);
        self.repairs.push((until, FaultRepair::Firewall(rules)));
    }

    /// Stops the process of a DataNode for the same part of every second.
    pub(super) fn begin_stutter(
        &mut self,
        world: &SimCluster,
        node: usize,
        now: Duration,
        until: Duration,
    ) {
        let stopped = Duration::from_millis(STUTTER_MS_MIN + self.random.below(STUTTER_MS_MORE));
        self.stutter(world, Stutter { node, stopped, until }, now);
    }

    /// Stops a stuttering process once, and schedules the next stop.
    pub(super) fn stutter(&mut self, world: &SimCluster, stutter: Stutter, now: Duration) {
        self.pause(world, stutter.node, now + stutter.stopped);
        if now + STUTTER_PERIOD < stutter.until {
            self.stutters.push((now + STUTTER_PERIOD, stutter));
        }
    }

    /// Stops all workers of a DataNode, or one of them.
    pub(super) fn stall_workers(&mut self, node: usize, until: Duration) {
        let threads = if self.random.percent(50) { "annulet-worker" } else { "annulet-worker-0" };
        tracing::warn!(threads, "threads are stuck");
        thread::stall(node_host(node), threads, until);
    }
}
