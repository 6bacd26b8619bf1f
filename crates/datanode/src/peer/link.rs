//! The peer link: one TCP connection from a worker thread of this node to another node.
//!
//! This folder has the frames of the link, the code that opens it, and its sending side. The receiving side is in `peer/server.rs`.

pub(super) mod client;
pub(crate) mod connect;
pub(super) mod error;
pub(super) mod exchange;
pub(super) mod expiry;
pub(super) mod fragments;
pub(super) mod handler;
mod in_flight;
pub(super) mod large_answer;
mod queue_delay;
pub(crate) mod reachability;
pub(crate) mod wire;
