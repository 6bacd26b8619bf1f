//! The layer `info`.

pub(crate) mod metrics;
pub(crate) mod server_view;
