//! Keeps writes from starving while loads, replicas or migrations take the room of every batch that is spilled.

/// What writes may add above their limit until the next batch.
#[derive(Default)]
pub(super) struct WriteCredit {
    /// In bytes of requests.
    bytes: u64,
    /// No credit is given above this memory in use, since a short request can create a large value.
    memory_bytes_max: u64,
}

impl WriteCredit {
    /// Returns the credit after `batch_bytes` were spilled from `memory_bytes`. It is a quarter of them, so that the spiller catches up,
    /// and large writes leave room for small ones.
    pub(super) fn after_batch(memory_bytes: u64, batch_bytes: u64) -> Self {
        let bytes = batch_bytes / 4;
        Self { bytes, memory_bytes_max: memory_bytes + bytes }
    }

    /// Returns whether a request may run while `memory_bytes` are in use, and charges it. The last one may be larger than the rest.
    pub(super) fn take(&mut self, request_bytes: u64, memory_bytes: u64) -> bool {
        if self.bytes == 0 || memory_bytes > self.memory_bytes_max {
            return false;
        }
        self.bytes = self.bytes.saturating_sub(request_bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credit_ends_with_its_bytes_or_when_memory_has_grown_by_them() {
        let mut credit = WriteCredit::after_batch(1000, 400);
        assert!(!credit.take(1, 1101));
        assert_eq!([60, 60, 1].map(|bytes| credit.take(bytes, 1100)), [true, true, false]);
    }
}
