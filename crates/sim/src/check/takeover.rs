//! R25: with synchronous replicas, other nodes take over from a node that cannot serve. A fault that leaves every node able to
//! serve causes no failover. Both are checked in runs with a single fault.

use std::time::Duration;

use annulet_ring::{Slot, SlotSet};

use super::{Checkers, Violations};
use crate::faults::FaultKind;
use crate::world::{SimCluster, host_number, node_host, node_name};

/// The longest time until other nodes serve the slots of a node that cannot serve.
const TAKEOVER_MAX: Duration = Duration::from_secs(10);
/// The longest time until a stuttering node has no slots. They migrate, and the node sends them between its stops.
const STUTTER_TAKEOVER_MAX: Duration = Duration::from_secs(15);
/// How often the slots are checked, in milliseconds.
const CHECK_INTERVAL_MS: u128 = 50;

/// Returns the time within which a node with this fault has to lose its slots and replicas; `None` if it may keep them.
pub(crate) fn takeover_limit(kind: FaultKind) -> Option<Duration> {
    match kind {
        FaultKind::Isolation
        | FaultKind::PeerIsolation
        | FaultKind::OneWayIsolation
        | FaultKind::StuckWorkers
        | FaultKind::HungDisk => Some(TAKEOVER_MAX),
        FaultKind::Stutter => Some(STUTTER_TAKEOVER_MAX),
        _ => None,
    }
}

/// Follows the takeover from one node.
#[derive(Debug)]
pub(crate) struct TakeoverChecker {
    node: usize,
    began: Duration,
    limit: Duration,
    /// The slots that have not been served without the node yet.
    waiting: SlotSet,
}

impl TakeoverChecker {
    /// Creates a checker for a node whose fault begins now.
    pub(crate) fn new(node: usize, now: Duration, limit: Duration) -> Self {
        Self { node, began: now, limit, waiting: Slot::all().collect() }
    }

    pub(super) fn observe(
        &mut self,
        world: &SimCluster,
        now: Duration,
        violations: &mut Violations,
    ) {
        if self.waiting.is_empty() || !now.as_millis().is_multiple_of(CHECK_INTERVAL_MS) {
            return;
        }
        self.waiting =
            self.waiting.iter().filter(|&slot| !self.is_taken_over(world, slot)).collect();
        let name = node_name(self.node);
        let took = now - self.began;
        if self.waiting.is_empty() {
            tracing::info!(name, ?took, "R25: other nodes have taken over");
        } else if took > self.limit {
            violations.add(format!(
                "R25: at {now:?} slots {} are not served without {name}, whose fault began {took:?} ago",
                self.waiting
            ));
        }
    }

    /// Whether another node serves a slot, and does not wait for the faulty node as a replica.
    fn is_taken_over(&self, world: &SimCluster, slot: Slot) -> bool {
        let processes = world.processes.borrow();
        let content = world.disk.content();
        let Some(record) = content.present(slot) else { return false };
        let owner = record.owner.as_ref().and_then(host_number);
        let owner = owner.and_then(|host| processes.get(&host)?.inspector.as_ref());
        record.holders().all(|node| host_number(node) != Some(node_host(self.node)))
            && owner.is_some_and(|it| it.served_epoch(slot) == Some(record.epoch))
    }
}

/// Reports a failover whose only cause is a cut between two DataNodes, or a NameNode that was stuck.
pub(crate) fn check_no_failover(checks: &mut Checkers, world: &SimCluster, kind: FaultKind) {
    let is_harmless = world.hit.borrow().is_empty()
        && matches!(
            kind,
            FaultKind::Partition | FaultKind::OneWayPartition | FaultKind::StuckNameNode
        );
    if is_harmless && let Some((slot, at)) = world.disk.content().failovers.first() {
        checks.violated(format!(
            "R25: at {at:?} slot {slot} fails over, and the only fault is a {}",
            kind.name()
        ));
    }
}
