//! Copies that members have loaded from disk (R19). A disk never makes an owner: the NameNode promotes a copy, as in a failover.
//!
//! A new process with the data directory of a member takes that member's place among the in-sync replicas. Then, for each slot:
//! - If a node has kept the slot in memory, that node serves it, and the copies from disk are discarded. After a planned restart
//!   they stay until their migrations, which send only the missed changes.
//! - Else it waits for all in-sync copies, and the one with the highest version is promoted. Equal ones stay replicas. No timeout ends
//!   that wait, only `annulet forget`: a copy cannot tell whether it has lost the end of its log, or was put back from a backup.
//! - An owner may attach an in-sync copy from disk at any time, and write to it. So when a member is gone, the others are asked which of
//!   the copies that they have reported are unchanged, before any versions are compared. The changed ones are copies in memory.
//! - A copy that is not in sync is *stale*. It is kept while the slot waits, and only `annulet forget` or `--accept-data-loss` promotes it.
//! - A running node that was declared dead erases its copies only when a holder of each of those slots is heard.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotSet};

use super::node_reports::reported_slots;
use super::{Coordinator, Decision, Member, SlotRecord, StoredMember};
use crate::message::{CopyVersion, Registration, ToNode};

/// How often undecided copies are looked at, in milliseconds.
const RECHECK_MS: u64 = 50;

/// How often the synced positions of the members are stored, in milliseconds.
const STORE_POSITIONS_MS: u64 = 1_000;

/// The numbers of slots that lose writes when a node is forgotten.
#[derive(Default)]
pub(super) struct ForgetOutcome {
    /// Slots that go on from a stale copy.
    pub(super) stale_slots: usize,
    /// Slots that start empty.
    pub(super) empty_slots: usize,
    /// Further slots that lose writes if the other failed nodes are forgotten too.
    pub(super) shared_slots: usize,
}

/// Returns whether a new process has the data directory of a member, with all that the member is known to have synced.
fn has_current_directory(registration: &Registration, old: &Member) -> bool {
    let position = registration.disk.as_ref().and_then(|disk| disk.log_position);
    registration.has_directory_of(old.node()) && position.is_none_or(|it| it >= old.synced_position)
}

/// Returns the version of the copy that a new process has of a slot, unless that is from before the slot last became empty.
fn reported_copy(
    registration: &Registration,
    slot: Slot,
    record: &SlotRecord,
) -> Option<CopyVersion> {
    registration.disk.as_ref()?.copies.get(&slot).copied().filter(|it| it.term >= record.began)
}

impl Coordinator {
    /// Returns why a new process must not replace the member with its id: slots would start empty although a data directory has them,
    /// or go back to an older state.
    pub(super) fn data_loss_reason(&self, registration: &Registration) -> Option<String> {
        let id = &registration.node.id;
        let old = self.members.get(&registration.node.id)?;
        if registration.accepts_loss_of(old.node()) {
            return None;
        }
        if !old.info.is_persistent {
            let ForgetOutcome { stale_slots, empty_slots, .. } = self.forget_outcome(id);
            let slots = stale_slots + empty_slots;
            return (slots > 0 && self.may_have_stale_copies()).then(|| {
                format!(
                    "{id} had the last in-sync copy of {slots} slots in memory, and other nodes may have stale ones on disk; start all nodes with a data directory, run \"annulet forget {id}\" to go on from their copies, and then start this node"
                )
            });
        }
        let is_current = has_current_directory(registration, old);
        let is_lost = |&slot: &Slot| {
            let record = self.slots.get(slot);
            // A slot that began empty at the member may not have reached its disk.
            let may_be_empty = record.attempt.is_none() && record.failover == Epoch::default();
            record.holders().eq([old.node()])
                && !(is_current
                    && (may_be_empty || reported_copy(registration, slot, record).is_some()))
        };
        let slots = Slot::all().filter(is_lost).count();
        let (found, advice) = match registration.disk {
            None => (
                "has no data directory",
                format!("if that is gone for good, run \"annulet forget {id}\" to discard them"),
            ),
            Some(_) => (
                "has one that is empty, outdated or truncated",
                format!(
                    "with --accept-data-loss {} to start anyway and lose the writes that this directory lacks",
                    old.node().inc
                ),
            ),
        };
        (slots > 0).then(|| {
            format!(
                "the data directory of {id} has the last copy of {slots} slots, and this process {found}; start it with the right --data-dir, or {advice}"
            )
        })
    }

    /// Returns why a node that was declared dead must not erase its data directory yet: it has stale copies of slots whose holders are
    /// all silent, and may be gone for good.
    pub(super) fn last_copy_reason(
        &self,
        now_ms: u64,
        registration: &Registration,
    ) -> Option<String> {
        registration.disk.as_ref()?;
        let held = reported_slots(registration, |slot, reported| {
            reported.began >= self.slots.get(slot).began
                && reported.holders().any(|it| *it == registration.node)
        });
        // A holder that has failed a moment ago is not suspected yet.
        let is_heard = |node: &NodeRef| {
            let heard_ms = self.members.get(&node.id).and_then(|it| it.link.and(it.heard_ms));
            heard_ms.is_some_and(|it| now_ms <= it + 2 * self.options.heartbeat_ms)
        };
        let may_be_last = |&slot: &Slot| {
            let record = self.slots.get(slot);
            (held.contains(slot) || reported_copy(registration, slot, record).is_some())
                && !record.holders().any(is_heard)
        };
        let slots = Slot::all().filter(may_be_last).count();
        (slots > 0).then(|| {
            format!(
                "this node was declared dead, and its data directory may have the last copy of {slots} slots, whose other nodes are silent; it joins again when they are back; if they are gone for good, restart this node with the same directory before \"annulet forget\", so that the slots go on from its stale copies"
            )
        })
    }

    /// Returns whether a member, or a former member that may still return, can have former replicas on its disk.
    fn may_have_stale_copies(&self) -> bool {
        let mut away = self
            .departed
            .iter()
            .filter(|it| (it.dead || it.is_restarting) && !self.members.contains_key(&it.node.id));
        self.policy().replicas > 0
            && (self.members.values().any(|it| it.info.is_persistent)
                || away.any(|it| it.is_persistent))
    }

    /// Returns what would become of the slots of which a node has the last in-sync copy, if it were forgotten now.
    pub(super) fn forget_outcome(&self, id: &NodeId) -> ForgetOutcome {
        let mut outcome = ForgetOutcome::default();
        for slot in Slot::all() {
            let record = self.latest_record(slot);
            let remains = |it: &&NodeId| *it == id || !self.rebuild.forgotten.contains(*it);
            let holders = || record.holders().map(|it| &it.id).filter(remains);
            if holders().eq([id]) {
                // During the rebuild of a store, restarted nodes are not members yet.
                let mut restarted = self.takeovers.values().map(|it| &it.registration);
                match self.stale_copies(slot).next().is_some()
                    || restarted.any(|it| reported_copy(it, slot, record).is_some())
                {
                    true => outcome.stale_slots += 1,
                    false => outcome.empty_slots += 1,
                }
            } else if holders().any(|it| it == id)
                && holders().all(|it| self.is_lost_without_successor(it))
            {
                outcome.shared_slots += 1;
            }
        }
        outcome
    }

    /// Returns whether a member has failed its health check, and no new process waits to take its place.
    pub(super) fn is_lost_without_successor(&self, id: &NodeId) -> bool {
        self.is_lost(id) && !self.takeovers.contains_key(id)
    }

    /// Returns the copies of a slot that connected members have loaded from disk, unless they are from before it last became empty.
    fn stale_copies(&self, slot: Slot) -> impl Iterator<Item = (CopyVersion, &NodeRef)> {
        let members = self.members.values().filter(|it| it.can_migrate());
        let began = self.slots.get(slot).began;
        members
            .filter_map(move |it| Some((*it.restored.get(&slot)?, it.node())))
            .filter(move |(it, _)| it.term >= began)
    }

    /// Makes a new process an in-sync replica in place of `old`, in the slots that it has on that one's disk. Returns their number.
    pub(super) fn inherit_copies(&mut self, old: &Member, registration: &Registration) -> usize {
        if !has_current_directory(registration, old) {
            return 0;
        }
        let old = old.node();
        let new = &registration.node;
        let is_inherited = |&slot: &Slot| {
            let record = self.slots.get(slot);
            record.holders().any(|it| it == old)
                && reported_copy(registration, slot, record).is_some()
        };
        let inherited: SlotSet = Slot::all().filter(is_inherited).collect();
        self.abort_where(|batch| batch.slots.intersects(&inherited));
        for slot in inherited.iter() {
            let mut record = self.slots.get(slot).clone();
            record.replace_holder(old, new);
            self.decide_holders(slot, record);
        }
        inherited.len()
    }

    /// Asks the selected members which of their reported copies from disk are unchanged. One without a link reports when it returns.
    pub(super) fn request_restored_copies(&mut self, is_selected: impl Fn(&NodeRef) -> bool) {
        let mut links = Vec::new();
        for member in self.members.values_mut().filter(|it| is_selected(it.node())) {
            if let Some(link) = member.link.filter(|_| !member.restored.is_empty()) {
                member.pending_reports += 1;
                links.push(link);
            }
        }
        links.into_iter().for_each(|link| self.send(link, ToNode::ListRestored));
    }

    /// Handles a member's report of its unchanged copies from disk.
    pub(super) fn restored_copies_reported(&mut self, id: &NodeId, unchanged: &SlotSet) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.pending_reports = member.pending_reports.saturating_sub(1);
        member.restored.retain(|&slot, _| unchanged.contains(slot));
        self.restored_check_ms = 0;
    }

    /// Stores how far the members have synced their logs, now and then. That exposes a copy of a directory that was made while its node ran.
    pub(super) fn store_synced_positions(&mut self, now_ms: u64) {
        let is_ahead = |member: &Member| member.synced_position > member.stored_position;
        if now_ms < self.positions_due_ms || !self.members.values().any(is_ahead) {
            return;
        }
        self.positions_due_ms = now_ms + STORE_POSITIONS_MS;
        let mut decisions = Vec::new();
        for member in self.members.values_mut().filter(|it| is_ahead(it)) {
            member.stored_position = member.synced_position;
            let info = member.info.clone();
            let stay = member.stay;
            let synced_position = member.synced_position;
            decisions.push(Decision::MemberPut(StoredMember { info, stay, synced_position }));
        }
        decisions.into_iter().for_each(|decision| self.persist(decision));
    }

    /// Decides about the restored copies for which that is possible now.
    pub(super) fn settle_restored_copies(&mut self, now_ms: u64) {
        if now_ms < self.restored_check_ms || self.members.values().all(|it| it.restored.is_empty())
        {
            return;
        }
        self.restored_check_ms = now_ms + RECHECK_MS;
        let slots: SlotSet =
            self.members.values().flat_map(|it| it.restored.keys().copied()).collect();
        let mut changed = SlotSet::new();
        let mut promoted = 0;
        let mut restored_owners = BTreeSet::new();
        let mut discarded: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            if let Some(copies) = self.newest_copies(slot) {
                self.promote_restored(slot, copies);
                changed.insert(slot);
                promoted += 1;
                restored_owners.extend(self.slots.get(slot).owner.clone().map(|it| it.id));
            }
            let owner = self.slots.get(slot).owner.as_ref().and_then(|it| self.members.get(&it.id));
            let Some(heard_ms) = owner.filter(|it| it.can_migrate()).and_then(|it| it.heard_ms)
            else {
                continue;
            };
            // An owner that has failed at the same time, which is not known yet, must not cost the slot its other copies.
            let is_outdated = |it: &&mut Member| it.link.is_some() && it.restored_ms <= heard_ms;
            let outdated = self.members.values_mut().filter(is_outdated);
            let holders: Vec<NodeRef> = outdated
                .filter_map(|it| it.restored.remove(&slot).map(|_| it.node().clone()))
                .collect();
            for node in holders {
                // It was promoted before its report arrived.
                if self.slots.get(slot).owner.as_ref() == Some(&node) {
                    continue;
                }
                if self.slots.get(slot).replicas.contains(&node) {
                    self.remove_replica(slot, &node);
                    changed.insert(slot);
                }
                if !self.expects_partial_sync(&node.id, slot) {
                    discarded.entry(node.id).or_default().insert(slot);
                } else if let Some(member) = self.members.get_mut(&node.id) {
                    member.has_kept_copies = true;
                }
            }
        }
        for (id, slots) in discarded {
            self.log_info(format!(
                "{id}: its copies of {} slots from disk are discarded; other nodes serve them",
                slots.len()
            ));
            if let Some(link) = self.members.get(&id).and_then(|it| it.link) {
                self.send(link, ToNode::Discard { slots });
            }
        }
        if promoted > 0 {
            self.log_info(format!("{promoted} slots are restored from disk"));
        }
        // A joining node is not ready. After a restart of all, no node would get clients while a migration is stuck.
        restored_owners.iter().for_each(|id| self.activate(id));
        if !changed.is_empty() {
            self.abort_where(|batch| batch.slots.intersects(&changed));
            self.replan();
        }
    }

    /// Has the restored replicas discarded that this step has removed. A node keeps one that no owner has attached until it is told.
    pub(super) fn discard_removed_replicas(&mut self) {
        if !self.output.is_topology_change() {
            return;
        }
        let mut discarded = Vec::new();
        for member in self.members.values_mut().filter(|it| !it.restored_replicas.is_empty()) {
            let is_removed = |&slot: &Slot| {
                member.restored_replicas.contains(slot)
                    && self.slots.get(slot).holders().all(|it| it != member.node())
            };
            let mut slots: SlotSet = self.output.changed_slots().filter(is_removed).collect();
            member.restored_replicas.difference_with(&slots);
            // A copy that was reported again is kept like any stale one.
            slots = slots.iter().filter(|slot| !member.restored.contains_key(slot)).collect();
            discarded.extend(member.link.filter(|_| !slots.is_empty()).map(|link| (link, slots)));
        }
        for (link, slots) in discarded {
            self.send(link, ToNode::Discard { slots });
        }
    }

    /// Returns the holders of a slot's newest in-sync copies, if all in-sync copies have been loaded from disk.
    fn newest_copies(&self, slot: Slot) -> Option<Vec<NodeRef>> {
        let record = self.slots.get(slot);
        // An owner has the slot in memory, or may have.
        if record.owner.is_some() {
            return None;
        }
        let version_of = |node: &NodeRef| {
            let member = self.members.get(&node.id)?;
            member
                .restored
                .get(&slot)
                .filter(|_| member.can_migrate() && member.pending_reports == 0)
        };
        let versions: Vec<_> = record.replicas.iter().map(version_of).collect::<Option<_>>()?;
        let newest = versions.iter().max()?;
        let copies = record.replicas.iter().zip(&versions);
        Some(copies.filter(|(_, it)| *it == newest).map(|(node, _)| node.clone()).collect())
    }

    /// Makes the first of equal restored copies the owner of a slot, and the others its only replicas.
    fn promote_restored(&mut self, slot: Slot, copies: Vec<NodeRef>) {
        for (index, node) in copies.iter().enumerate() {
            let Some(member) = self.members.get_mut(&node.id) else { continue };
            member.restored.remove(&slot);
            if index > 0 {
                member.restored_replicas.insert(slot);
            }
        }
        let Some(owner) = copies.first().cloned() else { return };
        self.decide(slot, SlotRecord { replicas: copies, ..self.slots.get(slot).clone() });
        self.promote(slot, owner);
    }

    /// Promotes the newest stale copy in each of the `lost` slots that has one, and takes those out of the set. The copies of a `new`
    /// process, which is about to become a member, count too.
    pub(super) fn promote_stale_copies(&mut self, lost: &mut SlotSet, new: Option<&Registration>) {
        let before = lost.len();
        for slot in lost.clone().iter() {
            let record = self.slots.get(slot);
            let of_new = new.and_then(|new| Some((reported_copy(new, slot, record)?, &new.node)));
            if let Some((_, node)) = self.stale_copies(slot).chain(of_new).max() {
                self.promote_restored(slot, vec![node.clone()]);
                self.key_counts.forget_slot(slot);
                lost.remove(slot);
            }
        }
        if lost.len() < before {
            self.log_warning(format!(
                "{} slots go back to older copies from disk; their later writes are lost",
                before - lost.len()
            ));
        }
    }

    /// Returns warnings about members that cannot write to their disks, or keep their keys less durably than others do.
    pub(super) fn disk_warnings(&self) -> Vec<String> {
        let has_disks = self.members.values().any(|member| member.info.is_persistent);
        let warning = |(id, member): (&NodeId, &Member)| match &member.load.disk_error {
            Some(error) => {
                Some(format!("{id} refuses writes with -MISCONF: {}", error.escape_debug()))
            }
            None if has_disks && !member.info.is_persistent => Some(format!(
                "{id} has no --data-dir, unlike other nodes: its keys do not survive a restart"
            )),
            None => None,
        };
        self.members.iter().filter_map(warning).collect()
    }
}
