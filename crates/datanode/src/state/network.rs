//! The links of a node.

pub(crate) mod pending_changes;
pub(crate) mod unreachable_peers;
