//! Takes a replica that lags or cannot be reached out of the in-sync replicas.

use annulet_ring::{NodeRef, SlotSet};

use super::absence::begin_absence;
use crate::coordinator::members::health::is_healthy;
use crate::coordinator::state::{
    BackoffScope, Cluster, DRAIN_BACKOFF_MAX_MS, Leader, Member, Route,
};
use crate::message::{HealthProblem, MigrationKind};

/// How long the other members need to try a new suspect and to report the outcome, in milliseconds.
const SUSPECT_CHECK_MS: u64 = 1_500;

/// Handles the request of an owner, or of the replica itself, to take a replica out of the in-sync set of some slots (R6).
pub(crate) fn replica_removal_requested(
    leader: &mut Leader<'_>,
    now_ms: u64,
    sender: &NodeRef,
    replica: &NodeRef,
    slots: &SlotSet,
    reason: &str,
) {
    let cluster = &*leader.cluster;
    // Ignore the request if the owner may be at fault: it would keep the only copy of slots that it cannot serve. The owner repeats
    // the request.
    if sender != replica
        && let [Some(owner), Some(other)] = [sender, replica].map(|it| cluster.members.get(&it.id))
        && is_healthy(cluster, other)
        && may_owner_be_at_fault(cluster, now_ms, owner, replica)
    {
        return;
    }
    let reason = reason.escape_debug().to_string();
    let mut removed = SlotSet::new();
    for slot in slots.iter() {
        let record = leader.cluster.slots.get(slot);
        let Some(owner) = record.owner.as_ref().filter(|_| record.replicas.contains(replica))
        else {
            continue;
        };
        let is_owner_up = leader.cluster.members.get(&owner.id).is_some_and(Member::is_reachable);
        if owner == sender || sender == replica && is_owner_up {
            // The full sync that follows would meet the same problem at once.
            let route = Route {
                source: owner.id.clone(),
                target: replica.id.clone(),
                kind: MigrationKind::FullSync,
            };
            leader.migrations.backoffs.begin(
                now_ms,
                BackoffScope::Route(route),
                DRAIN_BACKOFF_MAX_MS,
                &reason,
            );
            removed.insert(slot);
        }
    }
    if !removed.is_empty() {
        // Earlier fallback syncs may have failed only because they waited for this replica's acknowledgements.
        leader.migrations.backoffs.reset_fallbacks(&sender.id);
        begin_absence(leader, &replica.id);
        let count = removed.len();
        leader.cluster.log_warning(format!("{replica}: out of sync for {count} slots: {reason}"));
        leader.remove_replicas(replica, &removed);
    }
}

/// Returns whether the replica's lag may be the owner's fault.
fn may_owner_be_at_fault(
    cluster: &Cluster,
    now_ms: u64,
    owner: &Member,
    replica: &NodeRef,
) -> bool {
    let links = &owner.health.links;
    // A link has only just broken, and the other members have not tested its two ends yet.
    let is_new =
        owner.load.unreachable.contains(&replica.id) && !links.broken.contains(&replica.id);
    if is_new || links.last_broke_ms.is_some_and(|ms| now_ms < ms + SUSPECT_CHECK_MS) {
        return true;
    }
    match owner.health.problem() {
        // The owner was not demoted, so its writes succeed only without the replica. Allow the removal if most members reach the owner.
        Some(HealthProblem::Partitioned) if owner.has_share() => {
            2 * links.broken.len() >= cluster.witnesses()
        }
        _ => owner.health.fails_requests() || links.isolated_since_ms.is_some(),
    }
}
