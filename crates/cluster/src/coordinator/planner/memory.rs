//! Corrects a balanced ring so that every node has memory for the unevictable keys of its slots.
//!
//! Sizes come from heartbeats and may be out of date. That is safe: a target checks its memory itself, and each refusal
//! leads to a new plan.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Ring, Slot, SlotSet};

use super::bin_packing::{BinPacking, NodeBin, SizedSlot};
use super::facts::{Facts, Owners};
use crate::coordinator::state::{Cluster, Member, Placement};
use crate::message::{MemberState, SlotSize};

/// If possible, 1/16 of a node's memory is left free, so that it still takes writes.
const HEADROOM_SHARE: u64 = 16;
/// A drain may be planned to exceed a limit by 1/32: a node that answers OOM is just above its own.
const PLANNED_OVERCOMMIT_SHARE: u64 = 32;
/// During a drain a target tolerates 1/8 above its limit: slots grow, and a copy may be laid out less tightly.
const OVERCOMMIT_SHARE: u64 = 8;
/// Reported sizes are cut to this many bytes, so that no sum over all slots overflows.
pub(super) const BYTES_MAX: u64 = 1 << 48;

/// Returns other owners for the slots that do not fit on their owners in `ring`. `places` says where the slots are now.
pub(super) fn redirect<'a>(
    facts: &'a Facts<'_>,
    places: &Ring,
    ring: &Ring,
) -> (Owners<'a>, Placement) {
    let ring_members = facts.cluster.members.iter().filter(|(_, member)| member.has_share());
    let ids: Vec<&NodeId> = ring_members.map(|(id, _)| id).collect();
    let items = sized_slots(facts.cluster, &ids, places, ring, SlotSize::total_bytes);
    let mut placement = Placement { excess_bytes: excess_bytes(facts), ..Placement::default() };
    if items.is_empty() {
        return (Owners::new(), placement);
    }
    let mut packing = pack(facts, &ids, &items, placement.excess_bytes);
    let unevictable;
    if packing.choices.contains(&None) {
        // As a last resort, databases lose their evictable keys.
        unevictable = sized_slots(facts.cluster, &ids, places, ring, |size| size.bytes.max(1));
        packing = pack(facts, &ids, &unevictable, placement.excess_bytes);
    }
    let mut redirected = BTreeMap::new();
    for (item, bin) in packing.items.iter().zip(&packing.choices) {
        placement.large.extend(item.is_large.then_some(item.slot));
        placement.unplaced.extend(bin.is_none().then_some(item.slot));
        // A slot without room is still offered: the sizes may be wrong.
        let bin = bin.unwrap_or_else(|| packing.last_resort(item));
        if bin != item.preferred {
            redirected.insert(item.slot, ids[bin]);
        }
    }
    placement.vacating = packing.vacating().map(|bin| ids[bin].clone()).collect();
    placement.redirected = redirected.len();
    (redirected, placement)
}

/// Returns the slots that need room, the largest first. Bins are indices into `ids`. `needed_bytes` gives the room
/// for a large slot.
fn sized_slots(
    cluster: &Cluster,
    ids: &[&NodeId],
    places: &Ring,
    ring: &Ring,
    needed_bytes: fn(&SlotSize) -> u64,
) -> Vec<SizedSlot> {
    // From all members: the new owner of a slot may not have reported it yet.
    let large = cluster.members.values().flat_map(|member| &member.load.unevictable.large_slots);
    let large: BTreeMap<Slot, SlotSize> = large.map(|size| (size.slot, *size)).collect();
    let bin = |ring: &Ring, slot| ids.binary_search(&ring.owner(slot)?).ok();
    let item = |slot| {
        let owner = cluster.members.get(&cluster.slots.get(slot).owner.as_ref()?.id)?;
        let size = large.get(&slot);
        let bytes = size.map_or(owner.load.unevictable.slot_bytes, needed_bytes);
        let preferred = bin(ring, slot)?;
        // Policies may differ: a node that evicts nothing needs room for slots whose owner would evict them.
        let needs_room = cluster.members[ids[preferred]].load.unevictable.slot_bytes > 0;
        let bytes = bytes.max(u64::from(needs_room));
        Some(SizedSlot {
            slot,
            bytes: (bytes > 0).then_some(bytes.min(BYTES_MAX))?,
            total_bytes: size.map_or(bytes, SlotSize::total_bytes).min(BYTES_MAX),
            is_large: size.is_some(),
            current: bin(places, slot),
            preferred,
        })
    };
    let mut items: Vec<SizedSlot> = Slot::all().filter_map(item).collect();
    items.sort_by_key(|item| std::cmp::Reverse((item.is_large, item.bytes, item.total_bytes)));
    items
}

/// Packs slots with headroom if possible, else up to the limits and somewhat beyond. If that fails too, places as
/// many as fit.
fn pack<'a>(
    facts: &Facts<'_>,
    ids: &[&NodeId],
    items: &'a [SizedSlot],
    excess_bytes: u64,
) -> BinPacking<'a> {
    let bins = |scale: &dyn Fn(u64) -> u64| -> Vec<NodeBin> {
        let bin = |id: &&NodeId| NodeBin {
            limit_bytes: scale(limit_bytes(&facts.cluster.members[*id])),
            free_bytes: facts.cluster.members[*id].load.free_bytes.unwrap_or(u64::MAX),
            // Refusals show the figures to be wrong only if the last plan had room for all slots.
            is_refusing: facts.migrations.backoffs.is_refusing(facts.cluster.last_tick_ms, id)
                && facts.previous.placement.unplaced.is_empty(),
            is_spill_unwritable: facts.cluster.members[*id].is_spill_unwritable(),
        };
        ids.iter().map(bin).collect()
    };
    let roomy = bins(&|limit| limit - limit / HEADROOM_SHARE);
    if items.iter().all(|item| item.current.is_some()) {
        return BinPacking::greedy(items, &roomy);
    }
    let full = bins(&|limit| limit + limit / PLANNED_OVERCOMMIT_SHARE);
    let overfull =
        bins(&|limit| limit + limit / PLANNED_OVERCOMMIT_SHARE + excess_bytes.min(limit));
    let complete =
        [&roomy, &full, &overfull].into_iter().find_map(|bins| BinPacking::complete(items, bins));
    complete.unwrap_or_else(|| BinPacking::greedy(items, &overfull))
}

/// Returns the most that a node has been above its limit during the present drains, in bytes. A node of the same
/// size can hold as much.
fn excess_bytes(facts: &Facts<'_>) -> u64 {
    let excess = |member: &Member| {
        let bytes =
            member.load.unevictable.used_bytes(facts.cluster.slots.owned(&member.node().id));
        bytes.saturating_sub(limit_bytes(member)).max(facts.previous.placement.excess_bytes)
    };
    let draining =
        facts.cluster.members.values().filter(|it| it.info.state == MemberState::Draining);
    draining.map(excess).max().unwrap_or(0)
}

/// Returns by how many bytes `target` may exceed its limit for `slots` of `source`: only in a drain that can
/// succeed, or whose keys would be lost otherwise.
pub(crate) fn overcommit_bytes(
    placement: &Placement,
    source: &Member,
    target: &Member,
    slots: &SlotSet,
) -> u64 {
    let helps = placement.unplaced.is_empty() || source.load.is_stopping;
    // The limit for unevictable keys includes the spill file. If that is unwritable, all overcommit stays in memory.
    let limit = match target.is_spill_unwritable() {
        true => target.load.memory_bytes_max.min(BYTES_MAX),
        false => target.load.unevictable.limit_bytes.min(BYTES_MAX),
    };
    // The target reserves a whole database, since it can evict from it only after the migration.
    let large = source.load.unevictable.large_slots.iter();
    let moving = large.filter(|size| slots.contains(size.slot));
    let evictable = moving.map(|size| size.evictable_bytes).fold(0, u64::saturating_add);
    match source.info.state == MemberState::Draining && helps {
        true => {
            limit / OVERCOMMIT_SHARE + placement.excess_bytes.min(limit) + evictable.min(BYTES_MAX)
        }
        false => 0,
    }
}

/// Returns a member's room for unevictable keys, in bytes. One that has not reported it is expected to take anything.
pub(super) fn limit_bytes(member: &Member) -> u64 {
    let recovery = &member.load.unevictable;
    if recovery.is_unknown() { BYTES_MAX } else { recovery.limit_bytes.min(BYTES_MAX) }
}
