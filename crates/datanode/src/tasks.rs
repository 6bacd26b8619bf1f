//! The layer `tasks`.

pub(crate) mod control;
pub(crate) mod drain;
pub(crate) mod housekeeping;
pub(crate) mod migration;
