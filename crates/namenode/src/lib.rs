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
//!
//! With its store in etcd or in the Kubernetes API, a NameNode runs that thread only while it is the elected leader.
//! As a stand-by it names the leader.
//!
//! | module | what it does |
//! |---|---|
//! | `server`, `session`, `command` | open the port, and serve clients, watchers and administrators |
//! | `control_link` | serves one registered DataNode |
//! | `leader`, `event_loop` | run the coordinator, and carry out its effects |
//! | `store` | keeps the decisions in a file, in etcd or in the Kubernetes API |
//! | `publisher`, `watcher` | publish the topology and its changes |
//! | `election`, `standbys`, `isolation` | elect the leader, tell it where the stand-bys run, and make it resign when the DataNodes do not reach it |
//! | `etcd`, `kubernetes`, `remote` | are the clients of etcd and of the Kubernetes API |
//! | `config`, `info` | have the tables of settings and of metrics |
//! | `observer` | gives the dashboard and the scheduled backups access from the same process |

mod command;
mod config;
mod control_link;
mod election;
pub mod etcd;
mod event_loop;
mod info;
mod isolation;
pub mod kubernetes;
mod leader;
mod observer;
mod publisher;
mod remote;
mod server;
mod session;
mod standbys;
mod store;
mod watcher;

pub use config::{Config, ConfigError};
pub use observer::Observer;
pub use remote::RemoteError;
pub use server::{NameNode, StartError};
pub use store::{EtcdKeys, LogHead, MemoryStore, MetaStore, RedbStore, StoreError, StoreService};
