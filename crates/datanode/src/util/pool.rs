//! A pool of spare buffers, which the connections of one worker thread borrow while they have unfinished commands.

use std::cell::{Cell, RefCell};

/// A pool keeps at most this many bytes. That is enough for some hundred busy connections.
const POOL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A value of more bytes is freed instead of being kept.
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Empty values whose memory can be used again. The value that came back last is taken first, because it is probably still in the
/// processor's cache.
pub(crate) struct Pool<T> {
    /// Each value with its memory in bytes.
    values: RefCell<Vec<(T, usize)>>,
    bytes: Cell<usize>,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self { values: RefCell::default(), bytes: Cell::new(0) }
    }
}

impl<T: Default> Pool<T> {
    /// Takes a value from the pool, or creates one if the pool is empty.
    pub(crate) fn take(&self) -> T {
        let (value, bytes) = self.values.borrow_mut().pop().unwrap_or_default();
        self.bytes.set(self.bytes.get() - bytes);
        value
    }

    /// Keeps an empty value whose memory is `bytes`. Frees the value instead if it is large, or if the pool is full.
    pub(crate) fn put(&self, value: T, bytes: usize) {
        if bytes <= VALUE_BYTES_MAX && self.bytes.get() + bytes <= POOL_BYTES_MAX {
            self.bytes.set(self.bytes.get() + bytes);
            self.values.borrow_mut().push((value, bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_keeps_neither_large_values_nor_too_many() {
        let pool = Pool::<u32>::default();
        pool.put(1, VALUE_BYTES_MAX + 1);
        assert_eq!(pool.take(), 0);
        let fitting = POOL_BYTES_MAX / VALUE_BYTES_MAX;
        (1..=fitting + 1).for_each(|number| pool.put(number as u32, VALUE_BYTES_MAX));
        assert_eq!(pool.take(), fitting as u32);
    }
}
