//! The layer `exec`.

pub(crate) mod blocking;
pub(crate) mod call;
pub(crate) mod call_stats;
pub(crate) mod gather;
pub(crate) mod locked_slots;
pub(crate) mod offload;
pub(crate) mod run;
pub(crate) mod scan;
