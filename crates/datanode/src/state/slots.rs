//! The slots of a node.

pub(crate) mod busy;
pub(crate) mod fence;
pub(crate) mod paused;
pub(crate) mod slot_stats;
