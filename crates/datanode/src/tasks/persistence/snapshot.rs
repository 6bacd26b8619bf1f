//! Writes snapshots and removes the log before them (compaction), while clients go on writing.
//!
//! There is no fork and no copy of the data. A small slot is encoded under one lock. A large one is read like the source of a migration,
//! in chunks that include the changes to what was read before. Either way the slot is complete at one position of the log.
//!
//! The files are independent of each other. If several of them have a large slot, several *writers* each take one file after another.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::slot::SlotState;
use annulet_disk::{DiskUsage, Record, SNAPSHOT_FILES, SnapshotWriter, slots_of_snapshot};
use annulet_net::{clock, task};
use annulet_ring::Slot;
use annulet_store::{ExportProgress, SpilledEntries};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::error::PersistenceError;
use super::log_writer::Rotation;
use crate::durability::persistence::Persistence;
use crate::node::Node;
use crate::reconfiguration::settings::controls_eviction;
use crate::state::buffer_budget::BufferClass;
use crate::state::lock_time::measured;
use crate::state::slots::SlotLock;
use crate::state::stats;

/// How often the size of the log is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often the free space is measured while the log does not grow, in milliseconds.
const IDLE_MEASUREMENT_MS: u64 = 1_000;
/// Pause after a snapshot has failed, before one starts by itself, in milliseconds.
const RETRY_PAUSE_MS: u64 = 2_000;
/// How often a slot that is busy or migrates is tried.
const SLOT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Tries of one slot after which the wait is logged: ten seconds or more.
const POLLS_UNTIL_WARNING: u64 = 2_000;
/// Bytes that are encoded under one lock, and written at a time.
const CHUNK_BYTES: usize = 128 * 1024;
/// Bytes of log below which a nearly full disk is no reason for a compaction.
const LOG_BYTES_MIN: u64 = 1024 * 1024;
/// The most bytes by which a chunk grows while changes wait behind a large value of its slot.
const CATCH_UP_BYTES_MAX: usize = 1024 * 1024;
/// The most threads that write one snapshot.
const WRITERS_MAX: usize = 4;
/// A node with fewer commands per second may write a snapshot on all its cores.
const IDLE_COMMANDS_PER_SECOND: u64 = 100;
/// A slot is worth a writer of its own if it has 1/64 of the node's data, and more than one chunk.
const LARGE_SLOT_SHARE: u64 = 64;

/// Writes a snapshot whenever one is requested or the log has grown, until the node stops.
pub(super) async fn run(node: Arc<Node>, rotations: mpsc::Sender<Rotation>) {
    let Some(persistence) = &node.durability.persistence else { return };
    let work = async {
        let mut measured_at = None;
        let mut retry_ms = 0;
        let mut bytes_at_snapshot = node.memory.plain_bytes();
        let mut rotator = LogRotator { requests: rotations, start: None };
        loop {
            let _ = tokio::time::timeout(CHECK_INTERVAL, persistence.snapshot_requested.notified())
                .await;
            let position = persistence.log.position();
            // Other programs may fill or free the disk while the log stands still.
            let moment = (position, clock::boot_millis() / IDLE_MEASUREMENT_MS);
            let usage = match measured_at.replace(moment) == Some(moment) {
                true => persistence.snapshots.lock().usage,
                false => measure(persistence),
            };
            // Fast writers must not fill a small disk before the next check.
            pause_writes_at(&node, space_limit(position, usage));
            let bytes_min = node.settings.current.lock().compaction_min_size;
            // A few records can delete most keys, and the snapshot still has them.
            let used_bytes = node.memory.plain_bytes();
            let has_shrunk = usage.snapshot_bytes > bytes_min && used_bytes < bytes_at_snapshot / 4;
            if (has_shrunk || needs_compaction(usage, bytes_min))
                && clock::boot_millis() >= retry_ms
            {
                persistence.request_snapshot();
            }
            if !persistence.snapshots.lock().is_in_progress() {
                continue;
            }
            match save(&node, persistence, &mut rotator).await {
                true => bytes_at_snapshot = used_bytes.max(node.memory.plain_bytes()),
                false => retry_ms = clock::boot_millis() + RETRY_PAUSE_MS,
            }
        }
    };
    node.lifecycle.until_stopped(work).await;
}

fn measure(persistence: &Persistence) -> DiskUsage {
    let usage = persistence.directory.usage();
    let mut status = persistence.snapshots.lock();
    // A directory that cannot be read fails the next write or snapshot, which reports it.
    status.usage = usage.unwrap_or(status.usage);
    status.usage
}

/// Returns whether the log is larger than the snapshot and `bytes_min`, or takes a quarter of the space that it could have.
fn needs_compaction(usage: DiskUsage, bytes_min: u64) -> bool {
    usage.log_bytes > usage.snapshot_bytes.max(bytes_min)
        || usage.log_bytes > LOG_BYTES_MIN.max(usage.available_bytes / 3)
}

/// Returns the position at which the log, which ends at `position` now, has taken a quarter of the free space.
fn space_limit(position: u64, usage: DiskUsage) -> u64 {
    position.saturating_add(LOG_BYTES_MIN.max(usage.available_bytes / 4))
}

/// Writes one snapshot and keeps its status. Returns whether it has succeeded.
async fn save(node: &Arc<Node>, persistence: &Persistence, rotator: &mut LogRotator) -> bool {
    let started_ms = clock::boot_millis();
    let changes = persistence.log.changes();
    {
        let mut status = persistence.snapshots.lock();
        (status.started, status.started_ms) = (status.requested, started_ms);
    }
    let outcome = write_all(node, persistence, rotator).await;
    let usage = measure(persistence);
    let duration_ms = clock::boot_millis() - started_ms;
    pause_writes_at(node, space_limit(persistence.log.position(), usage));
    // Logging may block, so it happens without the lock.
    let had_failed = persistence.snapshots.lock().has_last_failed();
    match &outcome {
        Ok(()) => tracing::info!(
            "wrote a snapshot of {} MB in {duration_ms} ms, and removed the log before it",
            usage.snapshot_bytes / 1_000_000
        ),
        Err(error) if had_failed => tracing::debug!("the snapshot has failed again: {error}"),
        Err(error) => {
            tracing::error!("the snapshot has failed, so the log is not compacted: {error}")
        }
    }
    let mut status = persistence.snapshots.lock();
    if outcome.is_ok() {
        (status.succeeded, status.success_count) = (status.started, status.success_count + 1);
        (status.saved_at_s, status.saved_changes) = (clock::unix_millis() / 1000, changes);
    }
    (status.ended, status.duration_ms) = (status.started, Some(duration_ms));
    outcome.is_ok()
}

/// Replaces all snapshot files, and then removes the log before them. Returns only when all writers have ended.
async fn write_all(
    node: &Arc<Node>,
    persistence: &Persistence,
    rotator: &mut LogRotator,
) -> Result<(), PersistenceError> {
    let Persistence { directory, log, .. } = persistence;
    directory.remove_unfinished_snapshots()?;
    let start = tokio::select! {
        biased;
        () = log.until_failed() => return Err(PersistenceError::LogFailed),
        start = rotator.rotate_once() => start?,
    };
    let usage = measure(persistence);
    let pause_at = space_limit(log.position(), usage);
    let writers = writer_count(node, persistence, usage);
    let snapshot = Arc::new(Snapshot {
        files: Mutex::new(0..SNAPSHOT_FILES),
        writers,
        states: Mutex::new([WriterState::Idle; WRITERS_MAX]),
        pause_at,
    });
    let spawn = |number| {
        let node = Arc::clone(node);
        let snapshot = Arc::clone(&snapshot);
        let (sender, outcome) = oneshot::channel();
        // The thread inherits the low priority. If it cannot be started, the other writers take its files.
        let spawned = task::thread("annulet-snapshot", move || async move {
            let Some(persistence) = &node.durability.persistence else { return };
            let write = snapshot.write_files(&node, persistence, number);
            if let Some(outcome) = node.lifecycle.until_stopped(write).await {
                drop(sender.send(outcome));
            }
        });
        spawned.ok().map(|()| outcome)
    };
    let others: Vec<_> = (1..writers).filter_map(spawn).collect();
    let mut outcome = snapshot.write_files(node, persistence, 0).await;
    for other in others {
        outcome = outcome.and(other.await.unwrap_or(Err(PersistenceError::WriterStopped)));
    }
    outcome?;
    rotator.start = None;
    Ok(directory.remove_logs_before(start)?)
}

/// Returns how many threads should write the next snapshot.
fn writer_count(node: &Node, persistence: &Persistence, usage: DiskUsage) -> usize {
    let plain_bytes = node.memory.plain_bytes();
    // Each writer needs disk space for its new file beside the old one.
    if usage.available_bytes / 2 < plain_bytes || persistence.snapshots.lock().has_last_failed() {
        return 1;
    }
    let bytes_min = (plain_bytes / LARGE_SLOT_SHARE).max(CHUNK_BYTES as u64);
    let is_large = |slot| node.slots.stats(slot).plain_bytes() > bytes_min;
    let large_files = (0..SNAPSHOT_FILES).filter(|&index| slots_of_snapshot(index).any(is_large));
    // Writers on all cores would delay requests, despite their low priority.
    let is_idle = stats::get(&node.stats.pace) < IDLE_COMMANDS_PER_SECOND;
    let cores = if is_idle { task::cores() } else { task::cores() / 2 };
    large_files.count().min(cores).clamp(1, WRITERS_MAX)
}

/// What the writers of one snapshot share.
struct Snapshot {
    /// The indices of the files that no writer has begun.
    files: Mutex<Range<usize>>,
    writers: usize,
    /// The state of each writer, by its number.
    states: Mutex<[WriterState; WRITERS_MAX]>,
    /// The position of the log from which writes pause, because it would take the disk space that the snapshot needs.
    pause_at: u64,
}

/// What one writer is doing, as far as it concerns the pause of writes.
#[derive(Clone, Copy, PartialEq)]
enum WriterState {
    /// The writer has not started, or has ended.
    Idle,
    /// The writer makes progress, and this many bytes of changes to its slot wait for it.
    Writing { backlog_bytes: u64 },
    /// The writer's slot is busy or migrates.
    Waiting,
}

/// Returns the position of the log from which writes pause while the writers are in these states.
fn pause_position(states: &[WriterState], space_limit: u64, backlog_bytes_max: u64) -> u64 {
    let backlogs = states.iter().filter_map(|state| match *state {
        WriterState::Writing { backlog_bytes } => Some(backlog_bytes),
        WriterState::Idle | WriterState::Waiting => None,
    });
    match backlogs.reduce(u64::saturating_add) {
        Some(bytes) if bytes >= backlog_bytes_max => 0,
        // A migration or a script of one slot must not hold up the others.
        None if states.contains(&WriterState::Waiting) => u64::MAX,
        Some(_) | None => space_limit,
    }
}

impl Snapshot {
    /// Runs the writer with this number, until no file is left. After an error no writer begins a further file.
    async fn write_files(
        &self,
        node: &Node,
        persistence: &Persistence,
        number: usize,
    ) -> Result<(), PersistenceError> {
        let mut writer = FileWriter {
            snapshot: self,
            number,
            node,
            persistence,
            records: Vec::new(),
            effects: Vec::new(),
            spilled: SpilledEntries::default(),
            sequence: 0,
            end_records: Vec::new(),
        };
        let outcome = loop {
            let Some(index) = self.files.lock().next() else { break Ok(()) };
            if let Err(error) = writer.write_file(index).await {
                *self.files.lock() = Range::default();
                break Err(error);
            }
        };
        writer.set_state(WriterState::Idle);
        outcome
    }
}

/// One writer of a snapshot.
struct FileWriter<'a> {
    snapshot: &'a Snapshot,
    number: usize,
    node: &'a Node,
    persistence: &'a Persistence,
    /// Records that are not written yet.
    records: Vec<u8>,
    /// The part of a slot that was read under the latest lock, without the entries in `spilled`.
    effects: Vec<u8>,
    spilled: SpilledEntries,
    /// The sequence number of the slot at that lock.
    sequence: u64,
    /// The records that follow that part if it was the last one.
    end_records: Vec<u8>,
}

/// The outcome of one lock of a slot.
enum SlotStep {
    Done,
    More {
        backlog_bytes: usize,
    },
    /// The slot has changed faster than it was read, and starts over.
    Overflowed,
    /// The slot is busy or migrates.
    Wait,
}

/// Has the log writer start a new file for each snapshot.
struct LogRotator {
    requests: mpsc::Sender<Rotation>,
    /// The position of the new file, until a snapshot has succeeded. Those that fail share it.
    start: Option<u64>,
}

impl LogRotator {
    /// Returns the position at which the file begins.
    async fn rotate_once(&mut self) -> Result<u64, PersistenceError> {
        if let Some(start) = self.start {
            return Ok(start);
        }
        let (request, answer) = oneshot::channel();
        self.requests.send(request).await.map_err(|_| PersistenceError::LogFailed)?;
        Ok(*self.start.insert(answer.await.map_err(|_| PersistenceError::LogFailed)??))
    }
}

impl FileWriter<'_> {
    /// Notes what this writer is doing, and pauses or resumes the node's writes.
    fn set_state(&self, state: WriterState) {
        let backlog_bytes_max = self.node.memory.budget.limit(BufferClass::ExportBacklog);
        // The lock is held to the end, so that an older position cannot replace a newer one.
        let mut states = self.snapshot.states.lock();
        states[self.number] = state;
        pause_writes_at(
            self.node,
            pause_position(&*states, self.snapshot.pause_at, backlog_bytes_max),
        );
    }

    async fn write_file(&mut self, index: usize) -> Result<(), PersistenceError> {
        let Persistence { directory, log, .. } = self.persistence;
        let mut file = SnapshotWriter::create(directory, index, self.snapshot.writers)?;
        // The files are loaded in parallel, so each of them needs the settings.
        let view = self.node.durability.latest_known_view(&self.node.topology);
        let settings = view.settings().filtered(controls_eviction);
        let nodes_on_machine = self.node.memory.members_on_this_machine(&view);
        Record::Settings { nodes_on_machine, json: settings.encode().as_bytes() }
            .encode(&mut self.records);
        for slot in slots_of_snapshot(index) {
            let mut export_id = None;
            let outcome = self.write_slot(slot, &mut export_id, &mut file).await;
            self.stop_export(slot, export_id).await;
            outcome?;
        }
        if index == 0 {
            // After the checkpoints, so that every later topology is in a log file that is loaded.
            Record::Topology(
                self.node
                    .durability
                    .view_after_pending_config(&self.node.topology)
                    .to_config()
                    .encode()
                    .as_bytes(),
            )
            .encode(&mut self.records);
        }
        self.write_records(&mut file).await?;
        log.sync().await.map_err(|_| PersistenceError::LogFailed)?;
        Ok(task::on_disk(|| file.commit()).await?)
    }

    async fn write_slot(
        &mut self,
        slot: Slot,
        export_id: &mut Option<u64>,
        file: &mut SnapshotWriter<'_>,
    ) -> Result<(), PersistenceError> {
        let mut has_overflowed = false;
        let mut polls = 0_u64;
        loop {
            let node = self.node;
            let step = measured(&node.stats, || {
                node.slots
                    .lock(slot)
                    .map_or(SlotStep::Wait, |mut guard| self.read_slot(&mut guard, export_id))
            });
            self.finish_part(slot)?;
            task::preemption_point();
            has_overflowed |= matches!(step, SlotStep::Overflowed);
            self.set_state(match step {
                SlotStep::More { .. } if has_overflowed => {
                    WriterState::Writing { backlog_bytes: u64::MAX }
                }
                SlotStep::More { backlog_bytes } => {
                    WriterState::Writing { backlog_bytes: backlog_bytes as u64 }
                }
                SlotStep::Done | SlotStep::Overflowed => WriterState::Writing { backlog_bytes: 0 },
                SlotStep::Wait => WriterState::Waiting,
            });
            if self.records.len() >= CHUNK_BYTES {
                self.write_records(file).await?;
            }
            match step {
                SlotStep::Done => return Ok(()),
                SlotStep::More { .. } | SlotStep::Overflowed => {}
                SlotStep::Wait => {
                    // Slow commands then leave a gap, as they do for a migration.
                    node.slots.busy.await_for_migration(slot);
                    polls += 1;
                    if polls == POLLS_UNTIL_WARNING {
                        tracing::warn!(%slot, "the snapshot waits for a slot that is busy, migrates, or is copied by \"annulet shard\" or \"annulet unshard\"; the log grows meanwhile");
                    }
                    tokio::time::sleep(SLOT_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Reads the next part of a locked slot. `export_id` is that of the slot's export, if this snapshot has started one.
    fn read_slot(&mut self, guard: &mut SlotLock<'_>, export_id: &mut Option<u64>) -> SlotStep {
        let slot = guard.slot();
        let log = &self.persistence.log;
        let is_migrating = matches!(
            guard.companion().state(),
            SlotState::Exporting { .. } | SlotState::Frozen { .. } | SlotState::InDoubt { .. }
        );
        let mut entries = guard.entries();
        let keys = entries.total_len() as u64;
        let sequence = entries.sequence();
        self.sequence = sequence;
        // A migration replaces the export, and dropping the slot ends it. Then the slot starts over.
        if export_id.is_none() || entries.export_id() != *export_id {
            let is_small = entries.plain_bytes() <= CHUNK_BYTES as u64;
            if !is_small && (is_migrating || entries.is_exporting()) {
                return SlotStep::Wait;
            }
            Record::Reset { slot, keys }.encode(&mut self.records);
            *export_id = None;
            if is_small {
                entries.export_all(&mut self.effects, &mut self.spilled);
            } else {
                entries.start_export();
                *export_id = entries.export_id();
            }
        }
        let progress = match export_id {
            None => Ok(ExportProgress::UpToDate),
            Some(_) => entries.export_chunk(
                CHUNK_BYTES + entries.log_bytes().min(CATCH_UP_BYTES_MAX),
                &mut self.effects,
                &mut self.spilled,
            ),
        };
        if progress == Ok(ExportProgress::More) {
            return SlotStep::More { backlog_bytes: entries.log_bytes() };
        }
        if export_id.take().is_some() {
            entries.stop_export();
        }
        if progress.is_err() {
            return SlotStep::Overflowed;
        }
        entries.export_ledger(&mut self.effects);
        if let Some(term) = log.term(slot) {
            Record::Term { slot, term, sequence }.encode(&mut self.end_records);
        }
        // All records of the slot so far are in the queue, and no further one enters it before the unlock.
        Record::Checkpoint { slot, position: log.position() }.encode(&mut self.end_records);
        SlotStep::Done
    }

    /// Reads the spilled values of the part that [`read_slot`](Self::read_slot) has begun, and encodes its records.
    fn finish_part(&mut self, slot: Slot) -> Result<(), PersistenceError> {
        self.spilled.append_to(&mut self.effects)?;
        if !self.effects.is_empty() {
            Record::Changes { slot, sequence: self.sequence, effects: &self.effects }
                .encode(&mut self.records);
            self.effects.clear();
        }
        self.records.append(&mut self.end_records);
        Ok(())
    }

    /// Ends an export that a failure has left behind.
    async fn stop_export(&self, slot: Slot, export_id: Option<u64>) {
        let stop = |mut guard: SlotLock<'_>| {
            if guard.entries().export_id() == export_id {
                guard.stop_export();
            }
        };
        while export_id.is_some() && self.node.slots.lock(slot).map(stop).is_none() {
            self.set_state(WriterState::Waiting);
            tokio::time::sleep(SLOT_POLL_INTERVAL).await;
        }
    }

    async fn write_records(
        &mut self,
        file: &mut SnapshotWriter<'_>,
    ) -> Result<(), PersistenceError> {
        task::on_disk(|| file.write(&self.records)).await?;
        self.records.clear();
        Ok(())
    }
}

/// Makes all writes wait while the log is at `position` or beyond.
fn pause_writes_at(node: &Node, position: u64) {
    if node.durability.log().is_some_and(|log| log.pause_at(position)) {
        node.slots.changed();
    }
}

#[cfg(test)]
mod tests {
    use super::WriterState::{Idle, Waiting, Writing};
    use super::pause_position;

    #[test]
    fn the_writers_share_one_backlog_limit_and_the_space_limit_holds_unless_all_wait() {
        let writing = |backlog_bytes| Writing { backlog_bytes };
        let position = |states: [_; 2]| pause_position(&states, 7000, 100);
        assert_eq!(position([writing(60), writing(30)]), 7000);
        assert_eq!(position([writing(60), writing(40)]), 0);
        assert_eq!(position([writing(u64::MAX), writing(1)]), 0);
        assert_eq!(position([Waiting, writing(0)]), 7000);
        assert_eq!(position([Waiting, Idle]), u64::MAX);
        assert_eq!(position([Idle, Idle]), 7000);
    }
}
