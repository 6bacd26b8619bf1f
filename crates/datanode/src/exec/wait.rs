//! The owner's part of WAIT, WAITAOF and moves: it counts the replicas that have its writes.

use std::time::Duration;

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_net::clock;
use annulet_ring::SlotSet;
use serde::{Deserialize, Serialize};

use crate::node::Node;

/// While some replicas have not acknowledged the records, the others are counted at this interval, in milliseconds.
const COUNT_INTERVAL_MS: u64 = 100;

/// How many replicas have acknowledged the records of some slots.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaCount {
    /// The lowest number of replicas that have the records of one slot. A slot that the node does not own counts 0.
    pub(crate) acknowledged: u64,
    /// Whether the node owns the slots, and all their replicas have the records.
    pub(crate) is_complete: bool,
}

/// Waits until `wanted` replicas of these slots, or all of them, have all records so far, for `budget_ms` at most.
pub(crate) async fn count_acknowledgements(
    node: &Node,
    slots: &SlotSet,
    wanted: u64,
    budget_ms: u64,
) -> ReplicaCount {
    let replication = &node.durability.replication;
    let deadline = clock::boot_millis().saturating_add(budget_ms);
    // The ticket is taken once. A replica that lags on a busy slot never has the latest record.
    let mut ticket = Ticket::default();
    slots.iter().for_each(|slot| ticket.merge(&replication.slot_ticket(slot)));
    let mut all_replicas = std::pin::pin!(node.durability.wait(&ticket));
    loop {
        let interval_ms = deadline.saturating_sub(clock::boot_millis()).min(COUNT_INTERVAL_MS);
        let outcome =
            tokio::time::timeout(Duration::from_millis(interval_ms), &mut all_replicas).await;
        if outcome == Ok(Err(NotAcknowledged::Revoked)) {
            return ReplicaCount::default();
        }
        let counts = slots.iter().map(|slot| replication.count_acknowledged(slot, &ticket));
        let acknowledged = counts.min().unwrap_or(0) as u64;
        if outcome.is_ok() || acknowledged >= wanted || clock::boot_millis() >= deadline {
            let is_complete =
                outcome == Ok(Ok(())) && !slots.iter().any(|slot| node.topology.is_remote(slot));
            return ReplicaCount { acknowledged, is_complete };
        }
    }
}
