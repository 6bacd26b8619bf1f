//! Why a data directory cannot be used.

use std::io;
use std::path::{Path, PathBuf};

/// An error of a data directory. Its text names the file, the reason and what to do.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system has refused an operation.
    #[error("{}: cannot {action}: {source}; check the disk, its free space and the permissions", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// A verb, such as "write".
        action: &'static str,
        /// The reason.
        source: io::Error,
    },
    /// Another process has locked the directory.
    #[error("{}: the directory is in use by another process; stop that one, or give each node a directory of its own", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// Data that was durable is missing or has changed.
    #[error("{}: the data directory is damaged: {reason}; nothing was changed. Keep it: it may have the last copy of its keys. Restore it from a copy, or move it away and start with an empty one, which takes the keys from replicas if there are any", path.display())]
    Damaged {
        /// The file, or the directory if a file is missing.
        path: PathBuf,
        /// What is wrong, and where.
        reason: String,
    },
    /// The directory has a format that this release no longer reads.
    #[error("{}: the data directory has format {found}, and this release reads format {}; nothing was changed. To move the keys, run the cluster and \"annulet backup\" with the release that wrote it, and then \"annulet restore\" into a new cluster", path.display(), crate::directory::FORMAT)]
    OutdatedFormat {
        /// The identity file.
        path: PathBuf,
        /// Its format number.
        found: u32,
    },
    /// The directory has a format that this release does not know.
    #[error("{}: the data directory has format {found}, and this release reads format {}; run the release that wrote it", path.display(), crate::directory::FORMAT)]
    UnknownFormat {
        /// The identity file.
        path: PathBuf,
        /// Its format number.
        found: u32,
    },
}

impl DiskError {
    /// Returns a function that adds the file and the operation to an error of the operating system.
    pub(crate) fn io(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), action, source }
    }

    pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.into() }
    }

    /// Returns the reason without paths and advice, for clients.
    pub fn reason(&self) -> String {
        match self {
            Self::Io { source, .. } => source.to_string(),
            other => other.to_string(),
        }
    }
}
