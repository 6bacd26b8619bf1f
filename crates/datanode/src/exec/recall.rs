//! Makes commands wait for the [read leases](annulet_cluster::read_lease) on the keys that they may change.

use annulet_cluster::mutant::{self, Mutant};
use annulet_ring::Slot;

use super::call::Call;
use crate::node::Node;

/// Recalls the leases on all keys that a command may change. Returns whether the command has to wait for some of them (R28).
///
/// The answer is final only if the command's `slots` are locked, because leases are granted under those locks.
#[inline(never)]
pub(super) fn recall_for(node: &Node, call: &Call<'_>, slots: &[Slot]) -> bool {
    let leases = &node.slots.read_leases;
    // The keys of an intent or a workspace have had no lease since they were locked.
    if call.step.is_some_and(|it| it.slots().is_some())
        || !slots.iter().any(|slot| leases.covers(*slot))
    {
        return false;
    }
    // No step stops at the first lease, so that all recalls are under way at the same time.
    let mut waits =
        slots.iter().fold(false, |waits, slot| waits | leases.recall_expired(*slot, call.now));
    if !call.spec.is_write() {
        return waits;
    }
    if call.spec.runs_other_commands() || call.keys().len() == 0 {
        // Scripts and flushes change keys that they do not name.
        waits |= leases.recall_slots(slots.iter().copied());
    } else {
        for_covered_keys(node, call, slots, |slot, key| {
            waits |= leases.with(|table, now_ms| table.recall_key(now_ms, slot, key));
        });
        if waits && (call.keys().len() > 1 || slots.len() > 1) {
            for_covered_keys(node, call, slots, |slot, key| {
                leases.with(|table, now_ms| table.keep_reserved(now_ms, slot, key))
            });
        }
    }
    waits && !mutant::is(Mutant::M32)
}

/// Lets the keys of a write get new leases, now that the write has run.
#[inline(never)]
pub(super) fn note_write(node: &Node, call: &Call<'_>, slots: &[Slot]) {
    for_covered_keys(node, call, slots, |slot, key| {
        node.slots.read_leases.with(|table, _| table.note_write(slot, key))
    });
}

/// Calls `visit` for each key of a command whose slot may have leases.
fn for_covered_keys(
    node: &Node,
    call: &Call<'_>,
    slots: &[Slot],
    mut visit: impl FnMut(Slot, &[u8]),
) {
    for key in call.keys() {
        let slot = if let [slot] = *slots { slot } else { call.db.slot_of(key) };
        if node.slots.read_leases.covers(slot) {
            visit(slot, key);
        }
    }
}
