//! Keeps large unsharded databases where they are, unless a new node can relieve one that has several (decision 0092).
//!
//! Relief goes only from a node that gives slots away to a node that still waits for its share. So a plan for a settled cluster moves
//! no large database, whatever the sizes are.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use annulet_ring::{DATABASES, NodeId, Ring, SLOT_COUNT, Slot, SlotMap, SlotSet};

use crate::coordinator::Coordinator;
use crate::message::{Load, MemberState, SlotSize};

/// A database with this many bytes is large. A smaller one is copied in about a second.
const LARGE_BYTES_MIN: u64 = 32 * 1024 * 1024;

/// The last known sizes of the unsharded databases. They outlast the owner that has reported them, because a failover needs them.
#[derive(Debug, Clone, Default, Hash)]
pub(in crate::coordinator) struct DatabaseSizes(BTreeMap<Slot, u64>);

impl DatabaseSizes {
    /// Takes the sizes from a heartbeat. A new owner lists a database only when it has measured it.
    pub(in crate::coordinator) fn update(&mut self, load: &Load, is_owned: impl Fn(Slot) -> bool) {
        for database in &load.databases {
            if let Some(slot) = Slot::of_database(database.db).filter(|&slot| is_owned(slot)) {
                // Only this size includes the spilled values.
                let size = load.unevictable.large_slots.iter().find(|size| size.slot == slot);
                self.0.insert(slot, size.map_or(0, SlotSize::total_bytes).max(database.bytes));
            }
        }
    }

    /// Takes the sizes that are not known yet from a registration.
    pub(in crate::coordinator) fn add_unknown(&mut self, sizes: &[SlotSize]) {
        for size in sizes.iter().filter(|size| size.slot.database().is_some()) {
            self.0.entry(size.slot).or_insert(size.total_bytes());
        }
    }
}

/// The planned place of the owner or of one replica of a large database.
#[derive(Clone, Copy)]
struct DatabaseCopy<'a> {
    slot: Slot,
    bytes: u64,
    node: &'a NodeId,
}

impl Coordinator {
    /// Returns the slots of the large databases, with their bytes.
    pub(in crate::coordinator) fn large_databases(&self) -> impl Iterator<Item = (Slot, u64)> {
        let sharded = self.settings.sharded_databases();
        let slots = (0..DATABASES).filter(move |&db| !sharded.contains(db));
        slots.filter_map(Slot::of_database).filter_map(|slot| {
            let bytes = *self.database_sizes.0.get(&slot)?;
            (bytes >= LARGE_BYTES_MIN).then_some((slot, bytes.min(super::BYTES_MAX)))
        })
    }

    /// Returns a ring with the shares of `balanced`, in which each large database has its owner of `places`, or a node that relieves
    /// this owner. If the owner has no share, the database goes where `balanced` says.
    pub(super) fn with_large_databases(
        &self,
        places: &Ring,
        balanced: Ring,
        is_rebalance: bool,
    ) -> Ring {
        let nodes = balanced.nodes();
        let copy = |(slot, bytes)| {
            let present = places.owner(slot).filter(|id| nodes.contains(*id));
            Some(DatabaseCopy { slot, bytes, node: present.or_else(|| balanced.owner(slot))? })
        };
        let mut copies: Vec<_> = self.large_databases().filter_map(copy).collect();
        self.relieve(&mut copies, &balanced, is_rebalance, |_, _, _| true);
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
    /// other copies of its database.
    pub(in crate::coordinator) fn relieve_replicas(&self, targets: &mut SlotMap<Vec<NodeId>>) {
        let mut copies = Vec::new();
        for (slot, bytes) in self.large_databases() {
            let holders = self.ring.owner(slot).into_iter().chain(&targets[slot]);
            let members = holders.filter_map(|id| self.members.get_key_value(id));
            copies.extend(members.map(|(node, _)| DatabaseCopy { slot, bytes, node }));
        }
        let before = copies.clone();
        let domain = |id: &NodeId| &self.members[id].info.domain;
        self.relieve(&mut copies, &self.ring, false, |copies, copy, to| {
            let others = || copies.iter().filter(|it| it.slot == copy.slot && it.node != copy.node);
            let isolation =
                |id| others().map(|it| domain(id).isolation_from(domain(it.node))).min();
            self.ring.owner(copy.slot) != Some(copy.node)
                && others().all(|it| it.node != to)
                && isolation(to) >= isolation(copy.node)
        });
        for (old, new) in before.iter().zip(&copies) {
            let replaced = targets[old.slot].iter_mut().filter(|id| *id == old.node);
            replaced.for_each(|id| id.clone_from(new.node));
        }
    }

    /// Reassigns copies from nodes that give slots away under `ring` to new nodes, for as long as that evens out their bytes.
    fn relieve<'a>(
        &'a self,
        copies: &mut [DatabaseCopy<'a>],
        ring: &Ring,
        is_rebalance: bool,
        may_move: impl Fn(&[DatabaseCopy<'a>], DatabaseCopy<'a>, &'a NodeId) -> bool,
    ) {
        let shares = ring.shares();
        let share = |id: &NodeId| shares.get(id).copied().unwrap_or(0);
        let takers = self.drain_targets().filter(|(id, member)| {
            let owned = self.slots.owned(id);
            let is_new = member.info.state == MemberState::Joining || owned == 0;
            // A node that returns from an absence gets what it had before.
            (is_new || is_rebalance || self.plan.is_rebalancing)
                && owned < share(id)
                && !self.absences.contains_key(*id)
        });
        let takers: Vec<&NodeId> = takers.map(|(id, _)| id).collect();
        let per_slot = |id, bytes: u64| bytes / share(id).max(1) as u64;
        // This ends, because no taker gives slots away: each copy is reassigned once at most.
        loop {
            let held =
                |id| copies.iter().filter(|it| it.node == id).map(|it| it.bytes).sum::<u64>();
            let rank = |index: usize, to: &'a NodeId| {
                let copy @ DatabaseCopy { node: from, bytes, .. } = copies[index];
                let kept = per_slot(from, held(from) - bytes);
                // Without the half, a database would be copied to make two nodes only slightly more even.
                let helps = per_slot(to, held(to) + bytes / 2) <= kept;
                let is_giver = self.slots.owned(from) > share(from);
                let fits = held(to) + bytes <= super::limit_bytes(&self.members[to]);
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
