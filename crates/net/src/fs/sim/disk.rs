//! The disk of a simulated host: the names of its files, its faults, and what a power loss leaves of it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::inode::SharedInode;
use crate::sim;

/// The size of a disk that is not full.
const CAPACITY_BYTES: u64 = 1 << 40;

thread_local! {
    /// The disks of the run on this thread, by the number of their host.
    static DISKS: RefCell<BTreeMap<u32, SimDisk>> = RefCell::default();
}

/// The disk of one host.
#[derive(Debug, Default)]
pub struct SimDisk {
    /// The present faults.
    pub faults: DiskFaults,
    /// Where the process halts.
    pub breakpoint: Option<Breakpoint>,
    /// The number of operations that a fault has failed since the process started.
    pub errors: u64,
    host: u32,
    is_halted: bool,
    names: BTreeMap<String, SharedInode>,
    durable_names: BTreeMap<String, SharedInode>,
    /// The changes that the next sync of the directory makes durable, oldest first.
    unsynced_names: Vec<NameChange>,
}

/// The faults of a disk. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// The bytes that all files may take together; beyond them writes fail with `ENOSPC`.
    pub capacity_bytes: Option<u64>,
    /// Percentage of writes and changes of names that fail with `EIO`.
    pub write_error_percent: u64,
    /// Percentage of syncs that fail with `EIO`.
    pub sync_error_percent: u64,
    /// Time that is added before and after [work on the disk](crate::task::on_disk).
    pub added_latency: Duration,
    /// The virtual time until which such work waits.
    pub stalled_until: Duration,
    /// The virtual time until which a write or a change of a name blocks its thread.
    pub writes_hang_until: Duration,
    /// The virtual time until which a sync blocks its thread.
    pub syncs_hang_until: Duration,
}

/// A point between two operations on the disk, at which the process [halts](SimDisk::halt).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Breakpoint {
    /// Counting begins when a name with this suffix is created or removed; `None`: at once.
    pub suffix: Option<&'static str>,
    /// The number of writes and syncs that still take effect from then on.
    pub operations: u64,
}

/// The creation, renaming or removal of a file. A power loss keeps or undoes it as a whole.
#[derive(Debug)]
pub(super) struct NameChange {
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    pub(super) inode: SharedInode,
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, SharedInode>) {
        self.from.as_ref().and_then(|from| names.remove(from));
        names.extend(self.to.clone().map(|to| (to, self.inode.clone())));
    }
}

/// Calls `use_it` with the disk of a host, which is empty at first.
pub fn with_disk<T>(host: u32, use_it: impl FnOnce(&mut SimDisk) -> T) -> T {
    let new = || SimDisk { host, ..SimDisk::default() };
    DISKS.with_borrow_mut(|disks| use_it(disks.entry(host).or_insert_with(new)))
}

/// Returns the time that a fault adds to work on the disk of the running host.
pub(crate) fn added_latency() -> Duration {
    let faults = with_disk(sim::host(), |disk| disk.faults);
    faults.added_latency + faults.stalled_until.saturating_sub(sim::elapsed())
}

/// Removes all disks before a new run on this thread.
pub(crate) fn remove_disks() {
    DISKS.with_borrow_mut(BTreeMap::clear);
}

/// What the simulator calls.
impl SimDisk {
    /// Lets no further operation take effect, not even those of destructors, since the process is about to be killed.
    pub fn halt(&mut self) {
        (self.is_halted, self.breakpoint) = (true, None);
    }

    /// Whether the disk was [halted](Self::halt), or its process has reached the breakpoint.
    pub fn is_halted(&self) -> bool {
        self.is_halted
    }

    /// Prepares the disk for a new process.
    pub fn restart(&mut self) {
        (self.is_halted, self.errors) = (false, 0);
    }

    /// Keeps what is durable, and a random part of the rest.
    pub fn lose_power(&mut self) {
        let percent = [0, 50, 50, 100][sim::random_u64() as usize % 4];
        self.unsynced_names.retain(|_| sim::random_u64() % 100 < percent);
        self.sync_names();
        self.names.clone_from(&self.durable_names);
        self.names.values().for_each(|inode| inode.lock().lose_power());
    }

    /// Returns the names and the contents of all files, as a backup tool would read them now.
    pub fn copy_files(&self) -> BTreeMap<String, Vec<u8>> {
        self.names.iter().map(|(name, it)| (name.clone(), it.lock().cached().to_vec())).collect()
    }

    /// Replaces all files by these ones, which are durable at once. No process may run.
    pub fn replace_files(&mut self, files: &BTreeMap<String, Vec<u8>>) {
        let file = |(name, bytes): (&String, &Vec<u8>)| (name.clone(), SharedInode::durable(bytes));
        self.names = files.iter().map(file).collect();
        self.durable_names.clone_from(&self.names);
        self.unsynced_names.clear();
    }

    /// Returns the disk space that all files take.
    pub fn used_bytes(&self) -> u64 {
        self.names.values().map(|inode| inode.lock().used_bytes()).sum()
    }
}

/// What the file system calls.
impl SimDisk {
    /// Counts a write, or a change of the given name, and returns its error if it fails.
    pub(super) fn begin_write(&mut self, name: Option<&str>) -> io::Result<()> {
        if let (Some(breakpoint), Some(name)) = (&mut self.breakpoint, name) {
            breakpoint.suffix.take_if(|suffix| name.ends_with(*suffix));
        }
        sim::thread::block(self.faults.writes_hang_until);
        self.begin_operation(self.faults.write_error_percent)
    }

    /// Counts a sync, and returns its error if it fails.
    pub(super) fn begin_sync(&mut self) -> io::Result<()> {
        sim::thread::block(self.faults.syncs_hang_until);
        self.begin_operation(self.faults.sync_error_percent)
    }

    fn begin_operation(&mut self, error_percent: u64) -> io::Result<()> {
        match &mut self.breakpoint {
            Some(Breakpoint { suffix: None, operations: 0 }) => {
                // The process runs until the end of the simulation's step, and must send nothing meanwhile.
                sim::pause(self.host);
                self.halt();
            }
            Some(Breakpoint { suffix: None, operations }) => *operations -= 1,
            Some(_) | None => {}
        }
        if self.is_halted {
            return Err(io::Error::other("the process has halted"));
        }
        if error_percent > 0 && sim::random_u64() % 100 < error_percent {
            self.errors += 1;
            return Err(io::Error::other("input/output error"));
        }
        Ok(())
    }

    /// Counts an operation that fails for lack of space, and returns its error.
    pub(super) fn no_space(&mut self) -> io::Error {
        self.errors += 1;
        io::ErrorKind::StorageFull.into()
    }

    pub(super) fn capacity_bytes(&self) -> u64 {
        self.faults.capacity_bytes.unwrap_or(CAPACITY_BYTES)
    }

    pub(super) fn available_bytes(&self) -> u64 {
        self.faults.capacity_bytes.map_or(CAPACITY_BYTES, |it| it.saturating_sub(self.used_bytes()))
    }

    /// Returns the size to which a file can grow.
    pub(super) fn size_max(&self, inode: &SharedInode) -> u64 {
        let available_bytes = self.available_bytes();
        inode.lock().used_bytes() + available_bytes
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.names.keys().cloned().collect()
    }

    pub(super) fn find(&self, name: &str) -> io::Result<SharedInode> {
        self.names.get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }

    pub(super) fn sync_names(&mut self) {
        self.unsynced_names.drain(..).for_each(|change| change.apply(&mut self.durable_names));
    }
}
