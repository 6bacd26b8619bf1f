//! Keeps track of the [protected slots](crate::protection) of each member. The stored set is never smaller than the true one.

use annulet_ring::{NodeId, NodeRef};

use super::failure_detector::clear_suspicion;
use crate::coordinator::state::Cluster;
use crate::node_lease::RenewalReport;
use crate::protection::ProtectionReport;

/// Records a member's report. The report replaces the stored set only if the member had examined all that it was given.
pub(crate) fn record_protection(cluster: &mut Cluster, id: &NodeId, report: ProtectionReport) {
    let Some(known) = cluster.members.get_mut(id).map(|it| &mut it.protection) else { return };
    if report.number < known.number {
        return;
    }
    known.number = report.number;
    let is_complete = report.version >= known.version;
    let slots = if is_complete { report.slots } else { report.slots.union(known.slots) };
    if std::mem::replace(&mut known.slots, slots) != slots {
        cluster.store_member(id);
    }
}

/// Records what a member has heard from the members whose leases it has renewed.
pub(crate) fn record_renewals(cluster: &mut Cluster, now_ms: u64, report: &RenewalReport) {
    let is_member = |cluster: &Cluster, node: &NodeRef| {
        cluster.members.get(&node.id).is_some_and(|it| it.node() == node)
    };
    for (node, protection) in &report.renewed {
        if !is_member(cluster, node) {
            continue;
        }
        record_protection(cluster, &node.id, *protection);
        // A failover is better than a member that the NameNode cannot reach. Without replicas, the member has to stay.
        if cluster.policy().replicas == 0 {
            clear_suspicion(cluster, now_ms, node);
        }
    }
}
