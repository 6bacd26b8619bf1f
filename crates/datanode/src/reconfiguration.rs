//! Applies changes from outside to the parts of a node: the NameNode's [topologies](assignment), and changed [settings].
//!
//! One such change touches many parts in a fixed order, so this code is above [`Node`](crate::node::Node).

pub(crate) mod assignment;
pub(crate) mod credentials;
pub(crate) mod settings;
pub(crate) mod stale_replicas;
