//! Starts and stops a node, and accepts its connections.
//!
//! [`start`] binds all [`ports`] first, so that a wrong setting fails before the node joins a cluster. It then opens the peer port,
//! registers at the NameNode, and opens the client ports last. Connections are accepted on the control thread. A client goes to the
//! worker with the fewest connections; a peer has to pass the [`handshake`] before a worker or a migration thread gets it.
//!
//! The control thread also sends the heartbeats, so nothing on it locks a slot.

pub(crate) mod handshake;
pub(crate) mod ports;
pub(crate) mod start;
