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
//!
//! | to | use |
//! |---|---|
//! | start a cluster | `cluster::start()`, or `cluster::with()` and `replicas`, `async_replication`, `data_dirs`, `setting` |
//! | send requests | `node.call("GET k")`; `node.connect()` or `node.connect_to(Port::Cluster)`, and then `call`, `pipeline`, `send`, `read`, `closes` |
//! | check a reply | `ok()`, `is("v")`, `is(3)`, `is(["a", "b"])`, `is(NIL)`, `fails("TRYAGAIN")` |
//! | find a node or a key | `node.key()`, `cluster::owner(key)`, `cluster::replica(key)` |
//! | change the cluster | `cluster::join()`, `node.drain()`, `cluster::config_set` |
//! | cause a fault | `kill`, `restart`, `pause`, `resume`, `isolate`, `partition_from` or `hang_disk` of a node; all but the last also of `NAMENODE`; `cluster::heal()` |
//! | cause a fault between two messages | `Trap::set(sender, receiver, "COMMIT")` holds that frame. The scenario then releases it, cuts its connection or leaves that silent. |
//! | wait for a state | `cluster::settle()`, `node.wait_for_info(field, value)`, `wait_until` |
//! | keep clients busy meanwhile | `Load::start`, which runs workloads of the seeds and checks their histories at its end |

mod cluster;
mod connection;
mod keys;
mod load;
mod node;
mod reply;
mod runner;
mod tests;
mod trap;
