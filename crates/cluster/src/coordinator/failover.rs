//! Failover: promotes the replicas of a failed member. The member is declared dead unless it has the last copy of a replicated slot,
//! or of any slot if it has a data directory.
//!
//! Silence does not prove that a copy is gone, and neither does a refused connection, which a firewall can cause. An owner and its
//! replica that are cut off together go on acknowledging writes. So such slots wait until a copy returns, every holder has restarted
//! empty, or an administrator gives the holders up (R8).

use annulet_ring::{NodeId, NodeRef, Ring, SLOT_COUNT, SlotSet, without_crashed};

use super::{
    AdminError, AdminReply, Coordinator, DepartedNode, Effect, Member, RequestId, SlotRecord,
};
use crate::mutant::{self, Mutant};

/// How often the slots of a failed member are checked for a copy that has returned, in milliseconds.
const RECHECK_MS: u64 = 50;

impl Coordinator {
    /// Handles a member that has failed its health check, in every step for as long as it stays a member.
    pub(super) fn handle_failure(&mut self, now_ms: u64, id: &NodeId, reason: &str) {
        let Some(member) = self.members.get(id) else { return };
        if member.failure_checked_ms.is_some_and(|checked_ms| now_ms < checked_ms + RECHECK_MS) {
            return;
        }
        let node = member.node().clone();
        let suspected_ms = member.health_check.as_ref().map_or(now_ms, |check| check.began_ms);
        let is_silent = member.health_check.as_ref().is_some_and(|check| !check.has_proof());
        let may_return = member.info.is_persistent || self.policy().replicas > 0;
        if member.failure_checked_ms.is_none() {
            self.begin_absence(id);
        }
        let has_changed = self.fail_over(&node, suspected_ms, |_| true);
        let awaited = self.slots.slots_where(|record| {
            (may_return || !record.replicas.is_empty()) && record.holders().any(|it| *it == node)
        });
        if awaited.is_empty() {
            if is_silent {
                self.relapses.add(now_ms, &node);
            }
            self.declare_dead(id, reason, false);
            return;
        }
        let is_new = self
            .members
            .get_mut(id)
            .is_some_and(|it| it.failure_checked_ms.replace(now_ms).is_none());
        if is_new {
            self.log_warning(format!(
                "{node}: failed: {reason}; {} of its slots have no other running copy, and wait; \"annulet forget {id}\" discards its data",
                awaited.len()
            ));
            self.abort_migrations_of(&node);
        }
        if is_new || has_changed {
            self.replan();
        }
    }

    /// Takes a failed node out of the slots that have a copy on a node which was heard after the suspicion began: a node that failed at
    /// the same moment must not count. Neither does one that `may_take_over` refuses. Returns whether there were any such slots.
    pub(super) fn fail_over(
        &mut self,
        failed: &NodeRef,
        suspected_ms: u64,
        may_take_over: impl Fn(&NodeRef) -> bool,
    ) -> bool {
        let mut changed = SlotSet::new();
        let mut promoted = 0;
        for slot in self.slots.slots_where(|record| record.holders().any(|it| it == failed)).iter()
        {
            let is_up = |node: &&NodeRef| {
                may_take_over(node)
                    && self.members.get(&node.id).is_some_and(|member| {
                        member.is_live_holder(slot)
                            && member.heard_ms.is_some_and(|ms| ms >= suspected_ms)
                    })
            };
            let record = self.slots.get(slot);
            let outsiders = self
                .members
                .values()
                .map(Member::node)
                .filter(|it| mutant::is(Mutant::M3) && !record.replicas.contains(it));
            let survivors = outsiders.chain(record.holders()).filter(is_up);
            let Some(survivor) = survivors.min_by_key(|it| self.has_wrong_clock(&it.id)).cloned()
            else {
                continue;
            };
            if record.owner.as_ref() == Some(failed) {
                self.promote(slot, survivor);
                promoted += 1;
            } else {
                self.remove_replica(slot, failed);
            }
            changed.insert(slot);
        }
        if promoted > 0 {
            self.log_info(format!(
                "{failed}: failover: the replicas of {promoted} slots are promoted"
            ));
        }
        self.abort_where(|batch| batch.slots.intersects(&changed));
        !changed.is_empty()
    }

    /// Takes a node whose data is gone out of all slots. Replicas take over its slots, now or when they return. Returns the slots of
    /// which it had the last copy: the caller assigns them anew.
    pub(super) fn release_copies(&mut self, gone: &NodeRef) -> SlotSet {
        let held = self.slots.slots_where(|record| record.holders().any(|it| it == gone));
        self.abort_where(|batch| batch.slots.intersects(&held));
        let mut lost = SlotSet::new();
        for slot in held.iter() {
            let mut record = self.slots.get(slot).clone();
            if record.holders().all(|it| it == gone) {
                lost.insert(slot);
                continue;
            }
            record.owner.take_if(|owner| owner == gone);
            record.replicas.retain(|replica| replica != gone);
            self.decide_holders(slot, record);
        }
        self.promote_where_ownerless();
        lost
    }

    /// Promotes replicas that have returned, in slots whose owner is gone.
    pub(super) fn promote_returned_replicas(&mut self) {
        if !self.are_decisions_paused() && self.promote_where_ownerless() {
            self.replan();
        }
    }

    /// Promotes a connected replica in each slot without an owner. Returns whether there was any.
    fn promote_where_ownerless(&mut self) -> bool {
        if self.slots.assigned() == SLOT_COUNT || !self.slots.has_replicas() {
            return false;
        }
        let mut promoted = 0;
        for slot in self.slots.slots_where(|record| record.owner.is_none()).iter() {
            let is_up = |node: &&NodeRef| {
                self.members
                    .get(&node.id)
                    .is_some_and(|it| it.node() == *node && it.is_live_holder(slot))
            };
            let SlotRecord { replicas, .. } = self.slots.get(slot);
            let best = replicas.iter().filter(is_up).min_by_key(|it| self.has_wrong_clock(&it.id));
            if let Some(replica) = best.cloned() {
                self.promote(slot, replica);
                promoted += 1;
            }
        }
        if promoted > 0 {
            self.log_info(format!("failover: the replicas of {promoted} slots are promoted"));
        }
        promoted > 0
    }

    /// Handles an administrator's request to give a failed member up.
    pub(super) fn forget_requested(&mut self, request: RequestId, id: &NodeId) {
        let answer = if self.forget_survivor(id) {
            Ok(0)
        } else if !self.members.contains_key(id) && !self.absences.contains_key(id) {
            Err(AdminError::UnknownNode(id.clone()))
        } else if let Some(slots) = self.forget_during_rebuild(id) {
            Ok(slots)
        } else if self.are_decisions_paused() {
            let starting =
                || "the NameNode has just started and waits for its members; try again".to_owned();
            Err(AdminError::DecisionsPaused(self.pause_reason().unwrap_or_else(starting)))
        } else if !self.members.contains_key(id) {
            self.end_absence(id);
            self.log_info(format!("{id}: forgotten by an administrator"));
            self.replan();
            Ok(0)
        } else if !self.is_lost(id)
            && self.members[id].failure_checked_ms.is_none()
            && !self.members[id].health.has_outage()
        {
            Err(AdminError::NotFailed(id.clone()))
        } else if let Some(holder) = self.last_copy_holder() {
            Err(AdminError::LastCopyAtRisk { holder: holder.clone(), forgotten: id.clone() })
        } else {
            Ok(self.forget(id))
        };
        self.then(Effect::AdminReply { request, answer: AdminReply::Forget(answer) });
    }

    /// Gives a member up for an administrator. Returns the number of slots of which it had the last in-sync copy.
    pub(super) fn forget(&mut self, id: &NodeId) -> usize {
        self.end_absence(id);
        self.declare_dead(id, "forgotten by an administrator", true)
    }

    /// Declares a member dead. The slots of which it had the last in-sync copy are reassigned at once: to a stale copy if there is one
    /// and `accepts_stale`, else empty. Its migrations are void, and a new plan is made. Returns the number of those slots.
    fn declare_dead(&mut self, id: &NodeId, reason: &str, accepts_stale: bool) -> usize {
        let Some(member) = self.members.remove(id) else { return 0 };
        let node = member.node().clone();
        if let Some(link) = member.link {
            self.links.remove(&link);
            self.then(Effect::CloseLink(link));
        }
        self.remove_member(&DepartedNode::dead(&member.info));
        self.abort_migrations_of(&node);
        let mut lost = self.release_copies(&node);
        let last_copies = lost.len();
        if accepts_stale {
            self.promote_stale_copies(&mut lost, None);
        }
        let text = format!("{node}: dead: {reason}");
        self.record_death(text, &member, &lost, last_copies - lost.len());
        let successors = without_crashed(&self.ring, id);
        let ring = Ring::of_owners(|slot| {
            let promoted = self.slots.get(slot).holders().map(|it| &it.id).find(|it| *it != id);
            let promoted = promoted.filter(|_| self.ring.owner(slot) == Some(id));
            promoted.or_else(|| successors.owner(slot)).cloned()
        });
        self.set_ring(self.with_right_clocks(ring));
        self.assign(&lost);
        self.replan();
        last_copies
    }
}
