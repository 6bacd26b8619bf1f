//! The node link: one connection from each worker to each other node. Requests have ids, and answers come in any order.

mod client;
mod door;
mod exchange;
mod forwarded;
mod gathered;
mod later;
mod pending;
mod pieces;
mod probe;
mod reach;
mod scanned;
mod server;
mod strangers;
pub(crate) mod wire;
pub(crate) mod wire_waiting;

pub(crate) use client::{Answer, Asker, Link, Links, open};
pub(crate) use door::listen;
pub(crate) use exchange::{Exchanged, Word, exchange};
#[cfg(test)]
pub(crate) use forwarded::{Hindrance, Stopped};
pub(crate) use gathered::{Gathered, gather_here};
pub(crate) use probe::has_staying_peer;
pub(crate) use reach::{Unreachable, retry as retry_unreachable};
pub(crate) use scanned::scan_here;
