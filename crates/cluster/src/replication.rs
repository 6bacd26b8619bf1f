//! The rules of replication that need no I/O: versions of a slot, and leases with their fencing.
//!
//! The NameNode records the *in-sync replicas* of each slot. The owner sends them every change, and in sync mode it holds a reply
//! until all of them have acknowledged what the reply depends on (R6, R7). So each of them may be promoted (R8).
//!
//! An acknowledgement is also a *lease*: the promise that the replica does not serve in the owner's place for a while. With the leases
//! of all in-sync replicas an owner answers reads without asking them (R16).

use std::collections::{BTreeMap, VecDeque};

use annulet_ring::{Epoch, NodeRef};

use crate::mutant::{self, Mutant};

/// How long a lease lasts at the owner, from the sending of the frame that was acknowledged, in milliseconds.
pub const LEASE_MS: u64 = 400;
/// How long a replica honours a lease, from its acknowledgement, in milliseconds. The margin covers clocks that run at different rates.
pub const LEASE_GRACE_PERIOD_MS: u64 = 500;
/// How often an owner renews its leases while it has no changes to send, in milliseconds.
pub const LEASE_RENEWAL_MS: u64 = 100;
/// The number of former members that a replica remembers, in order to fence them.
const DEPARTED_MAX: usize = 256;

/// Identifies the content of a slot. Sequence numbers alone repeat after a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct SlotVersion {
    /// The epoch at which the owner that wrote the content attached its replicas. `None` for the content at the end of a migration,
    /// which all copies had.
    pub term: Option<Epoch>,
    /// The sequence number of the latest write.
    pub sequence: u64,
}

impl SlotVersion {
    /// Returns whether two in-sync copies with these versions have the same content.
    pub fn matches(self, other: Self) -> bool {
        let is_same_term = self.term.zip(other.term).is_none_or(|(ours, theirs)| ours == theirs);
        self.sequence == other.sequence && (is_same_term || mutant::is(Mutant::M15))
    }
}

/// The leases that a node has granted as a replica, and the fence that it raises when it is promoted.
///
/// An owner that has applied the topology version of a promotion knows which slots it has lost. Every other one may be the owner that
/// was replaced: it gets no acknowledgement any more, and promoted slots wait until its lease has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct LeaseGrants {
    /// The topology version of this node's latest promotion.
    fence: u64,
    latest: BTreeMap<NodeRef, Grant>,
    /// The incarnations that have left the cluster, oldest first. A NameNode with a stale store may give them any version.
    departed: VecDeque<NodeRef>,
    /// When the leases end that an earlier process with this node's data directory may have granted.
    inherited_until_ms: u64,
    /// When this node first saw, after its latest promotion, that all leases of fenced owners had ended.
    unleased_since_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Grant {
    /// The topology version that the owner had applied.
    version: u64,
    until_ms: u64,
}

impl LeaseGrants {
    /// Grants a lease to an owner that has applied topology `version`. Returns false if the owner is fenced: its frame must not be
    /// acknowledged. To be called after the frame's records were applied.
    pub fn grant(&mut self, now_ms: u64, owner: &NodeRef, version: u64) -> bool {
        if self.is_fenced(owner, version) && !mutant::is(Mutant::M14) {
            return false;
        }
        let grant = Grant { version, until_ms: now_ms + LEASE_GRACE_PERIOD_MS };
        match self.latest.get_mut(owner) {
            Some(latest) => *latest = grant,
            None => {
                self.latest.retain(|_, grant| grant.until_ms > now_ms);
                self.latest.insert(owner.clone(), grant);
            }
        }
        true
    }

    /// Assumes that the process whose replicas this one loads from disk has granted a lease just now, to an unknown owner.
    pub fn assume_granted_at(&mut self, now_ms: u64) {
        self.inherited_until_ms = now_ms + LEASE_GRACE_PERIOD_MS;
    }

    /// Fences the owners that have not applied `version`, in which this node is promoted. To be called before a record for a promoted
    /// slot can be skipped.
    pub fn fence(&mut self, version: u64) {
        self.fence = self.fence.max(version);
        self.unleased_since_ms = None;
    }

    /// Fences the nodes of `before` for which `is_member` is false, until they are members again. To be called before the slots are reassigned.
    pub fn fence_departed<'a>(
        &mut self,
        before: impl Iterator<Item = &'a NodeRef>,
        is_member: impl Fn(&NodeRef) -> bool,
    ) {
        self.departed.retain(|node| !is_member(node));
        self.departed.extend(before.filter(|node| !is_member(node)).cloned());
        self.departed.drain(..self.departed.len().saturating_sub(DEPARTED_MAX));
    }

    /// Returns when the last lease of a fenced owner ends, and promoted slots may be served; 0 if there is none.
    pub fn fenced_until_ms(&self) -> u64 {
        let fenced = self.latest.iter().filter(|(owner, it)| self.is_fenced(owner, it.version));
        let until_ms = fenced.map(|(_, it)| it.until_ms).fold(self.inherited_until_ms, u64::max);
        if mutant::is(Mutant::M4) { 0 } else { until_ms }
    }

    /// Returns the time before which promoted slots must not be served. If that is after `now_ms`, the caller has to ask again.
    ///
    /// A former owner grants [read leases](crate::read_lease) for as long as it has a lease from this node. `delay_ms` is how long
    /// those may last, or 0 if the cluster has none (R29).
    pub fn activation_ms(&mut self, now_ms: u64, delay_ms: u64) -> u64 {
        match self.fenced_until_ms() {
            until_ms if now_ms < until_ms => until_ms,
            _ => *self.unleased_since_ms.get_or_insert(now_ms) + delay_ms,
        }
    }

    fn is_fenced(&self, owner: &NodeRef, version: u64) -> bool {
        version < self.fence || self.departed.contains(owner)
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn a_promotion_waits_only_for_owners_that_have_not_heard_of_it() {
        let [a, b] =
            ["a", "b"].map(|id| NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(1) });
        let mut grants = LeaseGrants::default();
        assert!(grants.grant(1000, &a, 7) && grants.grant(1300, &b, 7));
        assert_eq!(grants.fenced_until_ms(), 0);
        grants.fence(8);
        assert_eq!(grants.fenced_until_ms(), 1300 + LEASE_GRACE_PERIOD_MS);
        assert!(grants.grant(1310, &b, 8));
        assert!(!grants.grant(1320, &a, 7), "a may have been replaced");
        assert_eq!(grants.fenced_until_ms(), 1000 + LEASE_GRACE_PERIOD_MS);
    }

    /// Seed 2371 of the simulator.
    #[test]
    fn an_owner_that_was_declared_dead_gets_no_lease_with_the_versions_of_a_stale_name_node() {
        let [a, b] =
            ["a", "b"].map(|id| NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(1) });
        let mut grants = LeaseGrants::default();
        assert!(grants.grant(900, &a, 4));
        grants.fence_departed([&a, &b].into_iter(), |node| *node == b);
        grants.fence(3);
        assert_eq!(grants.fenced_until_ms(), 900 + LEASE_GRACE_PERIOD_MS);
        assert!(!grants.grant(1000, &a, 4) && grants.grant(1000, &b, 4));
    }

    #[test]
    fn a_restarted_replica_waits_for_the_leases_of_its_earlier_process() {
        let mut grants = LeaseGrants::default();
        grants.assume_granted_at(1000);
        grants.fence(5);
        assert_eq!(grants.fenced_until_ms(), 1000 + LEASE_GRACE_PERIOD_MS);
    }

    #[test]
    fn only_the_latest_former_members_are_remembered() {
        let node = |inc| NodeRef { id: NodeId::new("a").unwrap(), inc: Incarnation(inc) };
        let mut grants = LeaseGrants::default();
        (0..1000).for_each(|inc| grants.fence_departed([&node(inc)].into_iter(), |_| false));
        assert_eq!(grants.departed.len(), DEPARTED_MAX);
        assert!(!grants.grant(0, &node(999), 1));
    }
}
