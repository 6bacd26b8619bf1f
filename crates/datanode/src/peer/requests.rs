//! Requests between nodes that are not forwarded commands.

pub(crate) mod activity;
pub(crate) mod probe;
pub(crate) mod scripts;
