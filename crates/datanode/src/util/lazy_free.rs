//! Frees what was taken out of slots without delaying requests: a million entries take some 50 ms.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::task;
use annulet_store::DetachedEntries;
use parking_lot::Mutex;

/// Fewer bytes are freed at once: that takes no longer than to wake another thread.
const LARGE_BYTES_MIN: u64 = 1024 * 1024;

/// The entries of one node that wait to be freed.
#[derive(Default)]
pub(crate) struct LazyFree {
    /// The bytes of the large values.
    waiting_bytes: Arc<AtomicU64>,
    /// The entries of whole slots. `None` while no thread is freeing such entries.
    queue: Arc<Mutex<Option<Vec<DetachedEntries>>>>,
}

impl LazyFree {
    /// Frees entries in the background. Must be called inside a runtime.
    ///
    /// One thread does all this work. Otherwise a FLUSHALL would start a hundred threads, whose allocator caches keep pages resident.
    pub(crate) fn free(&self, mut garbage: Vec<DetachedEntries>) {
        if garbage.iter().all(DetachedEntries::is_empty) {
            return;
        }
        match &mut *self.queue.lock() {
            Some(queued) => return queued.append(&mut garbage),
            idle => *idle = Some(Vec::new()),
        }
        let queue = Arc::clone(&self.queue);
        task::blocking(move || {
            loop {
                free_here(garbage);
                // The queue is checked and marked as idle under one lock, so nothing is left behind.
                let mut queue = queue.lock();
                let Some(queued) = queue.take().filter(|it| !it.is_empty()) else { return };
                (garbage, *queue) = (queued, Some(Vec::new()));
            }
        });
    }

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

/// Frees entries on this thread. For threads that serve no clients.
pub(crate) fn free_here(garbage: Vec<DetachedEntries>) {
    for detached in garbage {
        drop(detached);
        task::preemption_point();
    }
}
