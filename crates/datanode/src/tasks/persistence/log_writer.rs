//! Writes the queued records to the log, syncs it as the policy says, and releases the replies that wait for either.
//!
//! All records that arrive during one write or sync share the next one (group commit). While all is well and `fsync` is not
//! `always`, workers write small batches themselves: see [`InlineWriter`].

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use annulet_cluster::mutant::{self, Mutant};
use annulet_disk::{DiskError, LogWriter, PendingSync};
use annulet_net::{clock, task};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

use crate::config::fsync_policy::FsyncPolicy;
use crate::durability::log_queue::{InlineWriter, LogQueue};
use crate::durability::positions::DiskFault;
use crate::node::Node;

/// How often the writer looks at the clock, and tries again after an error.
const TICK: Duration = Duration::from_millis(100);
/// With `everysec`: how long a record waits for its sync to begin, in milliseconds. With a tick that makes a second.
const SYNC_DELAY_MS: u64 = 900;
/// With `everysec`: replies wait while a record has been unsynced for this long, in milliseconds. That bounds the loss on a slow disk.
const UNSYNCED_MS_MAX: u64 = 1_800;
/// For how long after a step, or after the start of a sync that is still under way, other threads may write, in milliseconds.
const INLINE_WINDOW_MS: u64 = 150;
/// Bytes that other threads may write between two steps. Less than is preallocated.
const INLINE_BYTES_MAX: u64 = 1024 * 1024;
/// Largest buffer that is kept for the next records, in bytes.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// A request to continue the log in a new file. The answer is the position at which that begins.
pub(super) type Rotation = oneshot::Sender<Result<u64, DiskError>>;

/// A sync on another thread.
struct BackgroundSync {
    sync: PendingSync,
    outcome: JoinHandle<Result<(), DiskError>>,
    /// When its oldest record was written, in boot milliseconds.
    since_ms: u64,
    started_ms: u64,
}

/// Why the writer has woken.
enum Wakeup {
    Synced(Result<(), DiskError>),
    Tick,
    Rotation(Rotation),
    Records,
}

/// The syncs that are due or under way.
#[derive(Default)]
struct SyncState {
    background: Option<BackgroundSync>,
    /// The position up to which a sync has begun.
    begun: u64,
    /// When the oldest record after `begun` was written at the earliest, in boot milliseconds.
    unsynced_since_ms: u64,
}

struct Writer<'a> {
    node: &'a Node,
    queue: &'a LogQueue,
    log: &'a mut LogWriter,
    buffer: &'a mut Vec<u8>,
    syncs: &'a mut SyncState,
}

/// Writes the log until the node stops.
pub(super) async fn run(node: Arc<Node>, log: LogWriter, mut rotations: mpsc::Receiver<Rotation>) {
    let Some(queue) = node.durability.log() else { return };
    let mut syncs = SyncState {
        begun: log.position(),
        unsynced_since_ms: clock::boot_millis(),
        background: None,
    };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    queue.allow_inline_writes(InlineWriter {
        log,
        until_ms: 0,
        until_position: 0,
        buffer: Vec::new(),
    });
    let work = async {
        loop {
            let wakeup = tokio::select! {
                biased;
                Some(outcome) = syncs.background_outcome() => Wakeup::Synced(outcome),
                _ = ticks.tick() => Wakeup::Tick,
                Some(rotation) = rotations.recv() => Wakeup::Rotation(rotation),
                () = queue.wake.notified() => Wakeup::Records,
            };
            let Some(InlineWriter { mut log, mut buffer, .. }) = queue.end_inline_writes() else {
                return;
            };
            let mut writer = Writer {
                node: &node,
                queue,
                log: &mut log,
                buffer: &mut buffer,
                syncs: &mut syncs,
            };
            let mut outcome = writer.step(wakeup).await;
            while let Err(error) = outcome {
                writer.recover(error).await;
                outcome = writer.step(Wakeup::Records).await;
            }
            // A disk that takes long to sync may take long to write, and must not hold up a worker.
            let started_ms =
                syncs.background.as_ref().map_or_else(clock::boot_millis, |it| it.started_ms);
            let is_healthy = queue.fault().is_none() && queue.has_acknowledged(log.position());
            let until_ms = if is_healthy { started_ms + INLINE_WINDOW_MS } else { 0 };
            queue.allow_inline_writes(InlineWriter {
                until_position: log.position() + INLINE_BYTES_MAX,
                log,
                until_ms,
                buffer,
            });
        }
    };
    node.lifecycle.until_stopped(work).await;
}

impl SyncState {
    /// Waits for the sync on another thread; `None` if there is none. Cancel safe. Its outcome must be [taken](Writer::finish_sync).
    async fn background_outcome(&mut self) -> Option<Result<(), DiskError>> {
        match (&mut self.background.as_mut()?.outcome).await {
            Ok(outcome) => Some(outcome),
            // The process is ending.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Writer<'_> {
    /// Writes the queued records, begins a sync if one is due, and reports the progress.
    async fn step(&mut self, wakeup: Wakeup) -> Result<(), DiskError> {
        match wakeup {
            Wakeup::Synced(outcome) => self.finish_sync(outcome)?,
            Wakeup::Tick => self.log.append_sync_marker(),
            Wakeup::Rotation(answer) => {
                self.flush().await?;
                // A file that cannot be created fails only the snapshot that asks for it.
                let _ = answer.send(self.log.rotate());
            }
            Wakeup::Records => {}
        }
        let is_closing = self.queue.is_closing();
        let now_ms = clock::boot_millis();
        let shared = self.queue.take(self.buffer);
        // The policy is read after the records are taken, so a write that follows a CONFIG SET gets the new one.
        let policy = if is_closing { FsyncPolicy::Always } else { self.queue.policy() };
        if !shared.is_empty() || !self.buffer.is_empty() {
            self.log.append(shared, self.buffer);
            if self.buffer.capacity() > KEPT_BYTES_MAX {
                *self.buffer = Vec::new();
            }
        }
        self.log.write()?;
        if policy == FsyncPolicy::Always
            && self.log.synced() < self.log.position()
            && !mutant::is(Mutant::M17)
        {
            self.flush().await?;
        }
        if is_closing {
            self.log.append_sync_marker();
            self.log.write()?;
            self.queue.final_sync_count.fetch_add(1, SeqCst);
        }
        let since_ms = self.syncs.unsynced_since_ms;
        if self.syncs.background.is_none()
            && self.syncs.begun < self.log.position()
            && (policy == FsyncPolicy::EverySecond && now_ms >= since_ms + SYNC_DELAY_MS
                || self.log.position() - self.log.synced() >= self.queue.sync_after_bytes()
                || self.queue.is_sync_requested_after(self.log.synced()))
        {
            let sync = self.log.begin_sync();
            let job = sync.clone();
            let outcome = task::spawn_on_disk(move || job.run());
            self.syncs.background =
                Some(BackgroundSync { sync, outcome, since_ms, started_ms: now_ms });
            self.syncs.begun = self.log.position();
        }
        if self.syncs.begun == self.log.position() {
            self.syncs.unsynced_since_ms = now_ms;
        }
        let oldest_ms = self.syncs.background.as_ref().map(|it| it.since_ms);
        let is_late = policy == FsyncPolicy::EverySecond
            && oldest_ms.is_some_and(|it| now_ms >= it + UNSYNCED_MS_MAX);
        let acknowledged = if is_late { self.log.synced() } else { self.log.position() };
        // A full disk is tried again at each step, and so at least at each tick.
        let fault = self.log.preallocate().err().map(|error| (DiskFault::Full, error));
        self.report(acknowledged, fault);
        Ok(())
    }

    /// Takes the outcome of the sync on another thread.
    fn finish_sync(&mut self, outcome: Result<(), DiskError>) -> Result<(), DiskError> {
        let Some(background) = self.syncs.background.take() else { return Ok(()) };
        self.queue.syncs.fetch_add(1, Relaxed);
        self.log.finish_sync(&background.sync, outcome)
    }

    /// Writes and syncs everything that was taken from the queue.
    async fn flush(&mut self) -> Result<(), DiskError> {
        if let Some(outcome) = self.syncs.background_outcome().await {
            self.finish_sync(outcome)?;
        }
        task::on_disk(|| self.log.flush()).await?;
        self.queue.syncs.fetch_add(1, Relaxed);
        (self.syncs.begun, self.syncs.unsynced_since_ms) =
            (self.log.position(), clock::boot_millis());
        Ok(())
    }

    /// Refuses writes until everything that was taken from the queue is durable.
    async fn recover(&mut self, mut error: DiskError) {
        loop {
            self.report(self.log.synced(), Some((DiskFault::Failed, error)));
            tokio::time::sleep(TICK).await;
            match self.flush().await {
                Ok(()) => return,
                Err(next) => error = next,
            }
        }
    }

    fn report(&self, acknowledged: u64, fault: Option<(DiskFault, DiskError)>) {
        let sync_started_ms = self.syncs.background.as_ref().map(|it| it.started_ms);
        self.queue.set_busy_since(sync_started_ms.unwrap_or_else(clock::boot_millis));
        match (self.queue.fault(), &fault) {
            (before, Some((fault, error))) if before != Some(*fault) => {
                tracing::error!(
                    "{error}. Writes are refused with -MISCONF until the disk works again; reads go on"
                );
            }
            (Some(_), None) => tracing::info!("the log can be written again; writes resume"),
            (Some(_) | None, _) => {}
        }
        if self.queue.report(
            acknowledged,
            self.log.synced(),
            fault.map(|(fault, error)| (fault, error.reason())),
        ) {
            self.node.slots.changed();
        }
        self.node.durability.gate.note_log_progress();
        self.node.pubsub.release_messages();
    }
}
