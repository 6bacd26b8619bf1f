//! Says which writes would be lost if a node were replaced, erased or forgotten (R19).

use annulet_ring::{Epoch, NodeId, NodeRef, Slot};

use super::node_reports::reported_slots;
use crate::coordinator::leading::restored_copies::{
    has_current_directory, reported_copy, stale_copies,
};
use crate::coordinator::state::{Cluster, Phase};
use crate::message::Registration;

/// The numbers of slots that lose writes when a node is forgotten.
#[derive(Default)]
pub(crate) struct ForgetOutcome {
    /// Slots that go on from a stale copy.
    pub(crate) stale_slots: usize,
    /// Slots that start empty.
    pub(crate) empty_slots: usize,
    /// Further slots that lose writes if the other failed nodes are forgotten too.
    pub(crate) shared_slots: usize,
}

/// Returns why a new process must not replace the member with its id: slots would start empty although a data directory has them,
/// or go back to an older state.
pub(crate) fn data_loss_reason(
    cluster: &Cluster,
    phase: &Phase,
    registration: &Registration,
) -> Option<String> {
    let id = &registration.node.id;
    let old = cluster.members.get(&registration.node.id)?;
    if registration.accepts_loss_of(old.node()) {
        return None;
    }
    if !old.info.is_persistent {
        let ForgetOutcome { stale_slots, empty_slots, .. } = forget_outcome(cluster, phase, id);
        let slots = stale_slots + empty_slots;
        return (slots > 0 && may_have_stale_copies(cluster)).then(|| {
            format!(
                "{id} had the last in-sync copy of {slots} slots in memory, and other nodes may have stale ones on disk; start all nodes with a data directory, run \"annulet forget {id}\" to go on from their copies, and then start this node"
            )
        });
    }
    let is_current = has_current_directory(registration, old);
    let is_lost = |&slot: &Slot| {
        let record = cluster.slots.get(slot);
        // A slot that began empty at the member may not have reached its disk.
        let may_be_empty = record.attempt.is_none() && record.failover == Epoch::default();
        record.holders().eq([old.node()])
            && !(is_current
                && (may_be_empty || reported_copy(registration, slot, record).is_some()))
    };
    let slots = Slot::all().filter(is_lost).count();
    let (data_dir, accept) = match cluster.options.is_supervised {
        true => ("data_dir", "the variable ANNULET_DATANODE__ACCEPT_DATA_LOSS="),
        false => ("--data-dir", "--accept-data-loss "),
    };
    let (found, advice) = match registration.disk {
        None => (
            "has no data directory",
            format!("if that is gone for good, run \"annulet forget {id}\" to discard them"),
        ),
        Some(_) => (
            "has one that is empty, outdated or truncated",
            format!(
                "with {accept}{} to start anyway and lose the writes that this directory lacks",
                old.node().inc
            ),
        ),
    };
    (slots > 0).then(|| {
        format!(
            "the data directory of {id} has the last copy of {slots} slots, and this process {found}; start it with the right {data_dir}, or {advice}"
        )
    })
}

/// Returns why a node that was declared dead must not erase its data directory yet: it has stale copies of slots whose holders are
/// all silent, and may be gone for good.
pub(crate) fn last_copy_reason(
    cluster: &Cluster,
    now_ms: u64,
    registration: &Registration,
) -> Option<String> {
    registration.disk.as_ref()?;
    let held = reported_slots(registration, |slot, reported| {
        reported.began >= cluster.slots.get(slot).began
            && reported.holders().any(|it| *it == registration.node)
    });
    // A holder that has failed a moment ago is not suspected yet.
    let is_heard = |node: &NodeRef| {
        let heard_ms = cluster.members.get(&node.id).and_then(|it| it.link.and(it.heard_ms));
        heard_ms.is_some_and(|it| now_ms <= it + 2 * cluster.options.heartbeat_ms)
    };
    let may_be_last = |&slot: &Slot| {
        let record = cluster.slots.get(slot);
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
fn may_have_stale_copies(cluster: &Cluster) -> bool {
    let mut away = cluster
        .departed
        .iter()
        .filter(|it| (it.dead || it.is_restarting) && !cluster.members.contains_key(&it.node.id));
    cluster.policy().replicas > 0
        && (cluster.members.values().any(|it| it.info.is_persistent)
            || away.any(|it| it.is_persistent))
}

/// Returns what would become of the slots of which a node has the last in-sync copy, if it were forgotten now.
pub(crate) fn forget_outcome(cluster: &Cluster, phase: &Phase, id: &NodeId) -> ForgetOutcome {
    let mut outcome = ForgetOutcome::default();
    for slot in Slot::all() {
        let record = phase.latest_record(cluster, slot);
        let remains =
            |it: &&NodeId| *it == id || cluster.members.get(*it).is_none_or(|it| !it.is_forgotten);
        let holders = || record.holders().map(|it| &it.id).filter(remains);
        if holders().eq([id]) {
            // During the rebuild of a store, restarted nodes are not members yet.
            let mut restarted = cluster.takeovers.values().map(|it| &it.registration);
            match stale_copies(cluster, slot).next().is_some()
                || restarted.any(|it| reported_copy(it, slot, record).is_some())
            {
                true => outcome.stale_slots += 1,
                false => outcome.empty_slots += 1,
            }
        } else if holders().any(|it| it == id)
            && holders().all(|it| cluster.is_lost_without_successor(it))
        {
            outcome.shared_slots += 1;
        }
    }
    outcome
}
