//! Writes the queued records to the log, syncs it as the policy says, and releases the replies that wait for either.
//!
//! All records that arrive during one write or sync share the next one (group commit).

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
use crate::state::node::Node;
use crate::state::persistence::{DiskFault, LogQueue};

/// How often the writer looks at the clock, and tries again after an error.
const TICK: Duration = Duration::from_millis(100);
/// With `everysec`: how long a record waits for its sync to begin, in milliseconds. With a tick that makes a second.
const SYNC_DELAY_MS: u64 = 900;
/// With `everysec`: replies wait while a record has been unsynced for this long, in milliseconds. That bounds the loss on a slow disk.
const UNSYNCED_MS_MAX: u64 = 1_800;
/// Bytes after which a sync begins with any policy, since they are kept in memory until then.
const SYNC_AFTER_BYTES: u64 = 8 * 1024 * 1024;
/// Largest buffer that is kept for the next records, in bytes.
const KEPT_BYTES_MAX: usize = 1024 * 1024;

/// A request to continue the log in a new file. The answer is the position at which that begins.
pub(super) type Rotation = oneshot::Sender<Result<u64, String>>;

/// A sync on another thread.
struct BackgroundSync {
    sync: PendingSync,
    outcome: JoinHandle<Result<(), DiskError>>,
    /// When its oldest record was written, in boot milliseconds.
    since_ms: u64,
}

struct Writer<'a> {
    node: &'a Node,
    queue: &'a LogQueue,
    log: LogWriter,
    buffer: Vec<u8>,
    background: Option<BackgroundSync>,
    /// When the oldest record was written that no sync covers, in boot milliseconds.
    unsynced_since_ms: Option<u64>,
}

/// Writes the log until the node stops.
pub(super) async fn run(node: Arc<Node>, log: LogWriter, mut rotations: mpsc::Receiver<Rotation>) {
    let (Some(queue), mut stop) = (node.log(), node.stop.subscribe()) else { return };
    let mut writer = Writer {
        node: &node,
        queue,
        log,
        buffer: Vec::new(),
        background: None,
        unsynced_since_ms: None,
    };
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let work = async {
        loop {
            let mut outcome = tokio::select! {
                biased;
                outcome = writer.finish_background_sync(), if writer.background.is_some() => outcome,
                _ = ticks.tick() => {
                    writer.log.attest_sync();
                    Ok(())
                }
                Some(rotation) = rotations.recv() => writer.rotate(rotation).await,
                () = queue.wake.notified() => Ok(()),
            };
            if outcome.is_ok() {
                outcome = writer.step().await;
            }
            if let Err(error) = outcome {
                writer.recover(error).await;
            }
        }
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|stop| *stop) => {}
        () = work => {}
    }
}

impl Writer<'_> {
    /// Writes the queued records, begins a sync if one is due, and reports the progress.
    async fn step(&mut self) -> Result<(), DiskError> {
        let is_closing = self.queue.is_closing();
        let policy = if is_closing { FsyncPolicy::Always } else { self.queue.policy() };
        let shared = self.queue.take(&mut self.buffer);
        let now_ms = clock::boot_millis();
        if !shared.is_empty() || !self.buffer.is_empty() {
            self.log.append(shared, &self.buffer);
            self.unsynced_since_ms.get_or_insert(now_ms);
            if self.buffer.capacity() > KEPT_BYTES_MAX {
                self.buffer = Vec::new();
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
            self.log.attest_sync();
            self.log.write()?;
            self.queue.closing_steps.fetch_add(1, SeqCst);
        }
        if let Some(since_ms) = self.unsynced_since_ms.filter(|_| self.background.is_none())
            && (policy == FsyncPolicy::EverySecond && now_ms >= since_ms + SYNC_DELAY_MS
                || self.log.position() - self.log.synced() >= SYNC_AFTER_BYTES
                || self.queue.is_sync_requested_after(self.log.synced()))
        {
            let sync = self.log.begin_sync();
            let job = sync.clone();
            self.background = Some(BackgroundSync {
                sync,
                outcome: task::spawn_on_disk(move || job.run()),
                since_ms,
            });
            self.unsynced_since_ms = None;
        }
        let oldest_ms = self.background.as_ref().map(|it| it.since_ms).or(self.unsynced_since_ms);
        let is_late = policy == FsyncPolicy::EverySecond
            && oldest_ms.is_some_and(|it| now_ms >= it + UNSYNCED_MS_MAX);
        let acknowledged = if is_late { self.log.synced() } else { self.log.position() };
        // A full disk is tried again at each step, and so at least at each tick.
        let fault = self.log.preallocate().err().map(|error| (DiskFault::Full, error));
        self.report(acknowledged, fault);
        Ok(())
    }

    /// Waits for the sync on another thread, if there is one. Cancel safe.
    async fn finish_background_sync(&mut self) -> Result<(), DiskError> {
        let Some(background) = &mut self.background else { return Ok(()) };
        let Ok(outcome) = (&mut background.outcome).await else {
            // The process is ending.
            return std::future::pending().await;
        };
        self.queue.syncs.fetch_add(1, Relaxed);
        let outcome = self.log.finish_sync(&background.sync, outcome);
        self.background = None;
        outcome
    }

    /// Writes and syncs everything that was taken from the queue.
    async fn flush(&mut self) -> Result<(), DiskError> {
        self.finish_background_sync().await?;
        task::on_disk(|| self.log.flush()).await?;
        self.queue.syncs.fetch_add(1, Relaxed);
        self.unsynced_since_ms = None;
        Ok(())
    }

    /// Continues in a new file. A file that cannot be created fails only the snapshot that asks for it.
    async fn rotate(&mut self, answer: Rotation) -> Result<(), DiskError> {
        self.flush().await?;
        let _ = answer.send(self.log.rotate().map_err(|error| error.to_string()));
        Ok(())
    }

    /// Refuses writes until everything that was taken from the queue is durable.
    async fn recover(&mut self, mut error: DiskError) {
        loop {
            self.report(self.log.synced(), Some((DiskFault::Failed, error)));
            tokio::time::sleep(TICK).await;
            match self.flush().await {
                // The next step ends the fault.
                Ok(()) => return self.queue.wake.notify_one(),
                Err(next) => error = next,
            }
        }
    }

    fn report(&self, acknowledged: u64, fault: Option<(DiskFault, DiskError)>) {
        match (self.queue.fault(), &fault) {
            (before, Some((fault, error))) if before != Some(*fault) => {
                tracing::error!(
                    "{error}. Writes are refused with -MISCONF until that is mended; reads go on"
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
            self.node.changed();
        }
        self.node.release_held_replies();
    }
}
