//! Tests with real processes: the `annulet` binary, real sockets, redis-cli, telnet, redis-py.
//!
//! Each test starts a small cluster of its own, and its name states what the product guarantees. `scripts/test`
//! installs the tools; a missing tool is an error.

mod support;

mod admin;
mod announce;
mod any_node;
mod blocking;
mod chaos;
mod client_library;
mod cluster_clients;
mod connections;
mod crash;
mod databases;
mod dev;
mod drain_limits;
mod drain_port;
mod errors;
mod hashes;
mod heavy;
mod hostile;
mod hostile_commands;
mod identity;
mod input;
mod join;
mod keyspace;
mod leave;
mod leave_clients;
mod limits;
mod messages;
mod metrics;
mod money;
mod moves;
mod namenode_away;
mod notifications;
mod old_copy;
mod order;
mod overlap;
mod parked;
mod ports;
mod queues;
mod redis_py;
mod scan;
mod settings;
mod silence;
mod status;
mod strangers;
mod transactions;
mod unread;
mod unsharded;
mod watch;
mod wrap_around;
