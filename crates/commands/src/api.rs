//! What commands are written against: their description, their contexts, and argument parsers that families share.
//!
//! A [`spec::Spec`] describes one command and names the function that runs it. That function gets one of three contexts:
//!
//! - [`context::Context`]: the slots of its keys, locked by the caller for the whole call;
//! - [`context::SlotContext`]: one slot at a time, for commands on a whole database, which add to a [`partial_result`];
//! - [`session::SessionContext`]: its connection and the [`server::Server`], for commands without keys.
//!
//! A context lives for one call on one thread, a worker or an offload thread. Only the [`script_cache`] and the [`acl`] are
//! shared between threads. Every change of a key goes through a context, which feeds slot migration, WATCH
//! and keyspace [`events`], so a command cannot forget them.

pub(crate) mod acl;
pub(crate) mod blocking;
pub(crate) mod container;
pub(crate) mod context;
pub(crate) mod database;
pub(crate) mod dispatcher;
pub(crate) mod events;
pub(crate) mod expiry;
pub(crate) mod extras;
pub(crate) mod functions;
pub(crate) mod group;
pub(crate) mod key_spec;
pub(crate) mod member_scan;
pub(crate) mod node_command;
pub(crate) mod partial_result;
pub(crate) mod plans;
pub(crate) mod pop_args;
pub(crate) mod prelude;
pub(crate) mod replay;
pub(crate) mod sample;
pub(crate) mod script_cache;
pub(crate) mod server;
pub(crate) mod session;
pub(crate) mod spec;
pub(crate) mod tracking;
pub(crate) mod transaction;
pub(crate) mod value_condition;
