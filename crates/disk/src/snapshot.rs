//! Writes snapshot files. Each holds a sixteenth of the slots and one unsharded database at most. So a compaction needs little spare
//! disk, and saving and loading can use several cores.

use std::path::PathBuf;

use annulet_net::fs::{self, File};
use annulet_ring::Slot;

use crate::block::{BlockHeader, HEADER_BYTES};
use crate::directory::{DataDirectory, TEMPORARY};
use crate::error::DiskError;

/// The number of snapshot files.
pub const SNAPSHOT_FILES: usize = 16;
/// The most unsynced bytes of all files that are being written, so that the log's syncs do not wait behind a large one.
const UNSYNCED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns the index of the snapshot file that holds a slot.
pub(crate) fn snapshot_of_slot(slot: Slot) -> usize {
    slot.database().map_or(slot.index(), usize::from) % SNAPSHOT_FILES
}

/// Returns the slots of one snapshot file, in the file's order.
pub fn slots_of_snapshot(index: usize) -> impl Iterator<Item = Slot> {
    let ordinary = Slot::all().skip(index).step_by(SNAPSHOT_FILES);
    ordinary.filter(|slot| slot.database().is_none()).chain(Slot::of_database(index as u8))
}

/// A snapshot file under a temporary name, which is removed unless it is committed.
#[derive(Debug)]
pub struct SnapshotWriter<'a> {
    directory: &'a DataDirectory,
    index: usize,
    path: PathBuf,
    file: File,
    offset: u64,
    position: u64,
    synced_offset: u64,
    unsynced_bytes_max: u64,
}

impl<'a> SnapshotWriter<'a> {
    /// Begins the file with this index. Up to `writers` files are written at a time, each with another index.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn create(
        directory: &'a DataDirectory,
        index: usize,
        writers: usize,
    ) -> Result<Self, DiskError> {
        let path = directory.snapshot_path(index).with_added_extension(TEMPORARY);
        let unsynced_bytes_max = UNSYNCED_BYTES_MAX / writers.max(1) as u64;
        let file = File::create(&path).map_err(DiskError::io(&path, "create"))?;
        Ok(Self {
            directory,
            index,
            path,
            file,
            offset: 0,
            position: 0,
            synced_offset: 0,
            unsynced_bytes_max,
        })
    }

    /// Writes whole records as one block.
    ///
    /// # Errors
    /// When the disk is full or fails; the writer cannot be used further.
    pub fn write(&mut self, records: &[u8]) -> Result<(), DiskError> {
        if records.is_empty() { Ok(()) } else { self.write_block(records) }
    }

    fn write_block(&mut self, records: &[u8]) -> Result<(), DiskError> {
        let header = BlockHeader::encode(
            self.directory.checksum_seed,
            self.position,
            0,
            [records].into_iter(),
        );
        self.file
            .check_space(records.len() as u64)
            .and_then(|()| self.file.write_at(&header, self.offset))
            .and_then(|()| self.file.write_at(records, self.offset + HEADER_BYTES as u64))
            .map_err(DiskError::io(&self.path, "write"))?;
        self.offset += (HEADER_BYTES + records.len()) as u64;
        self.position += records.len() as u64;
        if records.is_empty() || self.offset - self.synced_offset >= self.unsynced_bytes_max {
            self.file.sync().map_err(DiskError::io(&self.path, "sync"))?;
            self.synced_offset = self.offset;
        }
        Ok(())
    }

    /// Ends the file with an empty block, and makes it durable in place of the old one. The log must be durable up to the file's last
    /// checkpoint.
    ///
    /// # Errors
    /// When the disk is full or fails; then the old file or the new one is there.
    pub fn commit(mut self) -> Result<(), DiskError> {
        self.write_block(&[])?;
        self.directory.commit(&self.path, &self.directory.snapshot_path(self.index))
    }
}

impl Drop for SnapshotWriter<'_> {
    fn drop(&mut self) {
        // It is gone after a commit. If it stays, the next snapshot removes it.
        let _ = fs::remove(&self.path);
    }
}
