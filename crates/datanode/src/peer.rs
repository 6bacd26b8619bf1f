//! Requests between DataNodes.
//!
//! Each worker thread has one *peer link* to each other node. A peer link is a TCP connection that carries many requests at the
//! same time. Each end of a link lives on one thread, so its state needs no lock.
//!
//! ```text
//! session -> link::client ==== FWD, BLOCK, MESSAGES, CALL ===> server -> forwarded or requests -> exec
//!                         <=== RES, ANSWER, in any order ===== forwarded::deferred_replies
//! ```
//!
//! Every request has an id and a deadline. The receiver answers at once for the commands that have run. It answers later for
//! commands that wait for a slot or run on another thread. Until then it may send keepalives, which extend the deadline on both
//! sides.
//!
//! Each module imports only from the modules below it in this list:
//!
//! - `server` receives the frames of a link. `pubsub_sender` sends pub/sub messages, and `steps` the steps of commits.
//! - `forwarded` runs the commands that another node has forwarded.
//! - `durability` waits for the replicas and the disks of a slot.
//! - `requests` has all other requests as serde types, and the code that sends them to members or to owners.
//! - `link` has the frames, the handshake and the sending side of a link.
//!
//! # Invariants
//!
//! - The commands of a frame run in order on each slot.
//! - The receiver never forwards a command again. It answers that it is not the owner, and the sender routes the command again.
//! - A waiting command does not begin after its deadline.
//! - A command does not run if it arrives long after it was sent, or if its slot has had another owner since it was routed.
//! - A blocking command takes no element after its client has got an error.
//! - The sender gets exactly one final outcome for each request: a reply, "did not run", or "may have run".

pub(crate) mod durability;
mod forwarded;
mod link;
pub(crate) mod pubsub_sender;
pub(crate) mod requests;
pub(crate) mod server;
pub(crate) mod steps;

#[cfg(test)]
pub(crate) use self::forwarded::{DeferReason, DeferredSlots};
pub(crate) use self::link::client::{PeerLink, PeerLinks};
pub(crate) use self::link::connect::open;
pub(crate) use self::link::error::ConnectError;
#[cfg(test)]
pub(crate) use self::link::exchange::exchange;
pub(crate) use self::link::exchange::{PeerResponse, long_poll};
pub(crate) use self::link::expiry::POP_LEASE_END_MS;
pub(crate) use self::link::handler::{LinkResponse, ResponseHandler};
pub(crate) use self::link::large_answer::LargeAnswer;
pub(crate) use self::link::reachability::retry as retry_unreachable;
pub(crate) use self::link::{connect, reachability, wire};
pub(crate) use self::requests::probe::has_staying_peer;
pub(crate) use self::requests::{activity, probe, scripts};
