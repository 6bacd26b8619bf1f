//! Greedy bin packing of the copies of slots into nodes. A node is an index into the bins, and has at most one copy of each slot.
//!
//! 1. The missing copies of large slots get nodes, the largest slot first.
//! 2. Copies go to the nodes that the shares want, while those stay a tenth below their limits. The other copies stay where they are.
//! 3. The copies that are still missing get nodes.
//!
//! If a missing copy fits on no node, a node may give other copies away to make room for it.

use std::cmp::Reverse;

use annulet_ring::{FailureDomain, SLOT_COUNT, Slot};

use crate::migration::FULL_SYNC_HEADROOM_SHARE;

/// If possible, a tenth of a node's memory is left free, so that the node still takes writes.
const HEADROOM_SHARE: u64 = 10;
/// A node that has returned may be planned to exceed its limit by 1/32: a node that answers OOM is just above its own.
const PLANNED_OVERCOMMIT_SHARE: u64 = 32;
/// Small slots that are redirected go to one node in runs of about this length, which keeps the ring short.
const RUN_SLOTS: u64 = SLOT_COUNT.div_ceil(256) as u64;
/// How often the wanted moves are tried, because one move can make room for another.
const WANTED_PASSES: usize = 3;

/// A slot whose copies need room.
#[derive(Clone)]
pub(super) struct SizedSlot {
    pub(super) slot: Slot,
    /// Bytes of each copy that must fit.
    pub(super) bytes: u64,
    /// Bytes of each copy, with the evictable keys of a database.
    pub(super) total_bytes: u64,
    /// Whether `bytes` is the slot's own size, and not an average.
    pub(super) is_large: bool,
    /// Whether the slot's copies must not move to make room for others.
    pub(super) is_pinned: bool,
    /// The nodes that the shares want, the owner first.
    pub(super) wanted: Vec<usize>,
    /// The nodes that the last plan has chosen.
    pub(super) previous: Vec<usize>,
    /// The nodes that keep or get a copy. The packing starts from the present copies, of which there are at most as many as `wanted`.
    pub(super) nodes: Vec<usize>,
}

impl SizedSlot {
    pub(super) fn missing_copies(&self) -> usize {
        self.wanted.len() - self.nodes.len()
    }
}

/// A node that may hold copies.
pub(super) struct NodeBin<'a> {
    pub(super) limit_bytes: u64,
    /// Bytes that fit without evicting keys.
    pub(super) free_bytes: u64,
    pub(super) domain: &'a FailureDomain,
    /// Whether the node refuses slots, whatever its figures say.
    pub(super) is_refusing: bool,
    /// Whether the node should get only the missing copies that the shares want there, or that fit nowhere else.
    pub(super) is_poor_target: bool,
    /// Whether the node is back from an absence. It gets its former copies without headroom, because it had none before either.
    pub(super) has_returned: bool,
}

impl NodeBin<'_> {
    pub(super) fn limit_with_headroom(&self) -> u64 {
        self.limit_bytes - self.limit_bytes / HEADROOM_SHARE
    }
}

/// How a packing treats the missing copies.
#[derive(Clone, Copy)]
pub(super) struct PackingOptions {
    /// Whether no node may lose its headroom. That holds for a drain which can be refused, so that all writes go on after it.
    pub(super) keeps_headroom: bool,
    /// Whether nodes give copies away to make room.
    pub(super) may_displace: bool,
    /// Whether a copy goes to the fullest node on which it fits. That can succeed where spreading the copies has failed.
    pub(super) is_best_fit: bool,
}

/// How full a node may get. Each level is used only for the copies that do not fit at the level before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FillLevel {
    WithHeadroom,
    Full,
    /// Like `Full`, and also on refusing nodes and poor targets.
    LastResort,
}

impl FillLevel {
    const ALL: [Self; 3] = [Self::WithHeadroom, Self::Full, Self::LastResort];
}

/// An assignment of copies to nodes.
pub(super) struct BinPacking<'a> {
    /// The slots, the largest first.
    pub(super) items: Vec<SizedSlot>,
    /// The slots of which a copy moves to make room for another slot.
    pub(super) displaced: Vec<Slot>,
    bins: &'a [NodeBin<'a>],
    options: PackingOptions,
    /// By node: the bytes of its copies.
    used_bytes: Vec<u64>,
    /// By node: the bytes of its new copies, including the evictable keys of databases.
    arriving_bytes: Vec<u64>,
    /// By node: the index of the next item that the node tries to give away.
    cursors: Vec<usize>,
}

impl<'a> BinPacking<'a> {
    /// Packs `items`, which must be sorted with the largest first. A copy that fits nowhere stays missing.
    pub(super) fn of(
        items: Vec<SizedSlot>,
        bins: &'a [NodeBin<'a>],
        options: PackingOptions,
    ) -> Self {
        let mut used_bytes = vec![0; bins.len()];
        for item in &items {
            item.nodes.iter().for_each(|&node| used_bytes[node] += item.bytes);
        }
        let large = items.partition_point(|item| item.is_large);
        let small = large..items.len();
        let mut packing = Self {
            items,
            displaced: Vec::new(),
            bins,
            options,
            used_bytes,
            arriving_bytes: vec![0; bins.len()],
            cursors: vec![0; bins.len()],
        };
        let levels = &FillLevel::ALL[usize::from(options.is_best_fit)..];
        let lacking: Vec<usize> =
            (0..large).filter(|&it| packing.items[it].missing_copies() > 0).collect();
        for &index in &lacking {
            levels.iter().for_each(|&level| packing.add_missing(index..index + 1, level));
        }
        for _ in 0..WANTED_PASSES {
            let others = (0..packing.items.len()).filter(|it| lacking.binary_search(it).is_err());
            others.for_each(|index| packing.move_to_wanted(index));
        }
        levels.iter().for_each(|&level| packing.add_missing(small.clone(), level));
        packing
    }

    pub(super) fn is_complete(&self) -> bool {
        self.items.iter().all(|item| item.missing_copies() == 0)
    }

    /// Returns the bytes of the missing copies, and of the new copies that are above the limits.
    pub(super) fn missing_bytes(&self) -> u64 {
        let excess = |node: usize| {
            let excess = self.used_bytes[node].saturating_sub(self.bins[node].limit_bytes);
            excess.min(self.arriving_bytes[node])
        };
        let unplaced = self.items.iter().map(|it| it.bytes * it.missing_copies() as u64);
        unplaced.chain((0..self.bins.len()).map(excess)).fold(0, u64::saturating_add)
    }

    /// Gives the copies that fit nowhere to nodes anyway, since the sizes may be wrong.
    pub(super) fn add_without_room(&mut self) {
        for index in 0..self.items.len() {
            while let item = &self.items[index]
                && item.missing_copies() > 0
                && let Some(node) = self.nodes_without(item).max_by_key(|&node| {
                    let is_wanted = !item.is_large && item.wanted.contains(&node);
                    (is_wanted, self.bins[node].limit_bytes.saturating_sub(self.used_bytes[node]))
                })
            {
                self.move_copy(index, None, node);
            }
        }
    }

    /// Moves the copies of an item to the wanted nodes that have room.
    fn move_to_wanted(&mut self, index: usize) {
        for position in 0..self.items[index].wanted.len() {
            let item = &self.items[index];
            let node = item.wanted[position];
            let from = item.nodes.iter().copied().find(|it| !item.wanted.contains(it));
            let from = from.filter(|_| item.missing_copies() == 0);
            let bin = &self.bins[node];
            let limit_bytes = match bin.has_returned {
                true => bin.limit_bytes + bin.limit_bytes / PLANNED_OVERCOMMIT_SHARE,
                false => bin.limit_with_headroom(),
            };
            let fits = !bin.is_refusing && self.used_bytes[node] + item.bytes <= limit_bytes;
            if !item.nodes.contains(&node) && (fits || item.bytes == 0) {
                self.move_copy(index, from, node);
            }
        }
    }

    /// Gives nodes to the missing copies of some items, as far as they fit at this level.
    fn add_missing(&mut self, indices: std::ops::Range<usize>, level: FillLevel) {
        // A copy that cannot move away for one small item cannot move away for the next one either, so these share the cursors.
        self.cursors.fill(0);
        for index in indices {
            while self.items[index].missing_copies() > 0 {
                let direct = self.best_node(&self.items[index], None, &self.used_bytes, level);
                let Some(node) = direct.or_else(|| self.make_room(index, level)) else { break };
                self.move_copy(index, None, node);
            }
        }
    }

    /// Returns the best node on which a copy of `item` fits, if the nodes have `used_bytes`. `from` is the node that the copy leaves.
    fn best_node(
        &self,
        item: &SizedSlot,
        from: Option<usize>,
        used_bytes: &[u64],
        level: FillLevel,
    ) -> Option<usize> {
        let room = |node| self.limit_bytes(node, level).checked_sub(used_bytes[node] + item.bytes);
        let rank = |node: usize, room: u64| {
            if self.options.is_best_fit && item.is_large {
                return (Reverse(None), room, false, false, Reverse(0));
            }
            let others = item.nodes.iter().filter(|&&other| Some(other) != from);
            let isolation =
                others.map(|&it| self.bins[node].domain.isolation_from(self.bins[it].domain)).min();
            let free_bytes = self.bins[node].free_bytes.saturating_sub(self.arriving_bytes[node]);
            let evicted_bytes =
                if item.is_large { item.total_bytes.saturating_sub(free_bytes) } else { 0 };
            let room_unit = if item.is_large { 1 } else { item.bytes.max(1) * RUN_SLOTS };
            (
                Reverse(isolation),
                evicted_bytes,
                !item.wanted.contains(&node),
                !item.previous.contains(&node),
                Reverse(room / room_unit),
            )
        };
        let ranked =
            self.candidates(item, level).filter_map(|node| Some((rank(node, room(node)?), node)));
        ranked.min().map(|(_, node)| node)
    }

    /// Moves other copies away from a node until a copy of an item fits there, and returns that node.
    fn make_room(&mut self, index: usize, level: FillLevel) -> Option<usize> {
        let item = &self.items[index];
        let bytes = item.bytes;
        let may_displace = |node: &usize| {
            self.options.may_displace
                && self.cursors[*node] < self.items.len()
                && !self.bins[*node].is_poor_target
                && bytes <= self.limit_bytes(*node, level)
        };
        let mut nodes: Vec<usize> = self.candidates(item, level).filter(may_displace).collect();
        nodes.sort_by_key(|&node| {
            (self.used_bytes[node] + bytes).saturating_sub(self.limit_bytes(node, level))
        });
        for node in nodes {
            let mut used_bytes = self.used_bytes.clone();
            let mut moves = Vec::new();
            let is_too_full = |this: &Self, used_bytes: &[u64]| {
                used_bytes[node] + bytes > this.limit_bytes(node, level)
            };
            while is_too_full(self, &used_bytes) && self.cursors[node] < self.items.len() {
                // Small copies are cheaper to move, and large copies are harder to place.
                let other_index = match self.options.is_best_fit {
                    true => self.cursors[node],
                    false => self.items.len() - 1 - self.cursors[node],
                };
                self.cursors[node] += 1;
                let other = &self.items[other_index];
                if other.nodes.contains(&node)
                    && other.bytes > 0
                    && !other.is_pinned
                    && let Some(to) = self.best_node(other, Some(node), &used_bytes, level)
                {
                    used_bytes[node] -= other.bytes;
                    used_bytes[to] += other.bytes;
                    moves.push((other_index, to));
                }
            }
            if !is_too_full(self, &used_bytes) {
                for (other_index, to) in moves {
                    self.move_copy(other_index, Some(node), to);
                    self.displaced.push(self.items[other_index].slot);
                }
                return Some(node);
            }
        }
        None
    }

    /// Moves a copy of an item to the node `to`. Without `from`, the copy is one that was missing.
    fn move_copy(&mut self, index: usize, from: Option<usize>, to: usize) {
        let item = &mut self.items[index];
        if let Some(from) = from {
            item.nodes.retain(|&node| node != from);
            self.used_bytes[from] -= item.bytes;
        }
        item.nodes.push(to);
        debug_assert!(
            item.nodes.len() <= item.wanted.len(),
            "slot {} has a copy too many",
            item.slot
        );
        self.used_bytes[to] += item.bytes;
        self.arriving_bytes[to] += item.total_bytes;
    }

    fn nodes_without(&self, item: &SizedSlot) -> impl Iterator<Item = usize> {
        (0..self.bins.len()).filter(|node| !item.nodes.contains(node))
    }

    /// Returns the nodes that may get a copy of `item` at this level, if they have room.
    fn candidates(&self, item: &SizedSlot, level: FillLevel) -> impl Iterator<Item = usize> {
        self.nodes_without(item).filter(move |node| {
            let NodeBin { is_refusing, is_poor_target, .. } = self.bins[*node];
            level == FillLevel::LastResort
                || !is_refusing && (!is_poor_target || item.wanted.contains(node))
        })
    }

    fn limit_bytes(&self, node: usize, level: FillLevel) -> u64 {
        let limit = self.bins[node].limit_bytes;
        match level == FillLevel::WithHeadroom || self.options.keeps_headroom {
            true => self.bins[node].limit_with_headroom(),
            false => limit - limit / FULL_SYNC_HEADROOM_SHARE,
        }
    }
}
