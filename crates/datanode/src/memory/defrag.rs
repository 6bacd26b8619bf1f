//! Moves entries together, so that the pages between them go back to the system.

use std::sync::Arc;

use annulet_net::{clock, process, task};
use annulet_ring::Slot;
use annulet_store::{DefragCursor, DetachedEntries};
use tokio::task::JoinHandle;

use super::Memory;
use crate::state::lock_time::measured;
use crate::state::slots::LocalSlots;
use crate::state::stats::Stats;
use crate::util::lazy_free::free_here;

/// Buckets of a slot that are defragmented under one lock.
const BUCKETS_PER_LOCK_MAX: usize = 256;
/// Old allocations that are freed together; see `Entries::defrag`.
const BATCH_ENTRIES_MAX: usize = 8192;
/// A batch also ends once its old allocations take this many bytes. Until they are freed, each entry takes its memory twice.
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// A pass has helped if it has freed this part of the resident memory.
const HELPFUL_SHARE: u64 = 100;
/// After a pass that has not helped, the rest is this many times as long as the pass. After one that has, it is as long.
const REST_FACTOR: u64 = 20;
/// A shorter pass counts as this many milliseconds.
const PASS_MS_MIN: u64 = 100;

/// Runs passes over all entries in the background, one at a time.
#[derive(Default)]
pub(crate) struct Defrag {
    /// The running pass, which returns how long to rest in milliseconds.
    pass: Option<JoinHandle<u64>>,
    /// Whether the latest pass has begun on a full machine.
    is_urgent: bool,
    rests_until_ms: u64,
}

impl Defrag {
    pub(crate) fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    pub(crate) fn is_resting(&self) -> bool {
        clock::boot_millis() < self.rests_until_ms
    }

    /// Begins a pass, and returns true, unless one is running.
    pub(crate) fn start(&mut self, memory: &Memory, is_urgent: bool) -> bool {
        if self.is_running() {
            return false;
        }
        let slots = Arc::clone(&memory.slots);
        let stats = Arc::clone(&memory.stats);
        self.is_urgent = is_urgent;
        self.pass = Some(task::blocking(move || {
            let before = process::resident_bytes();
            let started_ms = clock::boot_millis();
            let entries = run_pass(&slots, &stats);
            let freed = before.saturating_sub(process::resident_bytes());
            let took_ms = (clock::boot_millis() - started_ms).max(PASS_MS_MIN);
            if freed <= before / HELPFUL_SHARE {
                return REST_FACTOR * took_ms;
            }
            tracing::info!("defragmented {entries} keys, which freed {} MB", freed / 1_000_000);
            took_ms
        }));
        true
    }

    /// Notes the end of a pass. Returns true once for each pass that had begun on a full machine.
    pub(crate) async fn poll(&mut self) -> bool {
        let Some(pass) = self.pass.take_if(|it| it.is_finished()) else { return false };
        self.rests_until_ms = clock::boot_millis() + pass.await.unwrap_or(0);
        self.is_urgent
    }
}

/// Defragments all entries, gives the free pages back, and returns the number of entries. Blocks the calling thread.
pub(crate) fn run_pass(slots: &Arc<LocalSlots>, stats: &Arc<Stats>) -> usize {
    let mut total = 0;
    let mut from = Some((Slot::FIRST, DefragCursor::default()));
    while let Some(next) = from {
        // A new thread for each batch: the allocator keeps what a thread has freed for that thread, and would use it
        // for the next entries, wherever in memory it is. It is given back when the thread ends.
        let slots = Arc::clone(slots);
        let stats = Arc::clone(stats);
        let packed = task::on_new_thread("annulet-pack", move || run_batch(&slots, &stats, next));
        let Some((entries, next)) = packed else { break };
        total += entries;
        from = next;
    }
    process::release_free_memory();
    total
}

/// Defragments entries until enough old allocations wait to be freed. Returns their number, and where to continue.
fn run_batch(
    slots: &LocalSlots,
    stats: &Stats,
    from: (Slot, DefragCursor),
) -> (usize, Option<(Slot, DefragCursor)>) {
    let mut old: Vec<DetachedEntries> = Vec::new();
    let mut entries = 0;
    let mut bytes = 0;
    let mut next = Some(from);
    while let Some((slot, cursor)) = next
        && entries < BATCH_ENTRIES_MAX
        && bytes < BATCH_BYTES_MAX
    {
        let step = measured(stats, || {
            let guard = slots.lock(slot);
            guard
                .map(|mut it| it.entries().defrag(cursor, BUCKETS_PER_LOCK_MAX))
                .unwrap_or_default()
        });
        entries += step.old.len();
        bytes += step.bytes;
        old.push(step.old);
        task::preemption_point();
        task::pace();
        let next_slot = || Some((Slot::new(slot.get() + 1)?, DefragCursor::default()));
        next = step.next.map(|cursor| (slot, cursor)).or_else(next_slot);
    }
    free_here(old);
    (entries, next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::tests::member::Member;

    #[tokio::test]
    async fn a_batch_is_limited_by_its_bytes() {
        let (member, _listener) = Member::new(1, Config::default());
        let value = [0; 16_000];
        let fitting = BATCH_BYTES_MAX as usize / value.len();
        (0..4 * fitting).for_each(|key| member.put(&key.to_string(), &value));
        let from = (Slot::FIRST, DefragCursor::default());
        let (entries, next) = run_batch(&member.node.slots, &member.node.stats, from);
        assert!(next.is_some() && (fitting / 2..2 * fitting).contains(&entries), "{entries}");
    }
}
