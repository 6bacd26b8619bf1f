//! The DataNode: holds keys in memory, serves and forwards commands, and migrates slots. It carries out what the pure
//! crates decide.
//!
//! Each layer imports only from those below it (`cargo xtask tidy`), and opens with an overview.
//!
//! | layer | what it does |
//! |---|---|
//! | `server` | starts and stops a node, accepts connections, authenticates peers |
//! | `sentinel` | the port for clients that are configured for Redis Sentinel |
//! | `session` | one client connection: dispatch, order of commands and replies, forwarding, splitting |
//! | `info` | INFO, metrics, and what commands read of the server |
//! | `tasks` | background work: the link to the NameNode, migrations, drain, housekeeping |
//! | `peer` | requests between DataNodes |
//! | `exec` | admits, runs and records a command |
//! | `reconfiguration` | applies topologies and changed settings to the parts of a node |
//! | `node` | assembles the parts below; no part takes a `Node` |
//! | `memory` | the memory limit, eviction and spilling |
//! | `blocked_clients` | the queues of BLPOP and similar commands |
//! | `gated` | the types that keep a reply from being sent too early |
//! | `pubsub` | messages, keyspace events, client tracking and MONITOR |
//! | `durability` | replication, the log and the reply gate |
//! | `state` | plain shared data: slots, topology, clients, settings, statistics |
//! | `config` | the table of settings |
//! | `util` | sockets, signals and counters that know nothing of a node |

mod blocked_clients;
mod config;
mod durability;
mod exec;
mod gated;
mod info;
mod memory;
mod node;
mod peer;
mod pubsub;
mod reconfiguration;
mod sentinel;
mod server;
mod session;
#[cfg(annulet_sim)]
pub mod sim_hooks;
mod state;
mod tasks;
#[cfg(test)]
mod tests;
mod util;

pub use config::{Config, ConfigError, ListenAddresses, Password, ResolvedAddresses};
pub use reconfiguration::settings::is_mutable as is_mutable_setting;
pub use server::start::{CloseError, DataNode, DrainError, StartError};
pub use state::workers::Workers;
