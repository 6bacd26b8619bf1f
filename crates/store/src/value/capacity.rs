//! Vectors whose capacity matches the size classes of the allocator, so that no allocated byte is unused.

use crate::primitives::heap::class_bytes;

/// Reserves capacity for `more` elements, rounded up to the allocator's size class.
pub(super) fn reserve<T>(buffer: &mut Vec<T>, more: usize) {
    let len = buffer.len() + more;
    if len > buffer.capacity() {
        buffer.reserve_exact(class_bytes(len * size_of::<T>()) / size_of::<T>() - buffer.len());
    }
}

/// Shrinks the capacity when more than a quarter of it is unused.
pub(super) fn shrink<T>(buffer: &mut Vec<T>) {
    let room = class_bytes(buffer.len() * size_of::<T>()) / size_of::<T>();
    if room <= buffer.capacity() / 4 * 3 {
        buffer.shrink_to(room);
    }
}

/// Returns the bytes of the buffer's allocation.
pub(super) fn bytes<T>(buffer: &Vec<T>) -> usize {
    class_bytes(buffer.capacity() * size_of::<T>())
}

/// Returns the bytes of an `Arc` allocation with `len` bytes of content.
pub(super) const fn arc_bytes(len: usize) -> usize {
    class_bytes((size_of::<[usize; 2]>() + len).next_multiple_of(align_of::<usize>()))
}
