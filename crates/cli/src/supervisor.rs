//! The parts of `annulet server`, which runs all processes of one machine (docs/internals/configuration.md#annulet-server).
//!
//! - [`machine`] finds this machine among the hosts, and derives the command lines of its DataNode and its NameNode.
//! - [`child`] runs one process, and starts it again.
//! - [`machine_state`] lets the machines ask each other whether they have data.
//! - [`etcd`] makes this machine a member of etcd, and [`etcd_program`] knows the installed version.
//! - [`backups`] makes the scheduled backups.

pub(crate) mod backups;
pub(crate) mod child;
pub(crate) mod etcd;
mod etcd_program;
pub(crate) mod machine;
pub(crate) mod machine_state;
