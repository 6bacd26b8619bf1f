//! Merges what the nodes report while an empty store is rebuilt (R10).

use std::collections::BTreeSet;

use annulet_ring::{Generation, NodeRef, Slot, SlotSet};

use super::Recovery;
use crate::coordinator::api::{
    DepartedNode, Effect, GRACE_MS, MEMBERS_MAX, SlotRecord, StoredMember, TopologyRank,
    WEIGHT_DEFAULT,
};
use crate::coordinator::state::{Cluster, Member, Rebuild, ReportedDeparture};
use crate::message::{MemberInfo, MemberState, Registration, find};

/// Higher generations in a registration are not valid, as with epochs.
const GENERATION_REPORTED_MAX: u64 = 1 << 62;

/// Merges a node's report into the rebuild. Returns whether the node may be accepted.
pub(crate) fn take_report(
    cluster: &mut Cluster,
    rebuild: &mut Rebuild,
    recovery: &mut Recovery,
    now_ms: u64,
    registration: &Registration,
) -> bool {
    cluster.version = cluster.version.max(registration.version);
    cluster.epoch_floor = cluster.epoch_floor.max(registration.epoch_max);
    if is_outranked_by(cluster, registration) {
        let above = registration.generation_max.0.min(GENERATION_REPORTED_MAX) + 1;
        cluster.identity.generation = Generation(above);
    }
    adopt_members(cluster, rebuild, recovery, now_ms, registration);
    note_replaced_members(cluster, rebuild, registration);
    let is_welcome = is_known_process(cluster, rebuild, now_ms, registration);
    if is_welcome {
        merge_report(cluster, rebuild, registration);
        // `adopt_holders` reads this.
        rebuild.reporters.insert(registration.node.id.clone());
    }
    let owners: BTreeSet<&NodeRef> =
        rebuild.known.values().filter_map(|it| it.owner.as_ref()).collect();
    rebuild.owners = owners.into_iter().cloned().collect();
    let id = &registration.node.id;
    if let Some(disk) = &registration.disk
        && (is_welcome || cluster.members.contains_key(id))
    {
        rebuild.directories.insert(id.clone(), disk.incarnations.clone());
    }
    adopt_holders(cluster, rebuild, now_ms, registration);
    // A holder may have replaced the member. Then this report counts only if it is from the holder's data directory.
    let is_welcome = is_welcome && is_known_process(cluster, rebuild, now_ms, registration);
    if is_welcome {
        // Replacing the member has removed it from the reporters.
        rebuild.reporters.insert(id.clone());
    }
    is_welcome
}

/// Notes the members whose id or address a new process without data has taken.
fn note_replaced_members(cluster: &Cluster, rebuild: &mut Rebuild, registration: &Registration) {
    if registration.cluster_id.is_none() {
        let replaced = cluster.members.iter().filter(|(_, it)| {
            it.info.shares_id_or_address(&registration.node.id, &registration.addresses)
        });
        rebuild.replaced.extend(replaced.map(|(id, _)| id.clone()));
    }
}

/// Adopts the members of a report that is ahead of earlier reports, so that they are waited for and probed. Members that
/// are missing there stay: they answer, or fail their health checks.
fn adopt_members(
    cluster: &mut Cluster,
    rebuild: &mut Rebuild,
    recovery: &mut Recovery,
    now_ms: u64,
    registration: &Registration,
) {
    let Registration { members, known, .. } = registration;
    let rank = topology_rank(registration);
    if rank <= recovery.members_rank {
        return;
    }
    recovery.members_rank = rank;
    let remaining = holders_not_overridden_by(cluster, rebuild, registration);
    for info in members {
        let member = cluster.members.get(&info.node.id);
        let is_member = member.is_some_and(|it| *it.node() == info.node);
        let has_departed = cluster.departed.iter().any(|left| left.node == info.node);
        // If it were replaced, its slots would name a node that is no member.
        let keeps_slots =
            member.is_some_and(|it| it.info.is_persistent && remaining.contains(it.node()));
        if is_member || has_departed || keeps_slots || cluster.members.len() >= MEMBERS_MAX {
            continue;
        }
        insert_reported_member(cluster, rebuild, info, now_ms + GRACE_MS);
    }
    let holds_slots = |node: &NodeRef| {
        known.iter().any(|it| it.owner.as_ref() == Some(node) || it.replicas.contains(node))
    };
    let departure = |node: &NodeRef| match find(members, &node.id) {
        None => Some(ReportedDeparture::Left),
        Some(it) => (it.node == *node && it.state == MemberState::Draining && !holds_slots(node))
            .then_some(ReportedDeparture::Draining),
    };
    let former =
        cluster.members.iter().filter_map(|(id, it)| Some((id.clone(), departure(it.node())?)));
    rebuild.former_members = former.collect();
}

/// Returns the holders of the slots about which a report has no later decision.
pub(super) fn holders_not_overridden_by(
    cluster: &Cluster,
    rebuild: &Rebuild,
    registration: &Registration,
) -> BTreeSet<NodeRef> {
    let overridden = reported_slots(registration, |slot, it| {
        it.supersedes(rebuild.latest_record(cluster, slot))
    });
    let others = Slot::all().filter(|&slot| !overridden.contains(slot));
    let holders: BTreeSet<&NodeRef> =
        others.flat_map(|slot| rebuild.latest_record(cluster, slot).holders()).collect();
    holders.into_iter().cloned().collect()
}

/// Makes the holders of the latest decisions members, or their slots would start empty. They may be missing in the highest topology:
/// after a store was put back, the nodes may know different histories. A holder replaces another incarnation only if that holds
/// nothing by the decisions merged so far, and either the holder's data directory has been reported, or the other's report is among them.
fn adopt_holders(
    cluster: &mut Cluster,
    rebuild: &mut Rebuild,
    now_ms: u64,
    registration: &Registration,
) {
    let holders = holders_not_overridden_by(cluster, rebuild, registration);
    for holder in &holders {
        let reported = find(&registration.members, &holder.id).filter(|it| it.node == *holder);
        let has_directory =
            rebuild.directories.get(&holder.id).is_some_and(|it| it.contains(&holder.inc));
        let has_reported = rebuild.reporters.contains(&holder.id);
        let info = match cluster.members.get(&holder.id) {
            None => reported.filter(|_| cluster.members.len() < MEMBERS_MAX).cloned(),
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
        if let Some(info) = info.filter(|_| cluster.departed.iter().all(|it| it.node != *holder)) {
            insert_reported_member(cluster, rebuild, &info, now_ms + GRACE_MS);
        }
    }
}

/// Adds a member that a report names, and replaces one with the same id.
fn insert_reported_member(
    cluster: &mut Cluster,
    rebuild: &mut Rebuild,
    info: &MemberInfo,
    trusted_until_ms: u64,
) {
    if let Some(old) = cluster.members.get(&info.node.id) {
        let link = old.link;
        let old = old.info.clone();
        // A process that is told that it is dead erases its data directory, and a report alone must not cause that.
        if !old.is_persistent {
            cluster.remove_member(&DepartedNode::dead(&old));
        }
        rebuild.reporters.remove(&old.node.id);
        if let Some(link) = link {
            cluster.links.remove(&link);
            cluster.then(Effect::CloseLink(link));
        }
    }
    let stored = StoredMember::new(info.clone());
    cluster.members.insert(info.node.id.clone(), Member::new(stored, trusted_until_ms));
}

/// Returns whether this process is, or has become, the member with its id, or has that member's disk.
fn is_known_process(
    cluster: &mut Cluster,
    rebuild: &mut Rebuild,
    now_ms: u64,
    registration: &Registration,
) -> bool {
    let Registration { node, addresses, version, .. } = registration;
    let Some(member) = cluster.members.get(&node.id) else { return *version > 0 };
    // A successor replaces the member when decisions are allowed again.
    if member.node() == node || registration.has_directory_of(member.node()) {
        return true;
    }
    if member.info.is_persistent || member.info.addresses.peer != addresses.peer {
        return false;
    }
    // Another process uses its address, so the known one is gone and has no data.
    rebuild.reporters.insert(node.id.clone());
    // A process stays dead once another node's report has replaced it (R9).
    if *version == 0 || cluster.departed.iter().any(|it| it.node == *node) {
        return false;
    }
    insert_reported_member(cluster, rebuild, &member_info(registration), now_ms);
    true
}

fn merge_report(cluster: &Cluster, rebuild: &mut Rebuild, registration: &Registration) {
    rebuild.settings.learn(&registration.settings);
    rebuild.timelines.merge(&registration.timelines);
    rebuild.version = rebuild.version.max(registration.version);
    for part in &registration.known {
        let speaks_for_itself = part.owner.as_ref() == Some(&registration.node);
        let reported = SlotRecord::from(part);
        for slot in part.slots.iter() {
            let known = rebuild.latest_record(cluster, slot);
            if reported.supersedes(known) || (speaks_for_itself && !known.supersedes(&reported)) {
                rebuild.known.insert(slot, reported.clone());
            }
        }
    }
}

/// Returns whether a node has followed another NameNode that has started later than this one, or at the same time.
pub(super) fn is_outranked_by(cluster: &Cluster, registration: &Registration) -> bool {
    let ours = (cluster.identity.generation, cluster.identity.instance);
    let theirs = (registration.generation_max, registration.instance);
    theirs.0 > ours.0 || (theirs.0 == ours.0 && theirs.1 != ours.1)
}

/// Returns whether `node` is the registering process, or an earlier one on its data directory.
pub(super) fn is_reporter(registration: &Registration, node: &NodeRef) -> bool {
    *node == registration.node || registration.has_directory_of(node)
}

/// Returns the rank of the topology in a registration.
pub(super) fn topology_rank(registration: &Registration) -> TopologyRank {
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

/// Returns the published data of a node that joins with this registration.
pub(crate) fn member_info(registration: &Registration) -> MemberInfo {
    MemberInfo {
        node: registration.node.clone(),
        addresses: registration.addresses.clone(),
        state: MemberState::Joining,
        weight: registration.weight.unwrap_or(WEIGHT_DEFAULT),
        has_fixed_weight: registration.weight.is_some(),
        maxmemory: registration.maxmemory,
        domain: registration.domain.clone(),
        pid: registration.pid,
        is_persistent: registration.disk.is_some(),
        is_out_of_service: false,
        is_restarting: false,
    }
}
