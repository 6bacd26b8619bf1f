//! The records on their way from this node to one replica node, for all slots that the two share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_ring::{NodeRef, SlotSet};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::memory_pressure::ReplicaMemory;

/// Bytes that a replica may leave unacknowledged, above which writes to its slots wait.
const BACKLOG_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// One replication stream. Any thread appends; one task sends, and takes the acknowledgements.
#[derive(Debug)]
pub(crate) struct ReplicationStream {
    pub(crate) replica: NodeRef,
    /// Counts the streams of this node from 1.
    pub(crate) id: u64,
    /// The stream's bit in a [`ReplyBarrier`](super::ReplyBarrier).
    pub(super) bit: u64,
    pub(crate) slots: Mutex<SlotSet>,
    /// The records that the sender has not taken yet.
    unsent: Mutex<UnsentRecords>,
    /// The lowest position of a record that is not acknowledged; `u64::MAX` if there is none. Written under the lock of `unsent`.
    oldest_position: AtomicU64,
    /// Bytes that are not acknowledged.
    backlog_bytes: AtomicU64,
    /// When the replica's lease ends, in boot milliseconds.
    lease_until_ms: AtomicU64,
    pub(crate) memory: ReplicaMemory,
    is_unresponsive: AtomicBool,
    is_closed: AtomicBool,
    /// Whether the sender has a connection on which the replica has answered.
    pub(crate) is_online: AtomicBool,
    /// Wakes the sender: there are records, or the stream is closed.
    pub(crate) wake: Notify,
}

/// Whole records that the sender has not taken yet: `segments`, and then `bytes`.
#[derive(Debug)]
pub(super) struct UnsentRecords {
    segments: Vec<Segment>,
    /// The sum of their lengths.
    segment_bytes: usize,
    pub(super) bytes: Vec<u8>,
    /// The lowest position of a record; `u64::MAX` if there is none.
    oldest_position: u64,
}

/// Consecutive bytes of a stream.
#[derive(Debug)]
enum Segment {
    Owned(Vec<u8>),
    /// The effects of one record, which the streams to all its replicas share.
    Shared(Arc<Vec<u8>>),
}

/// Consecutive bytes of a stream that are acknowledged together.
#[derive(Debug)]
pub(crate) struct RecordBatch {
    segment: Segment,
    /// No record with a lower position has bytes in the batch.
    pub(crate) oldest_position: u64,
}

impl UnsentRecords {
    fn new(bytes: Vec<u8>) -> Self {
        Self { segments: Vec::new(), segment_bytes: 0, bytes, oldest_position: u64::MAX }
    }

    fn len(&self) -> usize {
        self.segment_bytes + self.bytes.len()
    }

    /// Appends bytes without copying them.
    pub(super) fn extend_shared(&mut self, shared: &Arc<Vec<u8>>) {
        self.segment_bytes += self.bytes.len() + shared.len();
        let before = Segment::Owned(std::mem::take(&mut self.bytes));
        self.segments.extend([before, Segment::Shared(Arc::clone(shared))]);
    }
}

impl RecordBatch {
    pub(crate) fn bytes(&self) -> &[u8] {
        match &self.segment {
            Segment::Owned(bytes) => bytes,
            Segment::Shared(bytes) => bytes,
        }
    }

    /// Returns the batch's buffer, unless it is shared.
    pub(crate) fn into_buffer(self) -> Option<Vec<u8>> {
        match self.segment {
            Segment::Owned(bytes) => Some(bytes),
            Segment::Shared(_) => None,
        }
    }
}

impl ReplicationStream {
    pub(super) fn new(replica: NodeRef, id: u64, bit: u64) -> Self {
        Self {
            replica,
            id,
            bit,
            slots: Mutex::default(),
            unsent: Mutex::new(UnsentRecords::new(Vec::new())),
            oldest_position: AtomicU64::new(u64::MAX),
            backlog_bytes: AtomicU64::new(0),
            lease_until_ms: AtomicU64::new(0),
            memory: ReplicaMemory::default(),
            is_unresponsive: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_online: AtomicBool::new(false),
            wake: Notify::new(),
        }
    }

    /// Appends the record that `encode` writes.
    pub(super) fn append(&self, position: u64, encode: impl Fn(&mut UnsentRecords)) {
        let mut unsent = self.unsent.lock();
        let start = unsent.len();
        encode(&mut unsent);
        self.backlog_bytes.fetch_add((unsent.len() - start) as u64, Relaxed);
        // Another thread may have taken a higher position and appended first.
        if position < unsent.oldest_position {
            unsent.oldest_position = position;
            self.oldest_position.fetch_min(position, SeqCst);
        }
        drop(unsent);
        if start == 0 {
            self.wake.notify_one();
        }
    }

    /// Moves the records that were appended since the last call to `batches`. If there are any, `spare` is emptied and takes the next
    /// ones.
    pub(crate) fn take_unsent(&self, batches: &mut VecDeque<RecordBatch>, spare: &mut Vec<u8>) {
        let mut unsent = self.unsent.lock();
        if unsent.len() == 0 {
            return;
        }
        spare.clear();
        let UnsentRecords { segments, bytes, oldest_position, .. } =
            std::mem::replace(&mut *unsent, UnsentRecords::new(std::mem::take(spare)));
        drop(unsent);
        let last = (!bytes.is_empty()).then_some(Segment::Owned(bytes));
        for segment in segments.into_iter().chain(last) {
            batches.push_back(RecordBatch { segment, oldest_position });
        }
    }

    /// Notes that `bytes` more are acknowledged. `oldest_position` is the lowest in the batches that were taken and are not.
    pub(crate) fn acknowledge(&self, bytes: u64, oldest_position: u64) {
        let unsent = self.unsent.lock();
        self.oldest_position.store(oldest_position.min(unsent.oldest_position), SeqCst);
        self.backlog_bytes.fetch_sub(bytes, Relaxed);
    }

    /// Returns the position of the oldest record that is not acknowledged; `u64::MAX` if there is none.
    pub(super) fn oldest_unacknowledged(&self) -> u64 {
        self.oldest_position.load(SeqCst)
    }

    /// Returns whether all records of this stream up to `position` are acknowledged.
    pub(super) fn has_acknowledged(&self, position: u64) -> bool {
        self.oldest_unacknowledged() > position
    }

    pub(crate) fn extend_lease(&self, until_ms: u64) {
        self.lease_until_ms.fetch_max(until_ms, Relaxed);
    }

    pub(super) fn has_lease(&self, now_ms: u64) -> bool {
        now_ms < self.lease_until_ms.load(Relaxed)
    }

    /// Returns the bytes that are not acknowledged.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlog_bytes.load(Relaxed)
    }

    /// Returns whether writes have to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.backlog_bytes() >= BACKLOG_BYTES_MAX || self.memory.awaits_eviction()
    }

    /// Returns whether the replica has been silent for so long that replies wait for it no longer, and fail.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.is_unresponsive.load(SeqCst)
    }

    /// Sets [`is_unresponsive`](Self::is_unresponsive). Returns whether that has changed it.
    pub(crate) fn set_unresponsive(&self, is_unresponsive: bool) -> bool {
        self.is_unresponsive() != is_unresponsive
            && self.is_unresponsive.swap(is_unresponsive, SeqCst) != is_unresponsive
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.wake.notify_one();
    }

    /// Returns whether the stream has lost its last slot.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }
}
