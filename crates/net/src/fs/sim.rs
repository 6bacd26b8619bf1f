//! The simulated file system: each host has one directory, whatever its path. Its files outlive the host's processes.

mod disk;
mod inode;

use std::io;
use std::path::Path;

use self::disk::NameChange;
pub use self::disk::{Breakpoint, DiskFaults, SimDisk, with_disk};
pub(crate) use self::disk::{added_latency, remove_disks};
use self::inode::SharedInode;
use crate::sim;

/// An open file.
#[derive(Debug)]
pub struct File {
    host: u32,
    inode: SharedInode,
}

/// The lock of a directory. A simulated host has one process at a time.
#[derive(Debug)]
pub struct DirectoryLock;

impl File {
    /// Creates an empty file in place of an existing one.
    pub fn create(path: &Path) -> io::Result<Self> {
        let host = sim::host();
        let name = name(path);
        with_disk(host, |disk| {
            disk.begin_write(Some(&name))?;
            let inode = disk.find(&name).unwrap_or_else(|_| {
                let inode = SharedInode::default();
                disk.change_name(NameChange { from: None, to: Some(name), inode: inode.clone() });
                inode
            });
            inode.lock().truncate(0);
            Ok(Self { host, inode })
        })
    }

    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        let host = sim::host();
        with_disk(host, |disk| disk.find(&name(path))).map(|inode| Self { host, inode })
    }

    /// Opens a file for reading and writing.
    pub fn open_writable(path: &Path) -> io::Result<Self> {
        Self::open(path)
    }

    /// Returns the length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.inode.lock().cached().len() as u64)
    }

    /// Fills `buffer` with the bytes from `offset` on.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let inode = self.inode.lock();
        let bytes = inode.cached().get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    /// Writes `bytes` at `offset`. After an error any part of them may have been written.
    pub fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        with_disk(self.host, |disk| {
            let was_halted = disk.is_halted();
            let outcome = disk.begin_write(None);
            let wanted = match outcome {
                Ok(()) => bytes.len() as u64,
                Err(_) if was_halted => 0,
                Err(_) => sim::random_u64() % (bytes.len() as u64 + 1),
            };
            let length = wanted.min(disk.size_max(&self.inode).saturating_sub(offset)) as usize;
            self.inode.lock().write(&bytes[..length], offset as usize);
            outcome?;
            if length < bytes.len() { Err(disk.no_space()) } else { Ok(()) }
        })
    }

    /// Cuts the file to `bytes`, and releases the space that was [allocated](Self::allocate) behind them.
    pub fn truncate(&self, bytes: u64) -> io::Result<()> {
        with_disk(self.host, |disk| disk.begin_write(None))?;
        self.inode.lock().truncate(bytes as usize);
        Ok(())
    }

    /// Allocates disk space for `bytes` from `offset` on. The length of the file stays.
    pub fn allocate(&self, offset: u64, bytes: u64) -> io::Result<()> {
        with_disk(self.host, |disk| {
            disk.begin_write(None)?;
            if offset + bytes > disk.size_max(&self.inode) {
                return Err(disk.no_space());
            }
            self.inode.lock().allocate(offset + bytes);
            Ok(())
        })
    }

    /// Succeeds, because a simulated disk has no reserved space.
    pub fn check_space(&self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }

    /// Makes content and length durable. After an error, what was written since the last sync has to be written again.
    pub fn sync(&self) -> io::Result<()> {
        with_disk(self.host, |disk| {
            let outcome = disk.begin_sync();
            match outcome {
                Ok(()) => self.inode.lock().sync(),
                Err(_) if disk.is_halted() => {}
                Err(_) => self.inode.lock().fail_sync(),
            }
            outcome
        })
    }
}

/// Does nothing: the directory of a host always exists.
pub fn create_directory(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Locks the directory.
pub fn lock_directory(_path: &Path) -> io::Result<Option<DirectoryLock>> {
    Ok(Some(DirectoryLock))
}

/// Makes the names in the directory durable.
pub fn sync_directory(_path: &Path) -> io::Result<()> {
    with_disk(sim::host(), |disk| disk.begin_sync().map(|()| disk.sync_names()))
}

/// Returns the names in the directory.
pub fn list(_path: &Path) -> io::Result<Vec<String>> {
    Ok(with_disk(sim::host(), |disk| disk.names()))
}

/// Renames a file atomically, in place of an existing one.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    change_name(name(from), Some(name(to)))
}

/// Removes a file.
pub fn remove(path: &Path) -> io::Result<()> {
    change_name(name(path), None)
}

/// Returns the length of a file in bytes.
pub fn size(path: &Path) -> io::Result<u64> {
    File::open(path)?.size()
}

/// Returns the free bytes of the disk.
pub fn available_bytes(_path: &Path) -> io::Result<u64> {
    Ok(with_disk(sim::host(), |disk| disk.available_bytes()))
}

/// Returns the size of this host's disk, in bytes.
pub fn capacity_bytes(_path: &Path) -> io::Result<u64> {
    Ok(with_disk(sim::host(), |disk| disk.capacity_bytes()))
}

fn change_name(from: String, to: Option<String>) -> io::Result<()> {
    with_disk(sim::host(), |disk| {
        let inode = disk.find(&from)?;
        disk.begin_write(Some(to.as_ref().unwrap_or(&from)))?;
        disk.change_name(NameChange { from: Some(from), to, inode });
        Ok(())
    })
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
