//! The background thread that evicts keys ahead of the writes.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_net::{clock, process, task};

use super::expiry::ExpiryGrace;
use super::headroom::EvictionHeadroom;
use super::replicas::SharedEviction;
use super::usage::MemoryUsage;
use super::{IDLE_INTERVAL, INTERVAL, Memory, TIME_SLICE_MS, spill};
use crate::state::lifecycle::Lifecycle;
use crate::state::stats;
use crate::util::notify;

impl Memory {
    /// Keeps memory free for writes, and the buffer budget up to date, until the node stops.
    pub(crate) async fn run_background_eviction(&self, lifecycle: &Lifecycle) {
        if !self.slots.joined(lifecycle).await {
            return;
        }
        let mut stop = lifecycle.stop.subscribe();
        let mut headroom = EvictionHeadroom::default();
        self.resident.note_empty(process::resident_bytes());
        let mut key_bytes = 0;
        let mut active_at = clock::boot_millis();
        let mut woken_at = active_at;
        let mut expiry_grace = ExpiryGrace::default();
        let mut shared_eviction = SharedEviction::default();
        loop {
            let is_idle = Duration::from_millis(clock::boot_millis() - active_at) >= IDLE_INTERVAL;
            let pause = if is_idle { IDLE_INTERVAL } else { INTERVAL };
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(notify::until(woken_at + pause.as_millis() as u64)) => {}
                () = self.shortage.notified(), if is_idle => active_at = clock::boot_millis(),
                () = self.clients.large_requests() => {}
            }
            woken_at = clock::boot_millis();
            if self.clients.take_room_waiters() {
                active_at = woken_at;
                self.clients.keep_to_limit();
                self.slots.changed();
            }
            let before = std::mem::replace(&mut key_bytes, self.counted_bytes());
            if key_bytes != before {
                active_at = woken_at;
                self.update_budget(|inputs| inputs.key_bytes = key_bytes);
            }
            let resident_bytes = process::resident_bytes();
            self.conserve_near_limit(resident_bytes);
            if self.clients.pause.is_on(clock::unix_millis()) {
                continue;
            }
            let is_falling = self.step_falling_limit();
            if shared_eviction.run(self) || is_falling {
                active_at = woken_at;
            }
            let max = self.max();
            if max == 0 {
                self.resident.set_wasted(0);
                self.check_compression(0);
                continue;
            }
            // Growth during a long pause, an import, the copy of a database or loading is no measure of the write rate.
            let has_imported =
                self.has_imported.swap(false, Relaxed) || max != self.configured_max();
            if is_idle || has_imported || lifecycle.is_loading() {
                headroom = EvictionHeadroom::default();
            }
            self.check_resident_memory(resident_bytes, max);
            let written = self.slots.keyspace().used_bytes() + stats::get(&self.evicted_bytes);
            let target = max - headroom.bytes(written, max);
            self.check_compression(target);
            expiry_grace.update(self, target);
            let started_ms = clock::boot_millis();
            while !spill::is_active(self) && !self.awaits_expiry.load(Relaxed) {
                let usage = MemoryUsage::for_eviction(self);
                // The target is valid only for the limit from which it was computed.
                if usage.max != max || !self.evict(usage, target) {
                    break;
                }
                active_at = woken_at;
                task::pace();
                if clock::boot_millis() >= started_ms + TIME_SLICE_MS {
                    tokio::task::yield_now().await;
                    break;
                }
            }
        }
    }
}
