//! Frees what was taken out of slots without delaying requests: a million entries take some 50 ms.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::task;
use annulet_store::DetachedEntries;

/// Fewer bytes are freed at once: that takes no longer than to wake another thread.
const LARGE_BYTES_MIN: u64 = 1024 * 1024;
/// While more bytes than this wait to be freed, no further ones do.
const WAITING_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Bytes of the process that wait to be freed.
static WAITING_BYTES: AtomicU64 = AtomicU64::new(0);

/// Frees what a command has removed: in the background if it is large. Must be called inside a runtime, with no slot
/// locked.
#[cold]
pub(crate) fn free_large(garbage: Vec<DetachedEntries>) {
    let bytes = garbage.iter().map(DetachedEntries::bytes).sum();
    if bytes < LARGE_BYTES_MIN || WAITING_BYTES.load(Relaxed) > WAITING_BYTES_MAX {
        return drop(garbage);
    }
    WAITING_BYTES.fetch_add(bytes, Relaxed);
    task::blocking(move || {
        free_here(garbage);
        WAITING_BYTES.fetch_sub(bytes, Relaxed);
    });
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
