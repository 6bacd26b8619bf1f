//! Corrects a layout so that every node has memory for the unevictable keys of its slots and of its replicas
//! (docs/internals/migration.md#placement-by-memory).
//!
//! Sizes come from heartbeats and may be out of date. That is safe: a target checks its memory itself, and refusals
//! lead to a new plan.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, Slot};

use super::bin_packing::{BinPacking, NodeBin, PackingOptions, SizedSlot};
use super::facts::{Facts, Layout, Owners, with_owners};
use crate::coordinator::state::{Cluster, Member, Placement};
use crate::message::SlotSize;

/// A drain goes on if the nodes lack only 1/1024 of a limit, because even the slots of a cache have a few lasting keys.
const NEGLIGIBLE_SHARE: u64 = 1024;
/// Reported sizes are cut to this many bytes, so that no sum over all slots overflows.
pub(super) const BYTES_MAX: u64 = 1 << 48;

/// Moves the copies of `layout` that do not fit on their nodes, or leaves them where they are. `earlier` is the result of the planner's
/// last round, if there was one.
pub(super) fn fit(facts: &Facts<'_>, earlier: Option<&Layout>, layout: &mut Layout) -> Placement {
    let cluster = facts.cluster;
    let sizes = SlotSizes::of(cluster);
    let draining = cluster.draining();
    let mut placement = Placement::default();
    let members: Vec<&Member> = cluster.members.values().filter(|it| it.has_share()).collect();
    let ids: Vec<&NodeId> = members.iter().map(|it| &it.node().id).collect();
    let bins: Vec<NodeBin<'_>> = members.iter().map(|it| node_bin(facts, it)).collect();
    placement.large = sizes.large.keys().copied().collect();
    // Packing takes longer than the rest of a plan. It is needless if any node could hold all slots, unless a drain has to choose the
    // nodes that evict the least.
    let total_bytes = sizes.total_bytes();
    let takes_all =
        |bin: &NodeBin<'_>| !bin.is_refusing && total_bytes <= bin.limit_with_headroom();
    if total_bytes == 0 || draining.is_empty() && bins.iter().all(takes_all) {
        return placement;
    }
    let item = |slot| sized_slot(facts, &sizes, &ids, earlier, layout, slot);
    let options = PackingOptions {
        keeps_headroom: draining.iter().any(|id| !cluster.members[id].load.is_stopping),
        // A short absence must move no slot between the other nodes.
        may_displace: !cluster.is_rebuild_delayed(),
        is_best_fit: false,
    };
    let mut packing = pack(Slot::all().filter_map(item).collect(), &sizes, &bins, options);

    placement.missing_bytes = packing.missing_bytes();
    let is_negligible =
        |bin: &NodeBin<'_>| placement.missing_bytes <= bin.limit_bytes / NEGLIGIBLE_SHARE;
    if !options.keeps_headroom || !bins.iter().all(is_negligible) {
        placement.unplaced =
            packing.items.iter().filter(|it| it.missing_copies() > 0).map(|it| it.slot).collect();
    }
    packing.add_without_room();
    placement.displaced = packing.displaced.iter().copied().collect();
    placement.vacating = vacating_nodes(facts, &ids, &bins, &packing.items);

    let mut owners = Owners::new();
    for item in
        packing.items.iter().filter(|it| it.nodes.iter().any(|node| !it.wanted.contains(node)))
    {
        // If the wanted owner gets no copy, the best owner is one that needs no migration, or only a switchover.
        let holders = facts.holders(earlier, item.slot);
        let rank = |&node: &usize| {
            let position = holders.iter().position(|id| *id == ids[node]).unwrap_or(usize::MAX);
            (node != item.wanted[0], position > 0 && bins[node].is_poor_target, position)
        };
        let Some(owner) = item.nodes.iter().copied().min_by_key(rank) else { continue };
        owners.insert(item.slot, ids[owner]);
        if let Some(replicas) = &mut layout.replicas {
            let others = item.nodes.iter().filter(|&&node| node != owner);
            replicas[item.slot] = others.map(|&node| ids[node].clone()).collect();
        }
    }
    placement.is_limited = !owners.is_empty() || !placement.unplaced.is_empty();
    layout.ring = with_owners(std::mem::take(&mut layout.ring), &owners);
    placement
}

/// The sizes of the slots, as the members have reported them.
struct SlotSizes<'a> {
    cluster: &'a Cluster,
    large: BTreeMap<Slot, SlotSize>,
}

impl<'a> SlotSizes<'a> {
    fn of(cluster: &'a Cluster) -> Self {
        // From all members: the new owner of a slot may not have reported it yet.
        let large =
            cluster.members.values().flat_map(|member| &member.load.unevictable.large_slots);
        Self { cluster, large: large.map(|size| (size.slot, *size)).collect() }
    }

    /// Returns the bytes of one copy of all slots. Each member counts with one slot at least, because it may be about to get some.
    fn total_bytes(&self) -> u64 {
        let small = self.cluster.members.iter().map(|(id, member)| {
            member
                .load
                .unevictable
                .slot_bytes
                .saturating_mul(self.cluster.slots.owned(id).max(1) as u64)
        });
        small.chain(self.large.values().map(SlotSize::total_bytes)).fold(0, u64::saturating_add)
    }

    /// Returns the size of a large slot, or else the average of the owner's slots.
    fn get(&self, slot: Slot) -> SlotSize {
        let average = || {
            let owner = self
                .cluster
                .slots
                .get(slot)
                .owner
                .as_ref()
                .and_then(|it| self.cluster.members.get(&it.id));
            SlotSize {
                slot,
                bytes: owner.map_or(0, |it| it.load.unevictable.slot_bytes),
                evictable_bytes: 0,
            }
        };
        let size = self.large.get(&slot).copied().unwrap_or_else(average);
        SlotSize {
            slot,
            bytes: size.bytes.min(BYTES_MAX),
            evictable_bytes: size.evictable_bytes.min(BYTES_MAX),
        }
    }
}

fn node_bin<'a>(facts: &Facts<'_>, member: &'a Member) -> NodeBin<'a> {
    let id = &member.node().id;
    NodeBin {
        limit_bytes: limit_bytes(member),
        free_bytes: member.load.free_bytes.unwrap_or(u64::MAX),
        domain: &member.info.domain,
        is_refusing: facts.is_refusing(id) || member.is_spill_unwritable(),
        is_poor_target: member.is_poor_target(),
        has_returned: facts.cluster.absences.contains_key(id),
    }
}

/// Returns a slot with its size and its nodes, which are indices into `ids`. Returns `None` if its target owner has no share.
fn sized_slot(
    facts: &Facts<'_>,
    sizes: &SlotSizes<'_>,
    ids: &[&NodeId],
    earlier: Option<&Layout>,
    layout: &Layout,
    slot: Slot,
) -> Option<SizedSlot> {
    let cluster = facts.cluster;
    let index = |id: &NodeId| ids.binary_search(&id).ok();
    let wanted: Vec<usize> = layout.holders(slot).map(index).collect::<Option<_>>()?;
    let previous =
        cluster.ring().owner(slot).into_iter().chain(facts.previous.target_replicas(slot));
    let previous: Vec<usize> = previous.filter_map(index).collect();
    let mut nodes: Vec<usize> =
        facts.holders(earlier, slot).into_iter().filter_map(index).collect();
    // While a slot migrates it has a surplus copy, which is the one that the last plan does not name.
    nodes.sort_by_key(|node| (!wanted.contains(node), !previous.contains(node)));
    nodes.truncate(wanted.len());
    // Policies may differ: a node that evicts nothing needs room for slots whose owner would evict them.
    let needs_room = cluster.members[ids[*wanted.first()?]].load.unevictable.slot_bytes > 0;
    let total_bytes = sizes.get(slot).total_bytes().max(u64::from(needs_room));
    Some(SizedSlot {
        slot,
        bytes: total_bytes,
        total_bytes,
        is_large: sizes.large.contains_key(&slot),
        // A handover has no time to copy its slots.
        is_pinned: cluster
            .slots
            .get(slot)
            .owner
            .as_ref()
            .is_some_and(|it| cluster.is_restarting(it)),
        wanted,
        previous,
        nodes,
    })
}

/// Returns the first packing that has room for all copies. If there is none, returns a packing that spreads the copies and counts only
/// their unevictable keys.
fn pack<'a>(
    mut items: Vec<SizedSlot>,
    sizes: &SlotSizes<'_>,
    bins: &'a [NodeBin<'a>],
    options: PackingOptions,
) -> BinPacking<'a> {
    let pack_as_sized = |mut items: Vec<SizedSlot>| {
        items.sort_by_key(|item| Reverse((item.is_large, item.bytes, item.total_bytes)));
        if sizes.large.is_empty() {
            return BinPacking::of(items, bins, options);
        }
        let spread = BinPacking::of(items.clone(), bins, options);
        if spread.is_complete() {
            return spread;
        }
        let best_fit = BinPacking::of(items, bins, PackingOptions { is_best_fit: true, ..options });
        if best_fit.is_complete() { best_fit } else { spread }
    };
    if sizes.large.values().any(|size| size.evictable_bytes > 0) {
        let packing = pack_as_sized(items.clone());
        if packing.is_complete() {
            return packing;
        }
        // As a last resort, databases lose their evictable keys.
        for item in items.iter_mut().filter(|item| item.is_large) {
            item.bytes = sizes.get(item.slot).bytes.max(1);
        }
    }
    pack_as_sized(items)
}

/// Returns the nodes that give copies away, and whose new copies do not fit beside the present ones.
fn vacating_nodes(
    facts: &Facts<'_>,
    ids: &[&NodeId],
    bins: &[NodeBin<'_>],
    items: &[SizedSlot],
) -> BTreeSet<NodeId> {
    let mut peak_bytes = vec![0; ids.len()];
    let mut givers = BTreeSet::new();
    for item in items {
        let present = facts
            .cluster
            .slots
            .get(item.slot)
            .holders()
            .filter_map(|it| ids.binary_search(&&it.id).ok());
        let leaving = present
            .filter(|node| !item.nodes.contains(node))
            .inspect(|&node| _ = givers.insert(node));
        leaving.chain(item.nodes.iter().copied()).for_each(|node| peak_bytes[node] += item.bytes);
    }
    let vacating =
        givers.into_iter().filter(|&node| peak_bytes[node] > bins[node].limit_with_headroom());
    vacating.map(|node| ids[node].clone()).collect()
}

/// Returns a member's room for unevictable keys, in bytes. One that has not reported it is expected to take anything.
pub(super) fn limit_bytes(member: &Member) -> u64 {
    let unevictable = &member.load.unevictable;
    if unevictable.is_unknown() { BYTES_MAX } else { unevictable.limit_bytes.min(BYTES_MAX) }
}
