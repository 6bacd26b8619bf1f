//! Requests that ask a node how far it has come in replicating writes or in applying settings.

use annulet_resp::Error;
use annulet_ring::SlotSet;
use serde::{Deserialize, Serialize};

use super::request::PeerRequest;
use crate::exec::wait::count_acknowledgements;
use crate::node::Node;
use crate::reconfiguration::assignment;

/// Asks the owner of some slots how many replicas have all writes to those slots. WAIT and WAITAOF send this request.
///
/// The response is the count of the slot that has the fewest such replicas.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountReplicas {
    pub(crate) slots: SlotSet,
    /// The owner waits for its replicas for at most this many milliseconds before it counts them.
    pub(crate) budget_ms: u64,
}

impl PeerRequest for CountReplicas {
    const NAME: &'static str = "CountReplicas";
    const MAY_WAIT: bool = true;
    type Response = u64;

    async fn handle(self, node: &Node, _: impl FnMut(u64)) -> Result<u64, Error> {
        Ok(count_acknowledgements(node, &self.slots, self.budget_ms).await)
    }
}

/// Asks a node for the topology version whose settings and users it has applied to all of its connections.
///
/// The response is 0 while the node is still applying them.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AppliedVersion {
    /// Whether the node must also have finished the writes that began before a CLIENT PAUSE.
    pub(crate) includes_pause: bool,
}

impl PeerRequest for AppliedVersion {
    const NAME: &'static str = "AppliedVersion";
    type Response = u64;

    async fn handle(self, node: &Node, _: impl FnMut(u64)) -> Result<u64, Error> {
        Ok(assignment::applied_version(node, self.includes_pause))
    }
}
