//! The owner's part of a [switch](annulet_cluster::sharding): stores the copy, closes the slots before the commit, and deletes the hidden
//! keys afterwards.

use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_commands::{PartialResult, Run, resolve};
use annulet_net::clock;
use annulet_resp::{Error, OwnedArgs, Version};
use annulet_ring::{Slot, SlotSet};
use annulet_store::{
    Db, Relocation, SpilledValue, TransactionId, UnixMillis, WatchToken, split_effects,
};

use super::admission::admit;
use super::call::{Call, RequestHead};
use super::invocation::Invocation;
use super::wait::count_acknowledgements;
use crate::memory::spill;
use crate::node::Node;
use crate::state::slots::SlotLock;
use crate::util::time_slice::TimeSlice;

/// About this many bytes of a copy are applied under one lock.
const PART_BYTES_MAX: usize = 16 * 1024;
/// The spilled values that one such part changes may take this many bytes in memory.
const PINNED_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A step that has deleted this many keys waits for the replicas before the next step in its slot.
const PACED_KEYS_MIN: u64 = 256;
/// How long a switch waits for the replicas, in milliseconds.
const REPLICAS_TIMEOUT_MS: u64 = 20_000;
/// The code of the error with which a node refuses the copy of an attempt that has ended for it.
pub(crate) const ATTEMPT_ENDED: &str = "ENDED";
/// The code of the error with which a node refuses a copy because the system would soon kill the process.
pub(crate) const MEMORY_EXHAUSTED: &str = "EXHAUSTED";
/// Why a node gives up a copy that needs more memory than was measured.
pub(crate) const COPY_TOO_LARGE: &str = "the copy has grown beyond the memory of the machine; delete some keys, or restart the node with more memory";

/// Locks a slot as soon as no slow command runs on it.
///
/// # Errors
/// `-BUSY`.
pub(crate) async fn lock_when_free(node: &Node, slot: Slot) -> Result<SlotLock<'_>, Error> {
    loop {
        if let Some(guard) = node.slots.lock(slot) {
            return Ok(guard);
        }
        node.slots.until_not_busy(slot).await?;
    }
}

/// Locks a slot in order to write a part of the copy of `attempt`.
async fn lock_for_copy(node: &Node, attempt: u64, slot: Slot) -> Result<SlotLock<'_>, Error> {
    let guard = lock_when_free(node, slot).await?;
    // Read under the slot's lock: a late part must not return after the hidden keys were deleted, or be applied after a flush.
    if node.migration.mode_switch.accepted_attempt.load(SeqCst) != attempt {
        return Err(Error::Other(format!("{ATTEMPT_ENDED} the switch has ended")));
    }
    match guard.companion().may_write() {
        true => Ok(guard),
        false => Err(Error::other("ERR a slot has changed its owner")),
    }
}

/// Registers a watcher of a moving key in the key's new slot.
///
/// # Errors
/// When the attempt has ended.
pub(crate) async fn copy_watcher(
    node: &Node,
    attempt: u64,
    key: &[u8],
    watcher: WatchToken,
) -> Result<(), Error> {
    let db = node.migration.mode_switch.target.load();
    lock_for_copy(node, attempt, db.slot_of(key)).await?.entries().add_watchers(
        db,
        key,
        vec![watcher],
    );
    Ok(())
}

/// Applies a part of the copy of a switch, and waits until all replicas have it. That wait keeps the sender
/// from outrunning the replicas, and makes the copy survive a failover in async mode too.
///
/// # Errors
/// When the attempt has ended, or this node cannot store the copy. Some effects may have been applied.
pub(crate) async fn apply_copy(node: &Node, attempt: u64, mut effects: &[u8]) -> Result<(), Error> {
    let failed = |reason: &str| Error::Other(format!("ERR {reason}"));
    let db = node.migration.mode_switch.target.load();
    if let Some(log) = node.durability.log() {
        node.slots.wait_while(|| log.has_backpressure() && log.fault().is_none()).await;
        log.fault().map_or(Ok(()), |fault| Err(fault.error()))?;
    }
    node.memory.until_room_for_import(effects.len()).await;
    if node.memory.has_copy_exhausted_system() {
        return Err(Error::Other(format!("{MEMORY_EXHAUSTED} {COPY_TOO_LARGE}")));
    }
    let mut written = SlotSet::new();
    let mut time_slice = TimeSlice::new();
    let mut pins = Vec::new();
    while !effects.is_empty() {
        let (slot, part, _) = split_effects(db, effects, PART_BYTES_MAX)
            .ok_or_else(|| failed("the copy is malformed"))?;
        let mut guard = lock_for_copy(node, attempt, slot).await?;
        let inputs = guard.entries().spilled_for_effects(part, PINNED_BYTES_MAX);
        let Some(pinned): Option<Vec<_>> =
            inputs.values.iter().map(SpilledValue::try_pin).collect()
        else {
            drop(guard);
            pins = spill::pin(&node.memory, inputs.values).await;
            continue;
        };
        let (part, rest) = effects.split_at(inputs.effect_bytes);
        let applied = guard.entries().apply_copy(part, UnixMillis(clock::unix_millis()));
        let garbage = guard.take_garbage();
        drop((guard, pinned));
        pins.clear();
        node.memory.free_large(garbage);
        applied.map_err(|error| failed(&format!("the copy is damaged: {error}")))?;
        written.insert(slot);
        effects = rest;
        time_slice.step().await;
    }
    await_replicas(node, &written).await
}

/// Waits until all replicas of `slots` have all writes so far.
///
/// # Errors
/// When a replica fails or is too slow.
pub(crate) async fn await_replicas(node: &Node, slots: &SlotSet) -> Result<(), Error> {
    match count_acknowledgements(node, slots, u64::MAX, REPLICAS_TIMEOUT_MS).await.is_complete {
        true => Ok(()),
        false => Err(Error::Other("ERR a replica has not confirmed the copy".to_owned())),
    }
}

/// Prepares `slots` for a switch whose keys are closed, and returns their numbers of keys in the old and in the new mode. It waits until
/// this node serves each slot, and until the slot has no read lease, and no command or intent from before the close.
///
/// # Errors
/// When a replica or the log has not confirmed what was counted.
pub(crate) async fn prepare_switch(
    node: &Node,
    switch @ Relocation { from: old, to: new }: Relocation,
    slots: impl Iterator<Item = Slot>,
) -> Result<[u64; 2], NotAcknowledged> {
    let mut counts = [0; 2];
    let mut ticket = Ticket::default();
    let mut time_slice = TimeSlice::new();
    let slots: Vec<Slot> = slots.collect();
    // All recalls begin now. With one round trip for each slot, thousands of hot keys would make every switch time out.
    node.slots.read_leases.recall_slots(slots.iter().copied());
    for slot in slots {
        let mut intents: Option<Vec<TransactionId>> = None;
        let mut try_count = || {
            // A command that was admitted before the close holds this lock, or has checked the slot out.
            let mut guard = node.slots.keyspace().lock(slot);
            if guard.is_checked_out() {
                node.slots.busy.await_slot(slot);
                return false;
            }
            let mut entries = guard.entries();
            // Closed keys get no new locks, so only the present ones matter. A transaction that loses a workspace starts again.
            let intents = intents.get_or_insert_with(|| {
                entries.drop_workspaces(|_| true);
                let attempts = entries.ledger_records().iter().map(|it| it.attempt);
                attempts.filter(|it| it.anchor != slot).map(|it| it.id).collect()
            });
            if intents.iter().any(|id| entries.ledger_record(*id).is_some()) {
                // The place in the queue makes the end of the intents wake this task.
                entries.join_queue(0, 0, &[]);
                return false;
            }
            // No read lease is granted during the pause.
            if !guard.companion().serves()
                || node.slots.read_leases.recall_slots([slot].into_iter())
            {
                return false;
            }
            // A watcher in the new mode dates from before the previous switch, and has missed all writes since then. Its transaction
            // has to fail whether or not this switch is committed.
            if switch.changes_mode() {
                guard.entries().unwatch_database(new);
            }
            for (count, db) in counts.iter_mut().zip([old, new]) {
                *count += guard.entries().len(db) as u64;
            }
            if guard.has_change_records() {
                node.durability.add_to_ticket(&mut guard, false, false, &mut ticket);
            }
            true
        };
        node.slots.wait_while(|| !try_count()).await;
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
            locked.step(&hidden, position, 0, None, |it| flush(it, call.args, &mut result))
        });
        // No reply waits for the deletion. If a failover undoes it, the next owner repeats it.
        let _ = invocation.finish();
        node.memory.free_large(result.garbage);
        let Ok(stepped) = stepped else { return false };
        next = stepped;
        if next.is_some() {
            pace_deletions(node, &SlotSet::from_iter([slot])).await;
        }
        time_slice.step().await;
    }
    true
}

/// Deletes the keys of `db` that a change of its group has left in one slot, and returns their number. Returns `None` if the slot cannot be
/// written now, so that some keys may be left. No copy may be accepted meanwhile.
pub(crate) async fn discard_misplaced_keys(
    node: &Node,
    db: Db,
    slot: Slot,
    time_slice: &mut TimeSlice,
) -> Option<u64> {
    let mut deleted = 0;
    let mut next = Some(0);
    while let Some(position) = next {
        let is_log_ready =
            node.durability.log().is_none_or(|it| !it.has_backpressure() && it.fault().is_none());
        let mut guard =
            node.slots.lock(slot).filter(|it| is_log_ready && it.companion().may_write())?;
        let mut entries = guard.entries();
        let keys_before = entries.len(db);
        next = entries.discard_misplaced(db, position);
        let keys = (keys_before - entries.len(db)) as u64;
        let garbage = guard.take_garbage();
        drop(guard);
        node.memory.free_large(garbage);
        deleted += keys;
        if next.is_some() && keys >= PACED_KEYS_MIN {
            pace_deletions(node, &SlotSet::from_iter([slot])).await;
        }
        time_slice.step().await;
    }
    Some(deleted)
}

/// Waits for the replicas of `slots`. Otherwise the deletions of hidden keys would queue up before the writes of clients.
pub(crate) async fn pace_deletions(node: &Node, slots: &SlotSet) {
    // A replica that fails is removed in the usual way.
    let _ = await_replicas(node, slots).await;
}
