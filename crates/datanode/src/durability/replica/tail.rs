//! The last records that a replica has applied, for the other replicas of the same slots.
//!
//! An owner that fails may have sent a record to only some of its replicas. They then pass their tails to each other, while the promoted
//! one waits for the lease to end, so that their versions match and none needs a full sync. Nothing relies on that: a replica that still
//! differs leaves the in-sync set.

use annulet_ring::NodeRef;

/// A tail has between one and two times this many bytes, once so many have arrived.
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
    /// Appends whole records. Too many at once are not kept.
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
