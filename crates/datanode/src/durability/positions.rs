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
    /// No further space can be allocated. Writes that have run still reach the log.
    Full = 1,
    /// The log cannot be written or synced.
    Failed = 2,
}

/// The positions of a node's log. A position counts the bytes since the beginning of the log.
#[derive(Debug)]
pub(crate) struct LogPositions {
    /// The position after the latest record. One thread at a time writes it.
    appended: AtomicU64,
    /// The records before this position are as durable as the setting `fsync` requires.
    acknowledged: AtomicU64,
    /// The present [`DiskFault`], or 0.
    fault: AtomicU64,
    /// For each slot, the position that its replies wait for. This is usually the position after the slot's latest record.
    /// An element is read and written only under the lock of its slot.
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

    /// Returns the position after the latest record.
    #[inline]
    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(SeqCst)
    }

    /// Adds a record of this length, and returns the position after it. The caller holds the lock of the log's queue.
    #[inline]
    pub(crate) fn append(&self, bytes: u64) -> u64 {
        let position = self.appended.load(Relaxed) + bytes;
        self.appended.store(position, SeqCst);
        position
    }

    /// Makes the later replies of a slot wait for a position. The caller holds the lock of the slot.
    #[inline]
    pub(crate) fn hold_slot(&self, slot_index: usize, position: u64) {
        self.by_slot[slot_index].store(position, Relaxed);
    }

    /// Returns the position that the reply to a command has to wait for, or 0. The caller holds the lock of the slot.
    ///
    /// A read waits for nothing while the disk has failed, so that reads go on (R20).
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

    /// Sets the present fault of the disk.
    pub(crate) fn set_fault(&self, fault: Option<DiskFault>) {
        self.fault.store(fault.map_or(0, |fault| fault as u64), SeqCst);
    }

    /// Returns the present fault of the disk.
    #[inline]
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        let code = self.fault.load(SeqCst);
        [DiskFault::Full, DiskFault::Failed].into_iter().find(|fault| *fault as u64 == code)
    }

    #[inline]
    fn has_failed(&self) -> bool {
        self.fault() == Some(DiskFault::Failed)
    }

    /// Returns what the gate has to know about the log.
    pub(crate) fn state(&self) -> LogState {
        // The fault is read first. The writer sets it last, so a failure comes with all the progress that was made before it.
        let has_failed = self.has_failed();
        LogState { position: self.acknowledged.load(SeqCst), has_failed }
    }
}

/// The offsets of one replication stream. An offset counts the bytes since the beginning of the stream.
#[derive(Debug)]
pub(crate) struct StreamOffsets {
    /// The number of the stream at the gate.
    pub(crate) id: StreamId,
    /// The offset after the latest record. One thread at a time writes it.
    appended: AtomicU64,
    /// The replica has applied the records before this offset. Only the task that sends the stream writes it.
    acknowledged: AtomicU64,
    /// The number of times that the tickets of this stream were revoked.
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

    /// Adds a record of this length, and returns the offset after it. The caller holds the lock of the stream's unsent records.
    #[inline]
    pub(crate) fn append(&self, bytes: u64) -> u64 {
        let offset = self.appended() + bytes;
        self.appended.store(offset, Relaxed);
        offset
    }

    /// Returns the offset after the latest record. The offset is exact under the lock of the stream's unsent records.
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

    /// Returns the bytes that the replica has not acknowledged.
    #[inline]
    pub(crate) fn backlog_bytes(&self) -> u64 {
        // The acknowledged offset is read first. Its records were appended before it was stored, so the difference is not negative.
        let acknowledged = self.acknowledged.load(Acquire);
        self.appended() - acknowledged
    }

    /// Returns what a ticket has to name for the record that ends at an offset, or `None` if the record is acknowledged.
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

    /// Begins a new generation of tickets, and returns its number.
    pub(super) fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Relaxed) + 1
    }
}
