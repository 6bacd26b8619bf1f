//! Brings a command to the owners of its keys, and their replies back to the connection.

pub(super) mod chunked;
pub(super) mod forward;
pub(super) mod merge;
pub(super) mod offload;
pub(super) mod owners;
pub(super) mod split;
pub(super) mod start;
