//! The requests to drain or forget a node, and to reset the users.

use annulet_ring::NodeId;

use super::refusals::RecentRefusals;
use crate::coordinator::api::{AdminError, AdminReply, Effect, LinkId, RequestId};
use crate::coordinator::leading::absence::end_absence;
use crate::coordinator::leading::drain::begin_drain;
use crate::coordinator::leading::failover::forget;
use crate::coordinator::leading::settings::change_settings;
use crate::coordinator::recovery::empty_store::forget_during_rebuild;
use crate::coordinator::recovery::second_cluster::forget_survivor;
use crate::coordinator::recovery::{Recovery, pause_reason};
use crate::coordinator::state::{Cluster, Leader, Phase};
use crate::message::{MemberState, ToNode};
use crate::settings::{ACL, ACL_WATCHERS, DEFAULT};

/// Returns the right to decide, or the error that tells an administrator why nothing is decided now.
pub(crate) fn require_leader<'a>(
    cluster: &'a mut Cluster,
    phase: &'a mut Phase,
) -> Result<Leader<'a>, AdminError> {
    let starting =
        || "the NameNode has just started and waits for its members; try again".to_owned();
    let reason = pause_reason(cluster, phase);
    phase
        .leader(cluster)
        .ok_or_else(|| AdminError::DecisionsPaused(reason.unwrap_or_else(starting)))
}

/// Handles an administrator's request to drain a node. A drain that is in progress or finished is not an error.
pub(crate) fn drain_requested(
    cluster: &mut Cluster,
    phase: &Phase,
    request: RequestId,
    id: &NodeId,
    stay: bool,
) {
    let started = accept_drain(cluster, phase, id, stay);
    let link = cluster.members.get(id).and_then(|member| member.link);
    if let (Ok(true), Some(link)) = (&started, link) {
        let evicts_bytes = cluster.evicted_by_drain(id);
        cluster.send(link, ToNode::Leaving { refused: None, stay, evicts_bytes });
    }
    let answer = started.map(drop);
    cluster.then(Effect::AdminReply { request, answer: AdminReply::Drain(answer) });
}

/// Handles a node's own request to drain, which may be repeated.
pub(crate) fn leave_requested(
    cluster: &mut Cluster,
    phase: &Phase,
    link: LinkId,
    id: &NodeId,
    stay: bool,
) {
    let refused = accept_drain(cluster, phase, id, stay).err().map(|error| error.to_string());
    let finished =
        cluster.members.get(id).is_some_and(|member| member.info.state == MemberState::Drained);
    let evicts_bytes = if refused.is_none() { cluster.evicted_by_drain(id) } else { 0 };
    cluster.send(link, ToNode::Leaving { refused, stay, evicts_bytes });
    if finished {
        cluster.send(link, ToNode::Drained);
    }
}

/// Marks a member as draining, and returns whether that is new. A starting NameNode accepts this too, and moves the slots when it leads.
fn accept_drain(
    cluster: &mut Cluster,
    phase: &Phase,
    id: &NodeId,
    stay: bool,
) -> Result<bool, AdminError> {
    match pause_reason(cluster, phase) {
        Some(reason) => Err(AdminError::DecisionsPaused(reason)),
        None => begin_drain(cluster, id, stay),
    }
}

/// Gives a failed node up. Returns the number of slots of which it had the last in-sync copy.
pub(crate) fn forget_requested(
    cluster: &mut Cluster,
    phase: &mut Phase,
    recovery: &mut Recovery,
    refusals: &RecentRefusals,
    id: &NodeId,
) -> Result<usize, AdminError> {
    if forget_survivor(cluster, phase, recovery, id) {
        return Ok(0);
    }
    if !cluster.members.contains_key(id) && !cluster.absences.contains_key(id) {
        return Err(AdminError::UnknownNode(id.clone()));
    }
    if let Some(slots) = forget_during_rebuild(cluster, phase, id) {
        return Ok(slots);
    }
    let leader = &mut require_leader(cluster, phase)?;
    let Some(member) = leader.cluster.members.get(id) else {
        end_absence(leader.cluster, id);
        leader.cluster.log_info(format!("{id}: forgotten by an administrator"));
        return Ok(0);
    };
    if !leader.cluster.is_lost(id)
        && member.failure_checked_ms.is_none()
        && !member.health.has_outage()
    {
        return Err(AdminError::NotFailed(id.clone()));
    }
    if let Some(holder) = refusals.last_copy_holder(leader.cluster) {
        return Err(AdminError::LastCopyAtRisk { holder: holder.clone(), forgotten: id.clone() });
    }
    Ok(forget(leader, id))
}

/// Makes every node return to the users of its own settings.
pub(crate) fn reset_users_requested(
    cluster: &mut Cluster,
    phase: &mut Phase,
) -> Result<(), AdminError> {
    let defaults = [ACL, ACL_WATCHERS].map(|name| (name.to_owned(), DEFAULT.to_owned()));
    change_settings(&mut require_leader(cluster, phase)?, defaults.into())
}
