//! The client library of annulet.
#![cfg_attr(feature = "redis", doc = include_str!("../README.md"))]

// Reasons for the interface, which its users need not read:
// - The typed commands are those of redis-rs, behind `Client::redis`. `Client` does not implement their traits itself, because its own
//   methods, such as `get`, would hide theirs.
// - A URL's login and database replace those in `Options`, and TLS is on if either asks for it. A URL with a query is refused, so that no
//   setting is silently ignored.
// - A serde value is encoded before the call, because JSON can fail to encode and an argument of redis-rs cannot.
// - Spans contain no key, no value and no error text.

mod addresses;
mod blocking;
mod client;
mod command;
mod connection;
mod discovery;
mod error;
mod json;
mod node;
mod options;
mod pipeline;
mod pool;
#[cfg(feature = "redis")]
mod redis_rs;
mod reply;
mod reply_channel;
mod retry;
mod router;
mod span;
mod state;
mod stats;
mod subscriber;
mod topology;
mod transaction;
mod value;
mod watch;

pub use addresses::Addresses;
pub use annulet_net::secret::{Secret, SecretError};
pub use annulet_net::tls::{TlsConfigError, TlsContext, TlsOptions};
pub use annulet_ring::{Slot, SlotRange, SlotSet};
pub use client::{Client, SetOptions, Ttl};
pub use command::Command;
pub use connection::Connection;
pub use error::{CallError, Error, ReplyError, ServerError};
pub use json::Json;
pub use options::Options;
pub use pipeline::Pipeline;
#[cfg(feature = "redis")]
pub use redis;
#[cfg(feature = "redis")]
pub use redis_rs::RedisConnection;
pub use stats::Stats;
pub use subscriber::{Subscriber, SubscriberEvent, Subscription};
pub use topology::{Change, Member, MemberState, MigratedSlots, Topology};
pub use transaction::WatchedKeys;
pub use value::{Message, Value};
pub use watch::Watch;
