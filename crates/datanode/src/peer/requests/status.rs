//! Requests that ask a node how far it has come in replicating writes or in applying settings, and whether it can apply new ones.

use std::collections::BTreeMap;

use annulet_resp::Error;
use annulet_ring::SlotSet;
use serde::{Deserialize, Serialize};

use super::request::PeerRequest;
use crate::exec::wait::{ReplicaCount, count_acknowledgements};
use crate::node::Node;
use crate::reconfiguration::{assignment, settings};

/// Asks the owner of some slots how many replicas have all writes to those slots. WAIT, WAITAOF and MOVE send this request.
#[derive(Serialize, Deserialize)]
pub(crate) struct CountReplicas {
    pub(crate) slots: SlotSet,
    /// The owner stops waiting for the other replicas if this many have the writes.
    pub(crate) wanted: u64,
    /// The owner of the slots waits at most this many milliseconds for its replicas to catch up, and then counts them.
    pub(crate) budget_ms: u64,
}

impl PeerRequest for CountReplicas {
    const NAME: &'static str = "CountReplicas";
    const MAY_WAIT: bool = true;
    type Response = ReplicaCount;

    async fn handle(self, node: &Node, _: impl FnMut(ReplicaCount)) -> Result<ReplicaCount, Error> {
        Ok(count_acknowledgements(node, &self.slots, self.wanted, self.budget_ms).await)
    }
}

/// Asks a node whether a change of settings or ACL users has taken effect on all its client connections. Such changes are published in
/// versions of the cluster topology, so the response is the version that the node has applied.
///
/// The response is 0 while the node is still applying a change.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct AppliedVersion {
    /// If true, the receiving node counts a CLIENT PAUSE as applied only after the writes that began before the pause have finished.
    pub(crate) includes_pause: bool,
}

impl PeerRequest for AppliedVersion {
    const NAME: &'static str = "AppliedVersion";
    type Response = u64;

    async fn handle(self, node: &Node, _: impl FnMut(u64)) -> Result<u64, Error> {
        Ok(assignment::applied_version(node, self.includes_pause))
    }
}

/// Asks a node whether it has the memory for new settings. It answers with the error for CONFIG SET if it has not.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CheckSettings {
    /// The new values, by the names of their settings.
    pub(crate) values: BTreeMap<String, String>,
}

impl PeerRequest for CheckSettings {
    const NAME: &'static str = "CheckSettings";
    type Response = ();

    async fn handle(self, node: &Node, _: impl FnMut(())) -> Result<(), Error> {
        settings::check_memory(node, &self.values)
    }
}
