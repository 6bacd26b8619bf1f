//! Runs commands with keys at the owners of their slots, and brings the replies back to the connection.
//!
//! A command enters at [`start`]. If it cannot run at once, it is queued. It then runs on this node later or is forwarded
//! ([`forward`]), is [split] between several owners, is [committed](commit) in steps, or
//! is [offloaded](offload) to a background thread.
//!
//! A command on all keys [scans](scan) the slots one after the other, or [asks all owners](scatter_gather) at once.
//!
//! A command that could overtake an earlier one on another slot first waits in the connection's backlog ([`pipeline`]).
//!
//! A frame of forwarded commands leaves through the worker's [outbox], where identical reads are [coalesced](coalesce). The owner's
//! [response] then settles its commands, except for a [large reply](large_reply), which has to be fetched.

pub(super) mod backpressure;
pub(super) mod chunked;
mod cluster_flush;
mod coalesce;
pub(super) mod commit;
pub(super) mod forward;
pub(super) mod large_reply;
pub(super) mod merge;
mod near_cache;
pub(super) mod offload;
mod outbox;
pub(super) mod owners;
mod pipeline;
mod response;
pub(super) mod scan;
pub(super) mod scatter_gather;
pub(super) mod split;
pub(super) mod start;
