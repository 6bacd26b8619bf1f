//! Compares registrations with the store, and learns from them if the store is stale (R10).

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, NodeRef, Slot, SlotSet};

use super::{
    Coordinator, DEPARTED_NODES_MAX, Decision, DepartedNode, Effect, GRACE_MS, MEMBERS_MAX, Member,
    ReportedDeparture, SlotRecord, StoredMember, TopologyRank,
};
use crate::message::{MemberInfo, MemberState, Registration, find};

impl Coordinator {
    /// Returns a part of the registration that this store's NameNode has never decided, if there is one.
    pub(super) fn stale_store_evidence(&self, registration: &Registration) -> Option<String> {
        let Registration { generation_max, version, epoch_max, settings, .. } = registration;
        if self.is_outranked_by(registration) {
            return Some(format!("has followed generation {generation_max} of another NameNode"));
        }
        if *version > self.version_floor() {
            return Some(format!("has applied version {version}"));
        }
        if *epoch_max > self.slots.epoch_max().max(self.epoch_floor) {
            return Some(format!("has seen epoch {epoch_max}"));
        }
        if let Some(timeline) = registration.timelines.first_not_in(&self.timelines) {
            return Some(format!("has followed a timeline from version {}", timeline.version));
        }
        if let Some(name) = self.settings.later_in(settings) {
            return Some(format!("has a newer value of the setting {name}"));
        }
        if let Some(member) = self.unknown_member(registration) {
            return Some(format!("knows the member {}", member.node));
        }
        let is_later = |slot, reported: &SlotRecord| {
            let stored = self.slots.get(slot);
            reported.epoch > stored.epoch || reported.supersedes(stored)
        };
        let slot = reported_slots(registration, is_later).iter().next()?;
        Some(format!("knows a later decision about slot {slot}"))
    }

    /// Returns a reported persistent member of which this store has no record, and to which slots may have migrated. Versions alone miss
    /// this case: a restored store reuses version numbers when nodes join.
    fn unknown_member<'r>(&self, registration: &'r Registration) -> Option<&'r MemberInfo> {
        // Absence proves nothing if `departed` has been truncated, or if the report is no newer than the topology from which the store was
        // recovered.
        if self.departed.len() >= DEPARTED_NODES_MAX
            || topology_rank(registration) <= self.recovery.members_rank
        {
            return None;
        }
        let unknown = registration.members.iter().filter(|it| it.is_persistent).find(|member| {
            !self.members.contains_key(&member.node.id)
                && self.departed.iter().all(|it| it.node != member.node)
        })?;
        // Only the source of a migration counts, and only until the slot has gone on from the reported decision.
        let may_have_migrated = |slot, reported: &SlotRecord| {
            reported.owner.as_ref().is_some_and(|it| is_reporter(registration, it))
                && !self.slots.get(slot).supersedes(reported)
        };
        (!reported_slots(registration, may_have_migrated).is_empty()).then_some(unknown)
    }

    /// Adopts the members of a report that is ahead of the store and of earlier reports, so that they are waited for and probed. Members that
    /// are missing there stay: they answer, or fail their health checks.
    pub(super) fn adopt_members(&mut self, now_ms: u64, registration: &Registration) {
        let (Registration { members, known, .. }, rank) =
            (registration, topology_rank(registration));
        if rank <= self.recovery.members_rank {
            return;
        }
        self.recovery.members_rank = rank;
        self.persist(Decision::MembersRank(rank));
        let remaining = self.holders_not_overridden_by(registration);
        for info in members {
            let member = self.members.get(&info.node.id);
            let is_member = member.is_some_and(|it| *it.node() == info.node);
            let has_departed = self.departed.iter().any(|left| left.node == info.node);
            // If it were replaced, its slots would name a node that is no member. With timelines, the report may be from a fork.
            let keeps_slots = member.is_some_and(|it| {
                (it.info.is_persistent || !self.timelines.is_empty())
                    && remaining.contains(it.node())
            });
            if is_member || has_departed || keeps_slots || self.members.len() >= MEMBERS_MAX {
                continue;
            }
            self.insert_reported_member(info, now_ms + GRACE_MS);
        }
        let holds_slots = |node: &NodeRef| {
            known.iter().any(|it| it.owner.as_ref() == Some(node) || it.replicas.contains(node))
        };
        let departure = |node: &NodeRef| match find(members, &node.id) {
            None => Some(ReportedDeparture::Left),
            Some(it) => {
                (it.node == *node && it.state == MemberState::Draining && !holds_slots(node))
                    .then_some(ReportedDeparture::Draining)
            }
        };
        let former =
            self.members.iter().filter_map(|(id, it)| Some((id.clone(), departure(it.node())?)));
        self.set_former_members(former.collect());
    }

    pub(super) fn set_former_members(&mut self, members: BTreeMap<NodeId, ReportedDeparture>) {
        self.persist(Decision::FormerMembers(members.clone()));
        self.recovery.former_members = members;
    }

    /// Returns the holders of the slots about which a report has no later decision.
    pub(super) fn holders_not_overridden_by(
        &self,
        registration: &Registration,
    ) -> BTreeSet<NodeRef> {
        let overridden =
            reported_slots(registration, |slot, it| it.supersedes(self.latest_record(slot)));
        let others = Slot::all().filter(|&slot| !overridden.contains(slot));
        let holders: BTreeSet<&NodeRef> =
            others.flat_map(|slot| self.latest_record(slot).holders()).collect();
        holders.into_iter().cloned().collect()
    }

    /// Makes the holders of the latest decisions members, or their slots would start empty. They may be missing in the highest topology:
    /// after a store was put back, the nodes may know different histories. A holder replaces another incarnation only if that holds
    /// nothing by the decisions merged so far, and either the holder's data directory has been reported, or the other's report is among them.
    pub(super) fn adopt_holders(&mut self, now_ms: u64, registration: &Registration) {
        let holders = self.holders_not_overridden_by(registration);
        for holder in &holders {
            let reported = find(&registration.members, &holder.id).filter(|it| it.node == *holder);
            let has_directory = self
                .recovery
                .directories
                .get(&holder.id)
                .is_some_and(|it| it.contains(&holder.inc));
            let has_reported = self.recovery.reporters.contains(&holder.id);
            let info = match self.members.get(&holder.id) {
                None => reported.filter(|_| self.members.len() < MEMBERS_MAX).cloned(),
                Some(member) if holders.contains(member.node()) => None,
                Some(member) if has_directory || (member.info.is_persistent && has_reported) => {
                    // Unless this report says otherwise, the holder may have keys on a disk.
                    let assumed_info = MemberInfo {
                        node: holder.clone(),
                        state: MemberState::Active,
                        is_persistent: true,
                        ..member.info.clone()
                    };
                    Some(reported.cloned().unwrap_or(assumed_info))
                        .filter(|it| has_directory || it.is_persistent)
                }
                Some(_) => None,
            };
            if let Some(info) = info.filter(|_| self.departed.iter().all(|it| it.node != *holder)) {
                self.insert_reported_member(&info, now_ms + GRACE_MS);
            }
        }
    }

    /// Adds a member that is not in the store, and replaces one with the same id.
    fn insert_reported_member(&mut self, info: &MemberInfo, trusted_until_ms: u64) {
        if let Some(old) = self.members.get(&info.node.id) {
            let (old, link) = (old.info.clone(), old.link);
            // A process that is told that it is dead erases its data directory, and a report alone must not cause that.
            if !old.is_persistent {
                self.remove_member(&DepartedNode::dead(&old));
            }
            self.recovery.reporters.remove(&old.node.id);
            if let Some(link) = link {
                self.links.remove(&link);
                self.then(Effect::CloseLink(link));
            }
        }
        self.put_member(info, false);
        let stored = StoredMember { info: info.clone(), stay: false, synced_position: 0 };
        self.members.insert(info.node.id.clone(), Member::new(stored, trusted_until_ms));
    }

    /// While decisions are missing: whether this process is, or has become, the member with its id, or has that member's disk.
    pub(super) fn is_known_process(&mut self, now_ms: u64, registration: &Registration) -> bool {
        let Registration { node, addresses, version, .. } = registration;
        let Some(member) = self.members.get(&node.id) else { return *version > 0 };
        // A successor replaces the member when decisions are allowed again.
        if member.node() == node || registration.has_directory_of(member.node()) {
            return true;
        }
        if member.info.is_persistent || member.info.addresses.peer != addresses.peer {
            return false;
        }
        // Another process uses its address, so the known one is gone and has no data.
        self.recovery.reporters.insert(node.id.clone());
        if *version == 0 {
            return false;
        }
        self.insert_reported_member(&super::registration::member_info(registration), now_ms);
        true
    }

    pub(super) fn merge_report(&mut self, registration: &Registration) {
        self.recovery.settings.learn(&registration.settings);
        self.recovery.timelines.merge(&registration.timelines);
        if registration.version > self.version {
            self.recovery.version_ahead = self.recovery.version_ahead.max(registration.version);
        }
        for part in &registration.known {
            let speaks_for_itself = part.owner.as_ref() == Some(&registration.node);
            let reported = SlotRecord::from(part);
            for slot in part.slots.iter() {
                let known = self.latest_record(slot);
                if reported.supersedes(known) || (speaks_for_itself && !known.supersedes(&reported))
                {
                    self.recovery.known.insert(slot, reported.clone());
                } else if reported.epoch > known.epoch {
                    // The node follows the known decision only under a new epoch.
                    self.recovery.known.insert(slot, known.clone());
                }
            }
        }
    }
}

/// Returns whether `node` is the registering process, or an earlier one on its data directory.
pub(super) fn is_reporter(registration: &Registration, node: &NodeRef) -> bool {
    *node == registration.node || registration.has_directory_of(node)
}

/// Returns the rank of the topology in a registration.
fn topology_rank(registration: &Registration) -> TopologyRank {
    let epoch = registration.known.iter().map(|part| part.epoch).max().unwrap_or_default();
    TopologyRank { epoch, version: registration.version }
}

/// Returns the slots whose record in a registration is selected.
pub(super) fn reported_slots(
    registration: &Registration,
    is_selected: impl Fn(Slot, &SlotRecord) -> bool,
) -> SlotSet {
    let mut selected = Vec::new();
    for part in &registration.known {
        let record = SlotRecord::from(part);
        selected.extend(part.slots.iter().filter(|&slot| is_selected(slot, &record)));
    }
    selected.into_iter().collect()
}
