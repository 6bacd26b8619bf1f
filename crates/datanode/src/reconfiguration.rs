//! Applies decisions and settings to the parts of a node.

pub(crate) mod assignment;
pub(crate) mod settings;
