//! The topology as a stream of changes.

use std::sync::Arc;

use tokio::sync::watch;

use crate::topology::{Change, Topology};

/// Reports every change of the topology to one reader; made by [`Client::watch`](crate::Client::watch).
///
/// A change is the difference between the topology that this reader saw last and the present one. So there are no gaps:
/// a slow reader gets fewer, larger changes, and memory does not grow. While the NameNode is down only the modes of
/// databases are updated; afterwards all other changes are reported as one.
#[derive(Debug, Clone)]
pub struct Watch {
    topologies: watch::Receiver<Arc<Topology>>,
    seen: Arc<Topology>,
}

impl Watch {
    pub(crate) fn new(mut topologies: watch::Receiver<Arc<Topology>>) -> Self {
        let seen = topologies.borrow_and_update().clone();
        Self { topologies, seen }
    }

    /// Returns the topology that this reader saw last; at first the one at the beginning of the watch.
    pub fn topology(&self) -> &Arc<Topology> {
        &self.seen
    }

    /// Waits for the next change; `None` when the client is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<Change> {
        self.topologies.changed().await.ok()?;
        let topology = self.topologies.borrow_and_update().clone();
        let change = Change::between(&self.seen, topology.clone());
        self.seen = topology;
        Some(change)
    }
}
