//! The loop of the thread that spills values to disk.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use annulet_net::task;
use annulet_ring::Slot;

use crate::memory::{IDLE_INTERVAL, INTERVAL, Memory};
use crate::state::lifecycle::Lifecycle;

/// Keeps memory free by spilling, until the node stops.
pub(crate) async fn run(memory: &Memory, lifecycle: &Lifecycle) {
    let Some(spill) = &memory.spill else { return };
    if !memory.slots.joined(lifecycle).await {
        return;
    }
    while !lifecycle.is_stopped() {
        let is_awaited = spill.has_waiters.load(SeqCst);
        let mut has_worked = spill.select_batch(memory) > 0;
        if is_awaited {
            spill.has_waiters.store(false, SeqCst);
            memory.slots.changed();
        }
        if spill.is_flush_due() {
            task::on_disk(|| spill.flush()).await;
            has_worked = true;
        }
        if has_worked {
            tokio::task::yield_now().await;
            continue;
        }
        // The reclaimer wakes this thread while memory is short.
        let is_idle = !memory.settings.initial.spill_eagerly
            && spill.lacks_candidates_below_bytes.load(Relaxed) == 0;
        tokio::select! {
            biased;
            () = lifecycle.stopped() => {}
            () = spill.wake.notified() => {}
            () = tokio::time::sleep(if is_idle { IDLE_INTERVAL } else { INTERVAL }) => {}
        }
        if memory.settings.initial.spill_eagerly {
            Slot::all()
                .filter_map(|slot| memory.slots.lock(slot))
                .for_each(|mut guard| guard.entries().spill_all());
        }
    }
}
