//! A replica keeps the last records that it has applied, called the *tail*, for the other replicas of the same slots.
//!
//! An owner that fails may have sent a record to only some of its replicas. The replicas then send each other their tails, while the
//! promoted replica waits for the lease to end. Afterwards their copies are equal, and none needs to be copied anew.
//!
//! This is only an optimisation. A replica whose copy still differs is removed, and rebuilt by a full sync.

use annulet_ring::NodeRef;

/// A tail consists of two buffers of at most this many bytes each. When the newer one is full, the older one is dropped.
const HALF_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The last whole records of one owner's stream.
#[derive(Debug, Default)]
pub(crate) struct RecordTail {
    older: Vec<u8>,
    newer: Vec<u8>,
    /// By how many milliseconds the owner's wall clock is ahead of this node's.
    pub(crate) clock_ahead_ms: i64,
}

/// A replica that may lack the last records of a failed owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TailRecipient {
    pub(crate) owner: NodeRef,
    pub(crate) replica: NodeRef,
}

impl RecordTail {
    /// Appends whole records to the tail. Records that do not fit into one buffer together are left out.
    pub(crate) fn extend(&mut self, records: &[u8]) {
        if records.len() > HALF_BYTES_MAX {
            return;
        }
        if self.newer.len() + records.len() > HALF_BYTES_MAX {
            std::mem::swap(&mut self.older, &mut self.newer);
            self.newer.clear();
        }
        self.newer.extend_from_slice(records);
    }

    /// Returns the records, oldest first.
    pub(crate) fn records(&self) -> Vec<u8> {
        [&self.older[..], &self.newer].concat()
    }
}
