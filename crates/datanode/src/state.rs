//! The layer `state`.

#[cfg(annulet_sim)]
pub mod audit;
pub(crate) mod blocked_clients;
pub(crate) mod busy_slots;
pub(crate) mod clients;
pub(crate) mod key_events;
pub(crate) mod lifecycle;
pub(crate) mod lock_time;
pub(crate) mod memory;
pub(crate) mod migration;
pub(crate) mod node;
pub(crate) mod paused_writes;
pub(crate) mod pubsub;
pub(crate) mod recently_migrated;
pub(crate) mod settings;
pub(crate) mod slot_stats;
pub(crate) mod stats;
pub(crate) mod unreachable_peers;
pub(crate) mod unsharded_counts;
pub(crate) mod workers;
