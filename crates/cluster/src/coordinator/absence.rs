//! Waits for a node that has failed or stopped, so that a short outage costs no key and moves no slot between the others.
//!
//! An *absence* begins when a member loses its copies: it fails, is demoted, falls out of sync, or [restarts](super::handover).
//! While the node is away,
//! - its slots stay with the replicas that have taken them over, and no rebalance follows;
//! - new replicas take only free memory, and after a planned restart none are made at all.
//!
//! A node that returns gets its former slots and replicas again. So no other node needs more memory than it had before.
//!
//! The absence ends when the node has all of them again, after `replica-rebuild-delay`, or by `annulet forget`. New replicas do not wait
//! while a member drains, or while `min-replicas-to-write` would refuse writes without them (decision 0077).

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Ring, Slot, SlotSet};
use serde::{Deserialize, Serialize};

use super::plan::BootstrapState;
use super::{Coordinator, Decision, Member};
use crate::message::{MemberState, ToNode};

/// The slots of an absent node, as the NameNode stores them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Absence {
    /// The slots that the node should own.
    pub owned: SlotSet,
    /// The slots of which the node should have a copy, as their owner or as a replica.
    pub held: SlotSet,
    /// Whether the node has stopped for a planned restart.
    pub is_restart: bool,
}

/// An absence with the time of its beginning. A NameNode that starts counts the delay anew.
#[derive(Debug, Clone, Hash)]
pub(super) struct TimedAbsence {
    pub(super) absence: Absence,
    pub(super) since_ms: u64,
}

impl Coordinator {
    /// Notes the slots of a member that is about to lose its copies. The caller makes a new plan.
    pub(super) fn begin_absence(&mut self, id: &NodeId) {
        let Some(member) = self.members.get(id) else { return };
        let is_leaving = matches!(member.info.state, MemberState::Draining | MemberState::Drained);
        if self.policy().replicas == 0 || self.bootstrap != BootstrapState::Done || is_leaving {
            return;
        }
        let is_restart = member.info.is_restarting;
        let since_ms = self.last_tick_ms;
        if let Some(known) = self.absences.get_mut(id) {
            // The delay goes on, because a node that crashes again and again must not delay the new replicas for ever.
            if std::mem::replace(&mut known.absence.is_restart, is_restart) != is_restart {
                self.store_absences();
            }
            return;
        }
        let is_lent = |slot| self.absences.values().any(|it| it.absence.owned.contains(slot));
        let is_owned = |slot: &Slot| self.ring.owner(*slot) == Some(id) && !is_lent(*slot);
        let is_held = |slot: &Slot| {
            is_owned(slot)
                || self.target_replicas(*slot).contains(id)
                || self.slots.get(*slot).holders().any(|it| it.id == *id)
        };
        let owned = Slot::all().filter(is_owned).collect();
        let held = Slot::all().filter(is_held).collect();
        let absence = Absence { owned, held, is_restart };
        self.absences.insert(id.clone(), TimedAbsence { absence, since_ms });
        self.store_absences();
    }

    /// Gives a node with a new id the slots of one that has crashed, because it is probably its replacement.
    pub(super) fn inherit_absence(&mut self, new: &NodeId) {
        let has_crashed = |(id, it): &(&NodeId, &TimedAbsence)| {
            !it.absence.is_restart && !self.members.contains_key(*id)
        };
        let oldest = self.absences.iter().filter(has_crashed).min_by_key(|(_, it)| it.since_ms);
        let oldest = oldest.map(|(id, _)| id.clone()).filter(|_| !self.absences.contains_key(new));
        if let Some(absence) = oldest.and_then(|id| self.absences.remove(&id)) {
            self.absences.insert(new.clone(), absence);
            self.store_absences();
        }
    }

    /// Ends the absence of a node, and returns whether it had one. The caller makes a new plan.
    pub(super) fn end_absence(&mut self, id: &NodeId) -> bool {
        let Some(TimedAbsence { absence, .. }) = self.absences.remove(id) else { return false };
        self.store_absences();
        // The refusals of targets that had no free memory say nothing about the next attempts.
        self.plan.reset_backoffs();
        // The node may still have copies that were kept for a partial sync. It ignores the other slots.
        if let Some(member) = self.members.get(id).filter(|it| it.has_kept_copies)
            && let Some(link) = member.link
        {
            let is_unused = |slot: &Slot| !member.restored.contains_key(slot);
            let slots = absence.held.iter().filter(is_unused).collect();
            self.send(link, ToNode::Discard { slots });
        }
        true
    }

    fn store_absences(&mut self) {
        let stored = self.absences.iter().map(|(id, it)| (id.clone(), it.absence.clone()));
        self.persist(Decision::Absences(stored.collect()));
    }

    /// Ends the absences that are over, and makes a new plan if new replicas have to wait from now on, or need not wait any more.
    pub(super) fn update_absences(&mut self, now_ms: u64) {
        let is_over = |(id, _): &(&NodeId, &TimedAbsence)| self.is_absence_over(now_ms, id);
        let ended: Vec<NodeId> =
            self.absences.iter().filter(is_over).map(|(id, _)| id.clone()).collect();
        for id in &ended {
            if !self.is_sharing(id) {
                self.log_info(format!("{id}: the cluster no longer waits for its return"));
            }
            self.end_absence(id);
        }
        if !ended.is_empty() || self.plan.is_rebuild_delayed != self.is_rebuild_delayed() {
            self.plan.reset_backoffs();
            self.replan();
        }
    }

    fn is_absence_over(&self, now_ms: u64, id: &NodeId) -> bool {
        let member = self.members.get(id);
        let is_leaving = member.is_some_and(|it| {
            matches!(it.info.state, MemberState::Draining | MemberState::Drained)
        });
        if is_leaving || self.policy().replicas == 0 {
            return true;
        }
        let is_due = self.absence_left_ms(now_ms, id) == 0;
        if !member.is_some_and(|it| it.has_share() && it.can_migrate()) {
            return is_due;
        }
        // A node that is back has as much time as its migrations need, unless they fail or their sources are down.
        let mut waiting = self.plan.waiting.keys().filter(|(_, target)| target == id);
        let can_start = |(source, _): &(NodeId, NodeId)| {
            !is_due || self.members.get(source).is_some_and(Member::can_migrate)
        };
        let has_work = self.plan.touches(id) || waiting.clone().any(can_start);
        !has_work || is_due && waiting.any(|pair| self.plan.is_failing(pair))
    }

    fn absence_left_ms(&self, now_ms: u64, id: &NodeId) -> u64 {
        let delay_ms = self.policy().rebuild_delay_ms;
        self.absences.get(id).map_or(0, |it| (it.since_ms + delay_ms).saturating_sub(now_ms))
    }

    /// Returns whether a node is a member that should have slots. For a node with an absence, true means that it has returned.
    fn is_sharing(&self, id: &NodeId) -> bool {
        self.members.get(id).is_some_and(Member::has_share)
    }

    /// Returns the absences of the nodes that have returned, and do not have all their copies yet.
    pub(super) fn returned_nodes(&self) -> impl Iterator<Item = (&NodeId, &Absence)> {
        let returned = self.absences.iter().filter(|(id, _)| self.is_sharing(id));
        returned.map(|(id, it)| (id, &it.absence))
    }

    /// Returns the absences of the nodes that are still away.
    pub(super) fn absent_nodes(&self) -> impl Iterator<Item = (&NodeId, &Absence)> {
        let away = self.absences.iter().filter(|(id, _)| !self.is_sharing(id));
        away.map(|(id, it)| (id, &it.absence))
    }

    /// Returns whether new replicas wait for the return of a node.
    fn is_rebuild_delayed(&self) -> bool {
        let required = self.members.values().map(|it| it.load.min_replicas_to_write).max();
        let remaining = self.policy().replicas.saturating_sub(self.absences.len());
        !self.absences.is_empty() && required <= Some(remaining) && self.draining().is_empty()
    }

    /// Computes which new replicas of the plan have to wait.
    pub(super) fn plan_rebuild(&mut self) {
        let is_delayed = self.is_rebuild_delayed();
        let mut awaited = Vec::new();
        let mut has_crash = false;
        for (_, absence) in self.absent_nodes().filter(|_| is_delayed) {
            match absence.is_restart {
                true => awaited.push(absence.held.clone()),
                false => has_crash = true,
            }
        }
        if has_crash {
            // The replica of a database that cannot be evicted does not wait for free memory, so it needs a batch of its own.
            self.plan.placement.large.extend((0..).map_while(Slot::of_database));
        }
        self.plan.is_rebuild_delayed = is_delayed;
        self.plan.awaiting_restart = awaited;
    }

    /// Returns whether a node may evict keys for a new replica. One that has returned gets only what it had before.
    pub(super) fn may_evict_for_replica(&self, target: &NodeId) -> bool {
        !self.plan.is_rebuild_delayed || self.absences.contains_key(target)
    }

    /// Returns whether a node should keep the copy of a slot that it has loaded from disk, because it will get only the missed changes.
    pub(super) fn expects_partial_sync(&self, id: &NodeId, slot: Slot) -> bool {
        let absence = self.absences.get(id).map(|it| &it.absence);
        absence.is_some_and(|it| it.is_restart && it.held.contains(slot))
            && (self.ring.owner(slot) == Some(id) || self.target_replicas(slot).contains(id))
    }

    /// Returns the ring during absences: the last one, in which only the slots of absent nodes have other owners. Those without another
    /// copy go to their owners in `balanced`. Returns `None` if there is no absence, or if a join or a drain needs a rebalance anyway.
    pub(super) fn ring_during_absences(&self, balanced: &Ring) -> Option<Ring> {
        if self.absences.is_empty() || !self.draining().is_empty() {
            return None;
        }
        let returned: Vec<_> = self.returned_nodes().collect();
        let successors: BTreeMap<&NodeId, &Member> = self.drain_targets().collect();
        let ring = Ring::of_owners(|slot| {
            let former = returned.iter().find(|(_, it)| it.owned.contains(slot)).map(|(id, _)| *id);
            let planned = || self.ring.owner(slot).filter(|id| self.is_sharing(id));
            let mut holders = self.slots.get(slot).holders().map(|it| &it.id);
            let holder = || holders.find(|id| successors.contains_key(id));
            former.or_else(planned).or_else(holder).or_else(|| balanced.owner(slot)).cloned()
        });
        let shares = ring.shares();
        let mut sharing =
            self.members.iter().filter(|(_, it)| it.has_share() && !it.clock.is_wrong);
        sharing.all(|(id, _)| shares.contains_key(id)).then_some(ring)
    }

    /// Returns a sentence for each absent node for which slots wait.
    pub(super) fn absence_unsettled_reasons(&self) -> Vec<String> {
        let reason = |(id, absence): (&NodeId, &Absence)| {
            let lacks_replica = |&slot: &Slot| {
                self.slots.get(slot).replicas.len() < self.target_replicas(slot).len()
            };
            let slots = absence.held.iter().filter(lacks_replica).count();
            let seconds = self.absence_left_ms(self.last_tick_ms, id).div_ceil(1000);
            let until_then = match absence.is_restart {
                true => "no new replicas are made",
                false => "new replicas take only free memory",
            };
            let is_running = self.members.get(id).is_some_and(|it| it.failure_checked_ms.is_none());
            let command = if is_running { "drain" } else { "forget" };
            (slots > 0).then(|| format!(
                "{slots} slots lack a replica and wait up to {seconds} s for {id} to return; until then {until_then}; if it is gone for good, run \"annulet {command} {id}\""
            ))
        };
        self.absent_nodes().filter(|_| self.plan.is_rebuild_delayed).filter_map(reason).collect()
    }
}
