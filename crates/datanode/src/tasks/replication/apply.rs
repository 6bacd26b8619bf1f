//! Applies the records of an owner to the slots of which this node is a replica.

use std::sync::Arc;

use annulet_cluster::slot::{Access, Assignment, RecordAction, Role};
use annulet_net::clock;
use annulet_ring::{Epoch, Slot};
use annulet_store::{Effect, KeyHash, SpilledValue, UnixMillis, ValuePin};
use smallvec::SmallVec;

use super::error::ApplyError;
use crate::durability::replica::NO_SEQUENCE;
use crate::durability::replication::record::{Attach, Changes, Record, RecordBody};
use crate::node::Node;
use crate::reconfiguration::assignment;
use crate::state::buffer_budget::BufferClass;
use crate::state::slots::SlotLock;
use crate::state::slots::busy::OffloadedCall;

/// Effects of more bytes are applied on a background thread, with the slot checked out.
const SHORT_EFFECTS_BYTES_MAX: usize = 512 * 1024;
/// Stands for the sequence number of a slot that is checked out. No owner has it.
const CHECKED_OUT: u64 = u64::MAX;
/// The number of records whose cache misses overlap.
const PREFETCHED_RECORDS: usize = 32;

/// Why this node cannot apply a record. It must not acknowledge the record while it is an in-sync replica of the slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RefusedRecord {
    pub(super) slot: Slot,
    pub(super) reason: ApplyError,
}

/// Applies the records that have arrived together.
#[derive(Debug, Clone, Copy)]
pub(super) struct Applier {
    now: UnixMillis,
    /// Whether the node has no memory for further changes.
    is_full: bool,
    now_ms: u64,
}

/// Returns whether applying a record would keep a worker for too long.
pub(super) fn is_slow(record: &Record<'_>) -> bool {
    matches!(record.body, RecordBody::Changes(changes) if are_slow(&changes))
}

fn are_slow(changes: &Changes<'_>) -> bool {
    changes.is_slow || changes.effects.len() > SHORT_EFFECTS_BYTES_MAX
}

/// Pins the spilled values that a record needs, so that it can be applied without I/O.
///
/// # Errors
/// Those values, if one has to be read from disk.
#[inline]
pub(super) fn try_pin_inputs(
    node: &Node,
    record: &Record<'_>,
) -> Result<Vec<ValuePin>, Vec<SpilledValue>> {
    let (RecordBody::Changes(changes), Some(_)) = (&record.body, &node.memory.spill) else {
        return Ok(Vec::new());
    };
    let Some(mut guard) = node.slots.lock(record.slot) else { return Ok(Vec::new()) };
    let values = guard.entries().spilled_for_effects(changes.effects, u64::MAX).values;
    values.iter().map(SpilledValue::try_pin).collect::<Option<_>>().ok_or(values)
}

/// Prefetches the first key of each of the next few records of `input`. Returns their length in bytes.
pub(super) fn prefetch(node: &Node, input: &[u8]) -> usize {
    let keyspace = node.slots.keyspace();
    let mut rest = input;
    let mut keys = SmallVec::<(Slot, KeyHash), PREFETCHED_RECORDS>::new();
    for _ in 0..PREFETCHED_RECORDS {
        let Ok(Record { slot, body, .. }) = Record::decode(&mut rest) else { break };
        keyspace.prefetch_slot(slot);
        if let RecordBody::Changes(changes) = body
            && let Some(Ok(effect)) = Effect::decode(changes.effects).next()
            && let Some((db, key)) = effect.identity()
        {
            keys.push((slot, keyspace.hash(slot, db, key)));
        }
    }
    keys.iter().for_each(|&(slot, hash)| keyspace.prefetch_bucket(slot, hash));
    keys.iter().for_each(|&(slot, hash)| keyspace.prefetch_entry(slot, hash));
    input.len() - rest.len()
}

impl Applier {
    pub(super) fn new(is_full: bool) -> Self {
        Self { now: UnixMillis(clock::unix_millis()), is_full, now_ms: clock::boot_millis() }
    }

    /// Applies a record whole, or skips it if it is outdated. One that [is slow](is_slow) must not be applied on a worker.
    pub(super) fn apply(&self, node: &Node, record: Record<'_>) -> Result<(), RefusedRecord> {
        let Record { slot, term, body } = record;
        let outcome = match body {
            RecordBody::Attach(attach) => begin_term(node, slot, term, attach),
            RecordBody::Changes(changes) => self.apply_changes(node, slot, term, changes),
        };
        outcome.map_err(|reason| RefusedRecord { slot, reason })
    }

    fn apply_changes(
        &self,
        node: &Node,
        slot: Slot,
        term: Epoch,
        changes: Changes<'_>,
    ) -> Result<(), ApplyError> {
        let mut guard = node.slots.keyspace().lock(slot);
        let sequence = sequence_unless_checked_out(&mut guard);
        match guard.companion().check_record(term, changes.base, sequence) {
            RecordAction::Skip => return Ok(()),
            RecordAction::Duplicate if ![NO_SEQUENCE, CHECKED_OUT].contains(&sequence) => {
                // The tail of another replica has overtaken it, and may have begun after a record that changes nothing.
                if changes.effects.is_empty() {
                    record_request(node, slot, changes.annotation, self.now_ms);
                }
                return Ok(());
            }
            RecordAction::Duplicate | RecordAction::Diverged => {
                return Err(ApplyError::SequenceGap);
            }
            RecordAction::Apply
                if self.is_full
                    && !changes.effects.is_empty()
                    && !Effect::is_access_report(changes.effects) =>
            {
                return Err(ApplyError::OutOfMemory);
            }
            RecordAction::Apply => {}
        }
        let effects = changes.effects;
        #[cfg(annulet_sim)]
        let effects = &*crate::sim_hooks::with_stale_clock_offset(effects);
        let applied = if !are_slow(&changes) {
            guard.entries().apply(effects, self.now)
        } else {
            // Topology updates are not blocked meanwhile, and nothing sees a part of the record: a promotion waits for the check-in.
            let call = Arc::new(OffloadedCall::new(None));
            let mut entries =
                node.slots.busy.check_out(&call, std::slice::from_mut(&mut guard)).remove(0);
            drop(guard);
            let applied = entries.entries().apply(effects, self.now);
            guard = node.slots.keyspace().lock(slot);
            let checked_in = guard.check_in(entries);
            if node.slots.busy.remove(&call) {
                node.slots.changed();
            }
            if let Err(dropped) = checked_in {
                // This node is no replica of the slot any more.
                drop(guard);
                drop(dropped);
                return Ok(());
            }
            applied
        };
        let dedup = || record_request(node, slot, changes.annotation, self.now_ms);
        let is_valid = applied.is_ok() && (changes.annotation.is_empty() || dedup().is_some());
        if !is_valid {
            tracing::error!(%slot, "the replica has diverged from its owner, and is dropped");
            let dropped = assignment::detach(node, &mut guard);
            guard.entries().discard_all(dropped);
        }
        guard.entries().set_sequence(if is_valid { changes.sequence } else { NO_SEQUENCE });
        if guard.has_garbage() {
            let garbage = guard.take_garbage();
            drop(guard);
            node.memory.free_large(garbage);
        }
        is_valid.then_some(()).ok_or(ApplyError::Diverged)
    }
}

/// Stores the deduplication record in the annotation of a change record. Returns `None` if it is malformed.
fn record_request(node: &Node, slot: Slot, annotation: &[u8], now_ms: u64) -> Option<()> {
    let bytes_max = node.memory.budget.limit(BufferClass::Deduplication);
    node.durability.dedup.insert(slot, annotation, now_ms, bytes_max)
}

/// Begins to follow a new term of a slot.
fn begin_term(
    node: &Node,
    slot: Slot,
    term: Epoch,
    Attach { base, began, topology }: Attach,
) -> Result<(), ApplyError> {
    // The owner has received the decision, so the stream does not wait for the NameNode to tell this node.
    let decision =
        Assignment { epoch: term, role: Role::Replica, attempt: None, began, failover: Epoch(0) };
    let mut guard = node.slots.keyspace().lock(slot);
    let mut effects = Vec::new();
    let was_owner = guard.companion().access(false) != Access::NotOwner;
    let dropped = assignment::assign_slot(node, &mut guard, decision, topology, &mut effects);
    let sequence = sequence_unless_checked_out(&mut guard);
    let action = guard.companion_mut().attach(term, base, sequence);
    if let Some(log) = node.durability.log().filter(|_| action == RecordAction::Apply) {
        log.begin_term(slot, term, sequence);
    }
    drop(guard);
    node.memory.free_large(dropped.into_iter().collect());
    if was_owner && !effects.is_empty() {
        node.slots.changed();
        node.pubsub.release_messages();
    }
    match action {
        RecordAction::Apply | RecordAction::Skip | RecordAction::Duplicate => Ok(()),
        RecordAction::Diverged => Err(ApplyError::VersionMismatch),
    }
}

/// Returns the sequence number of a slot, or [`CHECKED_OUT`] while a slow record of another stream is being applied to it.
fn sequence_unless_checked_out(guard: &mut SlotLock<'_>) -> u64 {
    if guard.is_checked_out() { CHECKED_OUT } else { guard.sequence() }
}
