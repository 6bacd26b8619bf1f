//! Turns heartbeats and probes into facts about the members. This runs in every phase, and decides nothing about slots.

pub(super) mod clocks;
pub(super) mod failure_detector;
pub(super) mod health;
pub(super) mod heartbeat;
pub(super) mod key_counts;
pub(super) mod large_databases;
pub(super) mod links;
pub(super) mod node_losses;
pub(super) mod protection;
