//! Compares registrations with the store, and learns from them if the store is stale (R10).

use annulet_ring::{Epoch, NodeId};

use super::{
    Coordinator, Decision, Effect, GRACE_MS, MEMBERS_MAX, Member, SlotRecord, StoredMember,
    TopologyRank,
};
use crate::message::{MemberInfo, Registration, SlotsConfig};

impl Coordinator {
    /// Returns a part of the registration that this store's NameNode has never decided, if there is one.
    pub(super) fn stale_store_evidence(&self, registration: &Registration) -> Option<String> {
        let Registration { generation_max, version, epoch_max, known, settings, .. } = registration;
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
        if self
            .timelines
            .first_not_in(&registration.timelines)
            .is_some_and(|it| *version > it.version)
        {
            return Some(format!("has applied version {version} of another timeline"));
        }
        if let Some(name) = self.settings.later_in(settings) {
            return Some(format!("has a newer value of the setting {name}"));
        }
        let slots = known.iter().flat_map(|part| part.slots.iter().map(|slot| (slot, part.epoch)));
        let mut later = slots.filter(|&(slot, epoch)| epoch > self.slots.get(slot).epoch);
        later.next().map(|(slot, epoch)| format!("knows slot {slot} at epoch {epoch}"))
    }

    /// Adopts the members of a report that is ahead of the store and of earlier reports, so that they are waited for and probed. Members that
    /// are missing there stay: they answer, or fail their health checks.
    pub(super) fn adopt_members(&mut self, now_ms: u64, registration: &Registration) {
        let Registration { version, members, known, .. } = registration;
        let epoch = known.iter().map(|part| part.epoch).max().unwrap_or_default();
        let rank = TopologyRank { epoch, version: *version };
        if rank <= self.recovery.members_rank {
            return;
        }
        self.recovery.members_rank = rank;
        self.persist(Decision::MembersRank(rank));
        let is_former = |id: &&NodeId| crate::message::find(members, id).is_none();
        self.recovery.former_members = self.members.keys().filter(is_former).cloned().collect();
        // Above the branch of a stored timeline, the report's epochs do not show that it is ahead.
        let branch = self.timelines.first_not_in(&registration.timelines);
        let epoch = branch.map_or(epoch, |branch| branch.epoch.min(epoch));
        for info in members {
            let is_member = |id| self.members.get(id).is_some_and(|it| *it.node() == info.node);
            let has_departed = self.departed.iter().any(|left| left.node == info.node);
            let is_outdated = || self.has_disk_with_slots_after(&info.node.id, epoch);
            if is_member(&info.node.id)
                || has_departed
                || self.members.len() >= MEMBERS_MAX
                || is_outdated()
            {
                continue;
            }
            self.insert_reported_member(info, now_ms + GRACE_MS);
        }
    }

    /// Returns whether the member with this id has a data directory, and holds a slot whose stored epoch is above `epoch`. A report
    /// that knows no stored decision above `epoch` must not replace that member: the slot would start empty.
    fn has_disk_with_slots_after(&self, id: &NodeId, epoch: Epoch) -> bool {
        let Some(member) = self.members.get(id).filter(|it| it.info.is_persistent) else {
            return false;
        };
        let is_later = |record: &SlotRecord| {
            record.epoch > epoch && record.holders().any(|it| it == member.node())
        };
        !self.slots.slots_where(is_later).is_empty()
    }

    /// Adopts the members of a report that own slots and are missing in the highest topology: after a store was put back, the nodes may
    /// know different histories.
    pub(super) fn adopt_owners(&mut self, now_ms: u64, registration: &Registration) {
        for info in &registration.members {
            let is_known = self.members.contains_key(&info.node.id)
                || self.departed.iter().any(|left| left.node == info.node);
            let is_owner = self.recovery.owners.contains(&info.node);
            if is_owner && !is_known && self.members.len() < MEMBERS_MAX {
                self.insert_reported_member(info, now_ms + GRACE_MS);
            }
        }
    }

    /// Adds a member that is not in the store, and replaces one with the same id.
    fn insert_reported_member(&mut self, info: &MemberInfo, trusted_until_ms: u64) {
        if let Some(old) = self.members.get(&info.node.id) {
            let (old, link) = (old.info.clone(), old.link);
            self.remove_member(&old, true);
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
        self.recovery.reporters.insert(registration.node.id.clone());
        self.recovery.settings.learn(&registration.settings);
        self.recovery.timelines.merge(&registration.timelines);
        for SlotsConfig { slots, epoch, owner, attempt, began, replicas, failover } in
            &registration.known
        {
            for slot in slots.iter() {
                let known = self.latest_record(slot);
                let speaks_for_itself = owner.as_ref() == Some(&registration.node);
                if *epoch > known.epoch || (*epoch == known.epoch && speaks_for_itself) {
                    let record = SlotRecord {
                        epoch: *epoch,
                        owner: owner.clone(),
                        attempt: *attempt,
                        began: *began,
                        replicas: replicas.clone(),
                        failover: *failover,
                    };
                    self.recovery.known.insert(slot, record);
                }
            }
        }
    }
}
