//! The DataNode: holds keys in memory, serves and forwards commands, and hands slots over. It carries out what the pure
//! crates decide.
//!
//! | part | what it does |
//! |---|---|
//! | `session` | one client connection: order of commands and replies, forwarding, splitting |
//! | `execute` | runs a command under the locks of its slots, or returns why it cannot |
//! | `long` | runs commands that take long on a thread of their own |
//! | `link` | forwarded commands between nodes |
//! | `handoff` | copies of slots between nodes |
//! | `control` | the link to the NameNode: configuration in, heartbeats and commits out |
//! | `settings` | what CONFIG SET can change, here and for the whole cluster |
//! | `drain` | leaving, by telnet and by signal |
//! | `housekeeping` | expiry and measurements, on a thread of its own |
//! | `scripts` | keeps scripts known on every node |
//! | `key_events` | keyspace notifications |
//! | `slot_work` | a thread for control work that locks slots, so that heartbeats never wait for a lock |
//! | `metrics` | the table behind INFO, `GET /metrics` and CONFIG RESETSTAT |
//! | `lock_time` | how long slots are locked |

mod config;
mod exec;
mod info;
mod peer;
mod server;
mod session;
mod state;
mod tasks;
#[cfg(test)]
mod tests;
mod util;

pub use config::{Config, ConfigError, ListenAddresses, Password, ResolvedAddresses};
pub use server::start::{DataNode, DrainError, StartError};
#[cfg(annulet_sim)]
pub use state::audit;
pub use state::workers::Workers;
