//! Collects the decisions and messages of one step.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Epoch, NodeId, Slot, SlotSet};

use crate::coordinator::api::{Decision, Effect, LinkId};

/// The decisions and messages of one step.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct StepOutput {
    /// The changed slots with their epochs before the step.
    pub(crate) before: BTreeMap<Slot, Epoch>,
    /// All decisions except those about slots and the version.
    pub(crate) decisions: Vec<Decision>,
    /// The ids of the members that have joined, changed or departed.
    pub(crate) changed_members: BTreeSet<NodeId>,
    pub(crate) settings_changed: bool,
    pub(crate) timelines_changed: bool,
    /// Whether the configuration names every slot, changed or not.
    pub(crate) publishes_all: bool,
    /// Links that get the complete configuration.
    pub(crate) welcomes: Vec<LinkId>,
    /// Links that get the configuration of these slots.
    pub(crate) asked: Vec<(LinkId, SlotSet)>,
    /// Effects that follow after everything else.
    pub(crate) after: Vec<Effect>,
}

impl StepOutput {
    /// Returns the slots about which the step has decided so far.
    pub(crate) fn changed_slots(&self) -> impl Iterator<Item = Slot> {
        self.before.keys().copied()
    }

    /// Whether the step leads to a new topology version.
    pub(crate) fn is_topology_change(&self) -> bool {
        self.settings_changed || self.changes_members_or_slots()
    }

    /// Returns whether the step has changed the topology in more than its settings.
    pub(crate) fn changes_members_or_slots(&self) -> bool {
        !self.changed_members.is_empty()
            || self.timelines_changed
            || self.publishes_all
            || !self.before.is_empty()
    }
}
