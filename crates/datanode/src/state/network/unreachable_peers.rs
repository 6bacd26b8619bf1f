//! The other nodes that this one cannot reach: for error replies, for the log, and for `annulet status`.

use std::collections::BTreeMap;

use annulet_cluster::message::MemberInfo;
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{NodeId, NodeRef};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The largest number of nodes that a heartbeat names.
const NAMED_MAX: usize = 16;

/// The members that could not be reached at the last attempt, with the reasons.
#[derive(Debug, Default)]
pub(crate) struct UnreachablePeers {
    nodes: Mutex<BTreeMap<NodeRef, Outage>>,
    /// The members that the NameNode asks this node to try.
    suspects: Mutex<Vec<NodeId>>,
    /// Notified when there is a new member to try.
    pub(crate) some: Notify,
}

/// Since when a member cannot be reached, and why.
#[derive(Debug, Clone)]
pub(crate) struct Outage {
    /// The time of the first failed attempt, in milliseconds since boot.
    pub(crate) since_ms: u64,
    /// Why the latest attempt has failed.
    pub(crate) reason: String,
}

impl UnreachablePeers {
    /// Notes that `member` cannot be reached, and logs it the first time. Returns whether this is the first time.
    pub(crate) fn add(&self, member: &MemberInfo, reason: &str) -> bool {
        let mut nodes = self.nodes.lock();
        let since_ms = nodes.get(&member.node).map_or_else(clock::boot_millis, |it| it.since_ms);
        let known =
            nodes.insert(member.node.clone(), Outage { since_ms, reason: reason.to_owned() });
        drop(nodes);
        if known.is_none() {
            let peer = &member.node.id;
            let address = &member.addresses.peer;
            tracing::warn!(%peer, %address, %reason, "another node cannot be reached from here: commands for its slots fail on this node");
            self.some.notify_one();
        }
        known.is_none()
    }

    /// Notes that a node can be reached, and logs it if it was unreachable before.
    pub(crate) fn remove(&self, node: &NodeRef) {
        if self.nodes.lock().remove(node).is_some() {
            tracing::info!(peer = %node.id, "the other node can be reached again");
        }
    }

    /// Forgets the failures of an incarnation of this node that was declared dead.
    pub(crate) fn clear(&self) {
        self.nodes.lock().clear();
    }

    /// Sets the members that the NameNode asks this node to try.
    pub(crate) fn set_suspects(&self, suspects: Vec<NodeId>) {
        if !suspects.is_empty() {
            self.some.notify_one();
        }
        *self.suspects.lock() = suspects;
    }

    /// Returns the members that are unreachable or suspected, and forgets the nodes that have left.
    pub(crate) fn members_to_try(&self, view: &View) -> Vec<MemberInfo> {
        let mut nodes = self.nodes.lock();
        nodes.retain(|node, _| view.knows(node));
        let suspects = self.suspects.lock();
        let is_due =
            |it: &&MemberInfo| nodes.contains_key(&it.node) || suspects.contains(&it.node.id);
        view.members().iter().filter(is_due).cloned().collect()
    }

    /// Returns why a node cannot be reached; `None`: it can, as far as is known.
    pub(crate) fn reason(&self, node: &NodeRef) -> Option<String> {
        self.outage(node).map(|it| it.reason)
    }

    /// Returns the outage of a node, or `None` if the node can be reached as far as is known.
    pub(crate) fn outage(&self, node: &NodeRef) -> Option<Outage> {
        self.nodes.lock().get(node).cloned()
    }

    /// Returns the ids of the unreachable members, [`NAMED_MAX`] at most.
    pub(crate) fn ids(&self, view: &View) -> Vec<NodeId> {
        self.nodes
            .lock()
            .keys()
            .filter(|node| view.knows(node))
            .take(NAMED_MAX)
            .map(|node| node.id.clone())
            .collect()
    }
}
