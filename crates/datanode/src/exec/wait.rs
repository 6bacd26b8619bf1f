//! The owner's part of WAIT.

use std::time::Duration;

use annulet_ring::SlotSet;

use crate::durability::replication::ReplyBarrier;
use crate::node::Node;

/// Waits until the replicas of these slots have all records so far, for `budget_ms` at most. Returns the lowest number of replicas that
/// have those of one slot; a slot that this node does not own counts 0.
pub(crate) async fn count_acknowledgements(node: &Node, slots: &SlotSet, budget_ms: u64) -> u64 {
    let replication = &node.durability.replication;
    let mut barrier = ReplyBarrier::default();
    slots.iter().for_each(|slot| barrier.merge(replication.slot_barrier(slot)));
    let outcome =
        tokio::time::timeout(Duration::from_millis(budget_ms), replication.wait_for_acks(barrier))
            .await;
    if matches!(outcome, Ok(Err(_))) && replication.has_failed(barrier) {
        return 0;
    }
    slots.iter().map(|slot| replication.count_acknowledged(slot, barrier)).min().unwrap_or(0) as u64
}
