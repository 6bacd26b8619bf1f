//! Runs commands with keys at the owners of their slots, and brings the replies back to the connection.
//!
//! A command enters at [`start`]. If it cannot run at once, it is queued. It then runs on this node later or is forwarded
//! ([`forward`]), is [split] between several owners, or is [offloaded](offload) to a background thread.

pub(super) mod chunked;
pub(super) mod forward;
pub(super) mod merge;
pub(super) mod offload;
pub(super) mod owners;
pub(super) mod split;
pub(super) mod start;
