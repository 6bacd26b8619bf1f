//! Takes a replica that lags or cannot be reached out of the in-sync replicas.

use annulet_ring::{NodeRef, SlotSet};

use super::absence::begin_absence;
use crate::coordinator::members::health::is_replica_protected;
use crate::coordinator::state::{BackoffScope, DRAIN_BACKOFF_MAX_MS, Leader, Member, Route};
use crate::message::MigrationKind;

/// Handles the request of an owner, or of the replica itself, to take a replica out of the in-sync set of some slots (R6).
pub(crate) fn replica_removal_requested(
    leader: &mut Leader<'_>,
    now_ms: u64,
    sender: &NodeRef,
    replica: &NodeRef,
    slots: &SlotSet,
    reason: &str,
) {
    if sender != replica && is_replica_protected(leader.cluster, now_ms, &sender.id, &replica.id) {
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
