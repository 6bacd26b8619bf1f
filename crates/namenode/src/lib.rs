//! The NameNode: membership, the slot table, the plan, and the watchers of the topology.
//!
//! `annulet_cluster::coordinator` decides; this crate gives it a clock, a durable store, control links, probes and
//! watchers.
//!
//! ```text
//!   connections --inputs--> machine thread --decisions--> store (one fsync per group)
//!        ^                        |
//!        +---- replies, CONFIG, changes: only after they are durable
//! ```
//!
//! One thread owns the coordinator and the store and handles inputs in groups. Requests for the topology are answered
//! with the latest published one, so that they work even while the store accepts no writes.

mod command;
mod config;
mod control_link;
mod event_loop;
mod info;
mod publisher;
mod server;
mod session;
mod store;
mod watcher;

pub use config::Config;
pub use server::{NameNode, StartError};
pub use store::{MemoryStore, MetaStore, RedbStore, StoreError};
