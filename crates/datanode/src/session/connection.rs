//! The state of one client connection: its replies, and its commands that have not finished.

pub(super) mod failover;
pub(super) mod frame;
pub(super) mod held_replies;
pub(super) mod order;
pub(super) mod replies;
pub(super) mod state;
