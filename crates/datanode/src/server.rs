//! The layer `server`.

pub(crate) mod handshake;
pub(crate) mod ports;
pub(crate) mod start;
