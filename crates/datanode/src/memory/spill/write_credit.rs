//! Keeps writes from starving while loads, replicas or migrations take the room of every batch that is spilled.

/// What writes may add above their limit until the next batch.
#[derive(Default)]
pub(super) struct WriteCredit {
    /// In bytes of requests. Negative after a request that was larger than the credit, which later batches pay off.
    bytes: i64,
    /// The credit is void above this memory in use, since a short request can create a large value.
    memory_bytes_max: u64,
}

impl WriteCredit {
    /// Renews the credit after `batch_bytes` were spilled from `memory_bytes`. It is a quarter of them, so that the spiller catches up.
    pub(super) fn grant(&mut self, memory_bytes: u64, batch_bytes: u64) {
        let bytes = batch_bytes / 4;
        self.bytes = self.bytes.min(0) + bytes as i64;
        self.memory_bytes_max = memory_bytes + bytes;
    }

    /// Returns whether a request may run while `memory_bytes` are in use, and charges it. It may exceed the remaining credit.
    pub(super) fn take(&mut self, request_bytes: u64, memory_bytes: u64) -> bool {
        let is_admitted = self.bytes > 0 && memory_bytes <= self.memory_bytes_max;
        if is_admitted {
            self.bytes -= request_bytes as i64;
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credit_ends_with_its_bytes_or_when_memory_has_grown_by_them() {
        let mut credit = WriteCredit::default();
        credit.grant(1000, 400);
        credit.grant(1000, 400);
        assert!(!credit.take(1, 1101));
        assert_eq!([60, 60, 1].map(|bytes| credit.take(bytes, 1100)), [true, true, false]);
    }

    #[test]
    fn a_request_that_exceeds_the_credit_is_paid_off_by_later_batches() {
        let mut credit = WriteCredit::default();
        let admitted = [(); 4].map(|()| {
            credit.grant(1000, 400);
            credit.take(300, 1000)
        });
        assert_eq!(admitted, [true, false, false, true]);
    }
}
