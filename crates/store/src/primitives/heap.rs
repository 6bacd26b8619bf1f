//! The allocator: jemalloc with size classes that are multiples of 8 bytes.
//!
//! With a quantum of 8 (set in `.cargo/config.toml`) an entry of 40 bytes takes 40 bytes, not 48. But size classes are
//! then aligned to their size only. [`AlignedAllocator`] gives each allocation a class that has its alignment.
//! [`class_bytes`] returns the real size of an allocation, for memory accounting.

use std::alloc::{GlobalAlloc, Layout};

use tikv_jemalloc_ctl::Name;

/// The minimum alignment of every size class.
const QUANTUM_BYTES: usize = 8;
/// log2 of the number of size classes in each doubling.
const LG_CLASSES_PER_DOUBLING: u32 = 2;
/// Larger allocations take exactly as many pages as they need.
const CLASS_BYTES_MAX: usize = 8 * PAGE_BYTES;
/// The size of jemalloc's pages. On ARM, jemalloc assumes the largest page size that a kernel may use.
const PAGE_BYTES: usize = match (cfg!(target_arch = "aarch64"), cfg!(target_vendor = "apple")) {
    (true, true) => 16 * 1024,
    (true, false) => 64 * 1024,
    (false, _) => 4 * 1024,
};

/// Bytes by which partly filled pages exceed those of a heap with 4 KiB pages, however well the entries are packed. Each size class
/// has a few such pages. A node with values of all sizes had 290.
pub const LARGE_PAGE_SLACK_BYTES: u64 = 384 * (PAGE_BYTES as u64 - 4 * 1024);

/// An allocator wrapper that guarantees every alignment on top of size classes that are multiples of 8 bytes.
///
/// `A` must guarantee alignments up to 8, must respect requested alignments above 16, and must align sizes that are
/// multiples of 16 to 16. jemalloc does so with any quantum: a size class is `k * 2^n` bytes with `k < 8`, and its
/// regions follow one another from the start of a page, so each is aligned to the largest power of two that divides the
/// class. A multiple of 16 up to 64 is its own class, and all classes above 64 are multiples of 16.
#[derive(Debug, Default)]
pub struct AlignedAllocator<A>(A);

impl<A> AlignedAllocator<A> {
    /// Wraps `allocator`.
    pub const fn new(allocator: A) -> AlignedAllocator<A> {
        AlignedAllocator(allocator)
    }
}

/// Returns the layout with its size rounded up where the size class alone does not guarantee the alignment. An alignment of 16 then
/// follows from the size, and is not passed on: jemalloc would take its slow path, for example for every value of Lua.
const fn padded(layout: Layout) -> Layout {
    let padded = layout.pad_to_align();
    match (layout.align(), Layout::from_size_align(padded.size(), QUANTUM_BYTES)) {
        (..=QUANTUM_BYTES, _) => layout,
        (16, Ok(unaligned)) => unaligned,
        _ => padded,
    }
}

// SAFETY: every call is forwarded to `A` with a size that is never smaller. The alignment is lower only if it was 16. Every size is
// then a multiple of 16, also in `realloc`, which `A` must align to 16. `padded` is deterministic, so `A` sees the same layout in
// `alloc` and `dealloc`. `pad_to_align` cannot overflow, since a size rounded up to its alignment is at most `isize::MAX` for every layout.
unsafe impl<A: GlobalAlloc> GlobalAlloc for AlignedAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller promises a size above zero, and padding takes nothing away.
        unsafe { self.0.alloc(padded(layout)) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller promises a size above zero, and padding never reduces it.
        unsafe { self.0.alloc_zeroed(padded(layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller got `pointer` from this allocator with this layout, so `A` returned it for the padded
        // layout.
        unsafe { self.0.dealloc(pointer, padded(layout)) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller promises that `new_size`, rounded up to the alignment, does not overflow `isize`.
        let new = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        // SAFETY: the caller got `pointer` from this allocator with this layout; the new size is above zero, padded or
        // not.
        unsafe { self.0.realloc(pointer, padded(layout), padded(new).size()) }
    }
}

/// Returns the bytes that [`AlignedAllocator`] takes for an allocation with an alignment of at most 16.
pub(crate) const fn allocated_bytes(layout: Layout) -> usize {
    class_bytes(padded(layout).size())
}

/// Returns the bytes that an allocation of `size` bytes takes, with an alignment of at most 8.
#[inline]
pub const fn class_bytes(size: usize) -> usize {
    let step = if size > CLASS_BYTES_MAX {
        PAGE_BYTES
    } else {
        1 << ((size | QUANTUM_BYTES << LG_CLASSES_PER_DOUBLING).ilog2() - LG_CLASSES_PER_DOUBLING)
    };
    (size + step - 1) & !(step - 1)
}

/// Returns jemalloc's setting of how long freed pages are kept for new allocations, in milliseconds, and the value that it had when
/// the process started. There is one arena (`.cargo/config.toml`).
///
/// # Errors
/// Only for an empty name, so never.
pub fn decay_settings() -> tikv_jemalloc_ctl::Result<[Name<'static, isize>; 2]> {
    // SAFETY: jemalloc documents both keys with the type `ssize_t`. They take any value or return an error, and lock what they change.
    unsafe {
        Ok([Name::from_c_str(c"arena.0.dirty_decay_ms")?, Name::from_c_str(c"opt.dirty_decay_ms")?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tikv_jemallocator::Jemalloc;

    const SIZES_MAX: usize = 600;

    fn layouts() -> impl Iterator<Item = Layout> {
        let aligns = (0..=13).map(|lg| 1 << lg);
        let sizes = (1..SIZES_MAX).chain([1000, 4095, 4097, 14_336, 14_337, 16_385, 70_001]);
        sizes.flat_map(move |size| {
            aligns.clone().filter_map(move |align| Layout::from_size_align(size, align).ok())
        })
    }

    /// Returns the bytes of one allocation.
    fn bytes<'a>(pointer: *mut u8, layout: Layout) -> &'a mut [u8] {
        assert!(!pointer.is_null());
        assert_eq!(pointer.addr() % layout.align(), 0, "{layout:?}");
        // SAFETY: callers pass a pointer that they own, allocated with this layout and initialised.
        unsafe { std::slice::from_raw_parts_mut(pointer, layout.size()) }
    }

    #[test]
    fn every_size_has_every_alignment() {
        let heap = AlignedAllocator::new(Jemalloc);
        for layout in layouts() {
            // Several allocations, since the first region of a page is always aligned.
            let several: [*mut u8; 5] = std::array::from_fn(|_| {
                // SAFETY: the size is above zero.
                let pointer = unsafe { heap.alloc(layout) };
                // SAFETY: it was allocated with this size.
                unsafe { pointer.write_bytes(0xa5, layout.size()) };
                pointer
            });
            for pointer in several {
                assert!(bytes(pointer, layout).iter().all(|byte| *byte == 0xa5));
            }
            for pointer in several {
                // SAFETY: it was allocated with this layout and is freed once.
                unsafe { heap.dealloc(pointer, layout) };
            }
            // SAFETY: the size is above zero.
            let zeroed = unsafe { heap.alloc_zeroed(layout) };
            assert!(bytes(zeroed, layout).iter().all(|byte| *byte == 0));
            // SAFETY: it was allocated with this layout and is freed once.
            unsafe { heap.dealloc(zeroed, layout) };
        }
    }

    #[test]
    fn what_is_resized_keeps_alignment_and_contents() {
        let heap = AlignedAllocator::new(Jemalloc);
        for layout in layouts() {
            // SAFETY: the size is above zero.
            let mut pointer = unsafe { heap.alloc_zeroed(layout) };
            let mut now = layout;
            bytes(pointer, now).fill(7);
            for size in [1, layout.size() + 9, 3 * layout.size(), layout.size().div_ceil(2)] {
                // SAFETY: `now` is its layout, and the new size is above zero and far from overflow.
                pointer = unsafe { heap.realloc(pointer, now, size) };
                let kept = now.size().min(size);
                now = Layout::from_size_align(size, layout.align()).unwrap();
                let contents = bytes(pointer, Layout::from_size_align(kept, now.align()).unwrap());
                assert!(contents.iter().all(|byte| *byte == 7), "{layout:?} to {size}");
                // SAFETY: it was allocated with this size.
                unsafe { pointer.write_bytes(7, size) };
            }
            // SAFETY: `now` is its layout, and it is freed once.
            unsafe { heap.dealloc(pointer, now) };
        }
    }

    #[test]
    fn the_classes_are_those_of_the_allocator() {
        let heap = AlignedAllocator::new(Jemalloc);
        let sizes = (1..100_000).chain((100_000..9_000_000).step_by(9_973));
        for size in sizes {
            let layout = Layout::from_size_align(size, 1).unwrap();
            // SAFETY: the size is above zero.
            let pointer = unsafe { heap.alloc(layout) };
            // SAFETY: `pointer` is alive and jemalloc's.
            let usable = unsafe { tikv_jemallocator::usable_size(pointer) };
            assert_eq!(class_bytes(size), usable, "{size}");
            // SAFETY: it was allocated with this layout and is freed once.
            unsafe { heap.dealloc(pointer, layout) };
        }
    }
}
