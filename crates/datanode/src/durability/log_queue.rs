//! The queue of records that wait to be written to the log file.
//!
//! The *log writer* is the thread that normally writes and syncs the file. But two thread switches cost more than a small write. So
//! while the disk is healthy, the log writer lends the file to the workers, as an [`InlineWriter`]. A worker whose reply waits for the
//! log then writes the queued records itself.
//!
//! Invariants
//! - The records of a slot enter the queue under the slot's lock, and so in order.
//! - `synced <= appended` and `acknowledged <= appended`; all three only rise.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::task::{Context, Poll};

use annulet_disk::{LogWriter, Record};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::SLOT_COUNT;
use annulet_ring::{Epoch, Slot};
use annulet_store::ChangeRecord;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::positions::{DiskFault, LogPositions};
use crate::config::fsync_policy::FsyncPolicy;
use crate::state::buffer_budget::{BufferBudget, BufferClass};

/// When this many bytes are queued, the log writer is woken even if no reply waits for them. Workers leave so large a batch to it.
const PENDING_BYTES_MAX: usize = 256 * 1024;

/// How often a task yields while another thread writes the log, before it leaves its records to the log writer.
const YIELDS_MAX: u8 = 3;

impl DiskFault {
    /// Returns the `-MISCONF` error for a write that is refused because of this fault.
    pub(crate) fn error(self) -> Error {
        let reason = match self {
            Self::Full => "No space left on device",
            Self::Failed => "the disk is full or has failed",
        };
        Error::Other(format!(
            "MISCONF Errors writing to the AOF file: {reason}. Writes resume when the disk of the key's node works again; \"annulet status\" names it"
        ))
    }
}

/// The queue of one node's log. Any thread appends; the log writer takes the records and reports its progress.
#[derive(Debug)]
pub(crate) struct LogQueue {
    /// Limits the bytes that are not synced. The log writer keeps those bytes in memory, in case a sync fails.
    budget: Arc<BufferBudget>,
    pending: Mutex<PendingRecords>,
    /// The log file, while the log writer is idle and lends it to the workers.
    inline: Mutex<Option<InlineWriter>>,
    /// The positions that replies depend on, and the fault of the disk. The reply gate shares them.
    pub(super) positions: Arc<LogPositions>,
    /// The position up to which the log is durable.
    synced: AtomicU64,
    /// The highest position up to which a task has asked for a sync.
    sync_requested: AtomicU64,
    /// For each slot, the term of this node's copy plus 1, or 0 if the node has no copy. An element is written under its slot's lock.
    terms: Box<[AtomicU64]>,
    /// The setting `fsync`, as the index of a [`FsyncPolicy`].
    policy: AtomicU8,
    /// The text of the error behind the present [`DiskFault`].
    error: Mutex<Option<String>>,
    /// Writes wait once the log has reached this position. That lets a snapshot finish when the disk is nearly full.
    pause_position: AtomicU64,
    /// Whether the node is about to stop. No further write begins then.
    is_closing: AtomicBool,
    /// How often the log writer has marked the end of the log as synced since the node began to stop.
    pub(crate) final_sync_count: AtomicU64,
    /// The time that [`Self::busy_since_ms`] returns. It is `u64::MAX` until the log writer runs.
    busy_since_ms: AtomicU64,
    /// The number of syncs so far.
    pub(crate) syncs: AtomicU64,
    /// Wakes the log writer.
    pub(crate) wake: Notify,
    /// Notified after each step of the log writer, and at the end of a pause.
    progress: Notify,
}

/// The log file while it is lent to the workers, with the limits within which they may write to it.
#[derive(Debug)]
pub(crate) struct InlineWriter {
    pub(crate) log: LogWriter,
    /// Workers may write until this boot time, in milliseconds. They also stop at `until_position`.
    pub(crate) until_ms: u64,
    pub(crate) until_position: u64,
    /// An empty buffer, which is swapped with the queue's buffer when a worker takes the records.
    pub(crate) buffer: Vec<u8>,
}

/// The records that are not written yet. Their bytes are those of the buffers in `shared`, followed by `bytes`.
#[derive(Debug, Default)]
struct PendingRecords {
    shared: Vec<Arc<Vec<u8>>>,
    bytes: Vec<u8>,
    /// The number of change records since the process started.
    changes: u64,
}

#[cfg(test)]
impl Default for LogQueue {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl LogQueue {
    pub(crate) fn new(budget: Arc<BufferBudget>) -> Self {
        Self {
            budget,
            pending: Mutex::default(),
            inline: Mutex::default(),
            positions: Arc::new(LogPositions::new(SLOT_COUNT)),
            synced: AtomicU64::new(0),
            sync_requested: AtomicU64::new(0),
            terms: Slot::all().map(|_| AtomicU64::new(0)).collect(),
            policy: AtomicU8::new(FsyncPolicy::default() as u8),
            error: Mutex::default(),
            pause_position: AtomicU64::new(u64::MAX),
            is_closing: AtomicBool::new(false),
            final_sync_count: AtomicU64::new(0),
            busy_since_ms: AtomicU64::new(u64::MAX),
            syncs: AtomicU64::new(0),
            wake: Notify::new(),
            progress: Notify::new(),
        }
    }
}

/// These methods are for the threads that append records and wait for them.
impl LogQueue {
    /// Appends a record. Its slot must be locked.
    pub(crate) fn append(&self, record: Record<'_>) {
        self.push(record, None);
    }

    /// Appends the effects of a change record. Its slot must be locked.
    pub(crate) fn append_changes(&self, record: ChangeRecord<'_>) {
        let ChangeRecord { slot, sequence, effects, offloaded, .. } = record;
        if !effects.is_empty() {
            self.push(Record::Changes { slot, sequence, effects }, offloaded);
        }
    }

    /// Appends a record to the queue. If its effects are too long to copy, `shared` is the buffer that holds them.
    fn push(&self, record: Record<'_>, shared: Option<&Arc<Vec<u8>>>) {
        let mut pending = self.pending.lock();
        let start = pending.bytes.len();
        let body = record.encode_header(&mut pending.bytes);
        let length = pending.bytes.len() - start + body.len();
        match shared {
            Some(shared) => {
                let before = Arc::new(std::mem::take(&mut pending.bytes));
                pending.shared.extend([before, Arc::clone(shared)]);
            }
            None => pending.bytes.extend_from_slice(body),
        }
        pending.changes += u64::from(matches!(record, Record::Changes { .. }));
        // The position rises under the lock, so the order of positions is the order of the records in the file.
        let position = self.positions.append(length as u64);
        let is_due = shared.is_some()
            || start < PENDING_BYTES_MAX && pending.bytes.len() >= PENDING_BYTES_MAX;
        drop(pending);
        if let Some(slot) = record.slot() {
            self.positions.hold_slot(slot.index(), position);
        }
        if is_due {
            self.wake.notify_one();
        }
    }

    /// Gets the records before `position` on their way to the file, for a task whose reply waits for them.
    ///
    /// The task yields first, so that the other tasks of its thread append their records and share the write. `yields` counts how
    /// often it has done so. This function returns ready when the records are written, or the log writer has been woken.
    pub(crate) fn poll_flush(
        &self,
        position: u64,
        yields: &mut u8,
        context: &Context<'_>,
    ) -> Poll<()> {
        // On a failed disk there is no write to wait for.
        let is_needed = !self.has_acknowledged(position) && self.fault() != Some(DiskFault::Failed);
        if is_needed && (*yields == 0 || !self.flush_to(position, *yields < YIELDS_MAX)) {
            *yields += 1;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        *yields = 0;
        Poll::Ready(())
    }

    /// Writes the records before `position` on this thread if that is quick, and otherwise wakes the log writer.
    ///
    /// If another thread is writing and `may_wait` is true, this does nothing and returns false.
    fn flush_to(&self, position: u64, may_wait: bool) -> bool {
        let is_written = match self.inline.try_lock() {
            Some(mut inline) => inline.as_mut().is_some_and(|inline| self.write_pending(inline)),
            None if may_wait => return false,
            None => false,
        };
        if !is_written || !self.has_acknowledged(position) {
            self.wake.notify_one();
        }
        true
    }

    /// Writes all queued records on the calling worker. Returns false if the limits of the inline writer do not allow that, or the
    /// write fails.
    ///
    /// This does not wake the tasks that wait for these records. Each of them has woken the log writer, which wakes them at its next
    /// step.
    fn write_pending(&self, inline: &mut InlineWriter) -> bool {
        if clock::boot_millis() >= inline.until_ms
            || self.policy() == FsyncPolicy::Always
            || self.is_closing()
        {
            return false;
        }
        {
            let mut pending = self.pending.lock();
            if !pending.shared.is_empty()
                || pending.bytes.len() >= PENDING_BYTES_MAX
                || self.position() > inline.until_position
            {
                return false;
            }
            inline.buffer.clear();
            std::mem::swap(&mut pending.bytes, &mut inline.buffer);
        }
        if !inline.buffer.is_empty() {
            inline.log.append(Vec::new(), &inline.buffer);
        }
        // After an error the log writer tries again, and reports it.
        let is_written = inline.log.write().is_ok();
        if is_written {
            self.positions.acknowledge(inline.log.position());
        }
        is_written
    }

    /// Returns the term of this node's copy of a slot, or `None` if the node has no complete copy. The term is the epoch at which the
    /// slot's owner began to replicate it.
    pub(crate) fn term(&self, slot: Slot) -> Option<Epoch> {
        self.terms[slot.index()].load(Relaxed).checked_sub(1).map(Epoch)
    }

    /// Sets the term of a locked slot without logging it.
    pub(crate) fn set_term(&self, slot: Slot, term: Option<Epoch>) {
        self.terms[slot.index()].store(term.map_or(0, |term| term.0.saturating_add(1)), Relaxed);
    }

    /// Logs that a locked slot begins a new term. `sequence` is the number of the slot's latest change.
    pub(crate) fn begin_term(&self, slot: Slot, term: Epoch, sequence: u64) {
        self.set_term(slot, Some(term));
        self.append(Record::Term { slot, term, sequence });
    }

    /// Logs that the copy of a locked slot was dropped.
    pub(crate) fn reset(&self, slot: Slot) {
        self.set_term(slot, None);
        self.append(Record::Reset { slot, keys: 0 });
    }

    /// Returns the position after the latest record.
    pub(crate) fn position(&self) -> u64 {
        self.positions.appended()
    }

    /// Returns the number of change records since the process started.
    pub(crate) fn changes(&self) -> u64 {
        self.pending.lock().changes
    }

    /// Returns the position up to which the log is durable.
    pub(crate) fn synced(&self) -> u64 {
        self.synced.load(SeqCst)
    }

    /// Returns since when the log writer has made no progress, in boot milliseconds. The watchdog uses this to find a disk that hangs.
    ///
    /// This is the start of the sync that is running, or else the end of the log writer's last step. The log writer takes a step at
    /// each of its ticks, so the time stands still only while the disk does.
    pub(crate) fn busy_since_ms(&self) -> Option<u64> {
        Some(self.busy_since_ms.load(Relaxed)).filter(|&ms| ms != u64::MAX)
    }

    /// Returns the bytes that are not durable.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.position().saturating_sub(self.synced.load(SeqCst))
    }

    /// Makes all later replies of a locked slot wait until the log has every record that is queued now, such as a new topology.
    pub(crate) fn hold_slot_replies(&self, slot: Slot) {
        self.positions.hold_slot(slot.index(), self.position());
    }

    /// Returns whether replies that depend on the records before `position` may be sent.
    #[inline]
    pub(crate) fn has_acknowledged(&self, position: u64) -> bool {
        self.positions.has_acknowledged(position)
    }

    /// Returns the present fault of the disk.
    #[inline]
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        self.positions.fault()
    }

    /// Returns the error behind the present [fault](Self::fault).
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Returns the unsynced bytes from which a sync begins with any policy. They are well below the limit at which writes wait.
    pub(crate) fn sync_after_bytes(&self) -> u64 {
        self.budget.limit(BufferClass::UnsyncedLog) / 4
    }

    /// Returns whether writes have to wait for the log. When that ends, the log writer wakes the commands that wait.
    #[inline]
    pub(crate) fn has_backpressure(&self) -> bool {
        self.unsynced_bytes() >= self.budget.limit(BufferClass::UnsyncedLog)
            || self.position() >= self.pause_position.load(SeqCst)
            || self.is_closing()
    }

    /// Makes writes wait once the log has reached `position`. With 0 they wait at once, and with `u64::MAX` never. Returns whether
    /// this ends a pause, so that the caller has to wake the commands that wait.
    pub(crate) fn pause_at(&self, position: u64) -> bool {
        let before = self.pause_position.swap(position, SeqCst);
        let has_ended = (before..position).contains(&self.position());
        if has_ended {
            self.progress.notify_waiters();
        }
        has_ended
    }

    pub(crate) fn policy(&self) -> FsyncPolicy {
        FsyncPolicy::ALL[usize::from(self.policy.load(Relaxed))]
    }

    pub(crate) fn set_policy(&self, policy: FsyncPolicy) {
        self.policy.store(policy as u8, Relaxed);
    }

    /// Asks the log writer to make all records so far durable without delay. Returns the position after them.
    pub(crate) fn request_sync(&self) -> u64 {
        let position = self.position();
        if self.sync_requested.fetch_max(position, SeqCst) < position {
            self.wake.notify_one();
        }
        position
    }

    /// Makes all records so far durable. Cancel safe.
    pub(crate) async fn sync(&self) -> Result<(), DiskFault> {
        let position = self.request_sync();
        self.until(|| self.synced.load(SeqCst) >= position).await
    }

    /// Waits until all records so far are as durable as the policy requires for a reply. Cancel safe.
    pub(crate) async fn until_acknowledged(&self) -> Result<(), DiskFault> {
        let position = self.position();
        if !self.has_acknowledged(position) {
            self.flush_to(position, false);
        }
        self.until(|| self.has_acknowledged(position)).await
    }

    /// Waits while there is [backpressure](Self::has_backpressure). Cancel safe.
    pub(crate) async fn until_writable(&self) -> Result<(), DiskFault> {
        self.until(|| !self.has_backpressure()).await
    }

    /// Waits until the log cannot be written. Cancel safe.
    pub(crate) async fn until_failed(&self) {
        let _ = self.until(|| false).await;
    }

    async fn until(&self, is_reached: impl Fn() -> bool) -> Result<(), DiskFault> {
        loop {
            // Created before the check, so that it gets every notification after it.
            let progress = self.progress.notified();
            if is_reached() {
                return Ok(());
            }
            if self.fault() == Some(DiskFault::Failed) {
                return Err(DiskFault::Failed);
            }
            progress.await;
        }
    }

    /// Lets no further write begin, and waits until all records are synced. The reply to a write that is still running waits for a
    /// sync too.
    pub(crate) async fn close(&self) -> Result<(), DiskFault> {
        self.is_closing.store(true, SeqCst);
        self.sync().await?;
        let steps = self.final_sync_count.load(SeqCst);
        self.wake.notify_one();
        self.until(|| self.final_sync_count.load(SeqCst) > steps).await
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(SeqCst)
    }
}

/// These methods are for the thread that loads the log, and for the log writer.
impl LogQueue {
    /// Sets the position at which the loaded log ends, before any record is appended.
    pub(crate) fn start_at(&self, position: u64) {
        assert_eq!(self.position(), 0, "a record was appended before the log was loaded");
        self.positions.append(position);
        self.positions.acknowledge(position);
        self.synced.store(position, SeqCst);
    }

    /// Sets the time that [`Self::busy_since_ms`] returns.
    pub(crate) fn set_busy_since(&self, boot_ms: u64) {
        self.busy_since_ms.store(boot_ms, Relaxed);
    }

    /// Lends the log file to the workers, so that they can write small batches themselves.
    pub(crate) fn allow_inline_writes(&self, inline: InlineWriter) {
        *self.inline.lock() = Some(inline);
    }

    /// Takes the log file back from the workers. If a worker is writing, this waits for it.
    pub(crate) fn end_inline_writes(&self) -> Option<InlineWriter> {
        self.inline.lock().take()
    }

    /// Takes all queued records. Their bytes are those of the returned buffers, followed by the new content of `bytes`. The queue gets
    /// the former buffer of `bytes` in exchange.
    pub(crate) fn take(&self, bytes: &mut Vec<u8>) -> Vec<Arc<Vec<u8>>> {
        bytes.clear();
        let mut pending = self.pending.lock();
        std::mem::swap(&mut pending.bytes, bytes);
        std::mem::take(&mut pending.shared)
    }

    /// Returns whether a task waits for records after `position` to be durable.
    pub(crate) fn is_sync_requested_after(&self, position: u64) -> bool {
        self.sync_requested.load(SeqCst) > position
    }

    /// Publishes how far the log writer has come, and the disk's fault with the text of its error. Returns whether the caller has to
    /// wake the commands that wait, because the fault has changed or backpressure has ended.
    pub(crate) fn report(
        &self,
        acknowledged: u64,
        synced: u64,
        fault: Option<(DiskFault, String)>,
    ) -> bool {
        self.positions.acknowledge(acknowledged);
        let synced_before = self.synced.swap(synced, SeqCst);
        assert!(
            (synced_before..=self.position()).contains(&synced),
            "the log is synced to {synced}"
        );
        let (fault, error) = fault.unzip();
        let has_changed = self.fault() != fault;
        if has_changed {
            // The text is stored first, so a thread that sees the fault finds its text.
            *self.error.lock() = error;
            self.positions.set_fault(fault);
        }
        self.progress.notify_waiters();
        // The position is read after the swap, so it is not below one for which a write was made to wait.
        has_changed
            || synced > synced_before
                && self.position() - synced_before >= self.budget.limit(BufferClass::UnsyncedLog)
    }
}
