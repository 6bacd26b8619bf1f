//! Counts the memory that edits leave to clones of a collection, for the size of an undo log.
//!
//! The count is per thread, so that an edit of unshared pages has nothing to pass along.

use std::cell::Cell;
use std::sync::Arc;

/// Larger allocations have their own pages, so defragmentation does not move them.
pub(crate) const MOVED_BYTES_MAX: usize = 16 * 1024;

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

/// Returns a member in a new allocation, unless it is too large to cause fragmentation.
pub(super) fn moved(member: &Arc<[u8]>) -> Arc<[u8]> {
    if member.len() <= MOVED_BYTES_MAX { Arc::from(&**member) } else { Arc::clone(member) }
}
