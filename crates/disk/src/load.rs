//! Reads a directory: the snapshot files, then the log from the checkpoint of each slot on. Both are applied in parallel. Changes nothing.

use std::collections::VecDeque;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use annulet_net::fs::File;
use annulet_net::task;
use annulet_ring::Slot;
use annulet_store::varint::{ByteReader, put_number};

use crate::block::{BlockHeader, BlockReader, HEADER_BYTES, NextBlock};
use crate::directory::DataDirectory;
use crate::error::DiskError;
use crate::record::Record;
use crate::snapshot::{SNAPSHOT_FILES, slots_of_snapshot, snapshot_of_slot};

/// Bytes of the log's records that are collected, and then applied in parallel.
const BATCH_BYTES: usize = 2 * 1024 * 1024;

/// How far loading is, for other threads.
#[derive(Debug, Default)]
pub struct LoadProgress {
    /// Bytes of all files.
    pub total_bytes: AtomicU64,
    /// Bytes that were read.
    pub loaded_bytes: AtomicU64,
    /// Keys at the end. Only the caller can count them.
    pub keys: AtomicU64,
}

/// Where the log continues. The default is the beginning of a new directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// The position at which the newest file begins.
    pub(crate) start: u64,
    /// The position after the last whole block.
    pub position: u64,
    /// The file offset after the last whole block.
    pub(crate) offset: u64,
    /// The file offset up to which the file is known to be durable.
    pub(crate) synced_offset: u64,
    /// The incomplete or invalid bytes at the end of the newest log file, if any.
    pub torn_tail: Option<TornTail>,
}

impl LogEnd {
    /// Returns the highest position up to which the log can have been durable. A torn write may destroy the whole page that it is in.
    pub fn durable_position_max(&self) -> u64 {
        const PAGE_BYTES: u64 = 4096;
        self.position + self.torn_tail.as_ref().map_or(0, |torn| torn.bytes + PAGE_BYTES)
    }
}

/// The end of a log whose last writes were interrupted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    /// The log file.
    pub path: PathBuf,
    /// The offset from which the file is not loaded.
    pub offset: u64,
    /// The number of bytes from there on.
    pub bytes: u64,
}

/// Records of one log file that wait to be applied.
#[derive(Default)]
struct ReplayBatch {
    /// By the snapshot file of their slots: the encoded records, each after the file offset of its block. One thread applies each queue.
    queues: [Vec<u8>; SNAPSHOT_FILES],
    bytes: usize,
}

impl ReplayBatch {
    fn push(&mut self, record: Record<'_>, offset: u64) {
        let queue = &mut self.queues[record.slot().map_or(0, snapshot_of_slot)];
        let start = queue.len();
        put_number(queue, offset);
        record.encode(queue);
        self.bytes += queue.len() - start;
    }
}

/// Calls `work` with each item, on several threads. Returns one of the errors, if there are any.
fn for_each_in_parallel<T: Sync>(
    items: &[T],
    work: impl Fn(&T) -> Result<(), DiskError> + Sync,
) -> Result<(), DiskError> {
    let next = AtomicUsize::new(0);
    let outcomes = task::in_parallel(items.len(), || {
        std::iter::from_fn(|| items.get(next.fetch_add(1, Relaxed))).try_for_each(&work)
    });
    outcomes.into_iter().collect()
}

/// Returns the error for the block at `offset` of a file.
fn damaged_at(path: &Path, offset: u64, reason: impl Display) -> DiskError {
    DiskError::damaged(path, format!("{reason} at byte {offset}"))
}

struct Loader<'a, F> {
    directory: &'a DataDirectory,
    progress: &'a LoadProgress,
    apply: F,
    /// By slot: the position from which the log has what its snapshot lacks.
    checkpoints: Vec<AtomicU64>,
}

impl DataDirectory {
    /// Calls `apply` with all records that make up the data, on several threads. The records of one slot come in order, and so do the
    /// topologies; a topology may be older than the first one.
    ///
    /// # Errors
    /// When a file cannot be read, is damaged or missing, or `apply` refuses a record. A refusal is reported as damage.
    pub fn load<F, E>(&self, progress: &LoadProgress, apply: F) -> Result<LogEnd, DiskError>
    where
        F: Fn(Record<'_>) -> Result<(), E> + Sync,
        E: Display,
    {
        let usage = self.usage()?;
        let snapshots = self.snapshots()?;
        progress.total_bytes.store(usage.log_bytes + usage.snapshot_bytes, Relaxed);
        let checkpoints = Slot::all().map(|_| AtomicU64::new(0)).collect();
        let loader = Loader { directory: self, progress, apply, checkpoints };
        for_each_in_parallel(&snapshots, |&index| loader.load_snapshot(index))?;

        let checkpoints = || loader.checkpoints.iter().map(|it| it.load(Relaxed));
        let first = checkpoints().min().unwrap_or(0);
        let last = checkpoints().max().unwrap_or(0);
        let logs = self.logs()?;
        let Some(skipped) = logs.iter().rposition(|&start| start <= first) else {
            let missing = (0..SNAPSHOT_FILES).find(|index| !snapshots.contains(index));
            return match missing {
                _ if logs.is_empty() && snapshots.is_empty() && self.is_new() => {
                    Ok(LogEnd::default())
                }
                Some(index) if !logs.is_empty() && !snapshots.is_empty() => {
                    Err(DiskError::damaged(&self.snapshot_path(index), "the file is missing"))
                }
                Some(_) | None => Err(DiskError::damaged(
                    self.path(),
                    format!("the log file with position {first} is missing"),
                )),
            };
        };
        let mut end = LogEnd { position: logs[skipped], ..LogEnd::default() };
        for &start in &logs[skipped..] {
            if start != end.position {
                let reason = format!(
                    "the log ends at position {}, and the next file begins at {start}",
                    end.position
                );
                return Err(DiskError::damaged(&self.log_path(end.start), reason));
            }
            end = loader.load_log(start, Some(&start) == logs.last())?;
        }
        if end.position < last {
            let reason =
                format!("the log ends at position {}, and was durable up to {last}", end.position);
            return Err(DiskError::damaged(&self.log_path(end.start), reason));
        }
        Ok(end)
    }

    fn is_new(&self) -> bool {
        self.initial_identity().is_none_or(|identity| identity.cluster.is_none())
    }
}

impl<F: Fn(Record<'_>) -> Result<(), E> + Sync, E: Display> Loader<'_, F> {
    fn reader(&self, path: &Path, position: u64) -> Result<BlockReader, DiskError> {
        File::open(path)
            .and_then(|file| BlockReader::new(file, self.directory.checksum_seed, position))
            .map_err(DiskError::io(path, "read"))
    }

    fn load_snapshot(&self, index: usize) -> Result<(), DiskError> {
        let path = self.directory.snapshot_path(index);
        let mut reader = self.reader(&path, 0)?;
        let mut slots = slots_of_snapshot(index).peekable();
        loop {
            let offset = reader.offset;
            let damaged = |reason: &str| damaged_at(&path, offset, reason);
            let (header, payload) = match reader.next().map_err(DiskError::io(&path, "read"))? {
                NextBlock::Block(_, []) if slots.peek().is_none() => break,
                NextBlock::Block(header, payload) => (header, payload),
                NextBlock::End => return Err(damaged("the file is truncated")),
                NextBlock::Invalid(reason) => return Err(damaged(reason)),
            };
            self.for_each_record(header, payload, damaged, |record, _| match record {
                _ if record.slot().is_some_and(|slot| slots.peek() != Some(&slot)) => {
                    Err(damaged("a slot out of sequence"))
                }
                Record::Checkpoint { slot, position } => {
                    self.checkpoints[slot.index()].store(position, Relaxed);
                    slots.next();
                    Ok(())
                }
                _ => (self.apply)(record).map_err(|error| damaged_at(&path, offset, error)),
            })?;
        }
        match reader.offset == reader.file_bytes {
            true => Ok(()),
            false => Err(DiskError::damaged(
                &path,
                format!("bytes after its end at byte {}", reader.offset),
            )),
        }
    }

    fn load_log(&self, start: u64, is_newest: bool) -> Result<LogEnd, DiskError> {
        let path = self.directory.log_path(start);
        let mut reader = self.reader(&path, start)?;
        // The blocks that no later header has named as durable: the lowest durable position that would prove each, and its offset.
        let mut unsynced = VecDeque::new();
        let mut batch = ReplayBatch::default();
        let torn_tail = loop {
            let offset = reader.offset;
            let damaged = |reason: &str| damaged_at(&path, offset, reason);
            match reader.next().map_err(DiskError::io(&path, "read"))? {
                NextBlock::Block(header, payload) => {
                    while unsynced.pop_front_if(|(end, _)| *end <= header.synced).is_some() {}
                    // A sync marker is written after the sync that it names, so only a later position shows that it is durable.
                    unsynced.push_back((header.position + header.length.max(1), offset));
                    self.for_each_record(
                        header,
                        payload,
                        damaged,
                        |record, position| match record.slot() {
                            Some(slot)
                                if position < self.checkpoints[slot.index()].load(Relaxed) =>
                            {
                                Ok(())
                            }
                            Some(_) | None => self.replay(&mut batch, record, &path, offset),
                        },
                    )?;
                }
                NextBlock::End => break None,
                NextBlock::Invalid(reason) => {
                    if !is_newest
                        || reader.has_later_sync_marker().map_err(DiskError::io(&path, "read"))?
                    {
                        return Err(damaged(reason));
                    }
                    break Some(TornTail {
                        path: path.clone(),
                        offset,
                        bytes: reader.file_bytes - offset,
                    });
                }
            }
        };
        self.apply_batch(&mut batch, &path)?;
        let synced_offset = unsynced.front().map_or(reader.offset, |(_, offset)| *offset);
        Ok(LogEnd {
            start,
            position: reader.position,
            offset: reader.offset,
            synced_offset,
            torn_tail,
        })
    }

    /// Adds a record of the block at `offset` to the batch, and applies the batch when it is full.
    fn replay(
        &self,
        batch: &mut ReplayBatch,
        record: Record<'_>,
        path: &Path,
        offset: u64,
    ) -> Result<(), DiskError> {
        // A large record is not copied.
        if matches!(record, Record::Changes { effects, .. } if effects.len() >= BATCH_BYTES) {
            self.apply_batch(batch, path)?;
            return (self.apply)(record).map_err(|error| damaged_at(path, offset, error));
        }
        batch.push(record, offset);
        if batch.bytes < BATCH_BYTES { Ok(()) } else { self.apply_batch(batch, path) }
    }

    /// Applies the records of a batch, and empties it.
    fn apply_batch(&self, batch: &mut ReplayBatch, path: &Path) -> Result<(), DiskError> {
        let mut queues = Vec::from(std::mem::take(batch).queues);
        queues.retain(|queue| !queue.is_empty());
        for_each_in_parallel(&queues, |queue| {
            let mut rest = ByteReader(queue);
            while let Some(offset) = rest.number() {
                let record = Record::decode(&mut rest).expect("the batch has encoded it");
                (self.apply)(record).map_err(|error| damaged_at(path, offset, error))?;
            }
            Ok(())
        })
    }

    /// Calls `visit` with each record of a block and its position.
    fn for_each_record(
        &self,
        header: BlockHeader,
        payload: &[u8],
        damaged: impl Fn(&str) -> DiskError,
        mut visit: impl FnMut(Record<'_>, u64) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let mut rest = ByteReader(payload);
        while !rest.0.is_empty() {
            let position = header.position + (payload.len() - rest.0.len()) as u64;
            let record = Record::decode(&mut rest);
            visit(record.ok_or_else(|| damaged("a malformed record in the block"))?, position)?;
        }
        self.progress.loaded_bytes.fetch_add((HEADER_BYTES + payload.len()) as u64, Relaxed);
        Ok(())
    }
}
