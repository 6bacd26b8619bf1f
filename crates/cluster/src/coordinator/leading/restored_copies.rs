//! Copies that members have loaded from disk (R19). A disk never makes an owner: the NameNode promotes a copy, as in a failover.
//!
//! A new process with the data directory of a member takes that member's place among the in-sync replicas. Then, for each slot:
//! - If a node has kept the slot in memory, that node serves it, and the copies from disk are discarded when the slot has its
//!   replicas again. After a planned restart they stay until their migrations, which send only the missed changes.
//! - Else it waits for all in-sync copies, and the one with the highest version is promoted. Equal ones stay replicas. No timeout ends
//!   that wait, only `annulet forget`: a copy cannot tell whether it has lost the end of its log, or was put back from a backup.
//! - An owner may attach an in-sync copy from disk at any time, and write to it. So when a member is gone, the others are asked which of
//!   the copies that they have reported are unchanged, before any versions are compared. The changed ones are copies in memory.
//! - A copy that is not in sync is *stale*. It is kept while the slot waits, and only `annulet forget` or `--accept-data-loss` promotes it.
//! - A running node that was declared dead erases its copies only when a holder of each of those slots is heard.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, NodeRef, Slot, SlotSet};

use super::join::activate;
use crate::coordinator::api::{Decision, SlotRecord};
use crate::coordinator::state::{Cluster, Leader, Member};
use crate::message::{CopyVersion, Registration, ToNode};

/// How often undecided copies are looked at, in milliseconds.
const RECHECK_MS: u64 = 50;
/// How often the synced positions of the members are stored, in milliseconds.
const STORE_POSITIONS_MS: u64 = 1_000;

/// Returns whether a new process has the data directory of a member, with all that the member is known to have synced.
pub(crate) fn has_current_directory(registration: &Registration, old: &Member) -> bool {
    let position = registration.disk.as_ref().and_then(|disk| disk.log_position);
    registration.has_directory_of(old.node()) && position.is_none_or(|it| it >= old.synced_position)
}

/// Returns the version of the copy that a new process has of a slot, unless that is from before the slot last became empty.
pub(crate) fn reported_copy(
    registration: &Registration,
    slot: Slot,
    record: &SlotRecord,
) -> Option<CopyVersion> {
    registration.disk.as_ref()?.copies.get(&slot).copied().filter(|it| it.term >= record.began)
}

/// Returns the copies of a slot that connected members have loaded from disk or have kept as removed replicas, unless they are from
/// before the slot last became empty.
pub(crate) fn stale_copies(
    cluster: &Cluster,
    slot: Slot,
) -> impl Iterator<Item = (CopyVersion, &NodeRef)> {
    let members = cluster.members.values().filter(|it| it.is_reachable());
    let began = cluster.slots.get(slot).began;
    let version = move |member: &Member| {
        // Heartbeats name only the term of a kept copy. The copies that stayed in sync have later terms, so they rank higher.
        let kept = member.load.stale_replicas.iter().rfind(|(_, slots)| slots.contains(slot));
        member
            .restored
            .get(&slot)
            .copied()
            .or(kept.map(|&(term, _)| CopyVersion { term, sequence: 0 }))
    };
    members
        .filter_map(move |it| Some((version(it)?, it.node())))
        .filter(move |(it, _)| it.term >= began)
}

/// Makes a new process an in-sync replica in place of `old`, in the slots that it has on that one's disk. Returns their number.
pub(super) fn inherit_copies(
    leader: &mut Leader<'_>,
    old: &Member,
    registration: &Registration,
) -> usize {
    if !has_current_directory(registration, old) {
        return 0;
    }
    let old = old.node();
    let new = &registration.node;
    let is_inherited = |&slot: &Slot| {
        let record = leader.cluster.slots.get(slot);
        record.holders().any(|it| it == old) && reported_copy(registration, slot, record).is_some()
    };
    let inherited: SlotSet = Slot::all().filter(is_inherited).collect();
    leader.abort_where(|batch| batch.slots.intersects(&inherited));
    for slot in inherited.iter() {
        let mut record = leader.cluster.slots.get(slot).clone();
        record.replace_holder(old, new);
        leader.decide_holders(slot, record);
    }
    inherited.len()
}

/// Handles a member's report of its unchanged copies from disk.
pub(crate) fn restored_copies_reported(cluster: &mut Cluster, id: &NodeId, unchanged: &SlotSet) {
    let Some(member) = cluster.members.get_mut(id) else { return };
    member.pending_reports = member.pending_reports.saturating_sub(1);
    member.restored.retain(|&slot, _| unchanged.contains(slot));
}

/// Stores how far the members have synced their logs, now and then. That exposes a copy of a directory that was made while its node ran.
pub(super) fn store_synced_positions(leader: &mut Leader<'_>, now_ms: u64) {
    let is_ahead = |member: &Member| member.synced_position > member.stored_position;
    if now_ms < leader.timers.positions_due_ms || !leader.cluster.members.values().any(is_ahead) {
        return;
    }
    leader.timers.positions_due_ms = now_ms + STORE_POSITIONS_MS;
    let mut decisions = Vec::new();
    for member in leader.cluster.members.values_mut().filter(|it| is_ahead(it)) {
        member.stored_position = member.synced_position;
        decisions.push(Decision::MemberPut(member.stored()));
    }
    decisions.into_iter().for_each(|decision| leader.cluster.persist(decision));
}

/// Decides about the restored copies for which that is possible now. Returns for each node the copies that are outdated, because
/// another node serves their slots.
pub(super) fn settle_restored_copies(
    leader: &mut Leader<'_>,
    now_ms: u64,
) -> BTreeMap<NodeId, SlotSet> {
    if now_ms < leader.timers.restored_check_ms
        || leader.cluster.members.values().all(|it| it.restored.is_empty())
    {
        return BTreeMap::new();
    }
    leader.timers.restored_check_ms = now_ms + RECHECK_MS;
    let slots: SlotSet =
        leader.cluster.members.values().flat_map(|it| it.restored.keys().copied()).collect();
    let mut changed = SlotSet::new();
    let mut promoted = 0;
    let mut restored_owners = BTreeSet::new();
    let mut outdated_copies: BTreeMap<NodeId, SlotSet> = BTreeMap::new();
    for slot in slots.iter() {
        if let Some(copies) = newest_copies(leader.cluster, slot) {
            promote_restored(leader, slot, copies);
            changed.insert(slot);
            promoted += 1;
            restored_owners.extend(leader.cluster.slots.get(slot).owner.clone().map(|it| it.id));
        }
        let owner = leader
            .cluster
            .slots
            .get(slot)
            .owner
            .as_ref()
            .and_then(|it| leader.cluster.members.get(&it.id));
        let Some(heard_ms) = owner.filter(|it| it.is_reachable()).and_then(|it| it.heard_ms) else {
            continue;
        };
        // An owner that has failed at the same time, which is not known yet, must not cost the slot its other copies.
        let is_outdated = |it: &&mut Member| it.link.is_some() && it.restored_ms <= heard_ms;
        let outdated = leader.cluster.members.values_mut().filter(is_outdated);
        let holders: Vec<NodeRef> = outdated
            .filter_map(|it| it.restored.remove(&slot).map(|_| it.node().clone()))
            .collect();
        for node in holders {
            // It was promoted before its report arrived.
            if leader.cluster.slots.get(slot).owner.as_ref() == Some(&node) {
                continue;
            }
            if leader.cluster.slots.get(slot).replicas.contains(&node) {
                leader.remove_replica(slot, &node);
                changed.insert(slot);
            }
            outdated_copies.entry(node.id).or_default().insert(slot);
        }
    }
    if promoted > 0 {
        leader.cluster.log_info(format!("{promoted} slots are restored from disk"));
    }
    // A joining node is not ready. After a restart of all, no node would get clients while a migration is stuck.
    restored_owners.iter().for_each(|id| activate(leader.cluster, id));
    leader.abort_where(|batch| batch.slots.intersects(&changed));
    outdated_copies
}

/// Tells nodes which of their copies from disk are outdated, except the copies that await a partial sync.
pub(super) fn discard_outdated_copies(
    leader: &mut Leader<'_>,
    outdated: BTreeMap<NodeId, SlotSet>,
) {
    for (id, copies) in outdated {
        let slots: SlotSet =
            copies.iter().filter(|&slot| !expects_partial_sync(leader, &id, slot)).collect();
        let Some(member) = leader.cluster.members.get_mut(&id) else { continue };
        member.has_kept_copies |= slots != copies;
        if let Some(link) = member.link.filter(|_| !slots.is_empty()) {
            leader.cluster.log_info(format!(
                "{id}: its copies of {} slots from disk are outdated; other nodes serve them",
                slots.len()
            ));
            leader.cluster.send(link, ToNode::Discard { slots });
        }
    }
}

/// Returns whether a node should keep the copy of a slot that it has loaded from disk, because it will get only the missed changes.
fn expects_partial_sync(leader: &Leader<'_>, id: &NodeId, slot: Slot) -> bool {
    let absence = leader.cluster.absences.get(id).map(|it| &it.absence);
    absence.is_some_and(|it| it.is_restart && it.held.contains(slot))
        && (leader.cluster.ring().owner(slot) == Some(id)
            || leader.plan.target_replicas(slot).contains(id))
}

/// Has the restored replicas discarded that this step has removed. A node keeps one that no owner has attached until it is told.
pub(super) fn discard_removed_replicas(cluster: &mut Cluster) {
    if !cluster.output.is_topology_change() {
        return;
    }
    let mut discarded = Vec::new();
    for member in cluster.members.values_mut().filter(|it| !it.restored_replicas.is_empty()) {
        let is_removed = |&slot: &Slot| {
            member.restored_replicas.contains(slot)
                && cluster.slots.get(slot).holders().all(|it| it != member.node())
        };
        let mut slots: SlotSet = cluster.output.changed_slots().filter(is_removed).collect();
        member.restored_replicas.difference_with(&slots);
        // A copy that was reported again is kept like any stale one.
        slots = slots.iter().filter(|slot| !member.restored.contains_key(slot)).collect();
        discarded.extend(member.link.filter(|_| !slots.is_empty()).map(|link| (link, slots)));
    }
    for (link, slots) in discarded {
        cluster.send(link, ToNode::Discard { slots });
    }
}

/// Returns the holders of a slot's newest in-sync copies, if all in-sync copies have been loaded from disk.
fn newest_copies(cluster: &Cluster, slot: Slot) -> Option<Vec<NodeRef>> {
    let record = cluster.slots.get(slot);
    // An owner has the slot in memory, or may have.
    if record.owner.is_some() {
        return None;
    }
    let version_of = |node: &NodeRef| {
        let member = cluster.members.get(&node.id)?;
        member.restored.get(&slot).filter(|_| member.is_reachable() && member.pending_reports == 0)
    };
    let versions: Vec<_> = record.replicas.iter().map(version_of).collect::<Option<_>>()?;
    let newest = versions.iter().max()?;
    let copies = record.replicas.iter().zip(&versions);
    Some(copies.filter(|(_, it)| *it == newest).map(|(node, _)| node.clone()).collect())
}

/// Makes the first of equal restored copies the owner of a slot, and the others its only replicas.
fn promote_restored(leader: &mut Leader<'_>, slot: Slot, copies: Vec<NodeRef>) {
    for (index, node) in copies.iter().enumerate() {
        let Some(member) = leader.cluster.members.get_mut(&node.id) else { continue };
        member.restored.remove(&slot);
        if index > 0 {
            member.restored_replicas.insert(slot);
        }
    }
    let Some(owner) = copies.first().cloned() else { return };
    leader.decide(slot, SlotRecord { replicas: copies, ..leader.cluster.slots.get(slot).clone() });
    leader.promote(slot, owner);
}

/// Promotes the newest stale copy in each of the `lost` slots that has one, and takes those out of the set. The copies of a `new`
/// process, which is about to become a member, count too.
pub(super) fn promote_stale_copies(
    leader: &mut Leader<'_>,
    lost: &mut SlotSet,
    new: Option<&Registration>,
) {
    let before = lost.len();
    for slot in lost.clone().iter() {
        let record = leader.cluster.slots.get(slot);
        let of_new = new.and_then(|new| Some((reported_copy(new, slot, record)?, &new.node)));
        if let Some((_, node)) = stale_copies(leader.cluster, slot).chain(of_new).max() {
            promote_restored(leader, slot, vec![node.clone()]);
            leader.cluster.observed.key_counts.forget_slot(slot);
            lost.remove(slot);
        }
    }
    if lost.len() < before {
        leader.cluster.log_warning(format!(
            "{} slots go back to older copies; their later writes are lost",
            before - lost.len()
        ));
    }
}
