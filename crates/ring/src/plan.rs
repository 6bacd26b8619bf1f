//! The planner: computes the ring for a set of members, and the slots that have to move.

use crate::{NodeId, Ring, RingSegment, Slot};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A node that should have a share of the slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The size of the node's share in proportion to the other members' weights; 0 counts as 1.
    pub weight: u32,
}

/// Returns a ring on which every member has its fair share, reached from `ring` with few migrations.
///
/// Join, graceful leave and rebalance all use this function. Nodes of the ring that are not members give away all
/// slots, members without slots are newcomers, and a slot moves only from a node above its target to a node below its
/// target. The target of a member is its exact quota, rounded up or down. A newcomer, which has less than half of its
/// target, takes slots from every node that has too many. The result does not depend on the order of the members;
/// without members it is the empty ring.
pub fn balance(ring: &Ring, members: &[Member]) -> Ring {
    balance_except(ring, members, &[])
}

/// Returns a ring as [`balance`] does, except that the `pinned` nodes keep their slots, and the members share only the other slots.
/// A pinned node must not be among the members.
pub fn balance_except(ring: &Ring, members: &[Member], pinned: &[NodeId]) -> Ring {
    let weights: BTreeMap<NodeId, u64> =
        members.iter().map(|member| (member.id.clone(), member.weight.max(1).into())).collect();
    let Some((last_member, _)) = weights.last_key_value() else { return Ring::new() };
    if ring.is_empty() {
        // A new ring is formed as if one member had owned it all and the others joined.
        return balance(&Ring::from_iter([(Slot::LAST, last_member.clone())]), members);
    }

    let mut shares = ring.shares();
    shares.retain(|id, _| !pinned.contains(id));
    let targets = targets(&weights, &shares);
    let mut arcs = ring.arcs();
    for flow in flows(&shares, &targets) {
        transfer_slots(&mut arcs, &flow);
    }
    arcs.into_iter().map(|arc| (arc.last, arc.owner)).collect::<Ring>().normalised()
}

/// Returns how many slots each member should own: its exact quota, rounded up or down.
///
/// Rounding down leaves some slots over. They go to newcomers first, then to members that would otherwise have to give
/// a slot away, then to those that lost most by the rounding.
fn targets(
    weights: &BTreeMap<NodeId, u64>,
    shares: &BTreeMap<NodeId, usize>,
) -> BTreeMap<NodeId, usize> {
    let slot_total: usize = shares.values().sum();
    let weight_total: u64 = weights.values().sum();
    let mut targets = BTreeMap::new();
    let mut rounded_down = Vec::new();
    for (id, weight) in weights {
        let product = slot_total as u64 * weight;
        let quota = (product / weight_total) as usize;
        let lost = product % weight_total;
        if lost > 0 {
            let share = shares.get(id).copied().unwrap_or(0);
            let is_newcomer = is_newcomer(share, quota);
            let has_more = share > quota;
            rounded_down.push((Reverse((is_newcomer, has_more, lost)), id));
        }
        targets.insert(id.clone(), quota);
    }

    rounded_down.sort_unstable();
    let left_over = slot_total - targets.values().sum::<usize>();
    for (_, id) in rounded_down.into_iter().take(left_over) {
        *targets.entry(id.clone()).or_default() += 1;
    }
    targets
}

/// Whether a member has less than half of its slots.
fn is_newcomer(share: usize, target: usize) -> bool {
    share == 0 || share * 2 < target
}

/// `count` slots that go from one node to another.
struct SlotTransfer<'a> {
    from: &'a NodeId,
    to: &'a NodeId,
    count: usize,
}

/// Distributes the slots above the targets to the nodes below theirs. Newcomers come first and take from all nodes in
/// proportion; the others take from as few nodes as possible.
fn flows<'a>(
    shares: &'a BTreeMap<NodeId, usize>,
    targets: &'a BTreeMap<NodeId, usize>,
) -> Vec<SlotTransfer<'a>> {
    let excess = |of: usize, over: Option<&usize>| of.saturating_sub(*over.unwrap_or(&0));
    let mut givers: Vec<(&NodeId, usize)> =
        shares.iter().map(|(id, &share)| (id, excess(share, targets.get(id)))).collect();
    let mut takers: Vec<(&NodeId, usize)> =
        targets.iter().map(|(id, &target)| (id, excess(target, shares.get(id)))).collect();
    let comes = |id: &NodeId| is_newcomer(shares.get(id).copied().unwrap_or(0), targets[id]);
    takers.sort_by_key(|&(id, _)| !comes(id));

    let mut flows = Vec::new();
    for (to, mut deficit) in takers {
        let is_newcomer = comes(to);
        let mut on_offer: usize = givers.iter().map(|(_, surplus)| surplus).sum();
        for (from, surplus) in givers.iter_mut().filter(|(_, surplus)| *surplus > 0) {
            // Rounded to the nearest, this is never more than either side has, and the last giver
            // with a surplus covers the rest exactly.
            let proportional = (deficit * *surplus + on_offer / 2) / on_offer;
            let count = if is_newcomer { proportional } else { deficit.min(*surplus) };
            on_offer -= *surplus;
            *surplus -= count;
            deficit -= count;
            flows.push(SlotTransfer { from, to, count });
        }
    }
    flows
}

/// Moves slots from one node to another, always from the head of an arc: so the source follows the new arc on the ring,
/// and only the token that ends the new arc is added.
fn transfer_slots(arcs: &mut Vec<RingSegment>, flow: &SlotTransfer<'_>) {
    let mut missing = flow.count;
    while missing > 0 {
        let index =
            arc_to_transfer(arcs, flow, missing).expect("a flow is no more than its giver has");
        let arc = &mut arcs[index];
        let count = missing.min(arc.slot_count());
        if count == arc.slot_count() {
            arc.owner = flow.to.clone();
        } else {
            let middle = arc.first.index() + count;
            let head = RingSegment {
                first: arc.first,
                last: Slot::wrapping(middle - 1),
                owner: flow.to.clone(),
            };
            arc.first = Slot::wrapping(middle);
            arcs.insert(index, head);
        }
        missing -= count;
    }
}

/// Returns the arc of the source that costs the fewest tokens to take from: one that follows an arc of the target (whose
/// token only has to move), else one that can be given completely; of several the largest.
///
/// An arc of a single slot is the last choice, because that slot has probably been placed by its load.
fn arc_to_transfer(arcs: &[RingSegment], flow: &SlotTransfer<'_>, missing: usize) -> Option<usize> {
    let owned = (0..arcs.len()).filter(|&index| arcs[index].owner == *flow.from);
    owned.max_by_key(|&index| {
        let before = &arcs[(index + arcs.len() - 1) % arcs.len()];
        let slot_count = arcs[index].slot_count();
        (
            slot_count > 1,
            before.owner == *flow.to,
            slot_count <= missing,
            slot_count,
            Reverse(index),
        )
    })
}

/// Returns the ring after a crash: without the tokens of the dead nodes, so that each of their arcs goes to the next node
/// on the ring.
pub fn without_crashed(ring: &Ring, is_dead: impl Fn(&NodeId) -> bool) -> Ring {
    let alive = ring.tokens().filter(|&(_, owner)| !is_dead(owner));
    alive.map(|(position, owner)| (position, owner.clone())).collect::<Ring>().normalised()
}

/// A slot whose owner has to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMigration<'a> {
    /// The slot.
    pub slot: Slot,
    /// The present owner, if there is one.
    pub from: Option<&'a NodeId>,
    /// The owner according to the ring.
    pub to: &'a NodeId,
}

/// Returns the migrations that make the present owners those of `target`, in ascending order of slots.
pub fn migrations<'a>(
    owner: impl Fn(Slot) -> Option<&'a NodeId>,
    target: &'a Ring,
) -> impl Iterator<Item = SlotMigration<'a>> {
    let moved = move |(slot, to)| SlotMigration { slot, from: owner(slot), to };
    target.owners().map(moved).filter(|step| step.from != Some(step.to))
}

#[cfg(test)]
mod tests;
