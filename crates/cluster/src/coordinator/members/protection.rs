//! Keeps track of the [protected slots](crate::protection) of each member. The stored set is never smaller than the true one.

use annulet_ring::NodeId;

use super::failure_detector::note_sign_of_life;
use crate::coordinator::state::Cluster;
use crate::node_lease::RenewalReport;
use crate::protection::ProtectionReport;

/// Records a member's report. The report replaces the stored set only if the member had examined all that it was given.
/// The numbers of the reports are not stored, so a report that another member has kept for some time must only extend the set.
pub(crate) fn record_protection(
    cluster: &mut Cluster,
    id: &NodeId,
    report: ProtectionReport,
    is_direct: bool,
) {
    let Some(known) = cluster.members.get_mut(id).map(|it| &mut it.protection) else { return };
    if report.number < known.number {
        return;
    }
    known.number = report.number;
    let is_complete = is_direct && report.version >= known.version;
    let slots = if is_complete { report.slots } else { report.slots.union(known.slots) };
    if std::mem::replace(&mut known.slots, slots) != slots {
        cluster.store_member(id);
    }
}

/// Records what a member has heard from the members whose leases it has renewed.
pub(crate) fn record_renewals(cluster: &mut Cluster, now_ms: u64, report: &RenewalReport) {
    for (node, protection) in &report.renewed {
        if cluster.member(node).is_none() {
            continue;
        }
        record_protection(cluster, &node.id, *protection, false);
        // The member may serve for another lease. Only synchronous replicas can take over meanwhile without losing its writes.
        if !cluster.policy().is_sync() {
            note_sign_of_life(cluster, now_ms, node);
        }
    }
}
