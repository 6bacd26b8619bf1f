//! The simulator: the real NameNode, DataNodes and clients in one thread, with virtual time and a network that fails.
//!
//! Everything that happens in a run follows from its seed. During the run, checkers examine the state of every node
//! after each step; at the end they compare the replies to clients with the content of the cluster.
//!
//! | part | what it does |
//! |---|---|
//! | `run` | one seed from the first registration to the last check |
//! | `plan` | derives a run from its seed: latencies, replicas, joins, drains, faults |
//! | `scenario` | tests that follow a script instead of a plan |
//! | `world` | the hosts with their software, and the state that they share with the run |
//! | `disk` | the NameNode's store, and the history of its decisions |
//! | `etcd` | the etcd of runs with two NameNodes |
//! | `faults` | causes faults and ends them |
//! | `workload` | clients whose writes can all be found again |
//! | `object` | operations on keys of all types, and the sequential model that their histories must fit |
//! | `check` | the invariants of docs/internals/protocol.md |
//! | `report` | the results of one run, and of many |
//! | `trace` | the events of a run, as text |
//!
//! Built and run by `scripts/sim`; without `--cfg annulet_sim` this crate is empty.
#![cfg(annulet_sim)]

mod check;
mod disk;
mod etcd;
mod faults;
mod history;
mod object;
mod plan;
mod raw_client;
mod report;
mod run;
#[cfg(test)]
mod scenario;
pub mod trace;
mod workload;
mod world;

pub use faults::FaultKind;
pub use plan::RunOptions;
pub use report::{Report, Summary};
pub use run::run;
