//! The commands, one file each.

pub(crate) mod analyze;
pub(crate) mod backup;
pub(crate) mod completions;
pub(crate) mod datanode;
pub(crate) mod dev;
pub(crate) mod drain;
pub(crate) mod export;
pub(crate) mod forget;
pub(crate) mod group;
pub(crate) mod import;
pub(crate) mod import_check;
pub(crate) mod init;
pub(crate) mod man_pages;
pub(crate) mod namenode;
pub(crate) mod nodes;
pub(crate) mod rebalance;
pub(crate) mod recover;
pub(crate) mod renew;
pub(crate) mod reset_users;
pub(crate) mod restore;
pub(crate) mod ring;
pub(crate) mod server;
pub(crate) mod shard;
pub(crate) mod status;
pub(crate) mod watch;

/// Returns how this program was called, for commands that people copy: it may not be in their PATH.
pub(crate) fn program() -> String {
    std::env::args().next().filter(|name| !name.is_empty()).unwrap_or_else(|| "annulet".to_owned())
}
