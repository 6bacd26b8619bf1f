//! What a node tells about itself.
//!
//! [`metrics`] is one table behind INFO, `GET /metrics` and CONFIG RESETSTAT. [`server_view`] is the node as commands without keys see
//! it. Both run on the thread that is asked. They lock one slot at a time and never wait for a busy one, whose counts are those from
//! before its slow command. So sums over slots do not show one moment.

pub(crate) mod metrics;
pub(crate) mod server_view;
