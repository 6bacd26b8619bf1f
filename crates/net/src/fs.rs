//! The files of a data directory. Every call blocks; see [`task::on_disk`](crate::task::on_disk).
//!
//! Nothing is durable until it is synced: the content of a file by [`File::sync`], its name by [`sync_directory`].

mod real;

pub use self::real::{
    DirectoryLock, File, available_bytes, create_directory, list, lock_directory, remove, rename,
    sync_directory,
};
