//! Runs a cluster-wide command on the slots of this node.

use std::time::Duration;

use annulet_commands::{PartialResult, Run, Spec};
use annulet_net::{clock, random};
use annulet_resp::Args;
use annulet_ring::SlotSet;
use annulet_store::{Db, UnixMillis};

use super::run;
use super::run::Hurdle;
use crate::state::node::Node;
use crate::util::lazy_free::free;
use crate::util::time_slice::TimeSlice;

/// Bytes of keys that are compared with a pattern in one step.
const COMPARED_BYTES_MAX: usize = 64 * 1024;
/// Results of this many bytes are handed to `progress` before all slots are finished.
const PART_BYTES_MAX: usize = 1024 * 1024;
/// How often `progress` is called at least, so that the caller knows that the command is at work, in milliseconds.
const PROGRESS_INTERVAL_MS: u64 = 500;

/// The result of a cluster-wide command on this node.
#[derive(Default)]
pub(crate) struct PartialGather {
    /// The slots on which the command ran.
    pub(crate) done: SlotSet,
    /// Slots that are frozen or in doubt: it may run on them soon.
    pub(crate) closed: SlotSet,
    /// The results from the slots in `done`.
    pub(crate) gather: PartialResult,
}

/// Runs a cluster-wide command on those of `slots` that this node may use, with pauses for other work. `progress` takes
/// partial results from time to time; the rest is returned.
pub(crate) async fn gather_local(
    node: &Node,
    spec: &Spec,
    db: Db,
    args: Args<'_>,
    slots: &SlotSet,
    mut progress: impl FnMut(PartialGather),
) -> PartialGather {
    let mut part = PartialGather::default();
    let now = UnixMillis(clock::unix_millis());
    let random = random::u64();
    let mut reported_at = clock::boot_millis();
    let Run::Slots { check, .. } = spec.run else { return part };
    let Ok(pattern) = check(args) else { return part };
    let mut stretch = TimeSlice::new();
    for slot in slots.iter() {
        let (mark, mut next) = (part.gather.mark(), Some(0));
        while let Some(position) = next {
            let at = (slot, position);
            match run::run_slot(node, spec, (db, now, random), args, at, &mut part.gather) {
                Ok(Some(position)) => next = Some(position),
                Ok(None) => {
                    part.done.insert(slot);
                    next = None;
                }
                Err(Hurdle::Occupied) => {
                    let interval = Duration::from_millis(PROGRESS_INTERVAL_MS);
                    let free = tokio::time::timeout(interval, node.until_free(slot));
                    if free.await.is_err() {
                        progress(PartialGather::default());
                    }
                }
                Err(hurdle) => {
                    if hurdle == Hurdle::Closed {
                        part.closed.insert(slot);
                    }
                    // The slot is repeated from its beginning, here or at another owner.
                    part.gather.truncate(mark);
                    next = None;
                }
            }
            while let Some(pattern) = &pattern
                && !part.gather.compare(pattern, COMPARED_BYTES_MAX)
            {
                stretch.step().await;
            }
            if stretch.step().await {
                free(std::mem::take(&mut part.gather.garbage));
                let is_much = next.is_none() && part.gather.items_bytes() >= PART_BYTES_MAX;
                if is_much || clock::boot_millis() >= reported_at + PROGRESS_INTERVAL_MS {
                    // In the middle of a slot only a sign of life, without results.
                    progress(if next.is_none() {
                        std::mem::take(&mut part)
                    } else {
                        PartialGather::default()
                    });
                    reported_at = clock::boot_millis();
                }
            }
        }
    }
    free(std::mem::take(&mut part.gather.garbage));
    part
}
