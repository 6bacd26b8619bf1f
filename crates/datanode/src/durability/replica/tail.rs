//! A replica keeps the last records that it has applied, called the *tail*, for the other replicas of the same slots.
//!
//! An owner that fails may have sent a record to only some of its replicas. The replicas then send each other their tails, while the
//! promoted replica waits for the lease to end. Afterwards their copies are equal, and none needs to be copied anew.
//!
//! This is only an optimisation. A replica whose copy still differs is removed, and rebuilt by a full sync.

use annulet_ring::NodeRef;

/// The maximum size of each of the two buffers in which a replica keeps its latest records, in bytes. When the newer buffer is full,
/// the content of the older buffer is dropped.
const HALF_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The latest complete records that this replica has received from one owner. If the owner fails, they are sent to the other replicas,
/// which may lack them.
#[derive(Debug, Default)]
pub(crate) struct RecordTail {
    older: Vec<u8>,
    newer: Vec<u8>,
}

/// A replica that may lack the last records of a failed owner.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TailRecipient {
    pub(crate) owner: NodeRef,
    pub(crate) replica: NodeRef,
}

impl RecordTail {
    /// Appends complete records, and drops the oldest records to make room. Does nothing if `records` is larger than one of the two
    /// buffers.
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
