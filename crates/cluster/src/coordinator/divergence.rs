//! Refuses nodes whose history of the cluster has diverged from the one that is being served (R21).
//!
//! A NameNode that does not notice that its store is stale goes on from there, so there may be two histories in which clients have
//! written to the same slot. Neither is newer. They are not merged: the one that the NameNode knows first stays, the directories of the
//! other one stay unchanged, and the operator chooses.

use annulet_ring::{Epoch, NodeRef, Slot};

use super::{Coordinator, Decision};
use crate::message::{MemberInfo, Registration, SlotsConfig};
use crate::timeline::Timeline;

impl Coordinator {
    /// Begins the timeline of this NameNode process, unless it has one or no node has a data directory. Called before the first
    /// decision about a member that has failed or leaves.
    pub(super) fn begin_timeline(&mut self, member: &MemberInfo) {
        let instance = self.identity.instance;
        if self.is_store_stale()
            || self.timelines.has_instance(instance)
            || !(member.is_persistent || self.members.values().any(|it| it.info.is_persistent))
        {
            return;
        }
        // Each slot counts its own epochs, so those that lag behind have to catch up.
        self.skip_epochs(0);
        let (epoch, version) = (self.epoch_floor, self.version_floor());
        self.timelines.insert(Timeline { epoch, version, instance });
        self.persist(Decision::Timelines(self.timelines.clone()));
    }

    /// Returns why a node must not be accepted: it knows another history of slots that have gone on without it.
    pub(super) fn divergence_reason(&self, registration: &Registration) -> Option<String> {
        let is_ahead = self.stale_store_evidence(registration).is_some();
        let mut slots = self.slots_diverged_from_store(registration, is_ahead);
        if is_ahead {
            slots = slots
                .or_else(|| self.slots_diverged_from_reports(registration))
                .or_else(|| self.slots_with_rival_holders(registration));
        }
        let slots = slots?;
        let (subject, advice) = match registration.disk {
            Some(_) => ("data directory", "give this node an empty directory"),
            None => ("node", "restart this node"),
        };
        Some(format!(
            "this {subject} and the cluster have diverged in {slots} slots, after the NameNode's directory was lost or restored from a backup. The NameNode cannot tell which state is wanted, and either choice discards the writes of the other. To keep this node's state: stop the other nodes and the NameNode, empty the NameNode's directory, start this node and those that ran with it last, and then the others with empty directories. To keep the state of the members in \"annulet status\": {advice}. Either way, \"annulet forget\" the nodes that the status then waits for in vain"
        ))
    }

    /// Counts the slots that were promoted or emptied in a stored timeline which the report lacks, and in which the report would override
    /// that, or cost a node its copy. Returns `None` if there are none. `is_ahead`: the report shows that the store is stale.
    fn slots_diverged_from_store(
        &self,
        registration: &Registration,
        is_ahead: bool,
    ) -> Option<usize> {
        let branch = self.timelines.first_not_in(&registration.timelines)?;
        // The node is only behind. The version still shows a fork when the store's numbers have passed those of the other history.
        if !is_ahead && registration.version <= branch.version {
            return None;
        }
        // The recovery that the report begins would wait for such a node, and refuse it.
        let is_unknown = |node: &NodeRef| {
            is_ahead
                && !self.members.contains_key(&node.id)
                && self.departed.iter().all(|it| it.node != *node)
        };
        let is_reporter =
            |node: &NodeRef| *node == registration.node || registration.has_directory_of(node);
        count_slots(registration, |slot, reported| {
            let stored = self.slots.get(slot);
            let overrides =
                reported.epoch >= stored.epoch && !holders(reported).eq(stored.holders());
            let loses_copy =
                holders(reported).any(is_reporter) && !stored.holders().any(is_reporter);
            stored.failover.max(stored.began) > branch.epoch
                && (overrides || loses_copy || holders(reported).any(is_unknown))
        })
    }

    /// Counts the slots that would start empty after a recovery: their holders by the report cannot become members, since other
    /// incarnations of the same nodes keep slots. Returns `None` if there are none.
    fn slots_with_rival_holders(&self, registration: &Registration) -> Option<usize> {
        let remaining = self.holders_despite(registration);
        let has_rival = |node: &NodeRef| {
            let member = self.members.get(&node.id).filter(|it| it.info.is_persistent);
            member.is_some_and(|it| it.node() != node && remaining.contains(it.node()))
        };
        count_slots(registration, |slot, reported| {
            reported.epoch > self.latest_record(slot).epoch
                && holders(reported).next().is_some()
                && holders(reported).all(has_rival)
        })
    }

    /// Counts the slots in which a report conflicts with earlier reports of this recovery: both sides have decided about them in a
    /// timeline that the other one lacks. Returns `None` if there are none.
    fn slots_diverged_from_reports(&self, registration: &Registration) -> Option<usize> {
        let our_branch = self.recovery.timelines.first_not_in(&registration.timelines)?.epoch;
        let their_branch = registration.timelines.first_not_in(&self.recovery.timelines)?.epoch;
        count_slots(registration, |slot, reported| {
            let known = self.recovery.known.get(&slot).map_or(Epoch::default(), |it| it.epoch);
            known > our_branch && reported.epoch > their_branch
        })
    }
}

/// Counts the slots whose reported decision is selected. Returns `None` instead of 0.
fn count_slots(
    registration: &Registration,
    is_selected: impl Fn(Slot, &SlotsConfig) -> bool,
) -> Option<usize> {
    let count = |part: &SlotsConfig| part.slots.iter().filter(|&it| is_selected(it, part)).count();
    Some(registration.known.iter().map(count).sum()).filter(|&slots| slots > 0)
}

fn holders(decision: &SlotsConfig) -> impl Iterator<Item = &NodeRef> {
    decision.owner.iter().chain(&decision.replicas)
}
