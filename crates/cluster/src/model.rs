//! A model check of the state machines: explores everything that can happen in a small cluster, in every order.
//!
//! It has two DataNodes, a NameNode and its store; one slot moves from one node to the other.
//! [`crate::coordinator::Coordinator`], [`crate::slot::Slot`], [`crate::migration::MigrationSource`] and
//! [`crate::view::View`] are those of the product; sockets, tables and clocks are replaced by queues, short lists and a
//! number. Clients write, and there is a limited number of faults: links and streams break, and each end notices it
//! separately; processes die and return empty; the NameNode dies before or after a decision is durable, declares a
//! running node dead, or receives a message twice; timeouts end; a stand-by takes over while the former
//! leader goes on.
//!
//! [`explore`] searches breadth first, so that a violation is shown with one of the shortest ways to it. [`replication`] is a second
//! model, of replicas and failover. [`gate`] is a third one, of the reply gate alone, and [`read_leases`] checks the near cache.
//! [`mode_switch`] checks the switch of a database's mode, and [`transaction`] the commit across slots. [`workspaces`] checks scripts across
//! slots, and [`blocking`] the pops that wait for several slots.

mod action;
mod blocking;
mod control_link;
mod data_node;
mod explore;
mod gate;
mod liveness;
mod migration_stream;
mod mode_switch;
mod name_node;
mod read_leases;
mod replication;
#[cfg(test)]
mod tests;
mod transaction;
mod workspaces;
mod world;
