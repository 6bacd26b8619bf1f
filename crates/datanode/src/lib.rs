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

#[cfg(annulet_sim)]
pub mod audit;
mod channels;
mod clients;
mod computing;
mod config;
mod control;
mod drain;
mod execute;
mod fair;
mod garbage;
mod given_away;
mod handoff;
mod held;
mod histogram;
mod housekeeping;
mod key_events;
mod link;
mod lock_time;
mod long;
mod memory;
mod metrics;
mod node;
mod pace;
mod scripts;
mod server_info;
mod session;
mod settings;
mod slot_figures;
mod slot_work;
mod socket;
mod start;
mod stats;
#[cfg(test)]
mod tests;
mod unit;
mod wait;
mod waiting;
mod workers;

pub use config::{Config, ConfigError, Password, Ports, Resolved};
pub use start::{DataNode, DrainError, StartError};
pub use workers::Workers;
