//! The other nodes that this one cannot reach: for error replies, for the log, and for `annulet status`.

use std::collections::BTreeMap;

use annulet_cluster::message::MemberInfo;
use annulet_ring::{NodeId, NodeRef};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::node::Node;

/// The largest number of nodes that a heartbeat names.
const NAMED_MAX: usize = 16;

/// The members that could not be reached at the last attempt, with the reasons.
#[derive(Debug, Default)]
pub(crate) struct UnreachablePeers {
    pub(crate) nodes: Mutex<BTreeMap<NodeRef, String>>,
    /// Notified when the first node is added.
    pub(crate) some: Notify,
}

impl UnreachablePeers {
    /// Notes that `member` cannot be reached, and logs it the first time.
    pub(crate) fn add(&self, node: &Node, member: &MemberInfo, reason: &str) {
        // A node that has left or was declared dead is not reported.
        if *node.stop.borrow() || !node.view().knows(&member.node) {
            return;
        }
        let known = self.nodes.lock().insert(member.node.clone(), reason.to_owned());
        if known.is_none() {
            let (peer, address) = (&member.node.id, &member.addresses.peer);
            tracing::warn!(%peer, %address, %reason, "another node cannot be reached from here: commands for its slots fail on this node");
            self.some.notify_one();
        }
    }

    /// Notes that a node can be reached, and logs it if it was unreachable before.
    pub(crate) fn remove(&self, node: &NodeRef) {
        if self.nodes.lock().remove(node).is_some() {
            tracing::info!(peer = %node.id, "the other node can be reached again");
        }
    }

    /// Returns why a node cannot be reached; `None`: it can, as far as is known.
    pub(crate) fn reason(&self, node: &NodeRef) -> Option<String> {
        self.nodes.lock().get(node).cloned()
    }

    /// Returns the ids of the unreachable nodes, [`NAMED_MAX`] at most.
    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.nodes.lock().keys().take(NAMED_MAX).map(|node| node.id.clone()).collect()
    }
}
