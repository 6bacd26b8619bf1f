//! The owner's part of WAIT.

use std::time::Duration;

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_ring::SlotSet;

use crate::node::Node;

/// Waits until the replicas of these slots have all records so far, for `budget_ms` at most. Returns the lowest number of replicas that
/// have those of one slot; a slot that this node does not own counts 0.
pub(crate) async fn count_acknowledgements(node: &Node, slots: &SlotSet, budget_ms: u64) -> u64 {
    let replication = &node.durability.replication;
    let mut ticket = Ticket::default();
    slots.iter().for_each(|slot| ticket.merge(&replication.slot_ticket(slot)));
    let outcome =
        tokio::time::timeout(Duration::from_millis(budget_ms), node.durability.wait(&ticket)).await;
    if outcome == Ok(Err(NotAcknowledged::Revoked)) {
        return 0;
    }
    slots.iter().map(|slot| replication.count_acknowledged(slot, &ticket)).min().unwrap_or(0) as u64
}
