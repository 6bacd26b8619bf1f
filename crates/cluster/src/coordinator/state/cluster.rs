//! The members, slots and settings of the cluster, and the storing and publishing of their changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulet_ring::{Epoch, Generation, NodeId, NodeRef, Ring, Slot, SlotSet};

use super::member::{HealthCheck, IdTakeover, Member, Standing};
use super::observations::Observations;
use super::slot_table::SlotTable;
use super::step_output::StepOutput;
use crate::coordinator::api::{
    Absence, Decision, DepartedNode, DurableState, Effect, GRACE_MS, LinkId, Options, SlotRecord,
    StoreState, StoredMember, record_departure,
};
use crate::key_groups::GroupLoad;
use crate::message::{ClusterId, Config, MemberInfo, MemberState, MemberUpdate, ToNode};
use crate::policy::ClusterPolicy;
use crate::protection::ProtectedSlots;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// What the NameNode knows about the cluster, in every phase.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Cluster {
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    /// The topology version; rises with every published change.
    pub(crate) version: u64,
    /// Epochs up to this one may not be issued.
    pub(crate) epoch_floor: Epoch,
    pub(crate) timelines: TimelineHistory,
    pub(crate) members: BTreeMap<NodeId, Member>,
    /// The control links of members; messages on other links are ignored.
    pub(crate) links: BTreeMap<LinkId, NodeId>,
    pub(crate) departed: VecDeque<DepartedNode>,
    /// New processes of members, which wait until it is known whether the old process is running.
    pub(crate) takeovers: BTreeMap<NodeId, IdTakeover>,
    /// The nodes that have failed or stopped recently, with the slots that they had.
    pub(crate) absences: BTreeMap<NodeId, TimedAbsence>,
    pub(crate) slots: SlotTable,
    pub(super) ring: Ring,
    pub(crate) bootstrap: BootstrapState,
    /// The settings of the whole cluster.
    pub(crate) settings: Settings,
    pub(crate) observed: Observations,
    pub(crate) last_tick_ms: u64,
    pub(crate) output: StepOutput,
}

/// The identity of this NameNode and its cluster.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Identity {
    pub(crate) cluster_id: ClusterId,
    pub(crate) generation: Generation,
    /// Random number of this start.
    pub(crate) instance: u64,
    pub(crate) hash_seed: u64,
    /// The number of migration attempts of this generation.
    pub(crate) attempts: u64,
}

/// The state of the first assignment of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum BootstrapState {
    /// No node has registered yet.
    Empty,
    /// Waiting for more nodes until this time.
    WaitingUntil(u64),
    /// The slots were assigned.
    Done,
}

impl BootstrapState {
    pub(crate) fn new(is_new: bool) -> Self {
        if is_new { Self::Empty } else { Self::Done }
    }

    /// Starts the waiting time, if it has not started yet.
    pub(crate) fn start(&mut self, until_ms: u64) {
        if *self == Self::Empty {
            *self = Self::WaitingUntil(until_ms);
        }
    }
}

/// An absence with the time of its beginning. A NameNode that starts counts the delay anew.
#[derive(Debug, Clone, Hash)]
pub(crate) struct TimedAbsence {
    pub(crate) absence: Absence,
    pub(crate) since_ms: u64,
}

impl Cluster {
    /// Loads the stored state. `instance` is the random number of this start.
    pub(crate) fn new(stored: DurableState, options: Options, instance: u64, now_ms: u64) -> Self {
        let is_new = stored.store_state == StoreState::Current
            && stored.slots.iter().all(|it| it.epoch == Epoch::default());
        let known_members = stored.members.len();
        let version = stored.version;
        let member = |(id, stored)| {
            let mut member = Member { known_members, ..Member::new(stored, now_ms + GRACE_MS) };
            member.protection.version = version;
            (id, member)
        };
        let absence = |(id, absence)| (id, TimedAbsence { absence, since_ms: now_ms });
        Self {
            options: Options {
                start_version: options.start_version.min(stored.version),
                ..options
            },
            identity: Identity {
                cluster_id: stored.cluster_id,
                generation: stored.generation,
                instance,
                hash_seed: stored.hash_seed,
                attempts: 0,
            },
            version: stored.version,
            epoch_floor: stored.epoch_floor,
            timelines: stored.timelines,
            members: stored.members.into_iter().map(member).collect(),
            links: BTreeMap::new(),
            departed: stored.departed,
            takeovers: BTreeMap::new(),
            absences: stored.absences.into_iter().map(absence).collect(),
            slots: SlotTable::new(stored.slots),
            ring: stored.ring,
            bootstrap: BootstrapState::new(is_new),
            settings: stored.settings,
            observed: Observations::default(),
            last_tick_ms: now_ms,
            output: StepOutput::default(),
        }
    }

    /// Returns the target owners of all slots, from the latest plan.
    pub(crate) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// Returns the member that is this very process, and not another incarnation with its id.
    pub(crate) fn member(&self, node: &NodeRef) -> Option<&Member> {
        self.members.get(&node.id).filter(|member| member.node() == node)
    }

    /// Returns the standing of a node; `None` if it is no member.
    pub(crate) fn standing(&self, id: &NodeId) -> Option<Standing> {
        self.members.get(id).map(Member::standing)
    }

    /// Returns the cluster's policy: the NameNode's options, with the changes of CONFIG SET.
    pub(crate) fn policy(&self) -> ClusterPolicy {
        ClusterPolicy::SETTINGS.into_iter().fold(self.options.replication, |policy, name| {
            self.settings
                .get(name)
                .and_then(|value| policy.with(name, value).ok())
                .unwrap_or(policy)
        })
    }

    /// Returns whether a node is a member that should have slots. For a node with an absence, true means that it has returned.
    pub(crate) fn has_share(&self, id: &NodeId) -> bool {
        self.members.get(id).is_some_and(Member::has_share)
    }

    /// Returns whether a node is a member that has announced a restart.
    pub(crate) fn is_restarting(&self, node: &NodeRef) -> bool {
        self.members.get(&node.id).is_some_and(|member| member.info.is_restarting)
    }

    /// Returns whether a node is a member with a wrong clock.
    pub(crate) fn has_wrong_clock(&self, id: &NodeId) -> bool {
        self.members.get(id).is_some_and(|member| member.clock.is_wrong)
    }

    /// Returns whether the member `from` cannot send data to the member `to`, although that is running.
    pub(crate) fn cannot_reach(&self, from: &NodeId, to: &NodeId) -> bool {
        self.members.get(from).is_some_and(|member| member.health.links.unreached.contains(to))
    }

    /// Returns the number of members that are [witnesses](Member::is_witness) of broken links.
    pub(crate) fn witnesses(&self) -> usize {
        self.members.values().filter(|member| member.is_witness()).count()
    }

    /// Returns the members that are draining.
    pub(crate) fn draining(&self) -> Vec<NodeId> {
        let draining = |member: &Member| member.info.state == MemberState::Draining;
        let members = self.members.iter().filter(|(_, member)| draining(member));
        members.map(|(id, _)| id.clone()).collect()
    }

    /// Returns whether the room for a drain is unknown, because a member has sent no heartbeat since it connected, or because a drain
    /// that will evict keys has only just begun.
    pub(crate) fn is_drain_room_unknown(&self) -> bool {
        // A silent member is awaited only until it is probed, and the drain then goes on without its sizes. An answer makes the member
        // reachable again, but it may never send a heartbeat, for example while its disk hangs.
        let is_awaited = |it: &Member| {
            let has_sizes = it.has_reported_load && it.known_members_ms >= it.sizes_due_ms;
            it.is_reachable() && !has_sizes && !it.answers_only_probes
        };
        self.members.values().any(is_awaited) && !self.draining().is_empty()
    }

    /// Returns the members that should get the slots of draining ones: if possible, none that cannot store them.
    pub(crate) fn drain_targets(&self) -> impl Iterator<Item = (&NodeId, &Member)> + Clone {
        let sharing = self.members.iter().filter(|(_, member)| member.has_share());
        let are_all_poor = sharing.clone().all(|(_, member)| member.is_poor_target());
        sharing.filter(move |(_, member)| are_all_poor || !member.is_poor_target())
    }

    /// Returns approximately how many bytes of keys are evicted if the slots and the replicas of a member move to the others in equal shares.
    pub(crate) fn evicted_by_drain(&self, id: &NodeId) -> u64 {
        let Some(Member { load, .. }) = self.members.get(id) else { return 0 };
        let others = self.drain_targets().filter(|(other, _)| *other != id);
        // A replica is not made again if every other node has a copy of its slot.
        let has_new_replicas = others.clone().count() > self.policy().replicas;
        let held = load.free_bytes.map_or(0, |it| load.unevictable.limit_bytes.saturating_sub(it));
        let bytes = if has_new_replicas { held.max(load.used_bytes) } else { 0 };
        let share = bytes / others.clone().count().max(1) as u64;
        others.filter_map(|(_, it)| Some(share.saturating_sub(it.load.free_bytes?))).sum()
    }

    /// Returns the absences of the nodes that have returned, and do not have all their copies yet.
    pub(crate) fn returned_nodes(&self) -> impl Iterator<Item = (&NodeId, &Absence)> {
        let returned = self.absences.iter().filter(|(id, _)| self.has_share(id));
        returned.map(|(id, it)| (id, &it.absence))
    }

    /// Returns the absences of the nodes that are still away.
    pub(crate) fn absent_nodes(&self) -> impl Iterator<Item = (&NodeId, &Absence)> {
        let away = self.absences.iter().filter(|(id, _)| !self.has_share(id));
        away.map(|(id, it)| (id, &it.absence))
    }

    /// Returns whether new replicas wait for the return of a node.
    pub(crate) fn is_rebuild_delayed(&self) -> bool {
        if self.absences.is_empty() {
            return false;
        }
        let required = self.members.values().map(|it| it.load.min_replicas_to_write).max();
        let remaining = self.policy().replicas.saturating_sub(self.absences.len());
        required <= Some(remaining) && self.draining().is_empty()
    }

    /// Returns whether all new replicas on a node take only its free memory. A node that has returned may evict for its former copies.
    pub(crate) fn takes_only_free_memory(&self, id: &NodeId) -> bool {
        !self.absences.contains_key(id) && self.is_rebuild_delayed()
    }

    /// Returns the health check of a member if it has failed, whether it may be declared dead or not.
    fn failed_health_check(&self, id: &NodeId) -> Option<&HealthCheck> {
        match self.takeovers.get(id) {
            Some(takeover) => takeover.is_predecessor_dead().then_some(&takeover.health_check),
            None => self
                .members
                .get(id)?
                .health_check
                .as_ref()
                .filter(|health_check| health_check.is_over()),
        }
    }

    /// Whether a member has failed a whole health check.
    pub(crate) fn is_lost(&self, id: &NodeId) -> bool {
        self.failed_health_check(id).is_some()
    }

    /// Whether a member's port is closed, or another process uses it.
    pub(crate) fn is_gone(&self, id: &NodeId) -> bool {
        self.failed_health_check(id).is_some_and(HealthCheck::has_proof)
    }

    /// Returns whether a member has failed its health check, and no new process waits to take its place.
    pub(crate) fn is_lost_without_successor(&self, id: &NodeId) -> bool {
        self.is_lost(id) && !self.takeovers.contains_key(id)
    }

    /// Returns the slots that a node owns.
    pub(crate) fn owned_slots(&self, id: &NodeId) -> SlotSet {
        self.slots.slots_where(|record| record.owner.as_ref().is_some_and(|owner| owner.id == *id))
    }

    /// Returns the slots that a node owns or replicates.
    pub(crate) fn held_slots(&self, id: &NodeId) -> SlotSet {
        self.slots.slots_where(|record| record.holders().any(|node| node.id == *id))
    }

    /// Changes the published data of a member. Stores and publishes the data if it differs.
    pub(crate) fn update_member(&mut self, id: &NodeId, change: impl FnOnce(&mut MemberInfo)) {
        let Some(member) = self.members.get_mut(id) else { return };
        let before = member.info.clone();
        change(&mut member.info);
        if member.info != before {
            let info = member.info.clone();
            let stay = member.stay;
            self.put_member(&info, stay);
        }
    }

    /// Stores and publishes the present data of a member.
    pub(crate) fn put_member(&mut self, info: &MemberInfo, stay: bool) {
        self.output.changed_members.insert(info.node.id.clone());
        let member = self.member(&info.node);
        let known = member.map_or_else(|| StoredMember::new(info.clone()), Member::stored);
        self.persist(Decision::MemberPut(StoredMember { info: info.clone(), stay, ..known }));
    }

    /// Stores the present record of a member, of which only a part that is not published has changed.
    pub(crate) fn store_member(&mut self, id: &NodeId) {
        if let Some(stored) = self.members.get(id).map(Member::stored) {
            self.persist(Decision::MemberPut(stored));
        }
    }

    /// Protects slots of a member that has not examined their keys yet, because the present step gives it the keys or changes their policy.
    pub(crate) fn protect(&mut self, id: &NodeId, slots: ProtectedSlots) {
        let member = self.members.get_mut(id).filter(|_| slots != ProtectedSlots::NONE);
        let Some(known) = member.map(|it| &mut it.protection) else { return };
        known.version = self.version + 1;
        if !known.slots.includes(slots) {
            known.slots = known.slots.union(slots);
            self.store_member(id);
        }
    }

    /// Protects all slots of all members, because the present step may change which keys can be evicted.
    pub(crate) fn protect_all(&mut self) {
        for id in Vec::from_iter(self.members.keys().cloned()) {
            self.protect(&id, ProtectedSlots::ALL);
        }
    }

    /// Removes a member for good and keeps its incarnation from returning.
    pub(crate) fn remove_member(&mut self, departed: &DepartedNode) {
        self.output.changed_members.insert(departed.node.id.clone());
        record_departure(&mut self.departed, departed.clone());
        self.persist(Decision::MemberGone(departed.node.id.clone()));
        self.persist(Decision::Departed(departed.clone()));
        self.request_restored_copies(|it| *it != departed.node);
    }

    /// Asks the selected members which of their reported copies from disk are unchanged. One without a link reports when it returns.
    pub(crate) fn request_restored_copies(&mut self, is_selected: impl Fn(&NodeRef) -> bool) {
        let mut links = Vec::new();
        for member in self.members.values_mut().filter(|it| is_selected(it.node())) {
            if let Some(link) = member.link.filter(|_| !member.restored.is_empty()) {
                member.pending_reports += 1;
                links.push(link);
            }
        }
        links.into_iter().for_each(|link| self.send(link, ToNode::ListRestored));
    }

    /// Stores and publishes the present settings of the cluster.
    pub(crate) fn publish_settings(&mut self) {
        self.output.settings_changed = true;
        self.persist(Decision::Settings(self.settings.clone()));
    }

    /// Stores and publishes the present timeline history.
    pub(crate) fn publish_timelines(&mut self) {
        self.output.timelines_changed = true;
        self.persist(Decision::Timelines(self.timelines.clone()));
    }

    /// Publishes the complete configuration as a new version.
    pub(crate) fn publish_all(&mut self) {
        self.output.publishes_all = true;
    }

    /// Stores a decision that is not published.
    pub(crate) fn persist(&mut self, decision: Decision) {
        self.output.decisions.push(decision);
    }

    pub(crate) fn send(&mut self, link: LinkId, message: ToNode) {
        self.then(Effect::Send { link, message });
    }

    pub(crate) fn log_info(&mut self, text: String) {
        self.then(Effect::LogInfo(text));
    }

    /// Logs a warning: a node has failed, keys are lost, or an administrator has to act.
    pub(crate) fn log_warning(&mut self, text: String) {
        self.then(Effect::LogWarning(text));
    }

    /// Logs a line of detail.
    pub(crate) fn log_debug(&mut self, text: String) {
        self.then(Effect::LogDebug(text));
    }

    /// Adds an effect that is carried out when the decisions of this step are durable and published.
    pub(crate) fn then(&mut self, effect: Effect) {
        self.output.after.push(effect);
    }

    /// Sends WELCOME with the complete configuration after this step.
    pub(crate) fn welcome(&mut self, link: LinkId) {
        self.output.welcomes.push(link);
    }

    /// Sends CONFIG for these slots as they are after this step, changed or not.
    pub(crate) fn send_slot_config(&mut self, link: LinkId, slots: SlotSet) {
        self.output.asked.push((link, slots));
    }

    /// Ends the step and appends its effects in order: first the durable write, then the publication, then the rest.
    pub(crate) fn finish(&mut self, is_rebuilding: bool, effects: &mut Vec<Effect>) {
        let output = std::mem::take(&mut self.output);
        let from_version = self.version;
        // A rebuild publishes and stores its result when it ends.
        let changed = output.is_topology_change() && !is_rebuilding;
        let mut decisions = output.decisions;
        if is_rebuilding {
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
            effects.push(Effect::Send { link, message: self.welcome_message(is_rebuilding) });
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

    fn welcome_message(&self, is_rebuilding: bool) -> ToNode {
        ToNode::Welcome {
            cluster_id: self.identity.cluster_id.clone(),
            generation: self.identity.generation,
            hash_seed: self.identity.hash_seed,
            heartbeat_ms: self.options.heartbeat_ms,
            config: (!is_rebuilding).then(|| self.full_config()),
        }
    }

    /// Returns the present complete configuration.
    pub(crate) fn full_config(&self) -> Config {
        Config {
            from_version: None,
            members: MemberUpdate::All(self.members.values().map(|it| it.info.clone()).collect()),
            timelines: self.timelines.clone(),
            ..self.delta(0, Slot::all())
        }
    }

    /// Returns the present state of the members with these ids.
    fn member_delta(&self, ids: BTreeSet<NodeId>) -> MemberUpdate {
        let changed =
            ids.iter().filter_map(|id| Some(self.members.get(id)?.info.clone())).collect();
        let departed = ids.into_iter().filter(|id| !self.members.contains_key(id)).collect();
        MemberUpdate::Delta { changed, departed }
    }

    /// Returns the owner and the replicas of the slot that has the group of a database.
    pub(crate) fn group_holders(&self, db: u8) -> impl Iterator<Item = &NodeId> {
        Slot::of_database(db)
            .into_iter()
            .flat_map(|slot| self.slots.get(slot).holders())
            .map(|it| &it.id)
    }

    /// Returns what those nodes have last reported about the group.
    pub(crate) fn group_loads(&self, db: u8) -> impl Iterator<Item = (&NodeId, &GroupLoad)> {
        self.group_holders(db).filter_map(move |id| {
            Some((id, self.members.get(id)?.load.groups.iter().find(|it| it.db == db)?))
        })
    }

    /// Returns the NameNode's wall time in seconds since 1970.
    pub(crate) fn unix_seconds(&self, now_ms: u64) -> u64 {
        now_ms.wrapping_add_signed(self.observed.clock_reading.unwrap_or(0)) / 1000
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
