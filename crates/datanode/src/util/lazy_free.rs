//! Frees what was taken out of slots without delaying requests: a million entries take some 50 ms.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::task;
use annulet_store::DetachedEntries;

/// Fewer bytes are freed at once: that takes no longer than to wake another thread.
const LARGE_BYTES_MIN: u64 = 1024 * 1024;

/// Counts the large values of one node that wait to be freed.
#[derive(Debug, Default)]
pub(crate) struct LazyFree {
    waiting_bytes: Arc<AtomicU64>,
}

impl LazyFree {
    /// Frees entries in the background if they are large, and at most `waiting_bytes_max` wait already. Otherwise frees them at once.
    pub(crate) fn free_large(&self, garbage: Vec<DetachedEntries>, waiting_bytes_max: u64) {
        let bytes = garbage.iter().map(DetachedEntries::bytes).sum();
        if bytes < LARGE_BYTES_MIN || self.waiting_bytes() > waiting_bytes_max {
            return drop(garbage);
        }
        let waiting_bytes = Arc::clone(&self.waiting_bytes);
        waiting_bytes.fetch_add(bytes, Relaxed);
        task::blocking(move || {
            free_here(garbage);
            waiting_bytes.fetch_sub(bytes, Relaxed);
        });
    }

    /// Returns the bytes that wait to be freed.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Relaxed)
    }
}

/// Frees entries in the background. Must be called inside a runtime.
pub(crate) fn free(garbage: Vec<DetachedEntries>) {
    if garbage.iter().any(|detached| !detached.is_empty()) {
        task::blocking(move || free_here(garbage));
    }
}

/// Frees entries on this thread. For threads that serve no clients.
pub(crate) fn free_here(garbage: Vec<DetachedEntries>) {
    for detached in garbage {
        drop(detached);
        task::preemption_point();
    }
}
