//! Gives each node a share of the slots in proportion to its weight.

use std::collections::BTreeSet;

use annulet_ring::{NodeId, Ring, balance_except};

use crate::coordinator::state::Cluster;
use crate::message::MemberState;

/// Returns the ring by the weights, except that the slots of draining and demoted members go only to [`Cluster::drain_targets`].
pub(super) fn preferred_ring(cluster: &Cluster, places: &Ring) -> Ring {
    let mut members = ring_members(cluster);
    // The nodes with wrong clocks keep what they have, so the others share the rest.
    let has_right_clock = members.iter().any(|it| !cluster.has_wrong_clock(&it.id));
    let pinned = members.extract_if(.., |it| has_right_clock && cluster.has_wrong_clock(&it.id));
    let pinned: Vec<NodeId> = pinned.map(|it| it.id).collect();
    let balanced = balance_except(places, &members, &pinned);
    let targets: BTreeSet<&NodeId> = cluster.drain_targets().map(|(id, _)| id).collect();
    if members.iter().all(|it| targets.contains(&it.id)) {
        return balanced;
    }
    members.retain(|member| targets.contains(&member.id));
    let among_targets = balance_except(&balanced, &members, &pinned);
    Ring::of_owners(|slot| {
        // Not by `places`, which expects the batches in flight to succeed.
        let owner = cluster.slots.get(slot).owner.as_ref();
        let is_leaving = owner
            .and_then(|it| cluster.members.get(&it.id))
            .is_some_and(|it| it.info.state == MemberState::Draining || it.demotion.is_some());
        if is_leaving { &among_targets } else { &balanced }.owner(slot).cloned()
    })
}

/// Returns the members that should have slots, with their weights.
pub(super) fn ring_members(cluster: &Cluster) -> Vec<annulet_ring::Member> {
    let sharing = cluster.members.iter().filter(|(_, member)| member.has_share());
    sharing
        .map(|(id, it)| annulet_ring::Member { id: id.clone(), weight: it.info.weight })
        .collect()
}
