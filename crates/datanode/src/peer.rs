//! The node link: one connection from each worker to each other node. Requests have ids, and answers come in any order.

mod client;
mod deferred_replies;
mod exchange;
mod forwarded;
mod fragments;
mod in_flight;
pub(crate) mod probe;
pub(crate) mod pubsub_sender;
mod reachability;
pub(crate) mod scripts;
pub(crate) mod server;
pub(crate) mod wire;
pub(crate) mod wire_blocking;

pub(crate) use self::client::{Answer, Link, Links, ResponseHandler, open};
pub(crate) use self::exchange::{PeerResponse, PendingResponse, exchange};
#[cfg(test)]
pub(crate) use self::forwarded::DeferReason;
#[cfg(test)]
pub(crate) use self::forwarded::StalledSlots;
pub(crate) use self::probe::has_staying_peer;
pub(crate) use self::reachability::retry as retry_unreachable;
