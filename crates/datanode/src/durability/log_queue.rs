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

use annulet_disk::{LogWriter, NO_TERM, Record};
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

/// When this many bytes are queued for the log, the log writer thread is woken even if no reply waits for them. Worker threads write
/// only smaller batches themselves.
const PENDING_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of times that a task yields while another thread is writing the log. After that, the task wakes the log writer
/// thread to write its records.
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

/// The queue of records that wait to be written to this node's log file. Any thread may append records. The log writer thread takes
/// them, and reports here how far it has written and synced.
#[derive(Debug)]
pub(crate) struct LogQueue {
    /// Limits how many bytes of the log may be unsynced. The log writer thread keeps those bytes in memory, in case an fsync fails.
    budget: Arc<BufferBudget>,
    pending: Mutex<PendingRecords>,
    /// The log file, while the log writer thread is idle and lets worker threads write small batches themselves. Otherwise `None`.
    inline: Mutex<Option<InlineWriter>>,
    /// How far the log has been appended and acknowledged, and whether the disk works. Shared with the code that delays replies until
    /// their writes are in the log.
    pub(super) positions: Arc<LogPositions>,
    /// The position up to which the log has been synced to disk.
    synced: AtomicU64,
    /// The highest position up to which a task has asked for a sync.
    sync_requested: AtomicU64,
    /// For each slot, 1 plus the term of this node's copy, or 0 if this node has no complete copy. The term is the epoch at which the
    /// owner began to replicate the slot. An element is written only under its slot's lock.
    terms: Box<[AtomicU64]>,
    /// The setting `fsync`, as the index of a [`FsyncPolicy`].
    policy: AtomicU8,
    /// The message of the error that caused the current [`DiskFault`], or `None` if the disk works.
    error: Mutex<Option<String>>,
    /// Write commands are paused once the log has reached this position. The pause lets a snapshot finish when the disk is nearly
    /// full.
    pause_position: AtomicU64,
    /// Whether this node is shutting down. If so, no new write command may start.
    is_closing: AtomicBool,
    /// How often the log writer thread has ended the log with a sync marker since shutdown began. The marker says that all earlier
    /// records are synced. Shutdown waits for this count to rise.
    pub(crate) final_sync_count: AtomicU64,
    /// When the log writer thread last made progress, in milliseconds since boot, or `u64::MAX` if it has not started.
    /// [`Self::busy_since_ms`] returns this time.
    busy_since_ms: AtomicU64,
    /// The number of fsyncs of the log so far.
    pub(crate) syncs: AtomicU64,
    /// Wakes the log writer.
    pub(crate) wake: Notify,
    /// Notified each time that the log writer thread reports its progress, and when a pause of write commands ends.
    progress: Notify,
}

/// The log file and the limits within which worker threads may write to it directly. The idle log writer thread lends them the file,
/// because a small write costs less than two thread switches.
#[derive(Debug)]
pub(crate) struct InlineWriter {
    pub(crate) log: LogWriter,
    /// Worker threads may write to the log file until this time, in milliseconds since boot. They also stop at `until_position`.
    pub(crate) until_ms: u64,
    pub(crate) until_position: u64,
    /// A spare buffer. A worker thread swaps it with the queue's buffer to take the queued records without copying them.
    pub(crate) buffer: Vec<u8>,
}

/// The records that are not in the log file yet. In file order, the buffers in `shared` come first, and then `bytes`.
#[derive(Debug, Default)]
struct PendingRecords {
    shared: Vec<Arc<Vec<u8>>>,
    bytes: Vec<u8>,
    /// The number of writes logged since the process started. All changes of one command to one slot count as one write.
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
    /// Queues a record for the log file. If the record belongs to a slot, the caller must hold that slot's lock.
    pub(crate) fn append(&self, record: Record<'_>) {
        let position = self.push(record, None, false);
        if let Some(slot) = record.slot() {
            self.positions.hold_slot(slot.index(), position);
        }
    }

    /// Queues one command's changes to a slot for the log file, unless there are none. The caller must hold the slot's lock.
    pub(crate) fn append_changes(&self, record: ChangeRecord<'_>) {
        let ChangeRecord { slot, sequence, effects, offloaded, .. } = record;
        if effects.is_empty() {
            return;
        }
        let is_write = !record.is_access_report();
        let position = self.push(Record::Changes { slot, sequence, effects }, offloaded, is_write);
        if is_write {
            self.positions.hold_slot(slot.index(), position);
        }
    }

    /// Appends a record to the queue. If `shared` is given, it holds the record's body, which is then queued by reference instead of
    /// copied. Returns the position after the record.
    fn push(&self, record: Record<'_>, shared: Option<&Arc<Vec<u8>>>, is_write: bool) -> u64 {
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
        pending.changes += u64::from(is_write);
        // The position rises under the lock, so the order of positions is the order of the records in the file.
        let position = self.positions.append(length as u64);
        let is_due = shared.is_some()
            || start < PENDING_BYTES_MAX && pending.bytes.len() >= PENDING_BYTES_MAX;
        drop(pending);
        if is_due {
            self.wake.notify_one();
        }
        position
    }

    /// Starts writing the log up to `position`, for a task whose reply waits for that. Returns ready when the records are written, the
    /// log writer thread has been woken to write them, or the disk has failed.
    ///
    /// The task yields first, so that the other tasks of its thread can add their records to the same write. `yields` counts these
    /// yields.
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

    /// Writes all queued records to the log file on the calling worker thread. Returns false if the write fails or must be left to the
    /// log writer thread, for example because the batch is large or `fsync` is `always`.
    ///
    /// This does not wake the tasks that wait for these records. Each of those tasks has woken the log writer thread, which wakes it
    /// in turn.
    fn write_pending(&self, inline: &mut InlineWriter) -> bool {
        if clock::boot_millis() >= inline.until_ms || self.is_closing() {
            return false;
        }
        {
            let mut pending = self.pending.lock();
            // The policy is read under the lock, so a write that follows a CONFIG SET gets the new one.
            if self.policy() == FsyncPolicy::Always
                || !pending.shared.is_empty()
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

    /// Sets the term of a locked slot in memory, without writing a log record. The term is the epoch at which the owner began to
    /// replicate the slot. `None` means that this node has no complete copy.
    pub(crate) fn set_term(&self, slot: Slot, term: Option<Epoch>) {
        self.terms[slot.index()].store(term.map_or(0, |term| term.0.saturating_add(1)), Relaxed);
    }

    /// Sets and logs the new term of a locked slot: the epoch at which the owner began to replicate the slot to its current replicas.
    /// `sequence` is the number of the slot's latest change.
    pub(crate) fn begin_term(&self, slot: Slot, term: Epoch, sequence: u64) {
        self.set_term(slot, Some(term));
        self.append(Record::Term { slot, term, sequence });
    }

    /// Logs that the entries of a locked slot are no complete copy any more, because an import continues them.
    pub(crate) fn end_term(&self, slot: Slot) {
        self.set_term(slot, None);
        self.append(Record::Term { slot, term: NO_TERM, sequence: 0 });
    }

    /// Logs that this node has dropped its copy of a locked slot.
    pub(crate) fn reset(&self, slot: Slot) {
        self.set_term(slot, None);
        self.append(Record::Reset { slot, keys: 0 });
    }

    /// Returns the log position after the latest record, even if that record is still queued.
    pub(crate) fn position(&self) -> u64 {
        self.positions.appended()
    }

    /// Returns the number of writes logged since the process started. All changes of one command to one slot count as one write.
    pub(crate) fn changes(&self) -> u64 {
        self.pending.lock().changes
    }

    /// Returns the position up to which the log has been synced to disk.
    pub(crate) fn synced(&self) -> u64 {
        self.synced.load(SeqCst)
    }

    /// Returns when the log writer thread last made progress, in milliseconds since boot, or `None` if it has not started. The
    /// watchdog uses this to detect a disk that hangs.
    ///
    /// This is the start of the running fsync, or else the end of the thread's last loop iteration. The loop also runs on a timer, so
    /// the time stops advancing only if the disk hangs.
    pub(crate) fn busy_since_ms(&self) -> Option<u64> {
        Some(self.busy_since_ms.load(Relaxed)).filter(|&ms| ms != u64::MAX)
    }

    /// Returns the number of bytes of the log that are not synced to disk yet, including the queued bytes.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.position().saturating_sub(self.synced.load(SeqCst))
    }

    /// Makes all later replies about a locked slot wait until the log has every record that is queued now, such as a topology change.
    pub(crate) fn hold_slot_replies(&self, slot: Slot) {
        self.positions.hold_slot(slot.index(), self.position());
    }

    /// Returns whether replies that depend on the records before `position` may be sent.
    #[inline]
    pub(crate) fn has_acknowledged(&self, position: u64) -> bool {
        self.positions.has_acknowledged(position)
    }

    /// Returns the current fault of the disk (full or failed), or `None` if the disk works.
    #[inline]
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        self.positions.fault()
    }

    /// Returns the message of the error that caused the current [disk fault](Self::fault), or `None` if the disk works.
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Returns the number of unsynced bytes at which an fsync starts, whatever the setting `fsync` says. This is a quarter of the
    /// limit at which write commands have to wait.
    pub(crate) fn sync_after_bytes(&self) -> u64 {
        self.budget.limit(BufferClass::UnsyncedLog) / 4
    }

    /// Returns whether write commands must wait before they run: too much of the log is unsynced, writes are paused, or this node is
    /// shutting down. The waiting commands are woken when that ends.
    #[inline]
    pub(crate) fn has_backpressure(&self) -> bool {
        self.unsynced_bytes() >= self.budget.limit(BufferClass::UnsyncedLog)
            || self.position() >= self.pause_position.load(SeqCst)
            || self.is_closing()
    }

    /// Pauses write commands once the log has reached `position`: at once if it is 0, and never if it is `u64::MAX`. Returns true if
    /// this call ends a pause. The caller must then wake the waiting commands.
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

    /// Asks the log writer thread to sync all records so far to disk now, and does not wait for it. Returns the log position after
    /// them.
    pub(crate) fn request_sync(&self) -> u64 {
        let position = self.position();
        if self.sync_requested.fetch_max(position, SeqCst) < position {
            self.wake.notify_one();
        }
        position
    }

    /// Requests an fsync, and waits until all records so far are on disk. Returns an error if the disk has failed. Cancel safe.
    pub(crate) async fn sync(&self) -> Result<(), DiskFault> {
        let position = self.request_sync();
        self.until(|| self.synced.load(SeqCst) >= position).await
    }

    /// Waits until all records so far are written to the log file, and also synced if `fsync` is `always`. Returns an error if the
    /// disk has failed. Cancel safe.
    pub(crate) async fn until_acknowledged(&self) -> Result<(), DiskFault> {
        let position = self.position();
        if !self.has_acknowledged(position) {
            self.flush_to(position, false);
        }
        self.until(|| self.has_acknowledged(position)).await
    }

    /// Waits until the log no longer [holds back write commands](Self::has_backpressure). Returns an error if the disk has failed.
    /// Cancel safe.
    pub(crate) async fn until_writable(&self) -> Result<(), DiskFault> {
        self.until(|| !self.has_backpressure()).await
    }

    /// Waits until the disk fails, so that the log cannot be written or synced. Cancel safe.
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

    /// Closes the log for shutdown: stops new write commands from starting, and waits until all records are synced to disk. If a write
    /// is still running, its reply also waits for an fsync.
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

    /// Records when the log writer thread last made progress, in milliseconds since boot. [`Self::busy_since_ms`] returns this time.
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

    /// Takes all queued records for writing. In file order, the returned buffers come first, and then the new content of `bytes`. The
    /// queue reuses the old allocation of `bytes`.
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

    /// Publishes how far the log is acknowledged and synced, and the disk's fault with its error message, if there is a fault.
    ///
    /// Returns true if the fault has changed, or the unsynced bytes may have dropped below their limit. The caller must then wake the
    /// commands that wait for the log.
    pub(crate) fn report(
        &self,
        acknowledged: u64,
        synced: u64,
        fault: Option<(DiskFault, String)>,
    ) -> bool {
        // The sync is published before replies are released, so that INFO never shows a client its synced write as unsynced.
        let synced_before = self.synced.swap(synced, SeqCst);
        self.positions.acknowledge(acknowledged);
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
