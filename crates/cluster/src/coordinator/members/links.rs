//! Finds the broken links between members, and decides which member is at fault.
//!
//! Each node reports the members to which its data does not get through. A link is *broken* if either end reports the other.
//! One broken link does not say which end is at fault. So both ends become *suspects*, which every member tests. A member is
//! [*isolated*](is_isolated) if the tests show that its broken links are its own fault.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::NodeId;

use crate::coordinator::state::{Cluster, Member};
use crate::message::HealthProblem;

/// The most suspects that a member is asked to try.
pub(super) const SUSPECTS_MAX: usize = 16;

/// For each member, the other ends of its broken links. Members without broken links have no entry.
type BrokenLinks = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// Updates the links of all members from their latest heartbeats. Returns whether any member's set of unreached members has changed.
pub(crate) fn update_links(cluster: &mut Cluster, now_ms: u64) -> bool {
    let unreached: Vec<_> =
        cluster.members.values().map(|it| unreached(cluster, now_ms, it)).collect();
    let mut broken = BrokenLinks::new();
    for (from, unreached) in cluster.members.keys().zip(&unreached) {
        for (id, other) in unreached.iter().flat_map(|to| [(from, to), (to, from)]) {
            if cluster.members.get(other).is_some_and(Member::is_witness) {
                broken.entry(id.clone()).or_default().insert(other.clone());
            }
        }
    }

    let witnesses = cluster.witnesses();
    let mut has_changed = false;
    for ((id, member), unreached) in cluster.members.iter_mut().zip(unreached) {
        let is_isolated = is_isolated(&broken, id, witnesses - usize::from(member.is_witness()));
        let peers = broken.get(id).cloned().unwrap_or_default();
        let links = &mut member.health.links;
        has_changed |= links.unreached != unreached;
        links.unreached = unreached;
        if !peers.is_subset(&links.broken) {
            links.last_broke_ms = Some(now_ms);
        }
        links.last_broke_ms.take_if(|_| peers.is_empty());
        links.broken = peers;
        links.isolated_since_ms = is_isolated.then(|| links.isolated_since_ms.unwrap_or(now_ms));
    }

    let mut ranked = Vec::from_iter(cluster.members.iter().filter(|_| !broken.is_empty()));
    ranked.sort_by_key(|(_, member)| Reverse(member.health.links.broken.len()));
    // One more, since a member is not asked to try itself.
    cluster.observed.suspects =
        ranked.into_iter().take(SUSPECTS_MAX + 1).map(|(id, _)| id.clone()).collect();
    has_changed
}

/// Returns the running members that a member reports as unreachable. The report of a silent member does not count.
fn unreached(cluster: &Cluster, now_ms: u64, member: &Member) -> BTreeSet<NodeId> {
    let is_running = |id: &NodeId| cluster.members.get(id).is_some_and(|it| it.is_running(now_ms));
    let reported = member.load.unreachable.iter().filter(|_| member.is_reachable());
    reported.filter(|id| **id != member.node().id && is_running(id)).cloned().collect()
}

/// Returns whether a member's broken links are its own fault. `others` is the number of the other witnesses.
fn is_isolated(broken: &BrokenLinks, id: &NodeId, others: usize) -> bool {
    let Some(peers) = broken.get(id).filter(|peers| peers.len() >= 2) else { return false };
    let peer_counts = || peers.iter().map(|peer| broken.get(peer).map_or(0, BTreeSet::len));
    match 2 * peers.len() > others {
        // It is cut off from most members. It is at fault unless each of those members has even more broken links.
        true => peer_counts().any(|count| count <= peers.len()),
        // It reaches most members. It is at fault only if it has more broken links than each member at their other ends.
        false => peer_counts().all(|count| count < peers.len()),
    }
}

/// Returns the pairs of a member and another member that it cannot reach. Members whose own problem explains that are left out.
pub(crate) fn unexplained_broken_links(
    cluster: &Cluster,
) -> impl Iterator<Item = (&NodeId, &NodeId)> {
    let is_unexplained = |id: &NodeId| {
        cluster.members.get(id).is_some_and(|it| {
            !it.info.is_out_of_service
                && it.failure_checked_ms.is_none()
                && it.health.problem() != Some(HealthProblem::Partitioned)
        })
    };
    let reporters = cluster
        .members
        .iter()
        .filter(|(_, it)| !it.load.unreachable.is_empty() && it.is_reachable());
    let pairs =
        reporters.flat_map(|(from, it)| it.load.unreachable.iter().map(move |to| (from, to)));
    pairs.filter(move |(from, to)| is_unexplained(from) && is_unexplained(to))
}
