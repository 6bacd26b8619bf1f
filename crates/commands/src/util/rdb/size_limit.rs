//! The limit on the memory that a payload takes when it is decoded.

use std::cell::Cell;

use annulet_resp::Error;
use annulet_store::value::Collection;

/// A value may be this many times as large as its payload, whose length decides where RESTORE runs. Compression gives up to 88;
/// the entries of a stream may also share their field names.
const RATIO_MAX: u64 = 1024;
/// The ratio does not limit values up to this many bytes.
const SMALL_BYTES_MAX: u64 = 16 << 20;
/// Without a memory limit, a value above [`LARGE_BYTES_MIN`] may be this many times as large as its payload.
const LARGE_RATIO_MAX: u64 = 32;
const LARGE_BYTES_MIN: u64 = 512 << 20;

/// Limits the value of one payload, and the sum of its decompressed strings. Methods return `None` when it is exceeded.
pub(super) struct SizeLimit {
    bytes_max: u64,
    decompressed_bytes: Cell<u64>,
    is_exceeded: Cell<bool>,
}

impl SizeLimit {
    /// Creates the limit for a payload. `maxmemory` is the node's memory limit in bytes, 0 for none.
    pub(super) fn new(payload: &[u8], maxmemory: u64) -> Self {
        let length = payload.len() as u64;
        let ceiling = match maxmemory {
            0 => LARGE_BYTES_MIN.max(length * LARGE_RATIO_MAX),
            bytes => bytes,
        };
        let bytes_max = SMALL_BYTES_MAX.max(length * RATIO_MAX).min(ceiling);
        Self { bytes_max, decompressed_bytes: Cell::new(0), is_exceeded: Cell::new(false) }
    }

    /// Counts a string of `bytes`, before it is decompressed.
    pub(super) fn count_decompressed(&self, bytes: usize) -> Option<()> {
        self.decompressed_bytes.update(|sum| sum + bytes as u64);
        self.check(self.decompressed_bytes.get())
    }

    /// Makes a change to the value that is being decoded, and returns its result.
    pub(super) fn apply<T: Collection>(
        &self,
        value: &mut T,
        edit: T::Edit<'_>,
    ) -> Option<T::Change> {
        let change = value.apply(edit);
        self.check(value.heap_bytes()).map(|()| change)
    }

    /// Returns the error for the client if the limit was exceeded.
    pub(super) fn error(&self) -> Option<Error> {
        self.is_exceeded.get().then(|| {
            Error::Restriction(format!(
                "OOM the payload expands to more than {} bytes; check 'maxmemory', or write the value in parts",
                self.bytes_max
            ))
        })
    }

    /// Checks the size of the value that is being decoded.
    pub(super) fn check(&self, bytes: u64) -> Option<()> {
        if bytes > self.bytes_max {
            self.is_exceeded.set(true);
            return None;
        }
        Some(())
    }
}
