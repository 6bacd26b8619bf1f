//! Admits a read to all slots of this node at once, if the read needs only their key counts.
//!
//! [`admit`](super::admission::admit) locks and checks one slot. For a read such as DBSIZE, [`read_counts`] makes the same checks
//! for the whole node, and locks nothing but the store's counters. Each slot that would make the read wait is left to `admit`.

use annulet_ring::SlotSet;
use annulet_store::ServedCounts;

use super::call::Call;
use crate::gated::Hold;
use crate::node::Node;

/// Calls `read` with the key counts of this node, and with the slots that the caller has to visit whatever their counts are: those
/// that are busy, paused or changing their owner. Adds what the reply has to wait for to `hold`. No slot may be locked.
///
/// Returns `None` if the counts cannot be used now, or if the database is unsharded. The caller then visits every slot.
pub(super) fn read_counts<T>(
    node: &Node,
    call: &Call<'_>,
    hold: &mut Hold,
    read: impl FnOnce(&ServedCounts<'_>, SlotSet) -> T,
) -> Option<T> {
    if call.db.is_unsharded() {
        return None;
    }
    let mut unavailable = SlotSet::new();
    node.slots.busy.add_slots_to(&mut unavailable);
    node.slots.paused.add_slots_to(&mut unavailable);
    let counts = node.slots.keyspace().served_counts();
    unavailable.union_with(counts.in_transition());
    let result = read(&counts, unavailable);
    // These checks follow the read, so that they cover every change that the read has seen.
    if node.slots.fence.may_reject(call.routed_by)
        || !node.network.lease.covers(call.now)
        || !node.memory.commands.databases.is_open(call.db)
        || node.migration.mode_switch.sweeps.may_have_hidden_keys(&node.slots.fence, call.db, None)
    {
        return None;
    }
    // A lost slot leaves the counters before its tickets are revoked, and `counts` delays that. So the loss of a counted slot
    // revokes this ticket too.
    hold.ticket.merge(&node.durability.ticket_for_all_slots()?);
    Some(result)
}
