//! Refuses nodes whose history of the cluster has diverged from the one that is being served (R21).
//!
//! A NameNode that does not notice that its store is stale goes on from there, so there may be two histories in which clients have
//! written to the same slot. Neither is newer. They are not merged: the one that the NameNode knows first stays, the directories of the
//! other one stay unchanged, and the operator chooses.

use annulet_ring::{Epoch, Slot};

use super::{Coordinator, Decision};
use crate::message::{Registration, SlotsConfig};
use crate::timeline::Timeline;

impl Coordinator {
    /// Begins the timeline of this NameNode process, unless it has one. Called before a member with a data directory is removed.
    pub(super) fn begin_timeline(&mut self) {
        let instance = self.identity.instance;
        if self.is_store_stale() || self.timelines.has_instance(instance) {
            return;
        }
        // Each slot counts its own epochs, so those that lag behind have to catch up.
        self.skip_epochs(0);
        self.timelines.insert(Timeline {
            epoch: self.epoch_floor,
            version: self.version_floor(),
            instance,
        });
        self.persist(Decision::Timelines(self.timelines.clone()));
    }

    /// Returns why a node must not be accepted: it knows another history of slots that have gone on without it.
    pub(super) fn divergence_reason(&self, registration: &Registration) -> Option<String> {
        let slots = self.slots_diverged_from_store(registration);
        let slots = slots.or_else(|| self.slots_diverged_from_reports(registration))?;
        let (subject, advice) = match registration.disk {
            Some(_) => ("data directory", "give this node an empty directory"),
            None => ("node", "restart this node"),
        };
        Some(format!(
            "this {subject} has diverged from the cluster in {slots} slots: the NameNode's directory was lost or restored from a backup, and the cluster has gone on from an earlier state. To keep what the cluster serves, {advice}, which discards its keys. To return to this node's state, which discards the writes since: stop the other nodes and the NameNode, empty the NameNode's directory, give the other nodes their directories of that time or empty ones, and start this node first"
        ))
    }

    /// Counts the slots in which a report conflicts with a stored timeline that it lacks. Returns `None` if there are none.
    fn slots_diverged_from_store(&self, registration: &Registration) -> Option<usize> {
        let branch = self.timelines.first_not_in(&registration.timelines)?.epoch;
        // Without such evidence the node is only behind.
        self.stale_store_evidence(registration)?;
        count_slots(registration, |slot, reported| {
            let stored = self.slots.get(slot);
            let mut holders = reported.owner.iter().chain(&reported.replicas);
            let overrides_store = stored.epoch > branch && reported.epoch >= stored.epoch;
            let loses_its_copy = stored.failover.max(stored.began) > branch
                && holders.any(|it| it.id == registration.node.id);
            overrides_store || loses_its_copy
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
