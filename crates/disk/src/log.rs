//! Appends to the write-ahead log.
//!
//! The writer keeps every block until it is durable. After a failed write or sync it writes them all again, at the same offsets. So the
//! log never has a hole, and no failed fsync is trusted a second time.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use annulet_net::fs::{self, File};

use crate::block::BlockHeader;
use crate::directory::DataDirectory;
use crate::error::DiskError;
use crate::load::LogEnd;

/// Disk space that is allocated ahead of the log's end, so that a full disk is noticed before a write needs the space. More is
/// allocated when half of it is left.
const PREALLOCATED_BYTES: u64 = 4 * 1024 * 1024;

/// The writer of the newest log file.
#[derive(Debug)]
pub struct LogWriter {
    directory: Arc<DataDirectory>,
    file: Arc<File>,
    /// The position at which the file begins.
    start: u64,
    /// The position after the last appended record.
    position: u64,
    /// The position up to which the log is durable.
    synced: u64,
    /// The highest durable position that a block header names.
    marked_synced: u64,
    /// The bytes of the file from `synced_offset` on.
    unsynced: VecDeque<Arc<Vec<u8>>>,
    synced_offset: u64,
    /// The number of the parts of `unsynced` that are written, and the offset after them.
    written_parts: usize,
    written_offset: u64,
    allocated_offset: u64,
    is_name_synced: bool,
}

/// A sync that may run on another thread while the writer goes on. There is at most one at a time.
#[derive(Debug, Clone)]
pub struct PendingSync {
    file: Arc<File>,
    path: PathBuf,
    /// The directory, if the name of the file is not durable yet.
    directory: Option<Arc<DataDirectory>>,
    parts: usize,
    offset: u64,
    position: u64,
}

impl PendingSync {
    /// Makes durable what was written when the sync was begun.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn run(&self) -> Result<(), DiskError> {
        self.file.sync().map_err(DiskError::io(&self.path, "sync"))?;
        let Some(directory) = &self.directory else { return Ok(()) };
        fs::sync_directory(directory.path()).map_err(DiskError::io(directory.path(), "sync"))
    }
}

impl LogWriter {
    /// Continues the log at the `end` that loading has found: cuts a torn tail, and makes the rest durable. Creates the first log file
    /// of a new directory.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn open(directory: Arc<DataDirectory>, end: &LogEnd) -> Result<Self, DiskError> {
        directory.has_log_writer.store(true, SeqCst);
        let path = directory.log_path(end.start);
        let open = || {
            let file =
                if end.offset == 0 { File::create(&path)? } else { File::open_writable(&path)? };
            file.truncate(end.offset)?;
            // If the earlier process had a failed sync, these bytes are only in the page cache, and no sync would write them.
            let mut rest = vec![0; (end.offset - end.synced_offset) as usize];
            file.read_at(&mut rest, end.synced_offset).map(|()| (file, rest))
        };
        let (file, rest) = open().map_err(DiskError::io(&path, "write"))?;
        let mut writer = Self {
            directory,
            file: Arc::new(file),
            start: end.start,
            position: end.position,
            synced: end.start,
            marked_synced: end.start,
            unsynced: VecDeque::from([Arc::new(rest)]),
            synced_offset: end.synced_offset,
            written_parts: 0,
            written_offset: end.synced_offset,
            allocated_offset: 0,
            is_name_synced: false,
        };
        writer.flush().map(|()| writer)
    }

    fn path(&self) -> PathBuf {
        self.directory.log_path(self.start)
    }

    /// Returns the position after the last appended record.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the position up to which the log is durable.
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Appends whole records as one block, in memory: the bytes of `shared`, which are not copied, and then `last`.
    pub fn append(&mut self, shared: Vec<Arc<Vec<u8>>>, last: &[u8]) {
        let parts = shared.iter().map(|part| part.as_slice()).chain([last]);
        let header = BlockHeader::encode(
            self.directory.checksum_seed,
            self.position,
            self.synced,
            parts.clone(),
        );
        self.position += parts.map(|part| part.len() as u64).sum::<u64>();
        self.marked_synced = self.synced;
        if shared.is_empty() {
            self.unsynced.push_back(Arc::new([&header, last].concat()));
        } else {
            self.unsynced.push_back(Arc::new(header.to_vec()));
            self.unsynced.extend(shared);
            self.unsynced.push_back(Arc::new(last.to_vec()));
        }
    }

    /// Appends an empty block if no header names the durable position yet. Without it, damage to the last blocks would pass for a
    /// torn write.
    pub fn append_sync_marker(&mut self) {
        if self.marked_synced < self.synced {
            self.append(Vec::new(), &[]);
        }
    }

    /// Writes all appended blocks to the file. They then survive the end of the process, but not a power loss.
    ///
    /// # Errors
    /// When the disk is full or fails. The next call tries again.
    pub fn write(&mut self) -> Result<(), DiskError> {
        let bytes: u64 = self.unsynced.range(self.written_parts..).map(|it| it.len() as u64).sum();
        // Smaller writes go to preallocated space.
        if bytes > PREALLOCATED_BYTES {
            self.file.check_space(bytes).map_err(DiskError::io(&self.path(), "write"))?;
        }
        while let Some(part) = self.unsynced.get(self.written_parts) {
            if let Err(error) = self.file.write_at(part, self.written_offset) {
                return Err(DiskError::io(&self.path(), "write")(error));
            }
            self.written_parts += 1;
            self.written_offset += part.len() as u64;
        }
        Ok(())
    }

    /// Allocates space for the next blocks if little is left.
    ///
    /// # Errors
    /// When the disk is full. What is left can still be written.
    pub fn preallocate(&mut self) -> Result<(), DiskError> {
        if self.allocated_offset < self.written_offset + PREALLOCATED_BYTES / 2 {
            let allocated = self.file.allocate(self.written_offset, PREALLOCATED_BYTES);
            allocated.map_err(DiskError::io(&self.path(), "allocate space"))?;
            self.allocated_offset = self.written_offset + PREALLOCATED_BYTES;
        }
        Ok(())
    }

    /// Begins a sync. All appended blocks must have been [written](Self::write).
    pub fn begin_sync(&self) -> PendingSync {
        debug_assert_eq!(self.written_parts, self.unsynced.len());
        PendingSync {
            file: Arc::clone(&self.file),
            path: self.path(),
            directory: (!self.is_name_synced).then(|| Arc::clone(&self.directory)),
            parts: self.written_parts,
            offset: self.written_offset,
            position: self.position,
        }
    }

    /// Takes the outcome of a sync, and returns it. After an error, all blocks that are not durable count as unwritten.
    pub fn finish_sync(
        &mut self,
        sync: &PendingSync,
        outcome: Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        if outcome.is_ok() {
            self.unsynced.drain(..sync.parts);
            self.written_parts -= sync.parts;
            (self.synced, self.synced_offset, self.is_name_synced) =
                (sync.position, sync.offset, true);
        } else {
            (self.written_parts, self.written_offset) = (0, self.synced_offset);
        }
        outcome
    }

    /// Writes all appended blocks and makes them durable. No sync may be pending.
    ///
    /// # Errors
    /// When the disk is full or fails. The next call tries again.
    pub fn flush(&mut self) -> Result<(), DiskError> {
        self.write()?;
        let sync = self.begin_sync();
        self.finish_sync(&sync, sync.run())
    }

    /// Continues in a new file, unless the present one has no records, and returns the position at which the file begins. The log must
    /// have been [flushed](Self::flush) since the last block.
    ///
    /// # Errors
    /// When the file cannot be created. The old one is still in use then.
    pub fn rotate(&mut self) -> Result<u64, DiskError> {
        debug_assert!(self.unsynced.is_empty(), "only the newest file may have a torn tail");
        if self.position > self.start {
            let path = self.directory.log_path(self.position);
            let file = File::create(&path).map_err(DiskError::io(&path, "create"))?;
            // Only releases the preallocated space.
            let _ = self.file.truncate(self.written_offset);
            (self.file, self.start, self.marked_synced) =
                (Arc::new(file), self.position, self.position);
            (self.synced_offset, self.written_offset, self.allocated_offset) = (0, 0, 0);
            self.is_name_synced = false;
        }
        Ok(self.start)
    }
}
