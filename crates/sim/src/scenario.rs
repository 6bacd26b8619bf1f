//! Scenarios: tests that follow a script on a simulated cluster.
//!
//! ```text
//! let [a, b, _] = cluster::with().replicas(1).start();
//! let key = a.key();
//! b.call(["SET", &key, "v"]).ok();
//! a.kill();
//! b.call(["GET", &key]).is("v");
//! ```
//!
//! A scenario is ordinary blocking code that runs between two steps of the simulation. Virtual time passes only while
//! it waits, for example for a reply. So everything between two waits happens at one moment, such as the kills of two nodes.
//! The checkers of the invariants run after each step, as they do for a seed.
//!
//! A scenario that fails panics with the line of the failed step, after the log of all nodes. No wait lasts longer than a
//! virtual minute. The simulation belongs to the thread of the test, and a test starts one cluster.
//!
//! | part | what it does |
//! |---|---|
//! | `cluster` | starts the cluster, adds nodes, and waits until it is settled |
//! | `node` | the processes, with their faults |
//! | `connection`, `reply` | requests, and assertions on their replies |
//! | `trap` | faults between two certain messages of the nodes |
//! | `load` | clients that work in the background, and whose histories are checked |
//! | `keys` | fills the cluster, and finds the keys again |
//! | `runner` | steps the simulation, and keeps the log |
//! | `tests` | the scenarios |

mod cluster;
mod connection;
mod keys;
mod load;
mod node;
mod reply;
mod runner;
mod tests;
mod trap;
