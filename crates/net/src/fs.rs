//! The files of a data directory. Every call blocks; see [`task::on_disk`](crate::task::on_disk).
//!
//! Nothing is durable until it is synced: the content of a file by [`File::sync`], its name by [`sync_directory`].

#[cfg(not(annulet_sim))]
mod real;
#[cfg(annulet_sim)]
pub mod sim;

#[cfg(not(annulet_sim))]
use self::real as system;
#[cfg(annulet_sim)]
use self::sim as system;

#[cfg(not(annulet_sim))]
pub use self::real::reserve_space;
pub use self::system::{
    DirectoryLock, File, available_bytes, capacity_bytes, create_directory, list, lock_directory,
    remove, rename, size, sync_directory,
};
