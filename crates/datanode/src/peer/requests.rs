//! Typed requests between nodes: everything that a node asks of another node, except forwarded commands and pub/sub messages.
//!
//! A request is a serde type that implements [`PeerRequest`]. A node sends it with [`Peers`] to one member, to several members, or to the
//! owners of some slots. The request travels in a `CALL` frame, and its response comes back in an `ANSWER` frame.
//! A request that fails is answered by a `RES` frame with the error. An unknown name or a malformed body closes the link.
//!
//! To add a request, implement the trait, and list the type in `peer/server/calls.rs`.
//!
//! [`probe`] and [`activity`] are different. Other programs send these two queries without a handshake, so they are plain RESP.

pub(crate) mod activity;
pub(crate) mod codec;
mod disk;
mod keyspace;
mod peers;
pub(crate) mod probe;
mod read_leases;
mod request;
pub(crate) mod scripts;
mod sentinel;
mod status;
mod workspaces;

pub(crate) use self::disk::DiskRequest;
pub(crate) use self::keyspace::{ApplyCopy, CountDatabases, Gather, GatherPart, Scan};
pub(crate) use self::peers::{AskError, OwnerRequests, Peers};
pub(crate) use self::read_leases::{AcquireLeases, LeasedRead, RecallLeases, RenewLeases};
pub(crate) use self::request::PeerRequest;
pub(crate) use self::sentinel::AnnounceSwitch;
pub(crate) use self::status::{AppliedVersion, CheckSettings, CountReplicas};
pub(crate) use self::workspaces::RenewWorkspaces;

#[cfg(test)]
mod tests;
