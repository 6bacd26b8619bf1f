//! Refuses nodes whose history of the cluster has diverged from the one that is being served (R21).
//!
//! A NameNode that does not notice that its store is stale goes on from there, so there may be two histories in which clients have
//! written to the same slot. Neither is newer. They are not merged: the one that the NameNode knows first stays, the nodes of the
//! other one keep their keys, and the operator chooses.

use annulet_ring::{Epoch, NodeRef, Slot};

use super::Recovery;
use super::node_reports::{holders_not_overridden_by, is_reporter, reported_slots};
use super::stale_store::{is_from_member, knows_lost_version, stale_store_evidence};
use crate::coordinator::api::SlotRecord;
use crate::coordinator::state::{Cluster, Phase, Rebuild};
use crate::message::{Registration, find};

/// Returns why a node must not be accepted: it knows another history of slots that have gone on without it.
pub(crate) fn divergence_reason(
    cluster: &Cluster,
    phase: &Phase,
    recovery: &Recovery,
    registration: &Registration,
) -> Option<String> {
    let slots = match phase {
        Phase::Halted(_) => None,
        Phase::Rebuilding(rebuild) => slots_diverged_from_reports(rebuild, registration)
            .or_else(|| slots_with_excluded_holders(cluster, rebuild, registration)),
        Phase::Starting | Phase::Leading(_) => {
            slots_diverged_from_store(cluster, recovery, registration)
                .or_else(|| slots_overridden_by_store(cluster, registration))
                .or_else(|| slots_diverged_since_start(cluster, recovery, registration))
        }
    }?;
    let (subject, advice) = match registration.disk {
        Some(_) => (
            "data directory",
            "The NameNode cannot tell which state is wanted, and either choice goes on without the writes of the other, so keep all directories. To keep this node's state: stop the other nodes and the NameNode, delete the NameNode's store, start this node and those that ran with it last, and then the others, with their directories moved aside. To keep the state of the members in \"annulet status\": move this directory aside, and start the node without it",
        ),
        None => (
            "node",
            "This node has its keys only in memory, so copy the keys that you need before you restart it or the NameNode. To keep only the keys on the refused nodes, and lose all others: leave the refused nodes running, stop the other nodes and the NameNode, delete the NameNode's store, start the NameNode, and then start the other nodes without their data. To keep the state of the members in \"annulet status\": restart this node",
        ),
    };
    Some(format!(
        "this {subject} and the cluster have diverged in {slots} slots, after the NameNode's directory was lost or restored from a backup. {advice}. Either way, \"annulet forget\" the nodes that the status then waits for in vain"
    ))
}

/// Counts the slots in which a node without a data directory would lose writes, because this NameNode has started on a backup and
/// gone on without the node. Returns `None` if there are none.
///
/// A node that is still a member is not refused, because the cluster needs its other slots. It shows the store to be stale instead.
fn slots_diverged_since_start(
    cluster: &Cluster,
    recovery: &Recovery,
    registration: &Registration,
) -> Option<usize> {
    if is_from_member(cluster, registration) || !knows_lost_version(cluster, recovery, registration)
    {
        return None;
    }
    count_slots(registration, |slot, reported| {
        let stored = cluster.slots.get(slot);
        let is_owner = reported.owner.as_ref().is_some_and(|it| is_reporter(registration, it));
        overrides(stored, reported)
            && loses_copy(registration, reported, stored)
            && (is_owner || was_promoted_or_emptied_since(stored, reported.epoch))
    })
}

/// Counts the slots that were promoted or emptied in a stored timeline which the report lacks, and in which the report would override
/// that, or cost a node its copy. Returns `None` if there are none.
fn slots_diverged_from_store(
    cluster: &Cluster,
    recovery: &Recovery,
    registration: &Registration,
) -> Option<usize> {
    let branch = cluster.timelines.first_not_in(&registration.timelines)?;
    let is_ahead = stale_store_evidence(cluster, recovery, registration).is_some();
    // The node is only behind. The version still shows a fork when the store's numbers have passed those of the other history.
    if !is_ahead && registration.version <= branch.version {
        return None;
    }
    // A rebuild would wait for such a node, and refuse it.
    let is_unknown = |node: &NodeRef| {
        is_ahead
            && find(&registration.members, &node.id).is_some_and(|it| it.is_persistent)
            && !cluster.members.contains_key(&node.id)
            && cluster.departed.iter().all(|it| it.node != *node)
    };
    count_slots(registration, |slot, reported| {
        let stored = cluster.slots.get(slot);
        was_promoted_or_emptied_since(stored, branch.epoch)
            && (overrides(reported, stored)
                || loses_copy(registration, reported, stored)
                || reported.holders().any(is_unknown))
    })
}

/// Counts the slots that were promoted or emptied by a reported decision which the store lacks, and in which the store would override
/// that at the cost of the node's copy or its writes. Returns `None` if there are none.
fn slots_overridden_by_store(cluster: &Cluster, registration: &Registration) -> Option<usize> {
    let branch = registration.timelines.first_not_in(&cluster.timelines);
    // A node without a data directory is refused here only for a timeline, since a rebuild does not wait for all such nodes.
    if branch.is_none() && registration.disk.is_none() {
        return None;
    }
    count_slots(registration, |slot, reported| {
        let stored = cluster.slots.get(slot);
        // The epoch of the last promotion or emptying never falls within one history. So if the reported one is higher, the store
        // lacks that decision, even if it has the same timelines. A timeline that the store lacks may have branched off even earlier.
        let stored_epoch = last_promotion_or_emptying(stored);
        let last_shared_epoch = branch.map_or(stored_epoch, |it| it.epoch.min(stored_epoch));
        // An owner may lose its writes even if the stored record keeps it as a holder.
        let is_owner = reported.owner.as_ref().is_some_and(|it| is_reporter(registration, it));
        was_promoted_or_emptied_since(reported, last_shared_epoch)
            && overrides(stored, reported)
            && (is_owner || loses_copy(registration, reported, stored))
    })
}

/// Counts the slots that would start empty after a rebuild: their holders by the report cannot become members, since other
/// incarnations of the same nodes keep slots. Returns `None` if there are none.
fn slots_with_excluded_holders(
    cluster: &Cluster,
    rebuild: &Rebuild,
    registration: &Registration,
) -> Option<usize> {
    let remaining = holders_not_overridden_by(cluster, rebuild, registration);
    let is_excluded = |node: &NodeRef| {
        let member = cluster.members.get(&node.id).filter(|it| it.info.is_persistent);
        member.is_some_and(|it| it.node() != node && remaining.contains(it.node()))
    };
    count_slots(registration, |slot, reported| {
        reported.supersedes(rebuild.latest_record(cluster, slot))
            && reported.holders().next().is_some()
            && reported.holders().all(is_excluded)
    })
}

/// Counts the slots that were promoted or emptied in a timeline that only the report has, or only the earlier reports of this
/// rebuild, and in which the other side conflicts with that. Returns `None` if there are none.
fn slots_diverged_from_reports(rebuild: &Rebuild, registration: &Registration) -> Option<usize> {
    let Rebuild { timelines, known, reporters, version, .. } = rebuild;
    let ours = timelines.first_not_in(&registration.timelines);
    let theirs = registration.timelines.first_not_in(timelines);
    // A side that lacks a timeline of the other is only behind, unless it has a later version.
    let is_fork = ours.is_some_and(|it| registration.version > it.version)
        || theirs.is_some_and(|it| *version > it.version);
    if !is_fork {
        return None;
    }
    count_slots(registration, |slot, reported| {
        let Some(known) = known.get(&slot) else { return false };
        let is_discarded = |node: &NodeRef| {
            reporters.contains(&node.id) && reported.holders().all(|it| it.id != node.id)
        };
        (ours.is_some_and(|branch| was_promoted_or_emptied_since(known, branch.epoch))
            && (overrides(reported, known) || loses_copy(registration, reported, known)))
            || (theirs.is_some_and(|branch| was_promoted_or_emptied_since(reported, branch.epoch))
                && (overrides(known, reported) || known.holders().any(is_discarded)))
    })
}

/// Returns whether a slot was promoted, or emptied for a node that may have served it, after an epoch.
fn was_promoted_or_emptied_since(record: &SlotRecord, epoch: Epoch) -> bool {
    epoch < last_promotion_or_emptying(record)
        && last_promotion_or_emptying(record) <= record.effective_epoch()
}

/// Returns the epoch at which a slot was last promoted or emptied.
fn last_promotion_or_emptying(record: &SlotRecord) -> Epoch {
    record.failover.max(record.began)
}

/// Returns whether the record of another history would take a slot from the holders in `record`.
fn overrides(other: &SlotRecord, record: &SlotRecord) -> bool {
    !record.supersedes(other) && !other.holders().eq(record.holders())
}

/// Returns whether the registering node has a copy by its own record, which it would have to discard by `record`.
fn loses_copy(registration: &Registration, reported: &SlotRecord, record: &SlotRecord) -> bool {
    let is_reporter = |node: &NodeRef| is_reporter(registration, node);
    // If the slot was emptied since, the copy is void even where its node is still a holder.
    reported.holders().any(is_reporter)
        && (record.began > reported.began || !record.holders().any(is_reporter))
}

/// Counts the slots whose reported record is selected. Returns `None` instead of 0.
fn count_slots(
    registration: &Registration,
    is_selected: impl Fn(Slot, &SlotRecord) -> bool,
) -> Option<usize> {
    Some(reported_slots(registration, is_selected).len()).filter(|&slots| slots > 0)
}
