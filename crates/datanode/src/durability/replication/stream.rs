//! The records on their way from this node to one replica node, for all slots that the two share.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_ring::{NodeRef, SlotSet};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::memory_pressure::ReplicaMemory;
use crate::durability::positions::StreamOffsets;
use crate::state::buffer_budget::{BufferBudget, BufferClass};

/// The replication stream to one node. Any thread appends records. One task, the *sender*, sends them and receives the
/// acknowledgements.
#[derive(Debug)]
pub(crate) struct ReplicationStream {
    pub(crate) replica: NodeRef,
    /// The id of this replication stream, and how many of its bytes have been appended and acknowledged.
    pub(crate) offsets: StreamOffsets,
    /// The slots that this node replicates through this stream.
    pub(crate) slots: Mutex<SlotSet>,
    /// The send buffer: the records that the sending task has not taken yet.
    unsent: Mutex<UnsentRecords>,
    /// Limits how many bytes the replica may leave unacknowledged. At the limit, writes to the slots that it replicates must wait.
    budget: Arc<BufferBudget>,
    /// When the replica's lease ends, in milliseconds since boot. The lease is the replica's promise not to take over this node's
    /// slots.
    lease_until_ms: AtomicU64,
    pub(crate) memory: ReplicaMemory,
    is_unresponsive: AtomicBool,
    is_closed: AtomicBool,
    /// Whether this node has a connection to the replica, and the replica has answered on it.
    pub(crate) is_online: AtomicBool,
    /// Wakes the task that sends this replication stream, when there are new records or the stream is closed.
    pub(crate) wake: Notify,
}

/// The send buffer of a replication stream: the records that the sending task has not taken yet. In stream order, `segments` come
/// first, and then `bytes`.
#[derive(Debug)]
pub(super) struct UnsentRecords {
    segments: Vec<Segment>,
    /// The sum of the lengths of `segments`.
    segment_bytes: usize,
    pub(super) bytes: Vec<u8>,
}

/// A chunk of a replication stream, in a buffer that is either owned or shared with other streams.
#[derive(Debug)]
enum Segment {
    Owned(Vec<u8>),
    /// The encoded changes of one large write. The streams to all replicas of the slot share this buffer, to avoid copies.
    Shared(Arc<Vec<u8>>),
}

/// A chunk of a replication stream that the replica acknowledges as a whole.
#[derive(Debug)]
pub(crate) struct RecordBatch {
    segment: Segment,
}

impl UnsentRecords {
    fn new(bytes: Vec<u8>) -> Self {
        Self { segments: Vec::new(), segment_bytes: 0, bytes }
    }

    fn len(&self) -> usize {
        self.segment_bytes + self.bytes.len()
    }

    /// Appends a shared buffer without copying its bytes.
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

    /// Returns the batch's buffer for reuse, or `None` if the buffer is shared with other replication streams.
    pub(crate) fn into_buffer(self) -> Option<Vec<u8>> {
        match self.segment {
            Segment::Owned(bytes) => Some(bytes),
            Segment::Shared(_) => None,
        }
    }
}

impl ReplicationStream {
    pub(super) fn new(replica: NodeRef, id: u64, budget: Arc<BufferBudget>) -> Self {
        Self {
            replica,
            offsets: StreamOffsets::new(id),
            slots: Mutex::default(),
            unsent: Mutex::new(UnsentRecords::new(Vec::new())),
            budget,
            lease_until_ms: AtomicU64::new(0),
            memory: ReplicaMemory::default(),
            is_unresponsive: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_online: AtomicBool::new(false),
            wake: Notify::new(),
        }
    }

    /// Appends a record, which `encode` writes into the send buffer. Returns the stream offset after the record.
    pub(super) fn append(&self, encode: impl Fn(&mut UnsentRecords)) -> u64 {
        let mut unsent = self.unsent.lock();
        let start = unsent.len();
        encode(&mut unsent);
        // The offset rises under the lock, so the order of offsets is the order in which the replica gets the records.
        let offset = self.offsets.append((unsent.len() - start) as u64);
        drop(unsent);
        // If there were records before, the sender has been woken for those, and takes this one with them.
        if start == 0 {
            self.wake.notify_one();
        }
        offset
    }

    /// Returns the offset of the end of the replication stream. If another thread is in [`append`](Self::append), this waits for it
    /// and includes its record.
    pub(super) fn end_offset(&self) -> u64 {
        let _unsent = self.unsent.lock();
        self.offsets.appended()
    }

    /// Moves all unsent records to `batches`. If there are any, the stream takes the buffer `spare` for its next records.
    pub(crate) fn take_unsent(&self, batches: &mut VecDeque<RecordBatch>, spare: &mut Vec<u8>) {
        let mut unsent = self.unsent.lock();
        if unsent.len() == 0 {
            return;
        }
        spare.clear();
        let UnsentRecords { segments, bytes, .. } =
            std::mem::replace(&mut *unsent, UnsentRecords::new(std::mem::take(spare)));
        drop(unsent);
        let last = (!bytes.is_empty()).then_some(Segment::Owned(bytes));
        for segment in segments.into_iter().chain(last) {
            batches.push_back(RecordBatch { segment });
        }
    }

    pub(crate) fn extend_lease(&self, until_ms: u64) {
        self.lease_until_ms.fetch_max(until_ms, Relaxed);
    }

    pub(super) fn has_lease(&self, now_ms: u64) -> bool {
        now_ms < self.lease_until_ms.load(Relaxed)
    }

    /// Returns the number of bytes in this replication stream that the replica has not acknowledged yet.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.offsets.backlog_bytes()
    }

    /// Returns whether writes to the stream's slots have to wait, because the replica is too far behind or has no free memory.
    pub(crate) fn is_full(&self) -> bool {
        self.backlog_bytes() >= self.budget.limit(BufferClass::ReplicationBacklog)
            || self.memory.awaits_eviction()
    }

    /// Returns whether the replica has been silent for so long that replies fail instead of waiting for it.
    pub(crate) fn is_unresponsive(&self) -> bool {
        self.is_unresponsive.load(SeqCst)
    }

    /// Records whether the replica is unresponsive. Returns whether that has changed.
    pub(crate) fn set_unresponsive(&self, is_unresponsive: bool) -> bool {
        self.is_unresponsive() != is_unresponsive
            && self.is_unresponsive.swap(is_unresponsive, SeqCst) != is_unresponsive
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, SeqCst);
        self.wake.notify_one();
    }

    /// Returns whether this replication stream is closed, which happens when no slot is replicated through it any more.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(SeqCst)
    }
}
