//! Bin packing of slots into nodes: a bounded backtracking search for the largest slots, then the rest greedily.

use std::cmp::Reverse;

use annulet_ring::Slot;

/// The most slots that take part in a search.
const SEARCHED_ITEMS_MAX: usize = 64;
/// The most times that a search examines a node.
const SEARCH_STEPS_MAX: usize = 100_000;
/// Small slots that are redirected go to one node in runs of this length, which keeps the ring short.
const RUN_SLOTS: usize = 64;

/// A slot that needs room.
pub(super) struct SizedSlot {
    pub(super) slot: Slot,
    /// Bytes that must fit.
    pub(super) bytes: u64,
    /// Bytes that move, with the evictable keys of a database.
    pub(super) total_bytes: u64,
    /// Whether `bytes` is the slot's own size, and not an average.
    pub(super) is_large: bool,
    /// The bin in which the slot is; `None`: its node drains.
    pub(super) current: Option<usize>,
    /// The bin that the weights choose.
    pub(super) preferred: usize,
}

/// A node that may own slots.
#[derive(Clone, Copy)]
pub(super) struct NodeBin {
    pub(super) limit_bytes: u64,
    /// Bytes that fit without evicting keys.
    pub(super) free_bytes: u64,
    /// Whether the node refuses slots, whatever its figures say.
    pub(super) is_refusing: bool,
    /// Whether the node cannot write its spill file. It is then the last choice, and only for slots of draining nodes.
    pub(super) is_spill_unwritable: bool,
}

/// Sums over the slots of one bin, in bytes.
#[derive(Clone, Copy, Default)]
struct BinContents {
    /// Slots that are in the bin now.
    present: u64,
    /// The large ones of the slots that are in the bin now.
    present_large: u64,
    /// Slots that were assigned to the bin.
    assigned: u64,
    /// Assigned slots that have to move there.
    arriving: u64,
    /// Assigned slots that have to move there, including the evictable keys of databases.
    arriving_total: u64,
}

/// An assignment of slots to nodes.
pub(super) struct BinPacking<'a> {
    /// The slots, the largest first.
    pub(super) items: &'a [SizedSlot],
    bins: Vec<NodeBin>,
    contents: Vec<BinContents>,
    /// The bin of each item; `None`: there is no room for it.
    pub(super) choices: Vec<Option<usize>>,
    steps_left: usize,
}

impl<'a> BinPacking<'a> {
    fn new(items: &'a [SizedSlot], bins: &[NodeBin]) -> Self {
        let mut contents = vec![BinContents::default(); bins.len()];
        for item in items {
            if let Some(bin) = item.current {
                contents[bin].present += item.bytes;
                contents[bin].present_large += if item.is_large { item.bytes } else { 0 };
            }
        }
        let choices = vec![None; items.len()];
        Self { items, bins: bins.to_vec(), contents, choices, steps_left: SEARCH_STEPS_MAX }
    }

    /// Returns a packing with room for every slot, if one is found. Slots that need not move are displaced only if that
    /// is necessary.
    pub(super) fn complete(items: &'a [SizedSlot], bins: &[NodeBin]) -> Option<Self> {
        [false, true].into_iter().find_map(|displaces| {
            let mut packing = Self::new(items, bins);
            if !displaces {
                packing.assign_where(|item| item.current.filter(|bin| *bin == item.preferred));
            }
            let open =
                (0..items.len()).filter(|at| items[*at].is_large && packing.choices[*at].is_none());
            let open: Vec<usize> = open.take(SEARCHED_ITEMS_MAX).collect();
            packing.search(&open).then_some(())?;
            packing.fill();
            packing.choices.iter().all(Option::is_some).then_some(packing)
        })
    }

    /// Returns a packing that displaces nothing. Slots of draining nodes go wherever they fit; others go to their
    /// preferred bins, or stay.
    pub(super) fn greedy(items: &'a [SizedSlot], bins: &[NodeBin]) -> Self {
        let mut packing = Self::new(items, bins);
        packing.assign_where(|item| item.current);
        for (at, item) in items.iter().enumerate() {
            if item.is_large && item.current.is_none() {
                packing.assign(at, packing.candidates(item).first().copied());
            }
        }
        packing.fill();
        for (at, item) in items.iter().enumerate() {
            if item.current.is_some() && packing.fits(item, item.preferred) {
                packing.assign(at, Some(item.preferred));
            }
        }
        packing
    }

    /// Returns the bin to which a slot is offered that fits nowhere.
    pub(super) fn last_resort(&self, item: &SizedSlot) -> usize {
        let emptiest = || (0..self.bins.len()).max_by_key(|bin| self.room(*bin));
        item.is_large.then(emptiest).flatten().unwrap_or(item.preferred)
    }

    /// Returns the bins whose new slots do not fit beside their present ones.
    pub(super) fn vacating(&self) -> impl Iterator<Item = usize> {
        (0..self.bins.len()).filter(|bin| {
            let BinContents { present, arriving, .. } = self.contents[*bin];
            arriving > 0 && present + arriving > self.bins[*bin].limit_bytes
        })
    }

    /// Assigns all items with these indices, or none. Returns which.
    fn search(&mut self, open: &[usize]) -> bool {
        let Some((&at, rest)) = open.split_first() else { return true };
        let Some(steps_left) = self.steps_left.checked_sub(self.bins.len()) else { return false };
        self.steps_left = steps_left;
        for bin in self.candidates(&self.items[at]) {
            self.assign(at, Some(bin));
            if self.search(rest) {
                return true;
            }
            self.assign(at, None);
        }
        false
    }

    /// Returns the bins in which a slot fits, the best first.
    fn candidates(&self, item: &SizedSlot) -> Vec<usize> {
        let mut bins: Vec<usize> =
            (0..self.bins.len()).filter(|bin| self.fits(item, *bin)).collect();
        bins.sort_by_key(|&bin| {
            let moves = item.current != Some(bin);
            let free = self.bins[bin].free_bytes.saturating_sub(self.contents[bin].arriving_total);
            let evicted_bytes = if moves { item.total_bytes.saturating_sub(free) } else { 0 };
            let is_last_choice = self.bins[bin].is_spill_unwritable && bin != item.preferred;
            (is_last_choice, evicted_bytes, bin != item.preferred, moves, Reverse(self.room(bin)))
        });
        bins
    }

    /// Assigns the remaining items as far as they fit.
    fn fill(&mut self) {
        self.assign_where(|item| item.current.filter(|bin| *bin == item.preferred));
        self.assign_where(|item| Some(item.preferred));
        self.assign_where(|item| item.current);
        let mut bin = None;
        for (at, item) in self.items.iter().enumerate() {
            if self.choices[at].is_some() {
                continue;
            }
            if at % RUN_SLOTS == 0 || bin.is_none_or(|bin| !self.fits(item, bin)) {
                bin = self.candidates(item).first().copied();
            }
            self.assign(at, bin);
        }
    }

    /// Assigns each remaining item to the bin that `choose` returns, if it fits there.
    fn assign_where(&mut self, choose: impl Fn(&SizedSlot) -> Option<usize>) {
        for (at, item) in self.items.iter().enumerate() {
            if self.choices[at].is_none() {
                self.assign(at, choose(item).filter(|bin| self.fits(item, *bin)));
            }
        }
    }

    fn assign(&mut self, at: usize, bin: Option<usize>) {
        let item = &self.items[at];
        let arriving = |bin, bytes| if item.current == Some(bin) { 0 } else { bytes };
        if let Some(old) = std::mem::replace(&mut self.choices[at], bin) {
            self.contents[old].assigned -= item.bytes;
            self.contents[old].arriving -= arriving(old, item.bytes);
            self.contents[old].arriving_total -= arriving(old, item.total_bytes);
        }
        if let Some(new) = bin {
            self.contents[new].assigned += item.bytes;
            self.contents[new].arriving += arriving(new, item.bytes);
            self.contents[new].arriving_total += arriving(new, item.total_bytes);
        }
    }

    fn fits(&self, item: &SizedSlot, bin: usize) -> bool {
        let NodeBin { limit_bytes, is_refusing, is_spill_unwritable, .. } = self.bins[bin];
        let contents = self.contents[bin];
        if item.current == Some(bin) {
            // A node above its limit may keep what it has.
            return contents.arriving == 0 || item.bytes <= self.room(bin);
        }
        if is_spill_unwritable && item.current.is_some() {
            return false;
        }
        // Else two nodes might each wait for the other to give a large slot away.
        let can_move_now = contents.present_large + item.bytes <= limit_bytes;
        !is_refusing && item.bytes <= self.room(bin) && (item.current.is_none() || can_move_now)
    }

    fn room(&self, bin: usize) -> u64 {
        self.bins[bin].limit_bytes.saturating_sub(self.contents[bin].assigned)
    }
}
