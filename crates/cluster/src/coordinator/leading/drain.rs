//! Drains: a member's slots move away, and it leaves when every other member knows where they are.

use annulet_ring::{NodeId, SlotSet};

use super::demotion::end_demotion_for_drain;
use crate::coordinator::api::{AdminError, DepartedNode};
use crate::coordinator::state::{BootstrapState, Cluster, Drain, Leader, Member, Migrations};
use crate::message::{MemberState, ToNode};

/// A change of a node's keys shows in its heartbeats within this many milliseconds.
const SIZES_AGE_MS_MAX: u64 = 2_000;

/// Starts a drain; `false` when it is in progress or finished already.
pub(crate) fn begin_drain(
    cluster: &mut Cluster,
    id: &NodeId,
    stay: bool,
) -> Result<bool, AdminError> {
    end_demotion_for_drain(cluster, id);
    let others = cluster.members.iter().any(|(other, member)| other != id && member.has_share());
    let Some(member) = cluster.members.get_mut(id) else {
        return Err(AdminError::UnknownNode(id.clone()));
    };
    match member.info.state {
        MemberState::Draining | MemberState::Drained if member.stay == stay => {
            return Ok(false);
        }
        MemberState::Joining | MemberState::Active if !others => {
            return Err(AdminError::LastNode(id.clone()));
        }
        MemberState::Joining
        | MemberState::Active
        | MemberState::Draining
        | MemberState::Drained => {}
    }
    member.info.state = MemberState::Draining;
    member.stay = stay;
    member.drain_error = None;
    member.empty_at_version = None;
    let info = member.info.clone();
    cluster.put_member(&info, stay);
    let node = &info.node;
    let slots = cluster.slots.owned(id);
    let evicted_bytes = cluster.evicted_by_drain(id);
    if evicted_bytes > 0 && !cluster.members[id].load.is_stopping {
        // Evicted keys do not return if the drain is cancelled, so it must not begin on outdated sizes.
        for member in cluster.members.values_mut() {
            member.sizes_due_ms = member.known_members_ms + SIZES_AGE_MS_MAX;
        }
    }
    cluster.log_info(match evicted_bytes {
        0 => format!("{node}: draining; {slots} slots to migrate"),
        bytes => format!(
            "{node}: draining; {slots} slots to migrate, and about {} MB of keys will be evicted: the other nodes are full",
            bytes.div_ceil(1_000_000)
        ),
    });
    Ok(true)
}

/// Lets members leave that hold no slots any more, as soon as every other connected member has applied the
/// configuration that says so: after that no one asks them for a key. One with a data directory also waits until another such member, if there is one, has synced it.
pub(super) fn finish_drains(leader: &mut Leader<'_>) {
    let version = leader.cluster.version + u64::from(leader.cluster.output.is_topology_change());
    let mut emptied = Vec::new();
    for (id, member) in &mut leader.cluster.members {
        // This runs for every heartbeat, so the members that stay must cost little.
        if member.info.state != MemberState::Draining && !member.info.is_restarting {
            continue;
        }
        // A stale copy from disk may be all that is left of a slot.
        let copies = leader.cluster.slots.owned(id)
            + leader.cluster.slots.replicated(id)
            + member.restored.len();
        if copies == 0 && !leader.migrations.touches(id) {
            emptied.push((id.clone(), *member.empty_at_version.get_or_insert(version)));
        }
    }
    for (id, version) in emptied {
        let others = || leader.cluster.members.values().filter(|it| it.node().id != id);
        // The link of a failed member can look alive for ever.
        let linked = || others().filter(|it| it.link.is_some() && it.failure_checked_ms.is_none());
        let connected = || linked().filter(|it| !it.health.has_outage());
        // Else a NameNode that loses its store would wait for the data directory of a node that has left (R10).
        let is_durable = !leader.cluster.members[&id].info.is_persistent
            || others().all(|it| !it.info.is_persistent)
            || connected().any(|it| it.info.is_persistent && !it.load.has_unsynced_topology);
        if is_durable && connected().all(|it| it.acknowledged >= version) {
            finish_drain(leader.cluster, &id);
        }
    }
}

fn finish_drain(cluster: &mut Cluster, id: &NodeId) {
    let Some(member) = cluster.members.get_mut(id) else { return };
    // Without a link it gets no message; it returns, or is declared dead.
    let Some(link) = member.link else { return };
    if !member.stay && member.load.serves_clients && !member.health.has_outage() {
        // It needs the topology to answer their last commands, unless it cannot answer them anyway.
        return;
    }
    let node = member.node().clone();
    if member.stay && !member.info.is_restarting {
        member.info.state = MemberState::Drained;
        let info = member.info.clone();
        cluster.put_member(&info, true);
        cluster.log_info(format!("{node}: drained; it stays without slots"));
    } else {
        let info = member.info.clone();
        cluster.members.remove(id);
        cluster.links.remove(&link);
        cluster.remove_member(&DepartedNode::drained(&info));
        cluster.log_info(match info.is_restarting {
            true => format!("{node}: has handed over its slots, and stops"),
            false => format!("{node}: drained; it has left the cluster"),
        });
    }
    cluster.send(link, ToNode::Drained);
}

/// Cancels a drain if no other node is left that could own slots, because the others have died.
pub(super) fn cancel_drains_without_target(cluster: &mut Cluster) {
    if cluster.bootstrap != BootstrapState::Done || cluster.members.values().any(Member::has_share)
    {
        return;
    }
    for id in cluster.draining() {
        cancel_drain(cluster, &id, "no other DataNode is left that could take its keys");
    }
}

/// Cancels a drain for which the plan has found no room, before its slots move. Returns whether there was one.
///
/// The sizes in heartbeats may be outdated. So the drain first waits, and is cancelled only if a later plan finds no room either.
pub(super) fn cancel_drain_without_room(leader: &mut Leader<'_>, now_ms: u64) -> bool {
    let Leader { cluster, plan, timers, .. } = leader;
    let Some((id, _)) = plan.drains(cluster).find(|(_, it)| *it == Drain::AwaitingRoom) else {
        timers.drain_check_ms = None;
        return false;
    };
    if now_ms < *timers.drain_check_ms.get_or_insert(now_ms + SIZES_AGE_MS_MAX) {
        return false;
    }
    let reason = format!(
        "the other nodes have no memory for its keys that cannot be evicted, or for their replicas: about {} MB are missing; add a node, raise maxmemory or delete keys",
        plan.placement.missing_bytes.div_ceil(1_000_000)
    );
    cancel_drain(cluster, &id, &reason);
    true
}

/// Cancels the drains whose targets keep refusing slots for lack of memory, although the plan has found room. A node that is stopping
/// would lose its keys, so it goes on trying.
pub(super) fn cancel_stuck_drains(leader: &mut Leader<'_>) {
    if !std::mem::take(&mut leader.migrations.may_drain_be_stuck) {
        return;
    }
    let stuck: Vec<(NodeId, String)> = leader
        .plan
        .drains(leader.cluster)
        .filter(|(id, it)| *it == Drain::Moving && !leader.cluster.members[id].load.is_stopping)
        .filter_map(|(id, _)| {
            Some((
                id.clone(),
                blocked_reason(leader.migrations, &leader.cluster.held_slots(&id))?.to_owned(),
            ))
        })
        .collect();
    for (id, reason) in &stuck {
        let reason = format!("the other nodes have no memory for its keys ({reason})");
        cancel_drain(leader.cluster, id, &reason);
    }
}

/// Returns why a node cannot give away the slots that it owns or replicates: all of their targets have had no memory for so
/// long that waiting does not help.
fn blocked_reason<'a>(migrations: &'a Migrations, held: &SlotSet) -> Option<&'a str> {
    // A fallback node that is busy with other slots may take these next.
    if migrations
        .under_way
        .values()
        .any(|it| it.slots.intersects(held) || it.fallback_for.is_some())
    {
        return None;
    }
    let mut reason = None;
    for (route, _) in migrations.waiting_routes().filter(|(_, slots)| slots.intersects(held)) {
        reason = Some(migrations.backoffs.lasting_refusal(&route.target)?);
    }
    reason
}

fn cancel_drain(cluster: &mut Cluster, id: &NodeId, reason: &str) {
    let Some(member) = cluster.members.get_mut(id) else { return };
    member.info.state = MemberState::Active;
    member.empty_at_version = None;
    member.drain_error = Some(reason.to_owned());
    let stay = std::mem::take(&mut member.stay);
    let info = member.info.clone();
    let link = member.link;
    cluster.put_member(&info, false);
    let reason = format!("the drain of {id} is cancelled: {reason}");
    cluster.log_warning(reason.clone());
    if let Some(link) = link {
        cluster.send(link, ToNode::Leaving { refused: Some(reason), stay, evicts_bytes: 0 });
    }
}
