//! Backpressure on clients that write to slots faster than the slots migrate.
//!
//! Writes may add half as many bytes to a batch as it has sent. Beyond that, writes to its busiest slots wait. So a batch
//! ends after about twice its size, whatever clients do. Reads never wait.

use annulet_ring::{Slot, SlotSet};

use super::error::ExportError;
use crate::node::Node;
use crate::state::buffer_budget::BufferClass;
use crate::state::lifecycle::DrainState;
use crate::state::slots::paused::WritePause;

/// Bytes that writes may add to a batch before it has sent anything.
const BURST_BYTES: u64 = 4 * 1024 * 1024;

/// Pauses and resumes writes to the slots of one batch. Dropping it resumes all.
pub(super) struct Backpressure<'a> {
    node: &'a Node,
    slots: Vec<SlotWrites<'a>>,
}

/// The writes to one slot during its migration.
struct SlotWrites<'a> {
    slot: Slot,
    /// Bytes that writes have added to the batch.
    added_bytes: u64,
    /// Whether writes wait for the whole migration, because they have made an earlier attempt fail.
    stays_paused: bool,
    pause: Option<WritePause<'a>>,
}

impl<'a> Backpressure<'a> {
    /// Creates the backpressure for a batch. No write waits before the first [`Self::adjust`].
    pub(super) fn new(node: &'a Node, slots: &SlotSet) -> Self {
        // Only a drain is worth so long a pause: other migrations can be tried again later.
        let is_draining = matches!(*node.lifecycle.drain.borrow(), DrainState::Leaving { .. });
        let mut overrun = node.migration.overrun_slots.lock();
        let writes = |slot| {
            let stays_paused = is_draining && overrun.contains(slot);
            SlotWrites { slot, added_bytes: 0, stays_paused, pause: None }
        };
        let writes = slots.iter().map(writes).collect();
        overrun.difference_with(slots);
        Self { node, slots: writes }
    }

    /// Pauses or resumes writes, now that the batch has sent `sent_bytes` in all.
    pub(super) fn adjust(&mut self, sent_bytes: u64) {
        let node = self.node;
        let mut added_bytes = 0;
        let mut log_bytes = 0;
        for writes in &mut self.slots {
            if let Some(mut guard) = node.slots.lock(writes.slot) {
                writes.added_bytes += guard.entries().take_added_bytes();
                log_bytes += guard.entries().log_bytes() as u64;
            }
            added_bytes += writes.added_bytes;
        }
        // The store drops the log of a slot at twice the ceiling of this limit.
        let log_bytes_max = node.memory.budget.limit(BufferClass::ExportBacklog);
        let is_behind = added_bytes > BURST_BYTES + sent_bytes / 2 || log_bytes > log_bytes_max;
        let mean_bytes = added_bytes / self.slots.len().max(1) as u64;
        for writes in &mut self.slots {
            if writes.stays_paused || is_behind && writes.added_bytes >= mean_bytes {
                writes.pause.get_or_insert_with(|| WritePause::new(&node.slots, writes.slot));
            } else if !is_behind {
                writes.pause = None;
            }
        }
    }

    /// Returns whether writes to some slot wait.
    pub(super) fn is_applied(&self) -> bool {
        self.slots.iter().any(|writes| writes.pause.is_some())
    }

    /// Resumes all writes, since the batch is aborted.
    pub(super) fn release(&mut self) {
        self.slots.clear();
    }
}

/// Notes that writes have made the migration of a slot fail before they could be paused, which a single large one can.
/// Returns the reason for giving the batch up.
pub(super) fn note_overrun(node: &Node, slot: Slot) -> ExportError {
    node.migration.overrun_slots.lock().insert(slot);
    ExportError::Overrun(slot)
}
