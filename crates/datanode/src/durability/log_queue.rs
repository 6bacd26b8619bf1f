//! The records on their way to the log file, and how far they have come.
//!
//! A worker whose reply waits for the log first yields, so that its other connections append their records. If the disk is healthy, it
//! then writes the batch itself with the [`InlineWriter`], since two thread switches cost more than the write. Otherwise it wakes the
//! log's thread.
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

/// Bytes that are not durable, above which writes wait. The log writer keeps them in memory.
const UNSYNCED_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Pending bytes from which the log writer is woken although no task waits, and no worker writes them itself.
const PENDING_BYTES_MAX: usize = 256 * 1024;

/// How often a task yields while another thread writes the log, before it leaves its records to the log writer.
const YIELDS_MAX: u8 = 3;

impl DiskFault {
    /// Returns the reply to a write that has not run.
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
    pending: Mutex<PendingRecords>,
    /// The file, while the log writer waits.
    inline: Mutex<Option<InlineWriter>>,
    /// The positions that replies depend on, and the fault of the disk. The reply gate shares them.
    pub(super) positions: Arc<LogPositions>,
    /// The position up to which the log is durable.
    synced: AtomicU64,
    /// A position up to which some task waits for the log to be durable.
    sync_requested: AtomicU64,
    /// By slot: the term of this node's copy plus 1; 0 if it has none. Written under the slot's lock.
    terms: Box<[AtomicU64]>,
    /// A [`FsyncPolicy`].
    policy: AtomicU8,
    /// The text of the error behind the present [`DiskFault`].
    error: Mutex<Option<String>>,
    /// The position from which writes wait, so that a snapshot can end.
    pause_position: AtomicU64,
    /// Whether the node is about to stop, so that writes wait.
    is_closing: AtomicBool,
    /// How often the log writer has marked the end of the log as durable since then.
    pub(crate) final_sync_count: AtomicU64,
    /// See [`Self::busy_since_ms`]; `u64::MAX` until the log writer runs.
    busy_since_ms: AtomicU64,
    /// The number of syncs so far.
    pub(crate) syncs: AtomicU64,
    /// Wakes the log writer.
    pub(crate) wake: Notify,
    /// Notified after each step of the log writer, and at the end of a pause.
    progress: Notify,
}

/// The log file, and how far other threads may write and acknowledge records without the log writer.
#[derive(Debug)]
pub(crate) struct InlineWriter {
    pub(crate) log: LogWriter,
    /// In boot milliseconds.
    pub(crate) until_ms: u64,
    pub(crate) until_position: u64,
    /// The second half of the double buffer for pending records.
    pub(crate) buffer: Vec<u8>,
}

/// Whole records: the bytes of `shared`, and then `bytes`.
#[derive(Debug, Default)]
struct PendingRecords {
    shared: Vec<Arc<Vec<u8>>>,
    bytes: Vec<u8>,
    /// The number of change records since the process started.
    changes: u64,
}

impl Default for LogQueue {
    fn default() -> Self {
        Self {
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

/// What those who append and wait call.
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

    /// `shared` is the buffer of the record's effects, if they are too long to copy.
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
        // On a failed disk there is no write to wait for, and a task that polls two tickets in turn would yield for ever.
        let is_needed = !self.has_acknowledged(position) && self.fault() != Some(DiskFault::Failed);
        if is_needed && (*yields == 0 || !self.flush_to(position, *yields < YIELDS_MAX)) {
            *yields += 1;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        *yields = 0;
        Poll::Ready(())
    }

    /// Gets the records before `position` on their way to the file: writes them now if that is quick, or else wakes the log writer.
    /// Returns false if another thread is writing and `may_wait`; then nothing was done.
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

    /// Writes and acknowledges all pending records, within the limits of the inline writer. Wakes no task: each that waits has woken the
    /// log writer, which does.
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

    /// Returns the term of this node's copy of a slot; `None` if it has no complete one.
    pub(crate) fn term(&self, slot: Slot) -> Option<Epoch> {
        self.terms[slot.index()].load(Relaxed).checked_sub(1).map(Epoch)
    }

    /// Sets the term of a locked slot without logging it.
    pub(crate) fn set_term(&self, slot: Slot, term: Option<Epoch>) {
        self.terms[slot.index()].store(term.map_or(0, |term| term.0.saturating_add(1)), Relaxed);
    }

    /// Logs that the copy of a locked slot, which has this sequence number, belongs to a term from now on.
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

    /// Returns the boot time in milliseconds at which the present sync began, or else at which the log writer ended its last step. The
    /// log writer makes a step at each of its ticks, so this time stands still only while the disk does.
    pub(crate) fn busy_since_ms(&self) -> Option<u64> {
        Some(self.busy_since_ms.load(Relaxed)).filter(|&ms| ms != u64::MAX)
    }

    /// Returns the bytes that are not durable.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.position().saturating_sub(self.synced.load(SeqCst))
    }

    /// Makes the later replies of a locked slot wait for all records so far, also those of no slot.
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

    /// Returns whether writes have to wait. The end of that is a change of the node.
    #[inline]
    pub(crate) fn has_backpressure(&self) -> bool {
        self.unsynced_bytes() >= UNSYNCED_BYTES_MAX
            || self.position() >= self.pause_position.load(SeqCst)
            || self.is_closing()
    }

    /// Makes writes wait from `position` on: 0 is now, and `u64::MAX` never. Returns whether some may have waited and can go on.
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

    /// Lets no further write begin, and waits until those so far are durable. A reply to one that was under way waits for a sync too.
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

/// What the loader and the log writer call.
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

    /// Lets other threads write inline.
    pub(crate) fn allow_inline_writes(&self, inline: InlineWriter) {
        *self.inline.lock() = Some(inline);
    }

    /// Ends inline writes, after one that is under way, and returns the file.
    pub(crate) fn end_inline_writes(&self) -> Option<InlineWriter> {
        self.inline.lock().take()
    }

    /// Takes the pending records: they are the result, and then `bytes`, whose buffer takes the next ones.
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

    /// Publishes the writer's progress and its fault with the error's text. Returns whether writes may have waited for that.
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
            || synced > synced_before && self.position() - synced_before >= UNSYNCED_BYTES_MAX
    }
}
