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

mod forwarded;
mod link;
pub(crate) mod pubsub_sender;
pub(crate) mod requests;
pub(crate) mod server;

#[cfg(test)]
pub(crate) use self::forwarded::{DeferReason, DeferredSlots};
pub(crate) use self::link::client::{LinkResponse, PeerLink, PeerLinks, ResponseHandler};
pub(crate) use self::link::connect::open;
pub(crate) use self::link::error::ConnectError;
pub(crate) use self::link::exchange::{PeerResponse, PendingResponse, exchange};
pub(crate) use self::link::reachability::retry as retry_unreachable;
pub(crate) use self::link::{reachability, wire};
pub(crate) use self::requests::probe::has_staying_peer;
pub(crate) use self::requests::{activity, probe, scripts};
