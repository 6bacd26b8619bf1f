//! The content of a simulated file: in the page cache, and on the disk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::sim;

/// The unit in which writes reach the disk or are lost. Smaller than a real sector, so that short blocks are torn too.
const SECTOR_BYTES: usize = 64;

/// An inode that names and open files refer to.
#[derive(Debug, Clone, Default)]
pub(super) struct SharedInode(Arc<Mutex<Inode>>);

/// The content of one file.
#[derive(Debug, Default)]
pub(super) struct Inode {
    cached: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that the next sync makes durable, oldest first.
    unsynced: Vec<ContentChange>,
    /// The offset up to which disk space is allocated.
    allocated: u64,
}

#[derive(Debug)]
enum ContentChange {
    Write { offset: usize, bytes: Vec<u8> },
    Truncate { length: usize },
}

impl SharedInode {
    /// Creates a file whose content is on the disk.
    pub(super) fn durable(bytes: &[u8]) -> Self {
        let inode = Inode { cached: bytes.to_vec(), durable: bytes.to_vec(), ..Inode::default() };
        Self(Arc::new(Mutex::new(inode)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inode> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inode {
    /// Returns the content that a process reads.
    pub(super) fn cached(&self) -> &[u8] {
        &self.cached
    }

    /// Returns the disk space that the file takes.
    pub(super) fn used_bytes(&self) -> u64 {
        self.allocated.max(self.cached.len() as u64)
    }

    pub(super) fn allocate(&mut self, end: u64) {
        self.allocated = self.allocated.max(end);
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        if !bytes.is_empty() {
            overwrite(&mut self.cached, bytes, offset);
            self.unsynced.push(ContentChange::Write { offset, bytes: bytes.to_vec() });
        }
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.cached.resize(length, 0);
        self.allocated = 0;
        self.unsynced.push(ContentChange::Truncate { length });
    }

    /// Makes all changes durable, except the writes that a failed sync has dropped.
    pub(super) fn sync(&mut self) {
        self.write_back(100);
        self.durable.resize(self.cached.len(), 0);
    }

    /// Makes some writes durable and marks the others as clean, as Linux does: no later sync writes them.
    pub(super) fn fail_sync(&mut self) {
        let is_truncate = |change: &ContentChange| matches!(change, ContentChange::Truncate { .. });
        let drops_all = sim::random_u64().is_multiple_of(2);
        self.unsynced
            .retain(|it| is_truncate(it) || !drops_all && !sim::random_u64().is_multiple_of(4));
        self.write_back(100);
    }

    /// Drops the page cache. A random part of the unsynced changes has reached the disk.
    pub(super) fn lose_power(&mut self) {
        let percent = [0, 0, 50, 95, 100, 100][sim::random_u64() as usize % 6];
        if sim::random_u64().is_multiple_of(2) {
            self.unsynced.truncate(sim::random_u64() as usize % (self.unsynced.len() + 1));
        }
        self.write_back(percent);
        // The length may have reached the disk without the sectors.
        let unwritten = self.cached.len().saturating_sub(self.durable.len());
        if sim::random_u64().is_multiple_of(3) {
            let length = self.durable.len() + sim::random_u64() as usize % (unwritten + 1);
            self.durable.resize(length, 0);
        }
        self.cached.clone_from(&self.durable);
    }

    /// Makes each unsynced sector and truncation durable with a probability of `percent`, and drops the others.
    fn write_back(&mut self, percent: u64) {
        let is_kept = || percent == 100 || sim::random_u64() % 100 < percent;
        for change in std::mem::take(&mut self.unsynced) {
            match change {
                ContentChange::Truncate { length } if is_kept() => self.durable.resize(length, 0),
                ContentChange::Truncate { .. } => {}
                ContentChange::Write { offset, bytes } if percent == 100 => {
                    overwrite(&mut self.durable, &bytes, offset);
                }
                ContentChange::Write { mut offset, bytes } => {
                    let first = (SECTOR_BYTES - offset % SECTOR_BYTES).min(bytes.len());
                    let (first, rest) = bytes.split_at(first);
                    for sector in std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)) {
                        if is_kept() {
                            overwrite(&mut self.durable, sector, offset);
                        }
                        offset += sector.len();
                    }
                }
            }
        }
    }
}

/// Copies `bytes` to `offset`, and fills a gap before them with zeros.
fn overwrite(content: &mut Vec<u8>, bytes: &[u8], offset: usize) {
    content.resize(content.len().max(offset), 0);
    let (inside, behind) = bytes.split_at(bytes.len().min(content.len() - offset));
    content[offset..][..inside.len()].copy_from_slice(inside);
    content.extend_from_slice(behind);
}
