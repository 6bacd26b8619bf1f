//! Runs a part of a SCAN on the slots of this node.

use annulet_commands::{ScanArgs, ScanPage};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::Slot;

use super::admission::{Refusal, admit, switched_error};
use super::call::{Call, NotRun};
use crate::exec::invoke::Invocation;
use crate::gated::{Gated, Hold};
use crate::node::Node;
use crate::state::slots::busy::busy_error;
use crate::state::stats::Timing;
use crate::util::time_slice::TimeSlice;

/// Bytes of keys that are compared with a pattern in one step.
pub(super) const COMPARED_BYTES_MAX: usize = 64 * 1024;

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
    while let Some(cursor) = page.next
        && cursor.slot() <= last
        && !scan.is_done(page)
    {
        // A scan of a sharded database makes no slot hot, and has too many short steps to time them.
        let began_nanos = call.db.is_unsharded().then(clock::monotonic_nanos);
        let mut invocation = Invocation::new(node);
        let stepped = admit(&mut invocation, call, &[cursor.slot()], |locked| {
            locked.step(call, 0, 0, |slot| scan.step(slot, page))
        });
        hold.merge(&invocation.finish());
        if let Some(began_nanos) = began_nanos {
            let nanos = clock::monotonic_nanos() - began_nanos;
            node.stats.slot_loads.add(cursor.slot(), Timing { nanos, weight: 1 }, 0);
        }
        match stepped {
            Ok(()) => {}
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
        while !scan.compare(page, COMPARED_BYTES_MAX) {
            slice.step().await;
        }
        slice.step().await;
    }
    Gated::new(obstacle, hold).open(&node.pubsub, &node.network, false).await
}
