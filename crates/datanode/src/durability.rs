//! Replication and persistence.

pub(crate) mod dedup;
pub(crate) mod log_queue;
pub(crate) mod persistence;
pub(crate) mod replication;
