//! A large argument that is read into a buffer of its own, so that a command can keep it instead of copying it.

use std::sync::Arc;

use bytes::BufMut;

/// Shortest argument that gets a buffer of its own, in bytes.
pub(crate) const LARGE_ARG_BYTES_MIN: usize = 32 << 10;
/// The least size of the buffer once more of the argument is read into it, in bytes.
const ROOM_BYTES_MIN: usize = 64 << 10;

/// A large argument that is being received.
///
/// Invariant: it never holds more than its length, and once it is complete its buffer is exactly as large. Until then
/// the buffer is at most twice as large as what has arrived, or `ROOM_BYTES_MIN`: the length is only what was declared.
#[derive(Debug)]
pub struct LargeArg {
    index: usize,
    length: usize,
    bytes: Vec<u8>,
}

impl LargeArg {
    pub(crate) fn new(index: usize, length: usize, arrived: &[u8]) -> Self {
        debug_assert!(arrived.len() < length);
        // The caller may wait before it reads more, so a long argument gets no spare room yet.
        let capacity = if length <= ROOM_BYTES_MIN { length } else { arrived.len() };
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend_from_slice(arrived);
        Self { index, length, bytes }
    }

    /// Returns the number of bytes that have not arrived.
    pub fn missing_bytes(&self) -> usize {
        self.length - self.bytes.len()
    }

    /// Returns the number of bytes that have arrived.
    pub(crate) fn received_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the memory that the argument takes so far, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Returns the free part of the buffer, for the next bytes. It is empty only when the argument is complete.
    pub fn spare(&mut self) -> impl BufMut + '_ {
        let missing = self.missing_bytes();
        if self.bytes.len() == self.bytes.capacity() {
            let capacity = self.length.min(ROOM_BYTES_MIN.max(2 * self.bytes.len()));
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
        (&mut self.bytes).limit(missing)
    }

    pub(crate) fn into_shared(self) -> SharedArg {
        SharedArg { index: self.index, bytes: Arc::new(self.bytes) }
    }
}

/// A large argument that is complete.
#[derive(Clone, Debug)]
pub(crate) struct SharedArg {
    /// The index of the argument in its request.
    pub(crate) index: usize,
    pub(crate) bytes: Arc<Vec<u8>>,
}
