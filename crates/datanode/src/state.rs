//! The plain data that all threads of one node share. Nothing here reads from a socket or runs a command.
//!
//! Several nodes may live in one process, so none of their state is `static`. A task that waits for a slot, for the topology or for
//! the end of backpressure subscribes to [`slots::LocalSlots::changes`] *before* it tries. It tries again after each change.
//!
//! Lock order: a blocked request or the evictor, then slots in ascending order, then any one registry (busy slots, blocked clients,
//! read leases, replication, log, pub/sub, clients). No such lock is held across an `await`.

pub(crate) mod acl;
pub(crate) mod buffer_budget;
pub(crate) mod clients;
pub(crate) mod lifecycle;
pub(crate) mod lock_time;
pub(crate) mod migration;
pub(crate) mod mode_switch;
pub(crate) mod near_cache;
pub(crate) mod network;
pub(crate) mod node_lease;
pub(crate) mod scripts;
pub(crate) mod sentinel_switches;
pub(crate) mod settings;
pub(crate) mod slots;
pub(crate) mod stall;
pub(crate) mod stats;
pub(crate) mod topology;
pub(crate) mod workers;
