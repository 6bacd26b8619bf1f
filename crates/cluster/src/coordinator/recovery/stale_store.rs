//! Detects that the NameNode's store is stale, for example because it was restored from a backup (R10).
//!
//! A store does not show that it is stale, and neither does a node without later decisions. So after a start nothing is decided about
//! slots until every member has returned or failed its health check, or [`RECOVERY_WAIT_MS`] have passed.
//!
//! A registration shows that the store is stale if the node has followed a NameNode that started later than this one, or knows a
//! version, an epoch, a timeline, a member or an owner that was never issued here. From then on the NameNode decides nothing and refuses
//! all nodes. They serve as they do while the NameNode is down. The operator deletes the store, and [`super::empty_store`] rebuilds it.

use super::Recovery;
use super::node_reports::{is_outranked_by, is_reporter, reported_slots, topology_rank};
use crate::coordinator::api::{DEPARTED_NODES_MAX, GRACE_MS, RECOVERY_WAIT_MS, SlotRecord};
use crate::coordinator::state::{Cluster, Phase};
use crate::message::{MemberInfo, Registration};

/// More epochs than can be issued for one slot between a backup of the store and its loss: half a year with one each
/// second.
pub(super) const EPOCHS_SKIPPED: u64 = 1 << 24;

/// Ends the wait for members that follows a start.
pub(crate) fn end_startup_wait(
    cluster: &mut Cluster,
    phase: &mut Phase,
    recovery: &Recovery,
    now_ms: u64,
) {
    let is_in_time = now_ms < recovery.started_ms + RECOVERY_WAIT_MS;
    let absent = || cluster.members.iter().filter(|(_, member)| member.link.is_none());
    let awaited = || absent().any(|(id, _)| !cluster.is_lost(id));
    if !matches!(phase, Phase::Starting) || (is_in_time && awaited()) {
        return;
    }
    let is_complete = absent().next().is_none();
    phase.enter(cluster, Phase::Leading(Box::default()));
    if !is_complete && let Some(leader) = &mut phase.leader(cluster) {
        leader.skip_epochs(EPOCHS_SKIPPED);
    }
}

/// Whether another NameNode has taken over: the node follows one that started later, or at the same time, although
/// this one has already been followed since its start, so that it is not a stale store that was just started. A process
/// that has only loaded its topology from disk follows none.
pub(crate) fn is_superseded_by(
    cluster: &Cluster,
    phase: &Phase,
    recovery: &Recovery,
    now_ms: u64,
    registration: &Registration,
) -> bool {
    let is_fresh = !recovery.obeyed || now_ms < recovery.started_ms + GRACE_MS;
    let has_restarted = registration.disk.is_some()
        && registration.members.iter().all(|it| it.node != registration.node);
    is_outranked_by(cluster, registration) && !is_fresh && !has_restarted && phase.is_leading()
}

/// Returns a part of the registration that this store's NameNode has never decided, if there is one.
pub(crate) fn stale_store_evidence(
    cluster: &Cluster,
    recovery: &Recovery,
    registration: &Registration,
) -> Option<String> {
    let Registration { generation_max, version, epoch_max, settings, .. } = registration;
    if is_outranked_by(cluster, registration) {
        return Some(format!("has followed generation {generation_max} of another NameNode"));
    }
    if *version > cluster.version
        || (is_from_member(cluster, registration)
            && knows_lost_version(cluster, recovery, registration))
    {
        return Some(format!("has applied version {version}"));
    }
    if *epoch_max > cluster.slots.epoch_max().max(cluster.epoch_floor) {
        return Some(format!("has seen epoch {epoch_max}"));
    }
    if let Some(timeline) = registration.timelines.first_not_in(&cluster.timelines) {
        return Some(format!("has followed a timeline from version {}", timeline.version));
    }
    if let Some(name) = cluster.settings.later_in(settings) {
        return Some(format!("has a newer value of the setting {name}"));
    }
    if let Some(member) = unknown_member(cluster, recovery, registration) {
        return Some(format!("knows the member {}", member.node));
    }
    let is_later = |slot, reported: &SlotRecord| {
        let stored = cluster.slots.get(slot);
        reported.epoch > stored.epoch || reported.supersedes(stored)
    };
    let slot = reported_slots(registration, is_later).iter().next()?;
    Some(format!("knows a later decision about slot {slot}"))
}

/// Whether the registering process is a member.
pub(super) fn is_from_member(cluster: &Cluster, registration: &Registration) -> bool {
    cluster.member(&registration.node).is_some()
}

/// Whether a node without a data directory has a version from an earlier NameNode that the store lacked at this start. The store
/// may have passed that version since. With data directories, timelines show this.
pub(super) fn knows_lost_version(
    cluster: &Cluster,
    recovery: &Recovery,
    registration: &Registration,
) -> bool {
    registration.disk.is_none()
        && registration.instance != cluster.identity.instance
        && recovery.stored_version.is_some_and(|stored| registration.version > stored)
}

/// Returns a reported persistent member of which this store has no record, and to which slots may have migrated. Versions alone miss
/// this case: a restored store reuses version numbers when nodes join.
fn unknown_member<'r>(
    cluster: &Cluster,
    recovery: &Recovery,
    registration: &'r Registration,
) -> Option<&'r MemberInfo> {
    // Absence proves nothing if `departed` has been truncated, or if the report is no newer than the topology from which the store was
    // rebuilt.
    if cluster.departed.len() >= DEPARTED_NODES_MAX
        || topology_rank(registration) <= recovery.members_rank
    {
        return None;
    }
    let unknown = registration.members.iter().filter(|it| it.is_persistent).find(|member| {
        !cluster.members.contains_key(&member.node.id)
            && cluster.departed.iter().all(|it| it.node != member.node)
    })?;
    // Only the source of a migration counts, and only until the slot has gone on from the reported decision.
    let may_have_migrated = |slot, reported: &SlotRecord| {
        reported.owner.as_ref().is_some_and(|it| is_reporter(registration, it))
            && !cluster.slots.get(slot).supersedes(reported)
    };
    (!reported_slots(registration, may_have_migrated).is_empty()).then_some(unknown)
}
