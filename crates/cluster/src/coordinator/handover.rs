//! The handover before a planned restart: a member with a data directory gives its slots to their replicas, and leaves without a failover.
//!
//! 1. The node's heartbeats announce the restart. The NameNode publishes that, and the owners of its replicas begin to keep a backlog.
//! 2. Each slot of the node goes to one of its replicas by a switchover. A slot without a replica that stays remains with the node.
//! 3. The node closes its clients. The NameNode then takes it out of the in-sync replicas, so that no write waits for it.
//! 4. A node without slots leaves as after a drain, and its [absence](super::absence) goes on. A node that still has slots when it
//!    stops is treated as failed.

use annulet_ring::{NodeId, NodeRef, Ring};

use super::{Coordinator, Member, SlotRecord};

impl Coordinator {
    /// Follows the restart that a member's heartbeats announce.
    pub(super) fn follow_restart(&mut self, now_ms: u64, id: &NodeId) {
        let is_paused = self.are_decisions_paused();
        let Some(member) =
            self.members.get_mut(id).filter(|it| it.load.is_restarting && !is_paused)
        else {
            return;
        };
        if !member.load.serves_clients {
            member.clients_closed_ms.get_or_insert(now_ms);
        }
        if std::mem::replace(&mut member.info.is_restarting, true) {
            return;
        }
        let info = member.info.clone();
        let stay = member.stay;
        self.put_member(&info, stay);
        self.log_info(format!("{}: stopping for a restart; its replicas take over", info.node));
        self.begin_absence(id);
        // Each planned restart has the whole delay, also one that begins before the node has all its copies again.
        self.absences.get_mut(id).into_iter().for_each(|it| it.since_ms = now_ms);
        self.abort_where(|batch| batch.target == info.node);
        // Pauses after earlier failures may be longer than the time for the handover.
        self.plan.reset_backoffs();
        self.replan();
    }

    /// Returns `ring` with the owners that the slots of restarting members should get. There is no time to copy a slot.
    pub(super) fn with_handovers(&self, ring: Ring) -> Ring {
        if !self.members.values().any(|member| member.info.is_restarting) {
            return ring;
        }
        let member = |node: &NodeRef| self.members.get(&node.id);
        Ring::of_owners(|slot| {
            let record = self.slots.get(slot);
            let Some(owner) = record.owner.as_ref().filter(|it| self.is_restarting(it)) else {
                return ring.owner(slot).cloned();
            };
            let staying = record.replicas.iter().filter_map(member).filter(|it| it.has_share());
            let successor = staying.min_by_key(|it| it.is_poor_target()).map(Member::node);
            Some(successor.unwrap_or(owner).id.clone())
        })
    }

    /// Returns whether a node is a member that has announced a restart.
    pub(super) fn is_restarting(&self, node: &NodeRef) -> bool {
        self.members.get(&node.id).is_some_and(|member| member.info.is_restarting)
    }

    /// Takes the restarting members that have closed their clients out of the in-sync replicas.
    pub(super) fn remove_restarting_replicas(&mut self) {
        let closed = |member: &Member| Some((member.node().clone(), member.clients_closed_ms?));
        let closed: Vec<(NodeRef, u64)> = self.members.values().filter_map(closed).collect();
        for (node, closed_ms) in closed {
            // An owner that has failed or stops at the same moment must not be left with the only copy.
            let stays = |owner: &NodeRef| {
                self.members.get(&owner.id).is_some_and(|it| {
                    it.can_migrate() && !it.info.is_restarting && it.heard_ms > Some(closed_ms)
                })
            };
            let is_removed = |record: &SlotRecord| {
                record.replicas.contains(&node) && record.owner.as_ref().is_some_and(stays)
            };
            self.remove_replicas(&node, &self.slots.slots_where(is_removed));
        }
    }
}
