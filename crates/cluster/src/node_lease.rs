//! The rules of the *node lease*, without which a node serves no slot (R15).
//!
//! The NameNode renews the lease with each answer to a heartbeat. While those answers are missing, the node asks the other members, and
//! a majority of them renews it. So a cluster without a NameNode keeps serving, and a node that is cut off stops.
//!
//! A member that renews the lease of another one reports that to the NameNode, together with the other's
//! [protected slots](crate::protection). Before the NameNode gives up slots of a silent node, it *fences* that node: half of the members
//! have to promise that they renew its lease no more. Every majority includes one of them, so the NameNode then knows all that a
//! majority has accepted.

use std::collections::BTreeMap;

use annulet_ring::NodeRef;
use serde::{Deserialize, Serialize};

use crate::policy::ClusterPolicy;
use crate::protection::ProtectionReport;

/// Returns how long a node lease lasts from the sending of the request for it, in milliseconds. It ends before the node's health check
/// can fail.
pub fn node_lease_ms(policy: ClusterPolicy) -> u64 {
    policy.node_timeout_ms / 5 * 4
}

/// Returns how long after its latest answered heartbeat a node begins to ask the other members, in milliseconds.
pub fn peer_renewal_delay_ms(policy: ClusterPolicy, heartbeat_ms: u64) -> u64 {
    (heartbeat_ms + 200).min(node_lease_ms(policy) / 2)
}

/// A node's request that another member renews its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RenewalRequest {
    /// The topology version that the node has applied.
    pub version: u64,
    /// The node's protected slots.
    pub protection: ProtectionReport,
}

/// What a heartbeat says about the leases of other members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RenewalReport {
    /// The members whose leases the node has renewed, unless the NameNode has answered a heartbeat that said so.
    pub renewed: Vec<(NodeRef, ProtectionReport)>,
    /// The members whose leases the node does not renew until the NameNode allows it.
    pub fenced: Vec<NodeRef>,
}

impl RenewalReport {
    /// Returns whether there is nothing to report, as in a healthy cluster.
    pub fn is_empty(&self) -> bool {
        self.renewed.is_empty() && self.fenced.is_empty()
    }
}

/// The leases of other members that a node renews or refuses.
#[derive(Debug, Default)]
pub struct PeerRenewals {
    /// For each member, the time of the latest renewal that the NameNode may not know of, and the member's latest report.
    unreported: BTreeMap<NodeRef, (u64, ProtectionReport)>,
    fenced: Vec<NodeRef>,
    /// For each member that has lost slots without its consent, the topology version that says so.
    deposed: BTreeMap<NodeRef, u64>,
}

impl PeerRenewals {
    /// Renews the lease of a member, unless the member is fenced or may still serve a slot that it has lost. Returns whether it did.
    pub fn renew(&mut self, now_ms: u64, member: &NodeRef, request: RenewalRequest) -> bool {
        let is_outdated = self.deposed.get(member).is_some_and(|it| request.version < *it);
        if is_outdated || self.fenced.contains(member) {
            return false;
        }
        let known = self.unreported.get(member).map(|(_, it)| *it);
        let latest = known.filter(|it| it.number > request.protection.number);
        self.unreported.insert(member.clone(), (now_ms, latest.unwrap_or(request.protection)));
        true
    }

    /// Returns whether the NameNode has yet to hear of a renewal for a member.
    pub fn is_unreported(&self, member: &NodeRef) -> bool {
        self.unreported.contains_key(member)
    }

    /// Returns the report for a heartbeat.
    pub fn report(&self) -> RenewalReport {
        let renewed = self.unreported.iter().map(|(member, (_, it))| (member.clone(), *it));
        RenewalReport { renewed: renewed.collect(), fenced: self.fenced.clone() }
    }

    /// Handles the NameNode's answer to the heartbeat whose report was made at `reported_ms`. Returns whether the fenced members have changed.
    pub fn answered(&mut self, reported_ms: u64, fenced: Vec<NodeRef>) -> bool {
        self.unreported.retain(|_, (renewed_ms, _)| *renewed_ms >= reported_ms);
        std::mem::replace(&mut self.fenced, fenced) != self.fenced
    }

    /// Notes that topology `version` has taken a slot from a member without its consent.
    pub fn depose(&mut self, member: &NodeRef, version: u64) {
        self.deposed.insert(member.clone(), version);
    }

    /// Forgets the nodes that have left the cluster.
    pub fn retain_members(&mut self, is_member: impl Fn(&NodeRef) -> bool) {
        self.unreported.retain(|node, _| is_member(node));
        self.deposed.retain(|node, _| is_member(node));
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::{Incarnation, NodeId};

    use super::*;
    use crate::protection::ProtectedSlots;

    fn member() -> NodeRef {
        NodeRef { id: NodeId::new("a").unwrap(), inc: Incarnation(1) }
    }

    fn request(version: u64, number: u64, slots: ProtectedSlots) -> RenewalRequest {
        RenewalRequest { version, protection: ProtectionReport { number, slots, version } }
    }

    #[test]
    fn a_renewal_is_reported_until_a_later_heartbeat_is_answered_and_a_late_request_undoes_nothing()
    {
        let mut renewals = PeerRenewals::default();
        let latest = request(5, 2, ProtectedSlots::ALL);
        assert!(renewals.renew(100, &member(), latest));
        assert!(renewals.renew(100, &member(), request(5, 1, ProtectedSlots::NONE)));
        renewals.answered(100, Vec::new());
        assert_eq!(renewals.report().renewed, [(member(), latest.protection)]);
        renewals.answered(101, Vec::new());
        assert!(renewals.report().is_empty());
    }

    #[test]
    fn a_member_gets_no_renewal_while_it_is_fenced_or_has_not_heard_that_it_has_lost_slots() {
        let mut renewals = PeerRenewals::default();
        let at_version = |version| request(version, 0, ProtectedSlots::NONE);
        assert!(renewals.answered(0, vec![member()]));
        assert!(!renewals.renew(1, &member(), at_version(5)));
        renewals.depose(&member(), 6);
        assert!(renewals.answered(2, Vec::new()));
        assert!(!renewals.renew(3, &member(), at_version(5)));
        assert!(renewals.renew(4, &member(), at_version(6)));
    }
}
