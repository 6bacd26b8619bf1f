//! Copies that members have loaded from disk (R19). A disk never makes an owner: the NameNode promotes a copy, as in a failover.
//!
//! A new process with the data directory of a member takes that member's place among the in-sync replicas. Then, for each slot:
//! - If a node has kept the slot in memory, that node serves it, and the copies from disk are discarded.
//! - Else the in-sync copy with the highest version is promoted, since each may have lost the end of its log. Equal ones stay replicas.
//! - A copy that is not in sync is *stale*. It is kept while the slot waits, and only `annulet forget` promotes it.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotSet};

use super::{Coordinator, Member, SlotRecord};
use crate::message::{CopyVersion, Registration, ToNode};
use crate::replication::ReplicationMode;

/// How long a restored copy waits for the other in-sync copies, in milliseconds. Each of them has every write that was acknowledged
/// as durable, so this only saves the last writes before a power loss, and full syncs.
pub(super) const RESTORE_WAIT_MS: u64 = 10_000;
/// How often undecided copies are looked at, in milliseconds.
const RECHECK_MS: u64 = 50;

/// Returns whether a new process has on its disk what `old` had of a slot.
fn inherits(registration: &Registration, old: &NodeRef, slot: Slot, record: &SlotRecord) -> bool {
    registration.disk.as_ref().is_some_and(|disk| {
        (registration.succeeds(old) || disk.accepts_data_loss)
            && disk.copies.get(&slot).is_some_and(|it| it.term >= record.began)
    })
}

impl Coordinator {
    /// Returns why a new process must not replace `old`: the data directory of `old` has the last copy of slots, and this is not it.
    pub(super) fn data_loss_reason(
        &self,
        old: &NodeRef,
        registration: &Registration,
    ) -> Option<String> {
        let is_accepted = registration.disk.as_ref().is_some_and(|disk| disk.accepts_data_loss);
        if is_accepted || !self.members.get(&old.id)?.info.is_persistent {
            return None;
        }
        let is_lost = |&slot: &Slot| {
            let record = self.slots.get(slot);
            // A slot that began empty at `old` may not have reached its disk.
            let may_be_empty = registration.succeeds(old)
                && record.attempt.is_none()
                && record.failover == Epoch::default();
            record.holders().eq([old])
                && !inherits(registration, old, slot, record)
                && !may_be_empty
        };
        let (slots, id) = (Slot::all().filter(is_lost).count(), &old.id);
        let (found, advice) = match registration.disk {
            None => ("no data directory", format!("run \"annulet forget {id}\" to discard them")),
            Some(_) => (
                "another one, or an older copy of it",
                "with --accept-data-loss yes to go on with this one".to_owned(),
            ),
        };
        (slots > 0).then(|| {
            format!(
                "the data directory of {id} has the last copy of {slots} slots, and this process has {found}; start it with the right --data-dir, or {advice}"
            )
        })
    }

    /// Makes a new process an in-sync replica in place of `old`, in the slots that it has on its disk. Returns their number.
    pub(super) fn inherit_copies(&mut self, old: &NodeRef, registration: &Registration) -> usize {
        let mut inherited = self.slots.slots_where(|record| record.holders().any(|it| it == old));
        inherited = inherited
            .iter()
            .filter(|&slot| inherits(registration, old, slot, self.slots.get(slot)))
            .collect();
        self.abort_where(|batch| batch.slots.intersects(&inherited));
        for slot in inherited.iter() {
            let mut record = self.slots.get(slot).clone();
            record.replicas.retain(|replica| replica != old);
            // Among equal copies the first is promoted, so a slot keeps its owner.
            let index = if record.owner.take_if(|owner| owner == old).is_some() {
                0
            } else {
                record.replicas.len()
            };
            record.replicas.insert(index, registration.node.clone());
            self.decide(slot, record);
        }
        inherited.len()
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
        let (mut changed, mut promoted) = (SlotSet::new(), 0);
        let mut discarded: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            if let Some(copies) = self.newest_copies(now_ms, slot) {
                self.promote_restored(slot, copies);
                changed.insert(slot);
                promoted += 1;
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
                if self.slots.get(slot).replicas.contains(&node) {
                    self.remove_replica(slot, &node);
                    changed.insert(slot);
                }
                discarded.entry(node.id).or_default().insert(slot);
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

    /// Returns the holders of a slot's newest in-sync copies, if these are from disk and the slot waits for no other one.
    fn newest_copies(&self, now_ms: u64, slot: Slot) -> Option<Vec<NodeRef>> {
        let record = self.slots.get(slot);
        let (mut copies, mut is_complete, mut since_ms) = (Vec::new(), true, now_ms);
        for node in record.holders() {
            let member = self.members.get(&node.id)?;
            match member.restored.get(&slot).filter(|_| record.owner.as_ref() != Some(node)) {
                Some(&version) if member.can_migrate() => {
                    copies.push((version, node));
                    since_ms = since_ms.min(member.restored_ms);
                }
                _ if member.failure_checked_ms.is_some() => is_complete = false,
                // It has the slot in memory, or may have.
                Some(_) | None => return None,
            }
        }
        // In async mode only the owner has every acknowledged write.
        let may_lag = record.owner.is_some() && self.replication().mode == ReplicationMode::Async;
        if !is_complete && (may_lag || now_ms < since_ms + RESTORE_WAIT_MS) {
            return None;
        }
        let newest = copies.iter().map(|(version, _)| *version).max()?;
        Some(
            copies
                .into_iter()
                .filter(|(version, _)| *version == newest)
                .map(|(_, node)| node.clone())
                .collect(),
        )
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

    /// Promotes the newest stale copy in each of the `lost` slots that has one, and takes those out of the set.
    pub(super) fn promote_stale_copies(&mut self, lost: &mut SlotSet) {
        let before = lost.len();
        for slot in lost.clone().iter() {
            let began = self.slots.get(slot).began;
            let version = |member: &Member| -> Option<CopyVersion> {
                member
                    .restored
                    .get(&slot)
                    .copied()
                    .filter(|it| it.term >= began && member.can_migrate())
            };
            if let Some((_, node)) =
                self.members.values().filter_map(|it| Some((version(it)?, it.node()))).max()
            {
                self.promote_restored(slot, vec![node.clone()]);
                lost.remove(slot);
            }
        }
        if lost.len() < before {
            self.log_warning(format!(
                "{} slots go on with stale copies from disk; their later writes are lost",
                before - lost.len()
            ));
        }
    }

    /// Returns warnings about members that cannot write to their disks, or have none while others do.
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
