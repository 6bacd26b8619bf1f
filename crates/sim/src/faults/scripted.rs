//! The faults of a scenario, which chooses their victims itself.

use std::time::Duration;

use annulet_net::sim::firewall::{self, DropRule};
use turmoil::Sim;

use super::{FaultInjector, FaultKind, FaultRepair};
use crate::world::SimCluster;

/// The end of a fault that lasts until the scenario ends it.
const NEVER: Duration = Duration::MAX;

impl FaultInjector {
    /// Ends the faults whose time is over. Must be called before each step.
    pub(crate) fn end_due(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        self.repair_due(sim, world);
    }

    /// Kills the process of a DataNode. Its files stay.
    pub(crate) fn kill_node(&mut self, sim: &mut Sim<'_>, world: &SimCluster, node: usize) {
        self.stop_node(sim, world, &[], node, false, NEVER);
    }

    /// Kills the process of a DataNode. The seed decides which of its unsynced writes are lost.
    pub(crate) fn cut_power(&mut self, sim: &mut Sim<'_>, world: &SimCluster, node: usize) {
        self.halt_node(sim, world, node, true, NEVER);
    }

    /// Kills the process of the NameNode. Its store stays.
    pub(crate) fn kill_namenode(&mut self, sim: &mut Sim<'_>, world: &SimCluster) {
        self.crash_leader(sim, world, NEVER);
    }

    /// Makes the disk of a DataNode hang until a virtual time. The seed decides whether all operations hang, or only the syncs.
    pub(crate) fn hang_disk(&mut self, node: usize, until: Duration) {
        assert!(self.begin_disk_fault(FaultKind::HungDisk, node, until), "the disk has a fault");
    }

    /// Drops all packets between two hosts, until [`Self::heal_partitions`].
    pub(crate) fn partition(&mut self, sim: &Sim<'_>, one: &str, other: &str) {
        let rules = [(one, other), (other, one)].map(|(caller, callee)| DropRule {
            caller: sim.lookup(caller),
            callee: sim.lookup(callee),
            port_divisor: 1,
        });
        firewall::add_rules(&rules);
        self.repairs.push((NEVER, FaultRepair::Firewall(rules.to_vec())));
    }

    /// Ends all partitions before the next step.
    pub(crate) fn heal_partitions(&mut self) {
        for (at, repair) in &mut self.repairs {
            if matches!(repair, FaultRepair::Firewall(_)) {
                *at = Duration::ZERO;
            }
        }
    }
}
