//! Counts the memory that edits leave to clones of a collection, for the size of an undo log.
//!
//! The count is per thread, so that an edit of unshared pages has nothing to pass along.

use std::cell::Cell;
use std::sync::Arc;

thread_local! { static COPIED_BYTES: Cell<u64> = const { Cell::new(0) }; }

/// Counts the bytes of a page that is about to be changed or replaced, if a clone shares it.
#[inline]
pub(super) fn count_if_shared<T: ?Sized>(page: &Arc<T>, bytes: impl FnOnce(&T) -> usize) {
    if Arc::strong_count(page) > 1 {
        COPIED_BYTES.set(COPIED_BYTES.get().wrapping_add(bytes(page) as u64));
    }
}

/// Returns the bytes of shared pages that this thread has copied since the last call.
pub(crate) fn take_copied_bytes() -> u64 {
    COPIED_BYTES.take()
}
