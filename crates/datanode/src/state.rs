//! The data that all threads of one node share, rooted in [`node::Node`]. Nothing here reads from a socket or runs a command.
//!
//! Several nodes may live in one process, so none of their state is `static`. Whatever waits for a slot, the topology or backpressure
//! subscribes to `Node::changes` *before* it tries, and tries again after each change.
//!
//! Lock order: a blocked request or the evictor, then slots in ascending order, then any one registry (busy slots, blocked clients,
//! replication, log, pub/sub, clients). No such lock is held across an `await`.

pub(crate) mod acl;
mod assignment;
pub(crate) mod blocked_clients;
pub(crate) mod busy_slots;
pub(crate) mod client_pause;
pub(crate) mod clients;
pub(crate) mod fence;
pub(crate) mod health;
pub(crate) mod key_events;
pub(crate) mod lifecycle;
pub(crate) mod lock_time;
pub(crate) mod memory;
pub(crate) mod migration;
pub(crate) mod monitor;
pub(crate) mod node;
pub(crate) mod paused_slots;
pub(crate) mod persistence;
pub(crate) mod pubsub;
pub(crate) mod recently_migrated;
pub(crate) mod replication;
pub(crate) mod settings;
#[cfg(annulet_sim)]
pub mod sim_hooks;
pub(crate) mod slot_stats;
pub(crate) mod stats;
pub(crate) mod unreachable_peers;
pub(crate) mod unsharded_db_sizes;
pub(crate) mod workers;
