//! Prefetch hints for the processor's cache.

pub(crate) const CACHE_LINE_BYTES: usize = 64;

/// Prefetches the first cache line of a value, so that its cache miss overlaps with other work.
#[inline]
pub fn prefetch_value<T>(value: &T) {
    prefetch(std::ptr::from_ref(value));
}

/// Prefetches a page before a search in it, whose cache misses would otherwise follow one another.
#[inline]
pub(crate) fn prefetch_all<T>(page: &[T]) {
    let mut line = page.as_ptr();
    let end = page.as_ptr_range().end;
    while line < end {
        prefetch(line);
        line = line.wrapping_byte_add(CACHE_LINE_BYTES);
    }
}

/// Prefetches one cache line at any address.
#[inline]
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch is a hint. It reads nothing visible to the program and ignores unmapped addresses, so any
    // pointer is valid. Every x86_64 processor has the instruction.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    // Stable Rust has no prefetch hint for other architectures.
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
