//! A model check of replication in sync mode: one slot, its owner and its replicas, on up to four DataNodes.
//!
//! [`crate::coordinator::Coordinator`], [`crate::slot::Slot`], [`crate::view::View`], [`crate::replication::LeaseGrants`] and
//! [`crate::gate::Gate`] are those of the product. [`data_node`] states what the DataNode has to do around them.
//!
//! Simplifications, each of which allows at least as much as reality:
//! - A crash, a pause and a partition are one fault: the NameNode's probes fail, and the node may go on or not.
//! - An acknowledgement arrives as soon as it is sent, and its lease counts from then.
//! - Time passes in one action, which ends all leases.
//!
//! Left out: the copying of a migration and failures of the NameNode, which the parent module checks; async mode; clock drift.

mod action;
mod data_node;
mod name_node;
mod tests;
mod world;
