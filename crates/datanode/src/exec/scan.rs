//! Runs a part of a SCAN on the slots of this node.

use annulet_commands::{ScanArgs, ScanCursor, ScanPage};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::{Slot, SlotSet};

use super::admission::{Refusal, admit, switched_error};
use super::call::{Call, NotRun};
use super::key_counts::read_counts;
use crate::exec::invocation::Invocation;
use crate::gated::{Gated, Hold};
use crate::node::Node;
use crate::state::slots::busy::busy_error;
use crate::state::stats::Timing;
use crate::util::time_slice::TimeSlice;

/// Bytes of keys that are compared with a pattern in one step.
pub(super) const COMPARED_BYTES_MAX: usize = 64 * 1024;

/// The slots that a scan must not skip, according to the key counts. All other slots up to `last` were served by this node and had no
/// key of the database at some moment of the call. So they have no key that exists during the whole scan.
struct ScanStops {
    slots: SlotSet,
    last: Slot,
}

impl ScanStops {
    /// Finds the stops from slot `first` on, far enough for `keys` keys. Adds what the reply has to wait for to `hold`.
    fn new(
        node: &Node,
        call: &Call<'_>,
        first: Slot,
        keys: usize,
        hold: &mut Hold,
    ) -> Option<Self> {
        read_counts(node, call, hold, |counts, unavailable| {
            let mut slots = SlotSet::all();
            slots.difference_with(counts.served());
            slots.union_with(&unavailable);
            let mut occupied = counts.occupied(call.db, first);
            slots.extend(occupied.by_ref().take(keys));
            let last = occupied.next().inspect(|last| slots.extend([*last]));
            Self { slots, last: last.unwrap_or(Slot::LAST) }
        })
    }

    /// Returns the cursor at which a scan continues instead of `next`, or `None` at the end of the scan. Skips no slot after `last`.
    fn skip_empty_slots(&self, next: ScanCursor, last: Slot) -> Option<ScanCursor> {
        if next.slot() > self.last.min(last) {
            return Some(next);
        }
        match self.slots.first_from(next.slot()).filter(|stop| *stop <= last) {
            Some(stop) => Some(next.max(ScanCursor::at(stop))),
            None => ScanCursor::at(last).next_slot(),
        }
    }
}

/// Continues a scan, with pauses for other work, until it has examined enough entries, has finished slot `last`, or
/// reaches a slot on which this node may not run it now. Returns the reason in the last case.
///
/// # Errors
/// `-BUSY`, or a replica has not acknowledged.
pub(crate) async fn scan_local(
    node: &Node,
    call: &Call<'_>,
    scan: &ScanArgs<'_>,
    last: Slot,
    page: &mut ScanPage,
) -> Result<Option<NotRun>, Error> {
    let mut slice = TimeSlice::new();
    let mut hold = Hold::default();
    let mut obstacle = None;
    let mut stops: Option<ScanStops> = None;
    let mut may_skip = true;
    let mut was_nearly_empty = false;
    while let Some(cursor) = page.next
        && cursor.slot() <= last
        && !scan.is_done(page)
    {
        // A scan of a sharded database makes no slot hot, and has too many short steps to time them.
        let began_nanos = call.db.is_unsharded().then(clock::monotonic_nanos);
        // Among nearly empty slots, prefetching costs more than it saves.
        if !was_nearly_empty {
            node.slots.keyspace().prefetch_following_slots(cursor.slot());
        }
        let mut invocation = Invocation::new(node);
        let stepped = admit(&mut invocation, call, &[cursor.slot()], |locked| {
            locked.step(call, 0, 0, None, |slot| {
                was_nearly_empty = slot.entries.is_nearly_empty();
                scan.step(slot, page);
                slot.entries.len(call.db) == 0
            })
        });
        hold.merge(&invocation.finish());
        if let Some(began_nanos) = began_nanos {
            let nanos = clock::monotonic_nanos() - began_nanos;
            node.stats.slot_loads.add(cursor.slot(), Timing { nanos, weight: 1 }, 0);
        }
        match stepped {
            // An empty slot suggests that more are empty. In a full database, reading the key counts would only cost time.
            Ok(true) if may_skip && stops.as_ref().is_none_or(|it| it.last < cursor.slot()) => {
                stops =
                    ScanStops::new(node, call, cursor.slot(), scan.entries_left(page), &mut hold);
                may_skip = stops.is_some();
            }
            Ok(_) => {}
            Err(_) if node.slots.busy.is_irrelevant_to(cursor.slot(), call.db) => {
                page.next = cursor.next_slot()
            }
            Err(Refusal::NotRun(reason)) => {
                obstacle = Some(reason);
                break;
            }
            Err(Refusal::ModeSwitched) => return Err(switched_error(call)),
            Err(_) => return Err(busy_error()),
        }
        if let Some(stops) = &stops {
            page.next = page.next.and_then(|next| stops.skip_empty_slots(next, last));
        }
        while !scan.compare(page, COMPARED_BYTES_MAX) {
            slice.step().await;
        }
        slice.step_with(was_nearly_empty).await;
    }
    Gated::new(obstacle, hold).open(&node.pubsub, &node.network, false).await
}
