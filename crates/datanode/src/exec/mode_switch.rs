//! The owner's part of a [switch](annulet_cluster::sharding) of a database's mode: counts its keys before the commit, and deletes them
//! afterwards.

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_commands::{PartialResult, Run, resolve};
use annulet_resp::{OwnedArgs, Version};
use annulet_ring::Slot;
use annulet_store::Db;

use super::admission::admit;
use super::call::{Call, RequestHead};
use super::invoke::Invocation;
use crate::node::Node;
use crate::util::time_slice::TimeSlice;

/// Prepares `slots` for a switch of the closed database `old`, and returns their numbers of keys in the old and in the new mode. It waits
/// until this node serves each slot, and until the slot has no running command and no read lease in any database.
///
/// # Errors
/// When a replica or the log has not confirmed what was counted.
pub(crate) async fn prepare_switch(
    node: &Node,
    old: Db,
    slots: impl Iterator<Item = Slot>,
) -> Result<[u64; 2], NotAcknowledged> {
    let new = old.in_other_mode();
    let mut counts = [0; 2];
    let mut ticket = Ticket::default();
    let mut changes = node.slots.changes();
    let mut time_slice = TimeSlice::new();
    let slots: Vec<Slot> = slots.collect();
    // All recalls begin now. With one round trip for each slot, thousands of hot keys would make every switch time out.
    node.slots.read_leases.recall_slots(slots.iter().copied());
    for slot in slots {
        let mut try_count = || {
            // A command that was admitted before the close holds this lock, or has checked the slot out.
            let mut guard = node.slots.keyspace().lock(slot);
            if guard.is_checked_out() {
                node.slots.busy.await_slot(slot);
                return false;
            }
            // A closed database gets no new read leases, because a grant needs admission.
            if !guard.companion().serves()
                || node.slots.read_leases.recall_slots([slot].into_iter())
            {
                return false;
            }
            // A watcher in the new mode dates from before the previous switch, and has missed all writes since then. Its transaction
            // has to fail whether or not this switch is committed.
            guard.entries().unwatch_database(new);
            for (count, db) in counts.iter_mut().zip([old, new]) {
                *count += guard.entries().len(db) as u64;
            }
            if guard.has_change_records() {
                node.durability.add_to_ticket(&mut guard, false, false, &mut ticket);
            }
            true
        };
        while !try_count() {
            // The sender lives as long as the node.
            let _ = changes.changed().await;
        }
        time_slice.step().await;
    }
    // The counts are a read. They must not rely on a deletion that a failover could undo (R7, R20).
    node.durability.wait(&ticket).await.map(|()| counts)
}

/// Deletes the keys that the open database `db` has in its other mode from one slot, as FLUSHDB would. Returns false if the slot admits no
/// write now, so that some keys may be left.
pub(crate) async fn discard_hidden_keys(
    node: &Node,
    db: Db,
    slot: Slot,
    time_slice: &mut TimeSlice,
) -> bool {
    let args = OwnedArgs::from_iter(["FLUSHDB"]);
    let spec = resolve(args.as_args()).expect("FLUSHDB is a command");
    let Run::Slots { slot: flush, .. } = spec.run else { unreachable!("FLUSHDB runs on slots") };
    let call = RequestHead { spec, db, version: Version::Resp2 }.call(args.as_args());
    let hidden = Call { db: db.in_other_mode(), ..call };
    let mut next = Some(0);
    while let Some(position) = next {
        let mut result = PartialResult::new();
        let mut invocation = Invocation::new(node);
        // Admission for `db` proves under the slot's lock that the other mode is not in use. So no visible key is deleted.
        let stepped = admit(&mut invocation, &call, &[slot], |locked| {
            locked.step(&hidden, position, 0, |it| flush(it, call.args, &mut result))
        });
        // No reply waits for the deletion. If a failover undoes it, the next owner repeats it.
        let _ = invocation.finish();
        node.memory.free_large(result.garbage);
        let Ok(stepped) = stepped else { return false };
        next = stepped;
        time_slice.step().await;
    }
    true
}
