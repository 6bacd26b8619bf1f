//! Gives each node a share of the slots in proportion to its weight.
//!
//! Unless a weight was set, it follows the node's `maxmemory`. A node with the median limit has the weight 100, and a node with twice as
//! much memory has 200. A limit that is at most a fifth above the next lower one normally counts as equal to it.

use std::collections::BTreeSet;

use annulet_ring::{NodeId, Ring, balance_except};

use crate::coordinator::api::{WEIGHT_DEFAULT, WEIGHT_MAX};
use crate::coordinator::state::{Cluster, Standing};
use crate::message::MemberState;

/// A limit counts as equal to the next lower limit if it is at most 1/5 higher.
const EQUAL_LIMITS_SHARE: u64 = 5;

/// Returns the new weights of the members whose weights no longer follow their `maxmemory`.
pub(crate) fn changed_weights(cluster: &Cluster) -> Vec<(NodeId, u32)> {
    let staying =
        cluster.members.values().filter(|it| it.standing() != Standing::Leaving).map(|it| &it.info);
    let mut limits: Vec<u64> =
        staying.clone().map(|it| it.maxmemory).filter(|&bytes| bytes > 0).collect();
    limits.sort_unstable();
    // Fixed steps would separate two nearly equal limits that lie on both sides of a step. So the steps are the gaps between the limits.
    let mut steps = Vec::from_iter(limits.first().copied());
    for pair in limits.windows(2) {
        let is_gap = pair[1] - pair[0] > pair[0] / EQUAL_LIMITS_SHARE;
        // Many small differences must not add up to a large one.
        let is_far_above = steps.last().is_some_and(|step| pair[1] - step > step / 2);
        steps.extend((is_gap || is_far_above).then_some(pair[1]));
    }
    let step =
        |bytes: u64| steps.iter().rfind(|&&step| step <= bytes).map(|&step| u128::from(step));
    let median = limits.get(limits.len().saturating_sub(1) / 2).and_then(|&bytes| step(bytes));
    let weight = |bytes| match step(bytes).zip(median) {
        Some((own, median)) => {
            let weight = (own * u128::from(WEIGHT_DEFAULT) + median / 2) / median;
            weight.clamp(1, WEIGHT_MAX.into()) as u32
        }
        // The node has no limit.
        None => WEIGHT_DEFAULT,
    };
    let changed = staying.filter(|it| !it.has_fixed_weight && it.weight != weight(it.maxmemory));
    changed.map(|it| (it.node.id.clone(), weight(it.maxmemory))).collect()
}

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
