//! Keeps large unsharded databases where they are, unless a new node can relieve one that has several
//! (docs/internals/databases.md#large-databases).
//!
//! Relief goes only from a node that gives slots away to a node that still waits for its share. So a plan for a settled cluster moves
//! no large database, whatever the sizes are.

use std::cmp::Reverse;

use annulet_ring::{DATABASES, NodeId, Ring, SLOT_COUNT, Slot, SlotMap, SlotSet};

use super::facts::Facts;
use super::memory::{BYTES_MAX, limit_bytes};
use crate::coordinator::state::Cluster;
use crate::message::MemberState;

/// A database with this many bytes is large. A smaller one is copied in about a second.
const LARGE_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// The planned place of the owner or of one replica of a large database.
#[derive(Clone, Copy)]
struct DatabaseCopy<'a> {
    slot: Slot,
    bytes: u64,
    node: &'a NodeId,
}

/// Returns the slots of the large databases, with their bytes. A key group counts like an unsharded database.
pub(super) fn large_databases(cluster: &Cluster) -> impl Iterator<Item = (Slot, u64)> {
    let sharded = cluster.settings.sharded_databases();
    (0..DATABASES).filter_map(move |db| {
        let slot = Slot::of_database(db)?;
        let bytes = match sharded.contains(db) {
            true => cluster.group_loads(db).map(|(_, it)| it.bytes()).max()?,
            false => cluster.observed.database_sizes.get(slot)?,
        };
        (bytes >= LARGE_BYTES_MIN).then_some((slot, bytes.min(BYTES_MAX)))
    })
}

/// Returns a ring with the shares of `balanced`, in which each large database has its owner of `places`, or a node that relieves
/// this owner. If the owner has no share, the database goes where `balanced` says.
pub(super) fn with_large_databases(
    facts: &Facts<'_>,
    places: &Ring,
    balanced: Ring,
    may_relieve: bool,
) -> Ring {
    let nodes = balanced.nodes();
    let copy = |(slot, bytes)| {
        let present = places.owner(slot).filter(|id| nodes.contains(*id));
        Some(DatabaseCopy { slot, bytes, node: present.or_else(|| balanced.owner(slot))? })
    };
    let mut copies: Vec<_> = large_databases(facts.cluster).filter_map(copy).collect();
    relieve(facts, &mut copies, &balanced, |_, _, _| may_relieve);
    copies.retain(|copy| balanced.owner(copy.slot) != Some(copy.node));
    if copies.is_empty() {
        return balanced;
    }
    let mut owners: Vec<&NodeId> = balanced.owners().map(|(_, id)| id).collect();
    for DatabaseCopy { slot, node, .. } in copies {
        if let Some(other) = substitute(places, &owners, node, owners[slot.index()]) {
            owners.swap(slot.index(), other.index());
        }
    }
    Ring::of_owners(|slot| Some(owners[slot.index()].clone()))
}

/// Changes the target replicas of large databases so that new nodes relieve those with many copies. No replica gets closer to the
/// other copies of its database. Returns whether a target has changed.
pub(super) fn relieve_replicas(
    facts: &Facts<'_>,
    ring: &Ring,
    targets: &mut SlotMap<Vec<NodeId>>,
) -> bool {
    let mut copies = Vec::new();
    for (slot, bytes) in large_databases(facts.cluster) {
        let holders = ring.owner(slot).into_iter().chain(&targets[slot]);
        let members = holders.filter_map(|id| facts.cluster.members.get_key_value(id));
        copies.extend(members.map(|(node, _)| DatabaseCopy { slot, bytes, node }));
    }
    let before = copies.clone();
    let domain = |id: &NodeId| &facts.cluster.members[id].info.domain;
    relieve(facts, &mut copies, ring, |copies, copy, to| {
        let others = || copies.iter().filter(|it| it.slot == copy.slot && it.node != copy.node);
        let isolation = |id| others().map(|it| domain(id).isolation_from(domain(it.node))).min();
        ring.owner(copy.slot) != Some(copy.node)
            && others().all(|it| it.node != to)
            && isolation(to) >= isolation(copy.node)
    });
    for (old, new) in before.iter().zip(&copies) {
        let replaced = targets[old.slot].iter_mut().filter(|id| *id == old.node);
        replaced.for_each(|id| id.clone_from(new.node));
    }
    before.iter().zip(&copies).any(|(old, new)| old.node != new.node)
}

/// Reassigns copies from nodes that give slots away under `ring` to new nodes, for as long as that evens out their bytes.
fn relieve<'a>(
    facts: &'a Facts<'_>,
    copies: &mut [DatabaseCopy<'a>],
    ring: &Ring,
    may_move: impl Fn(&[DatabaseCopy<'a>], DatabaseCopy<'a>, &'a NodeId) -> bool,
) {
    let shares = ring.shares();
    let share = |id: &NodeId| shares.get(id).copied().unwrap_or(0);
    let takers = facts.cluster.drain_targets().filter(|(id, member)| {
        let owned = facts.cluster.slots.owned(id);
        let is_new = member.info.state == MemberState::Joining || owned == 0;
        // A node that returns from an absence gets what it had before.
        (is_new || facts.is_rebalancing())
            && owned < share(id)
            && !facts.cluster.absences.contains_key(*id)
    });
    let takers: Vec<&NodeId> = takers.map(|(id, _)| id).collect();
    let per_slot = |id, bytes: u64| bytes / share(id).max(1) as u64;
    // This ends, because no taker gives slots away: each copy is reassigned once at most.
    loop {
        let held = |id| copies.iter().filter(|it| it.node == id).map(|it| it.bytes).sum::<u64>();
        let rank = |index: usize, to: &'a NodeId| {
            let copy @ DatabaseCopy { node: from, bytes, .. } = copies[index];
            let kept = per_slot(from, held(from) - bytes);
            // Without the half, a database would be copied to make two nodes only slightly more even.
            let helps = per_slot(to, held(to) + bytes / 2) <= kept;
            let is_giver = facts.cluster.slots.owned(from) > share(from);
            let fits = held(to) + bytes <= limit_bytes(&facts.cluster.members[to]);
            (is_giver && helps && fits && may_move(copies, copy, to)).then(|| {
                let peak = kept.max(per_slot(to, held(to) + bytes));
                // Shares differ by rounding, which must not make the larger of two databases move.
                let cost = peak + per_slot(to, bytes / 8);
                (Reverse(per_slot(from, held(from))), cost, held(to), index, to)
            })
        };
        let moves = takers.iter().flat_map(|&to| (0..copies.len()).map(move |it| (it, to)));
        let best = moves.filter_map(|(index, to)| rank(index, to)).min();
        let Some((.., index, to)) = best else { return };
        copies[index].node = to;
    }
}

/// Returns a slot of `from` in `owners`, which `to` gets instead of a database. The best one saves a migration, or at least needs no
/// further one. Of these, one at the border between the two nodes keeps the ring short.
fn substitute(places: &Ring, owners: &[&NodeId], from: &NodeId, to: &NodeId) -> Option<Slot> {
    let [saved, staying]: [SlotSet; 2] = [to, from].map(|id| places.slots_of(id));
    let slots = Slot::all().filter(|it| owners[it.index()] == from && it.database().is_none());
    slots.max_by_key(|&slot| {
        let neighbours = [1, SLOT_COUNT - 1].map(|step| owners[(slot.index() + step) % SLOT_COUNT]);
        // A slot that is alone in its arc has probably been placed by its load.
        let borders = [from, to].map(|id| neighbours.contains(&id));
        (saved.contains(slot), !staying.contains(slot), borders)
    })
}
