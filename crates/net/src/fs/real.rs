//! The file system of the machine.

use std::fs::{DirBuilder, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The bytes of each file system that this process leaves to others.
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Leaves this many bytes of a file system to other processes, but at most an eighth. They do not count as available.
pub fn reserve_space(bytes: u64) {
    RESERVED_BYTES.store(bytes, Relaxed);
}

fn unreserved_bytes(figures: &rustix::fs::StatVfs) -> u64 {
    let bytes = |blocks: u64| blocks.saturating_mul(figures.f_frsize);
    let reserved_bytes = RESERVED_BYTES.load(Relaxed).min(bytes(figures.f_blocks) / 8);
    bytes(figures.f_bavail).saturating_sub(reserved_bytes)
}

/// An open file.
#[derive(Debug)]
pub struct File(std::fs::File);

/// Keeps other processes out of a directory until it is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    _directory: std::fs::File,
}

impl File {
    /// Creates an empty file that only its owner may read, in place of an existing one.
    pub fn create(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path).map(Self)
    }

    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        std::fs::File::open(path).map(Self)
    }

    /// Opens a file for reading and writing.
    pub fn open_writable(path: &Path) -> io::Result<Self> {
        OpenOptions::new().read(true).write(true).open(path).map(Self)
    }

    /// Returns the length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    /// Fills `buffer` with the bytes from `offset` on.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    /// Writes `bytes` at `offset`. After an error any part of them may have been written.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    /// Cuts the file to `bytes`, and releases the space that was [allocated](Self::allocate) behind them.
    pub fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    /// Allocates disk space for `bytes` from `offset` on, if the file system can. The length of the file stays.
    pub fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        self.check_space(bytes)?;
        crate::os::allocate(&self.0, offset, bytes)
    }

    /// Fails as on a full disk if `bytes` more would take [reserved space](reserve_space).
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        if RESERVED_BYTES.load(Relaxed) == 0
            || unreserved_bytes(&rustix::fs::fstatvfs(&self.0)?) >= bytes
        {
            return Ok(());
        }
        let reason = "No space left on device, apart from the reserve for the cluster's state";
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Makes content and length durable. After an error, what was written since the last sync has to be written again: Linux
    /// marks its pages as clean.
    pub fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// Creates a directory and its parents durably, for their owner only, unless they exist.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
    create_directory(parent)?;
    // Recursive, so that it may have been created meanwhile.
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    sync_directory(parent)
}

/// Locks a directory. Returns `None` if it is locked already.
pub fn lock_directory(path: &Path) -> io::Result<Option<DirectoryLock>> {
    let directory = std::fs::File::open(path)?;
    match directory.try_lock() {
        Ok(()) => Ok(Some(DirectoryLock { _directory: directory })),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

/// Returns the names in a directory, in no particular order.
pub fn list(path: &Path) -> io::Result<Vec<String>> {
    std::fs::read_dir(path)?.map(|it| Ok(it?.file_name().to_string_lossy().into_owned())).collect()
}

/// Renames a file atomically, in place of an existing one.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    std::fs::rename(from, to)
}

/// Removes a file.
pub fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)
}

/// Returns the length of a file in bytes, without opening it.
pub fn size(path: &Path) -> io::Result<u64> {
    Ok(std::fs::metadata(path)?.len())
}

/// Returns the size of the file system of a directory, in bytes.
pub fn capacity_bytes(path: &Path) -> io::Result<u64> {
    let figures = rustix::fs::statvfs(path)?;
    Ok(figures.f_blocks.saturating_mul(figures.f_frsize))
}

/// Returns the bytes that are free for this user on the file system of a directory.
pub fn available_bytes(path: &Path) -> io::Result<u64> {
    Ok(unreserved_bytes(&rustix::fs::statvfs(path)?))
}
