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
//!
//! The folders inside a layer have an order too, which `crates/xtask/src/tidy/structure.rs` lists.
//!
//! # Where to find things
//!
//! | subject | files |
//! |---|---|
//! | a request from the socket to the command | `session/batch.rs`, `session/dispatch.rs`, `exec.rs` |
//! | why a command waits before it runs | `state/stall.rs` lists the causes, and `exec/admission.rs` finds them |
//! | forwarding | `session/routing/forward.rs` sends, and `peer/forwarded.rs` receives |
//! | why a late or repeated request does not run | `state/slots/fence.rs`, `durability/dedup.rs`, `peer/link/expiry.rs` |
//! | MULTI and WATCH | `session/commands/transaction.rs`, `session/commands/watch.rs` |
//! | writes and scripts across slots | `session/routing/commit.rs` coordinates; `exec/participant.rs` and `exec/workspaces.rs` run at the owners |
//! | slow commands, and who waits for them | `exec/offload.rs`, `state/slots/busy.rs` |
//! | BLPOP, and who is served first | `session/commands/blocking.rs`, `exec/blocking.rs`, `exec/unblock.rs` |
//! | loaded scripts, and functions | `peer/requests/scripts.rs`, `session/commands/functions.rs` |
//! | CLIENT TRACKING | `session/commands/tracking.rs`, `pubsub/broker/tracking.rs` |
//! | MONITOR and CLIENT PAUSE | `session/commands/monitor.rs`, `session/commands/client_pause.rs` |
//! | the near cache | `state/near_cache.rs` |
//! | users and their permissions | `session/commands/acl.rs`, `reconfiguration/credentials.rs` |
//! | when a node expires, compresses, spills or evicts | `memory/policy.rs` decides, and `tasks/reclaimer.rs` runs the steps |
//! | the limits of buffers | `state/buffer_budget.rs`, `state/clients/` |
//! | the switch of a database's mode or key group | `tasks/mode_switch.rs` copies the keys, and `session/commands/mode_switch.rs` pauses the clients |
//! | what a restarting node or a removed replica gets back | `durability/resync_backlog.rs`, `reconfiguration/stale_replicas.rs` |
//! | the measurements by which a node is unhealthy | `tasks/watchdog.rs`, `peer/link/reachability.rs` |
//! | where a request is counted | `exec/accounting.rs`; `info/metrics/` has a row for each metric |
//! | how long a request took, and why | `session/connection/latency.rs` measures, and `state/stats/delays.rs` finds the cause |
//! | hot keys, hot slots and large keys | `state/stats/`, `memory/largest_keys.rs` |
//! | `annulet analyze` and the forecast | `memory/analysis.rs` |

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
