//! Whether the commands of a slot can run.

use annulet_cluster::slot::Access;
use annulet_ring::Slot;

use crate::durability::log_queue::LogQueue;
use crate::durability::replication::ReplicaStall;
use crate::memory::spill;
use crate::node::Node;

/// Returns whether this node owns the slot and has not frozen it, and its replicas answer. Locks the slot.
pub(crate) fn is_open(node: &Node, slot: Slot) -> bool {
    node.slots.keyspace().lock(slot).companion().may_write()
        && node.durability.replication.stall_reason(slot, true) != Some(ReplicaStall::Unresponsive)
        && !node.durability.replication.lacks_replicas(slot)
}

/// Returns whether a slot is unavailable for a reason that ends by itself: a slow command, backpressure, or a commit that
/// the NameNode is working on. Commands wait for that without a deadline. Locks the slot.
pub(crate) fn will_reopen(node: &Node, slot: Slot) -> bool {
    match node.slots.lock(slot).map(|guard| guard.companion().access(true)) {
        None => true,
        Some(Access::Wait) => node.network.has_namenode(),
        Some(Access::Run) => {
            node.slots.paused.delays(slot, true)
                || spill::has_backpressure(&node.memory)
                || node.pubsub.broker.has_backpressure()
                || node.pubsub.holds_too_many_messages()
                || node.durability.log().is_some_and(LogQueue::has_backpressure)
                || node.durability.replication.stall_reason(slot, true)
                    == Some(ReplicaStall::Backpressure)
        }
        Some(Access::NotOwner) => false,
    }
}
