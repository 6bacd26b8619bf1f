//! The connection between two nodes.

pub(super) mod client;
pub(super) mod connect;
pub(super) mod error;
pub(super) mod exchange;
pub(super) mod expiry;
pub(super) mod fragments;
mod in_flight;
pub(crate) mod reachability;
pub(crate) mod wire;
