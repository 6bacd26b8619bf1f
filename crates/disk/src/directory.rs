//! The directory itself: its lock, the names of its files, and the identity file.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use annulet_net::fs::{self, DirectoryLock, File};
use annulet_net::random;
use annulet_ring::{Incarnation, NodeId};
use serde::{Deserialize, Serialize};

use crate::error::DiskError;
use crate::snapshot::SNAPSHOT_FILES;

/// The version of all files of a directory, including the encoding of effects.
pub(crate) const FORMAT: u32 = 5;

/// The earliest format that this release opens. Format 5 has only added effects, and a node saves its identity before it logs any.
const FORMAT_MIN: u32 = 4;
const IDENTITY: &str = "identity";
const FIRST_LINE: &str = "annulet data directory, format ";
const IDENTITY_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// The extension of a file that is being written.
pub(crate) const TEMPORARY: &str = "tmp";

/// Whose data a directory holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's id. It stays when the node's address changes.
    pub node_id: NodeId,
    /// The cluster; `None` until a NameNode has accepted the node.
    pub cluster: Option<ClusterIdentity>,
    /// The latest processes that have used the directory, oldest first. A copy of the directory lacks those after it was made.
    pub incarnations: Vec<Incarnation>,
}

/// The cluster to which a directory belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// The cluster's id.
    pub id: String,
    /// The seed of the key hash.
    pub hash_seed: u64,
}

#[derive(Serialize, Deserialize)]
struct IdentityFile {
    /// The number in the first line.
    #[serde(skip)]
    format: u32,
    checksum_seed: u32,
    identity: Identity,
}

/// The bytes of a directory's files, and those that are free on its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes of all log files.
    pub log_bytes: u64,
    /// Bytes of all snapshot files.
    pub snapshot_bytes: u64,
    /// Free bytes of the file system.
    pub available_bytes: u64,
    /// All bytes of the file system.
    pub capacity_bytes: u64,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    pub(crate) checksum_seed: u32,
    /// The identity that it had when it was opened; `None` if it was new.
    initial: Option<Identity>,
    /// The format that the directory had when it was opened.
    initial_format: u32,
    /// Whether a [`LogWriter`](crate::LogWriter) was opened.
    pub(crate) has_log_writer: AtomicBool,
    _lock: DirectoryLock,
}

impl DataDirectory {
    /// Locks a directory and reads its identity. Creates it if it is missing, and changes nothing else.
    ///
    /// # Errors
    /// When it cannot be read, is in use, has another format, or its identity is damaged or missing beside other files.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        fs::create_directory(path).map_err(DiskError::io(path, "create the data directory"))?;
        let lock =
            fs::lock_directory(path).map_err(DiskError::io(path, "lock the data directory"))?;
        let _lock = lock.ok_or_else(|| DiskError::InUse { path: path.to_owned() })?;
        let checksum_seed = random::u64() as u32;
        let mut directory = Self {
            path: path.to_owned(),
            checksum_seed,
            initial: None,
            initial_format: FORMAT,
            has_log_writer: AtomicBool::new(false),
            _lock,
        };
        let identity_path = path.join(IDENTITY);
        if directory.names()?.iter().any(|name| name == IDENTITY) {
            let IdentityFile { format, checksum_seed, identity } = read_identity(&identity_path)?;
            directory.initial_format = format;
            (directory.checksum_seed, directory.initial) = (checksum_seed, Some(identity));
        } else if !directory.logs()?.is_empty() || !directory.snapshots()?.is_empty() {
            return Err(DiskError::damaged(&identity_path, "the file is missing"));
        }
        Ok(directory)
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the identity that the directory had when it was opened; `None` if it was new.
    pub fn initial_identity(&self) -> Option<&Identity> {
        self.initial.as_ref()
    }

    /// Puts back the identity file that the directory had when it was opened.
    ///
    /// # Errors
    /// As [`Self::save_identity`].
    pub fn restore_identity(&self) -> Result<(), DiskError> {
        self.initial
            .as_ref()
            .map_or(Ok(()), |identity| self.write_identity(identity, self.initial_format))
    }

    /// Replaces the identity file, atomically and durably. One with a cluster needs a [log](crate::LogWriter::open).
    ///
    /// # Errors
    /// When it cannot be written; then it is the old one or the new one.
    pub fn save_identity(&self, identity: &Identity) -> Result<(), DiskError> {
        self.write_identity(identity, FORMAT)
    }

    fn write_identity(&self, identity: &Identity, format: u32) -> Result<(), DiskError> {
        let content =
            IdentityFile { format, checksum_seed: self.checksum_seed, identity: identity.clone() };
        let json = serde_json::to_string(&content).expect("an identity has string keys only");
        let text =
            format!("{FIRST_LINE}{format}\n{json}\n{:08x}\n", crc32fast::hash(json.as_bytes()));
        let path = self.path.join(IDENTITY);
        let temporary = path.with_extension(TEMPORARY);
        let write = || {
            let file = File::create(&temporary)?;
            file.write_at(text.as_bytes(), 0)?;
            file.sync()
        };
        let mut written = write();
        // A node has to start on a full disk too. The log has allocated space that it does not use.
        if written.is_err()
            && !self.has_log_writer.load(SeqCst)
            && let Some(&newest) = self.logs()?.last()
        {
            written = File::open_writable(&self.log_path(newest))
                .and_then(|log| log.truncate(log.size()?))
                .and_then(|()| write());
        }
        written.map_err(DiskError::io(&temporary, "write"))?;
        self.commit(&temporary, &path)
    }

    /// Gives a durable temporary file its name, durably.
    pub(crate) fn commit(&self, temporary: &Path, path: &Path) -> Result<(), DiskError> {
        fs::rename(temporary, path).map_err(DiskError::io(temporary, "rename"))?;
        fs::sync_directory(&self.path).map_err(DiskError::io(&self.path, "sync"))
    }

    /// Removes the log files that begin before `position`, which must be the beginning of one. All snapshot files must have been
    /// replaced since.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn remove_logs_before(&self, position: u64) -> Result<(), DiskError> {
        let outdated = self.logs()?.into_iter().filter(|&start| start < position);
        outdated
            .map(|start| self.log_path(start))
            .try_for_each(|path| fs::remove(&path).map_err(DiskError::io(&path, "remove")))
    }

    /// Removes the unfinished snapshot files that a crash has left behind. No snapshot may be under way.
    ///
    /// # Errors
    /// When a file cannot be removed.
    pub fn remove_unfinished_snapshots(&self) -> Result<(), DiskError> {
        let names = self.names()?;
        (0..SNAPSHOT_FILES)
            .map(|index| self.snapshot_path(index).with_added_extension(TEMPORARY))
            .filter(|path| names.iter().any(|name| path.ends_with(name)))
            .try_for_each(|path| fs::remove(&path).map_err(DiskError::io(&path, "remove")))
    }

    /// Returns the sizes of the files. One that is removed meanwhile counts 0.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn usage(&self) -> Result<DiskUsage, DiskError> {
        let size = |path: PathBuf| File::open(&path).and_then(|file| file.size()).unwrap_or(0);
        Ok(DiskUsage {
            log_bytes: self.logs()?.into_iter().map(|it| size(self.log_path(it))).sum(),
            snapshot_bytes: self
                .snapshots()?
                .into_iter()
                .map(|it| size(self.snapshot_path(it)))
                .sum(),
            capacity_bytes: fs::capacity_bytes(&self.path)
                .map_err(DiskError::io(&self.path, "read"))?,
            available_bytes: fs::available_bytes(&self.path)
                .map_err(DiskError::io(&self.path, "read"))?,
        })
    }

    fn names(&self) -> Result<Vec<String>, DiskError> {
        fs::list(&self.path).map_err(DiskError::io(&self.path, "read"))
    }

    pub(crate) fn log_path(&self, start: u64) -> PathBuf {
        self.path.join(format!("{start:020}.log"))
    }

    pub(crate) fn snapshot_path(&self, index: usize) -> PathBuf {
        self.path.join(format!("{index:02}.snapshot"))
    }

    /// Returns the first positions of the log files, in ascending order.
    pub(crate) fn logs(&self) -> Result<Vec<u64>, DiskError> {
        let start =
            |name: &String| name.strip_suffix(".log").filter(|it| it.len() == 20)?.parse().ok();
        let mut starts: Vec<u64> = self.names()?.iter().filter_map(start).collect();
        starts.sort_unstable();
        Ok(starts)
    }

    /// Returns the indices of the snapshot files that exist.
    pub(crate) fn snapshots(&self) -> Result<Vec<usize>, DiskError> {
        let names = self.names()?;
        let exists =
            |&index: &usize| names.iter().any(|name| self.snapshot_path(index).ends_with(name));
        Ok((0..SNAPSHOT_FILES).filter(exists).collect())
    }
}

/// Returns the content of an identity file.
fn read_identity(path: &Path) -> Result<IdentityFile, DiskError> {
    let read = || {
        let file = File::open(path)?;
        let mut bytes = vec![0; file.size()?.min(IDENTITY_BYTES_MAX) as usize];
        file.read_at(&mut bytes, 0).map(|()| bytes)
    };
    let bytes = read().map_err(DiskError::io(path, "read"))?;
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = text.lines();
    let format = match lines.next().and_then(|line| line.strip_prefix(FIRST_LINE)?.parse().ok()) {
        Some(format @ FORMAT_MIN..=FORMAT) => format,
        Some(found @ ..FORMAT_MIN) => {
            return Err(DiskError::OutdatedFormat { path: path.to_owned(), found });
        }
        Some(found) => return Err(DiskError::UnknownFormat { path: path.to_owned(), found }),
        None => return Err(DiskError::damaged(path, "it is no identity file of a DataNode")),
    };
    let json = lines.next().unwrap_or_default();
    if lines.next() != Some(&format!("{:08x}", crc32fast::hash(json.as_bytes()))) {
        return Err(DiskError::damaged(path, "checksum mismatch"));
    }
    let content =
        serde_json::from_str(json).map_err(|error| DiskError::damaged(path, error.to_string()))?;
    Ok(IdentityFile { format, ..content })
}
