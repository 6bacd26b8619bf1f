//! Gives a slot its missing replica on another node while its migrations keep failing, because their target is full or unreachable.
//!
//! The slot stays in the plan for that target. When that has its copy, the fallback is a surplus replica like any other.

use std::cmp::Reverse;

use annulet_ring::{NodeId, Slot, SlotSet};

use super::migrations::slots_per_batch;
use super::{Coordinator, Member};

/// A full sync to a node that stands in for the target of the plan.
pub(super) struct FallbackSync {
    /// The source, and the target of the plan.
    pub(super) pair: (NodeId, NodeId),
    pub(super) fallback: NodeId,
    pub(super) slots: SlotSet,
}

impl Coordinator {
    /// Returns a full sync to a fallback node that is needed and may start now.
    pub(super) fn next_fallback_sync(&self, now_ms: u64) -> Option<FallbackSync> {
        self.replica_targets.as_ref()?;
        let mut failing = self.plan.waiting.iter().filter(|(pair, _)| self.plan.is_failing(pair));
        failing.find_map(|(pair, waiting)| {
            let source = self.members.get(&pair.0).filter(|_| self.may_send_batch(&pair.0))?;
            let lacking = waiting.iter().filter(|&slot| self.lacks_replica(slot));
            // A large slot goes last and alone, so that it delays no others if it fits nowhere.
            let (large, ordinary): (Vec<Slot>, Vec<Slot>) =
                lacking.partition(|&slot| self.plan.placement.large.contains(slot));
            let (candidates, slots_max) = match ordinary.is_empty() {
                true => (large, 1),
                false => (ordinary, slots_per_batch(&source.load, self.slots.owned(&pair.0))),
            };
            // Each attempt begins at another slot, for the same reason.
            let start = (self.plan.attempts as usize).checked_rem(candidates.len())?;
            let first = candidates[start];
            let fallback = self.choose_fallback(now_ms, pair, first)?;
            let has_same_holders =
                |slot: &Slot| self.slots.get(*slot).holders().eq(self.slots.get(first).holders());
            let rotated = candidates[start..].iter().chain(&candidates[..start]).copied();
            let slots = rotated.filter(has_same_holders).take(slots_max).collect();
            Some(FallbackSync { pair: pair.clone(), fallback: fallback.clone(), slots })
        })
    }

    /// Returns whether a slot has too few replicas on nodes that stay.
    fn lacks_replica(&self, slot: Slot) -> bool {
        let replicas = self.slots.get(slot).replicas.iter();
        let staying = replicas.filter(|it| self.members.get(&it.id).is_some_and(Member::has_share));
        staying.count() < self.target_replicas(slot).len()
    }

    /// Returns the node that is most isolated from a slot's copies, and of those the one with the fewest replicas, unless it is busy.
    fn choose_fallback(&self, now_ms: u64, pair: &(NodeId, NodeId), slot: Slot) -> Option<&NodeId> {
        let holders = || self.slots.get(slot).holders().filter_map(|it| self.members.get(&it.id));
        let eligible = self.members.iter().filter(|(id, member)| {
            member.has_share()
                && member.can_migrate()
                && **id != pair.1
                && holders().all(|holder| holder.node().id != **id)
                && !self.plan.is_fallback_paused(now_ms, &(pair.0.clone(), (*id).clone()))
        });
        let (id, _) = eligible.min_by_key(|(id, member)| {
            let isolation = holders().map(|it| it.info.domain.isolation_from(&member.info.domain));
            let has_failed = self.plan.has_fallback_failed(&(pair.0.clone(), (*id).clone()));
            (has_failed, Reverse(isolation.min()), self.slots.replicated(id))
        })?;
        self.may_receive_batch(id).then_some(id)
    }
}
