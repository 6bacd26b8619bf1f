//! Collects the decisions and messages of one step and puts them in order: durable first, then published, then the
//! rest.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotSet};

use super::{
    Coordinator, Decision, DepartedNode, Effect, LinkId, SlotRecord, StoredMember, durable_state,
};
use crate::message::{Config, MemberInfo, MemberUpdate, ToNode};
use crate::timeline::TimelineHistory;

/// The decisions and messages of one step.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct StepOutput {
    /// The changed slots with their epochs before the step.
    before: BTreeMap<Slot, Epoch>,
    /// All decisions except those about slots and the version.
    decisions: Vec<Decision>,
    /// The ids of the members that have joined, changed or departed.
    changed_members: BTreeSet<NodeId>,
    settings_changed: bool,
    timelines_changed: bool,
    /// Whether the configuration names every slot, changed or not.
    publishes_all: bool,
    /// Links that get the complete configuration.
    welcomes: Vec<LinkId>,
    /// Links that get the configuration of these slots.
    asked: Vec<(LinkId, SlotSet)>,
    /// Effects that follow after everything else.
    after: Vec<Effect>,
}

impl StepOutput {
    /// Returns the slots about which the step has decided so far.
    pub(super) fn changed_slots(&self) -> impl Iterator<Item = Slot> {
        self.before.keys().copied()
    }

    /// Whether the step leads to a new topology version.
    pub(super) fn is_topology_change(&self) -> bool {
        !self.changed_members.is_empty()
            || self.settings_changed
            || self.timelines_changed
            || self.publishes_all
            || !self.before.is_empty()
    }
}

impl Coordinator {
    /// Returns the next epoch of a slot. No other function issues epochs.
    fn next_epoch(&mut self, slot: Slot) -> Epoch {
        let before = self.slots.get(slot).epoch;
        self.output.before.entry(slot).or_insert(before);
        before.max(self.epoch_floor).next()
    }

    /// Sets the record of a slot, under the next epoch.
    pub(super) fn decide(&mut self, slot: Slot, record: SlotRecord) {
        let epoch = self.next_epoch(slot);
        self.slots.set(slot, SlotRecord { epoch, waiting_since: None, ..record });
    }

    /// Sets the record of a slot in which a holder was replaced or removed. The slot waits unless another holder runs with it.
    pub(super) fn decide_holders(&mut self, slot: Slot, record: SlotRecord) {
        let is_live = |node: &NodeRef| {
            self.members
                .get(&node.id)
                .is_some_and(|it| it.node() == node && it.is_live_holder(slot))
        };
        let waiting_since = (!record.holders().any(is_live)).then(|| record.effective_epoch());
        let epoch = self.next_epoch(slot);
        self.slots.set(slot, SlotRecord { epoch, waiting_since, ..record });
    }

    /// Gives a slot, empty, to `owner`: copies of it that nodes hold are void. Empty replicas are in sync at once.
    pub(super) fn assign_empty(&mut self, slot: Slot, owner: Option<NodeRef>) {
        self.key_counts.forget_slot(slot);
        // If the store is stale, a member that this NameNode has never heard may be long gone. One with a data directory may yet
        // return and store writes, which need a timeline.
        let is_absent = |node: &NodeRef| {
            self.members
                .get(&node.id)
                .is_some_and(|it| it.heard_ms.is_none() && !it.info.is_persistent)
        };
        let effective_epoch = self.slots.get(slot).effective_epoch();
        let waiting_since = owner.as_ref().is_none_or(is_absent).then_some(effective_epoch);
        if waiting_since.is_none() && effective_epoch > Epoch::default() {
            self.begin_timeline();
        }
        let epoch = self.next_epoch(slot);
        let targets = self.target_replicas(slot).iter().filter_map(|id| self.members.get(id));
        let is_replica = |node: &&NodeRef| owner.as_ref().is_some_and(|owner| owner != *node);
        let replicas = targets.map(super::Member::node).filter(is_replica).cloned().collect();
        self.slots.set(
            slot,
            SlotRecord {
                epoch,
                owner,
                began: epoch,
                replicas,
                waiting_since,
                ..SlotRecord::default()
            },
        );
    }

    /// Makes an in-sync replica the owner of a slot. The former owner's copy is void.
    pub(super) fn promote(&mut self, slot: Slot, replica: NodeRef) {
        self.begin_timeline();
        let epoch = self.next_epoch(slot);
        let mut record = self.slots.get(slot).clone();
        record.replicas.retain(|it| *it != replica);
        self.slots.set(
            slot,
            SlotRecord {
                epoch,
                owner: Some(replica),
                attempt: None,
                failover: epoch,
                waiting_since: None,
                ..record
            },
        );
    }

    /// Raises the epoch of a slot without changing its owner, so that migrations of it are void.
    pub(super) fn raise_epoch(&mut self, slot: Slot) {
        let record = self.slots.get(slot).clone();
        self.decide(slot, record);
    }

    /// Stores and publishes the present data of a member.
    pub(super) fn put_member(&mut self, info: &MemberInfo, stay: bool) {
        self.output.changed_members.insert(info.node.id.clone());
        let member = self.members.get(&info.node.id).filter(|member| *member.node() == info.node);
        let synced_position = member.map_or(0, |member| member.stored_position);
        self.persist(Decision::MemberPut(StoredMember {
            info: info.clone(),
            stay,
            synced_position,
        }));
    }

    /// Stores and publishes the present settings of the cluster.
    pub(super) fn publish_settings(&mut self) {
        self.output.settings_changed = true;
        self.persist(Decision::Settings(self.settings.clone()));
    }

    /// Stores and publishes the present timeline history.
    pub(super) fn publish_timelines(&mut self) {
        self.output.timelines_changed = true;
        self.persist(Decision::Timelines(self.timelines.clone()));
    }

    /// Removes a member for good and keeps its incarnation from returning.
    pub(super) fn remove_member(&mut self, departed: &DepartedNode) {
        self.output.changed_members.insert(departed.node.id.clone());
        durable_state::record_departure(&mut self.departed, departed.clone());
        self.persist(Decision::MemberGone(departed.node.id.clone()));
        self.persist(Decision::Departed(departed.clone()));
        self.request_restored_copies(|it| *it != departed.node);
    }

    /// Stores a decision that is not published.
    pub(super) fn persist(&mut self, decision: Decision) {
        self.output.decisions.push(decision);
    }

    pub(super) fn send(&mut self, link: LinkId, message: ToNode) {
        self.then(Effect::Send { link, message });
    }

    pub(super) fn log_info(&mut self, text: String) {
        self.then(Effect::LogInfo(text));
    }

    /// Logs a warning: keys are lost, or an administrator has to act.
    pub(super) fn log_warning(&mut self, text: String) {
        self.then(Effect::LogWarning(text));
    }

    /// Logs a line of detail.
    pub(super) fn log_debug(&mut self, text: String) {
        self.then(Effect::LogDebug(text));
    }

    /// Adds an effect that is carried out when the decisions of this step are durable and published.
    pub(super) fn then(&mut self, effect: Effect) {
        self.output.after.push(effect);
    }

    /// Sends WELCOME with the complete configuration after this step.
    pub(super) fn welcome(&mut self, link: LinkId) {
        self.output.welcomes.push(link);
    }

    /// Sends CONFIG for these slots as they are after this step, changed or not.
    pub(super) fn send_slot_config(&mut self, link: LinkId, slots: SlotSet) {
        self.output.asked.push((link, slots));
    }

    /// Ends the step and appends its effects in order.
    pub(super) fn finish(&mut self, effects: &mut Vec<Effect>) {
        let output = std::mem::take(&mut self.output);
        let from_version = self.version;
        // A rebuild publishes and stores its result when it ends.
        let changed = output.is_topology_change() && !self.is_rebuilding();
        let mut decisions = output.decisions;
        if self.is_rebuilding() {
            decisions
                .retain(|it| matches!(it, Decision::Identity { .. } | Decision::StoreState(_)));
        }
        decisions.extend(self.slot_decisions(&output.before));
        if changed {
            self.version += 1;
            decisions.push(Decision::Version(self.version));
        }
        if !decisions.is_empty() {
            effects.push(Effect::Persist(decisions));
        }
        if changed {
            let links =
                self.links.keys().filter(|link| !output.welcomes.contains(link)).copied().collect();
            let config = match output.publishes_all {
                // A node that was accepted during the rebuild may have no configuration yet.
                true => self.full_config(),
                false => Config {
                    members: self.member_delta(output.changed_members),
                    timelines: match output.timelines_changed {
                        true => self.timelines.clone(),
                        false => TimelineHistory::default(),
                    },
                    ..self.delta(from_version, output.before.keys().copied())
                },
            };
            effects.push(Effect::Publish { links, config });
        }
        for link in output.welcomes {
            effects.push(Effect::Send { link, message: self.welcome_message() });
        }
        for (link, slots) in output.asked {
            let config = self.delta(self.version, slots.iter());
            effects.push(Effect::Send { link, message: ToNode::Config(config) });
        }
        effects.extend(output.after);
    }

    /// Returns the changes of slots as compare-and-set decisions, with the epochs before and after the step.
    fn slot_decisions(
        &self,
        before: &BTreeMap<Slot, Epoch>,
    ) -> impl Iterator<Item = Decision> + use<> {
        let mut groups: BTreeMap<(Epoch, SlotRecord), SlotSet> = BTreeMap::new();
        for (&slot, &expected) in before {
            groups.entry((expected, self.slots.get(slot).clone())).or_default().insert(slot);
        }
        groups.into_iter().map(|((expected, record), slots)| Decision::Slots {
            slots,
            expected,
            record,
        })
    }

    fn welcome_message(&self) -> ToNode {
        ToNode::Welcome {
            cluster_id: self.identity.cluster_id.clone(),
            generation: self.identity.generation,
            hash_seed: self.identity.hash_seed,
            heartbeat_ms: self.options.heartbeat_ms,
            config: (!self.is_rebuilding()).then(|| self.full_config()),
        }
    }

    /// Returns the present complete configuration.
    pub fn full_config(&self) -> Config {
        Config {
            from_version: None,
            members: MemberUpdate::All(self.members.values().map(|it| it.info.clone()).collect()),
            timelines: self.timelines.clone(),
            ..self.delta(0, Slot::all())
        }
    }

    /// Publishes the complete configuration as a new version.
    pub(super) fn publish_all(&mut self) {
        self.output.publishes_all = true;
    }

    /// Returns the present state of the members with these ids.
    fn member_delta(&self, ids: BTreeSet<NodeId>) -> MemberUpdate {
        let changed =
            ids.iter().filter_map(|id| Some(self.members.get(id)?.info.clone())).collect();
        let departed = ids.into_iter().filter(|id| !self.members.contains_key(id)).collect();
        MemberUpdate::Delta { changed, departed }
    }

    /// Returns a delta with these slots, and with the settings that have changed after `from_version`.
    fn delta(&self, from_version: u64, slots: impl Iterator<Item = Slot>) -> Config {
        Config {
            generation: self.identity.generation,
            instance: self.identity.instance,
            from_version: Some(from_version),
            version: self.version,
            slots: self.slots.config(slots),
            members: MemberUpdate::UNCHANGED,
            settings: self.settings.since(from_version),
            replication: self.policy(),
            timelines: TimelineHistory::default(),
        }
    }
}
