//! Requests between DataNodes. Each worker has one *peer link*, a TCP connection, to each other node.
//!
//! ```text
//! session -> client ==== frames (wire, fragments) ===> server -> forwarded -> exec
//!            in_flight <=== responses, in any order === deferred_replies
//! ```
//!
//! A request has an id and a deadline. The owner answers at once for the commands that have run. Those that wait for a slot or are
//! offloaded are answered later, and keepalives extend their deadline on both sides. Each end of a link lives on one worker, so its
//! state needs no lock.
//!
//! Invariants
//! - The requests of a frame run in order on each slot.
//! - The receiver never forwards a request again: it answers `NotOwner`, and the sender routes anew.
//! - A request that waits does not begin after its deadline.
//! - A request that arrives long after it was sent, or for an earlier ownership of its slot, does not run.
//! - The sender gets one final outcome: a reply, "did not run", or "may have run".

pub(crate) mod activity;
mod client;
mod deferred_replies;
mod exchange;
mod forwarded;
mod fragments;
mod in_flight;
mod link_clock;
pub(crate) mod probe;
pub(crate) mod pubsub_sender;
pub(crate) mod reachability;
pub(crate) mod scripts;
pub(crate) mod server;
pub(crate) mod wire;
pub(crate) mod wire_blocking;
pub(crate) mod wire_dedup;

pub(crate) use self::client::{LinkResponse, PeerLink, PeerLinks, ResponseHandler, open};
pub(crate) use self::exchange::{PeerResponse, PendingResponse, exchange};
#[cfg(test)]
pub(crate) use self::forwarded::DeferReason;
#[cfg(test)]
pub(crate) use self::forwarded::DeferredSlots;
pub(crate) use self::probe::has_staying_peer;
pub(crate) use self::reachability::retry as retry_unreachable;
