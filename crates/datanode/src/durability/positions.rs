//! How far the log and each replication stream have come. Commands read these numbers without a lock.
//!
//! The numbers only rise. A thread that reads an outdated number gives its reply a ticket for something that is acknowledged already,
//! and the gate then passes that ticket at once. So an outdated number costs a little time, and never releases a reply early.
//! `tests/interleavings.rs` checks this file with loom.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use annulet_cluster::gate::{LogState, StreamId, StreamOffset};

use super::sync::AtomicU64;

/// Why writes are refused with `-MISCONF`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// No more disk space can be allocated for the log. Writes that have already run still reach the log.
    Full = 1,
    /// The log cannot be written or synced.
    Failed = 2,
}

/// How far this node's log on disk has been appended and acknowledged. Each position is a byte count from the beginning of the log.
#[derive(Debug)]
pub(crate) struct LogPositions {
    /// The log position after the latest record. Only one thread at a time updates this field.
    appended: AtomicU64,
    /// The records before this position are as durable as the setting `fsync` requires.
    acknowledged: AtomicU64,
    /// The current [`DiskFault`] as a number, or 0 if the disk works.
    fault: AtomicU64,
    /// For each slot, how far the log must be written before a reply about that slot may be sent. This is usually the end of the
    /// slot's latest record. An element is read and written only under the lock of its slot.
    by_slot: Box<[AtomicU64]>,
}

impl LogPositions {
    pub(crate) fn new(slot_count: usize) -> Self {
        Self {
            appended: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            fault: AtomicU64::new(0),
            by_slot: (0..slot_count).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Returns the log position after the latest record, even if that record is not in the file yet.
    #[inline]
    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(SeqCst)
    }

    /// Advances the end of the log by a record of `bytes` bytes, and returns the new end. The caller must hold the lock of the log's
    /// queue.
    #[inline]
    pub(crate) fn append(&self, bytes: u64) -> u64 {
        let position = self.appended.load(Relaxed) + bytes;
        self.appended.store(position, SeqCst);
        position
    }

    /// Makes later replies about a slot wait until the log is written up to `position`. The caller must hold the slot's lock.
    #[inline]
    pub(crate) fn hold_slot(&self, slot_index: usize, position: u64) {
        self.by_slot[slot_index].store(position, Relaxed);
    }

    /// Returns how far the log must be written before the reply to a command on this slot may be sent, or 0 if the reply need not
    /// wait. The caller must hold the slot's lock.
    ///
    /// If the disk has failed, this returns 0 for a read, so that reads keep working (R20).
    #[inline]
    pub(crate) fn reply_position(&self, slot_index: usize, is_write: bool) -> u64 {
        let acknowledged = self.acknowledged.load(SeqCst);
        // An idle log needs no look at the slot. The slot's records were appended under its lock, so `appended` includes them.
        if acknowledged >= self.appended() || !is_write && self.has_failed() {
            return 0;
        }
        let position = self.by_slot[slot_index].load(Relaxed);
        if position > acknowledged { position } else { 0 }
    }

    /// Returns how far the log must be written before the reply to a read of all slots may be sent, or 0 if the reply need not wait.
    pub(crate) fn reply_position_of_all_slots(&self) -> u64 {
        let appended = self.appended();
        if self.has_acknowledged(appended) || self.has_failed() { 0 } else { appended }
    }

    /// Notes that the records before a position are as durable as the setting `fsync` requires.
    pub(crate) fn acknowledge(&self, position: u64) {
        assert!(position <= self.appended(), "the log acknowledges more than was appended");
        // The log writer may report a position that a worker has overtaken since.
        self.acknowledged.fetch_max(position, SeqCst);
    }

    /// Returns whether the records before a position are as durable as the setting `fsync` requires.
    #[inline]
    pub(crate) fn has_acknowledged(&self, position: u64) -> bool {
        self.acknowledged.load(SeqCst) >= position
    }

    /// Records that the disk is full or has failed. `None` means that the disk works.
    pub(crate) fn set_fault(&self, fault: Option<DiskFault>) {
        self.fault.store(fault.map_or(0, |fault| fault as u64), SeqCst);
    }

    /// Returns the current fault of the disk (full or failed), or `None` if the disk works.
    #[inline]
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        let code = self.fault.load(SeqCst);
        [DiskFault::Full, DiskFault::Failed].into_iter().find(|fault| *fault as u64 == code)
    }

    #[inline]
    fn has_failed(&self) -> bool {
        self.fault() == Some(DiskFault::Failed)
    }

    /// Returns the acknowledged log position, and whether the disk has failed. These decide whether waiting replies are sent or fail.
    pub(crate) fn state(&self) -> LogState {
        // The fault is read first. The writer sets it last, so a failure comes with all the progress that was made before it.
        let has_failed = self.has_failed();
        LogState { position: self.acknowledged.load(SeqCst), has_failed }
    }
}

/// How far the replication stream to one replica has been appended and acknowledged. Each offset is a byte count from the beginning of
/// the stream.
#[derive(Debug)]
pub(crate) struct StreamOffsets {
    /// The id of the replication stream, unique within this process. Waiting replies refer to the stream by this id.
    pub(crate) id: StreamId,
    /// The stream offset after the latest record. Only one thread at a time updates this field.
    appended: AtomicU64,
    /// The offset up to which the replica has applied the stream. Only the task that sends the stream updates this field.
    acknowledged: AtomicU64,
    /// A counter that rises each time that all replies waiting for this replica must fail, for example because this node has lost a
    /// slot. A waiting reply fails if it carries an older value.
    generation: AtomicU64,
}

impl StreamOffsets {
    pub(crate) fn new(id: StreamId) -> Self {
        Self {
            id,
            appended: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            generation: AtomicU64::new(0),
        }
    }

    /// Advances the end of the replication stream by a record of `bytes` bytes, and returns the new end. The caller must hold the lock
    /// of the stream's send buffer.
    #[inline]
    pub(crate) fn append(&self, bytes: u64) -> u64 {
        let offset = self.appended() + bytes;
        self.appended.store(offset, Relaxed);
        offset
    }

    /// Returns the stream offset after the latest record. The value may be outdated, unless the caller has locked the stream's send
    /// buffer.
    #[inline]
    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(Relaxed)
    }

    /// Notes that the replica has applied the records before an offset.
    pub(super) fn acknowledge(&self, offset: u64) {
        assert!(offset <= self.appended(), "a replica acknowledges more than was appended");
        self.acknowledged.store(offset, Release);
    }

    /// Returns whether the replica has applied the records before an offset.
    #[inline]
    pub(crate) fn has_acknowledged(&self, offset: u64) -> bool {
        self.acknowledged.load(Acquire) >= offset
    }

    /// Returns the number of bytes in the replication stream that the replica has not acknowledged yet.
    #[inline]
    pub(crate) fn backlog_bytes(&self) -> u64 {
        // The acknowledged offset is read first. Its records were appended before it was stored, so the difference is not negative.
        let acknowledged = self.acknowledged.load(Acquire);
        self.appended() - acknowledged
    }

    /// Returns the point in the replication stream that a reply must wait for, if the reply depends on the record that ends at
    /// `offset`. Returns `None` if the replica has already acknowledged that record.
    #[inline]
    pub(crate) fn unacknowledged(&self, offset: u64) -> Option<StreamOffset> {
        // A command reads the generation under the lock of its slot, and the loss of that slot raises it under the same lock.
        // So a command that ran before the loss has the older generation, and its ticket fails.
        let generation = self.generation.load(Relaxed);
        (!self.has_acknowledged(offset)).then_some(StreamOffset {
            stream: self.id,
            generation,
            offset,
        })
    }

    /// Increments the generation, and returns the new value. Waiting replies of older generations can then be told apart and failed.
    pub(super) fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Relaxed) + 1
    }
}
