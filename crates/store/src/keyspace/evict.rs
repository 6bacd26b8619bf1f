//! Eviction: visits the slots in turn and removes the least valuable of the entries that it looks at. Spilling selects entries in the same
//! way, and moves their values to disk.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_ring::{SLOT_COUNT, Slot, SlotSet};

use crate::entry::{Entry, EvictableKeys};
use crate::keyspace::Keyspace;
use crate::keyspace::eviction_threshold::{EvictionThreshold, RANKS};
use crate::log::Effect;
use crate::primitives::eviction_scorer::HeatTuner;
use crate::primitives::{Db, DbKind, UnixMillis};
use crate::slot::metadata::KeyCounts;
use crate::slot::{Entries, SlotGuard};
use crate::table::tables::{index_of, parts_of};
use crate::table::{DetachedEntries, bucket, prefetch};

/// Entries that one round looks at, unless it frees enough memory before. That takes about half a millisecond.
const ENTRIES_PER_ROUND: usize = 1024;
/// A round of spilling looks at more entries, because the spiller judges by its largest round how many values are in constant use.
const ENTRIES_PER_SPILL_ROUND: usize = 4096;
/// While nothing is evicted, the threshold is learned anew once in this many slots: one pass to learn it, and two to apply it.
const SLOTS_WITHOUT_EVICTION_MAX: usize = 3 * SLOT_COUNT;
/// Buckets that are examined while a slot is locked.
const BUCKETS_PER_LOCK: usize = 512;
/// After this time without evictions the threshold is learned again, since all entries have become colder.
const FORGOTTEN_AFTER_MS: u64 = 1000;
/// log2 of the size of a memory region in bytes. Equally cold entries of one region are evicted or kept together, so
/// that whole pages become free.
const LG_REGION_BYTES: u32 = 16;
/// The coldness of the hottest entry is the negative of this.
const COLDNESS_MIN: i64 = 255;
const RANK_MAX: usize = RANKS - 1;
/// Number of slots that are prefetched.
const SLOTS_AHEAD: usize = 2;

/// Which entries may be evicted, and which of them go first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionRule {
    /// Only entries with a deadline may be evicted.
    pub volatile_only: bool,
    /// Keys with spilled values may not be evicted. While the disk is [unwritable](crate::SpillArea::is_unwritable) each would free
    /// only its stub, so hundreds of them would go for one new value.
    pub skips_spilled: bool,
    /// Which entries are evicted first.
    pub first: EvictionOrder,
}

impl EvictableKeys {
    /// Returns the keys that a rule allows to evict. Without a rule, nothing is evicted.
    pub fn of(rule: Option<EvictionRule>) -> Self {
        match rule {
            None => Self::None,
            Some(rule) if rule.volatile_only => Self::Volatile,
            Some(_) => Self::All,
        }
    }
}

/// Which of some entries is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionOrder {
    /// The entry that is least likely to be used again, by the time and number of its accesses. A large entry goes before a small one.
    Coldest,
    /// The one that expires first.
    SoonestToExpire,
    /// A random entry.
    Random,
}

/// How much memory one round frees, and how selective it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionGoal {
    /// Bytes that the round frees before it ends.
    pub bytes: u64,
    /// Evicted entries are about as cold as the coldest of this many random entries. More samples choose better and
    /// take longer. Should rarely change: a stable threshold frees whole pages.
    pub samples: u32,
}

/// The result of one round of eviction.
#[derive(Debug, Default)]
pub struct EvictionResult {
    /// The evicted entries, to be dropped while no slot is locked.
    pub garbage: DetachedEntries,
    /// The bytes of the evicted entries' allocations, and of their spilled values.
    pub bytes: u64,
    /// Whether no other entry can be evicted.
    pub is_exhausted: bool,
    /// Whether the round has skipped a slot that could not be changed, so that more may be evictable later.
    pub has_skipped: bool,
    /// Whether the round is exhausted, and only [pinned](Evictor::round_except) keys are left to evict. It then counts as having skipped.
    pub are_all_pinned: bool,
    /// The number of slots that the round has finished or skipped. Above [`SLOT_COUNT`] it has seen entries more than once.
    pub slots: u64,
    /// The bytes of the examined entries that the rule allows to evict, however valuable they were.
    pub candidate_bytes: u64,
}

/// The keys whose values must not be spilled now.
pub trait ResidentKeys: Send + Sync {
    /// Returns whether a key is one of them. Is called with the key's slot locked.
    fn contains(&self, db: Db, key: &[u8]) -> bool;
}

impl std::fmt::Debug for dyn ResidentKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ResidentKeys")
    }
}

/// Evicts entries of one kind of databases and learns which are worth keeping.
#[derive(Debug)]
pub struct Evictor {
    kind: DbKind,
    /// Set if it spills the values of both kinds instead. It rates them by the rule of `kind`.
    spills: Option<Arc<dyn ResidentKeys>>,
    /// The slots that may have keys of that kind.
    slots: SlotSet,
    /// Selects which of equally cold entries are evicted. Changes after each pass over all slots.
    salt: u64,
    heat_tuner: HeatTuner,
    threshold: EvictionThreshold,
    /// The rule of the latest round, and its start.
    latest: Option<(EvictionRule, UnixMillis)>,
    /// The slot where the next round begins, and the bucket in it.
    next: (usize, usize),
    /// Buckets of the entries that will be evicted from the current slot.
    found: Vec<usize>,
    /// Slots visited since the threshold was adjusted.
    slots_counted: usize,
    /// Whether an entry was evicted since the threshold was adjusted.
    has_evicted: bool,
    /// Slots visited since the last eviction.
    slots_without_eviction: usize,
    /// Slots visited since the last entry that the rule allows to evict, however valuable it was.
    slots_without_candidate: usize,
    /// Whether a pinned key was skipped since the last entry that could be evicted.
    has_met_pinned: bool,
}

impl Evictor {
    /// Makes an evictor that has learned nothing yet. `seed` selects the first slot.
    pub fn new(kind: DbKind, seed: u64) -> Evictor {
        let slots = match kind {
            DbKind::Sharded => Slot::all().collect(),
            DbKind::Unsharded => kind.databases().filter_map(Db::slot).collect(),
        };
        Evictor {
            kind,
            spills: None,
            slots,
            salt: seed,
            heat_tuner: HeatTuner::default(),
            threshold: EvictionThreshold::default(),
            latest: None,
            next: (seed as usize % SLOT_COUNT, 0),
            found: Vec::new(),
            slots_counted: 0,
            has_evicted: false,
            slots_without_eviction: 0,
            slots_without_candidate: 0,
            has_met_pinned: false,
        }
    }

    /// Makes an evictor that removes no key, but moves values of both kinds of databases to the write buffer of the keyspace's
    /// [`SpillArea`](crate::SpillArea).
    pub fn spiller(seed: u64, resident: Arc<dyn ResidentKeys>) -> Evictor {
        Evictor { spills: Some(resident), ..Evictor::new(DbKind::Sharded, seed) }
    }

    /// Runs one round: looks at about a thousand entries and evicts the least valuable until enough memory is free. Skips
    /// slots that are checked out or for which `lock` returns `None`.
    ///
    /// Locks one slot at a time, for some hundred entries each.
    pub fn round<'k, S>(
        &mut self,
        keyspace: &'k Keyspace<S>,
        rule: EvictionRule,
        now: UnixMillis,
        lock: impl Fn(Slot) -> Option<SlotGuard<'k, S>>,
        goal: EvictionGoal,
    ) -> EvictionResult {
        self.round_except(keyspace, rule, now, lock, goal, |_, _| false)
    }

    /// Runs a [round](Self::round) that evicts no key for which `is_pinned` returns true. It is called with the key's slot locked.
    pub fn round_except<'k, S>(
        &mut self,
        keyspace: &'k Keyspace<S>,
        rule: EvictionRule,
        now: UnixMillis,
        lock: impl Fn(Slot) -> Option<SlotGuard<'k, S>>,
        goal: EvictionGoal,
        is_pinned: impl Fn(Slot, &[u8]) -> bool,
    ) -> EvictionResult {
        let is_fresh = |(latest, at): (EvictionRule, UnixMillis)| {
            latest == rule && now.0.abs_diff(at.0) < FORGOTTEN_AFTER_MS
        };
        if !self.latest.is_some_and(is_fresh) {
            self.threshold.clear();
            self.slots_counted = 0;
        }
        // A slot that had no candidate under another rule may have one now.
        if self.latest.replace((rule, now)).is_some_and(|(latest, _)| latest != rule) {
            self.slots_without_candidate = 0;
        }
        let mut round =
            EvictionRound { rule, now, goal, entries: 0, evicted: EvictionResult::default() };
        let entries_max =
            if self.spills.is_some() { ENTRIES_PER_SPILL_ROUND } else { ENTRIES_PER_ROUND };
        while round.continues(entries_max) && self.slots_without_candidate <= SLOT_COUNT {
            let (number, position) = self.next;
            let Some(slot) = Slot::new(number as u16) else { break };
            if !self.slots.contains(slot) || !keyspace.may_hold(slot, rule.volatile_only) {
                self.next_slot(&mut round);
                continue;
            }
            if let Some(ahead) = Slot::new((number + SLOTS_AHEAD) as u16) {
                keyspace.prefetch_slot(ahead);
            }
            let Some(mut guard) = lock(slot).filter(|guard| !guard.is_checked_out()) else {
                round.evicted.has_skipped = true;
                self.next_slot(&mut round);
                continue;
            };
            let mut entries = guard.entries();
            let next = self.examine(&mut entries, position, &mut round, |key| is_pinned(slot, key));
            if entries.is_empty() && self.spills.is_none() && !entries.metadata.has_dump() {
                // The empty tables of all slots take megabytes, which a small cache needs for keys.
                drop(entries.take_all(None));
            }
            drop(guard);
            match next {
                Some(position) => self.next.1 = position,
                None => self.next_slot(&mut round),
            }
            if self.threshold.is_due() {
                self.adjust(goal);
            }
        }
        round.evicted.is_exhausted = self.slots_without_candidate > SLOT_COUNT;
        if round.evicted.is_exhausted {
            (self.slots_without_eviction, self.slots_without_candidate) = (0, 0);
            round.evicted.are_all_pinned = std::mem::take(&mut self.has_met_pinned);
            // A database is hidden in both modes only for the last moment of a switch.
            let is_closed = |db: Db| {
                keyspace.shared.is_hidden(db) && keyspace.shared.is_hidden(db.in_other_mode())
            };
            round.evicted.has_skipped |= round.evicted.are_all_pinned
                || self.kind.databases().any(is_closed)
                || keyspace.shared.closed_groups.load(Relaxed) != 0;
        }
        self.heat_tuner.adjust(keyspace.shared.heat(self.kind));
        round.evicted
    }

    /// Examines some buckets of a slot and evicts the least valuable entries. Returns the bucket to continue with,
    /// `None` at the end of the slot.
    fn examine(
        &mut self,
        slot: &mut Entries<'_>,
        from: usize,
        round: &mut EvictionRound,
        is_pinned: impl Fn(&[u8]) -> bool,
    ) -> Option<usize> {
        // The slot may have millions of keys that the rule does not evict.
        if self.spills.is_none() && !self.has_candidates(slot, round.rule) {
            return None;
        }
        let (number, first) = parts_of(from);
        let rows = slot.tables.table(number)?.rows;
        let end = first.saturating_add(BUCKETS_PER_LOCK).min(rows.buckets());
        let mut position = first;
        prefetch::first_heads(rows, first);
        while position < end && round.evicted.bytes < round.goal.bytes {
            prefetch::head_ahead_of(rows, position);
            if let Some(entry) = bucket::get(rows, position)
                && self.evicts(slot, entry, round, &is_pinned)
            {
                self.found.push(index_of(number, position));
            }
            position += 1;
        }
        let next = slot.tables.resume_at(number, position);
        if self.found.is_empty() {
            return next;
        }
        (self.slots_without_eviction, self.has_evicted) = (0, true);
        if self.spills.is_some() {
            self.found.drain(..).for_each(|index| slot.spill(index));
        } else {
            slot.shared.evicted_keys[self.kind as usize]
                .fetch_add(self.found.len() as u64, Relaxed);
            for index in self.found.drain(..) {
                let Some(entry) = slot.take(index) else { continue };
                slot.record(Effect::Delete { db: entry.db(), key: entry.key() });
                round.evicted.garbage.entries.push(entry);
            }
            slot.shrink_if_sparse(index_of(number, 0));
        }
        next
    }

    /// Returns whether a slot has a key that the rule allows to evict. Looks at no entry.
    fn has_candidates(&self, slot: &Entries<'_>, rule: EvictionRule) -> bool {
        let count =
            |it: KeyCounts| u64::from(if rule.volatile_only { it.expires } else { it.keys });
        let skipped =
            if rule.skips_spilled { count(slot.metadata.stub_counts(self.kind)) } else { 0 };
        let mut keys = 0;
        self.kind.databases().filter(|db| !slot.shared.is_hidden(*db)).any(|db| {
            keys += count(slot.metadata.count(db));
            keys > skipped
        })
    }

    /// Returns whether to evict an entry, and updates the statistics.
    #[inline]
    fn evicts(
        &mut self,
        slot: &Entries<'_>,
        entry: &Entry,
        round: &mut EvictionRound,
        is_pinned: impl Fn(&[u8]) -> bool,
    ) -> bool {
        let EvictionRound { rule, now, .. } = *round;
        round.entries += 1;
        let is_candidate = match &self.spills {
            None => {
                entry.db().kind() == self.kind
                    && !slot.shared.is_frozen(entry.db(), entry.key(), slot.slot)
            }
            Some(resident) => slot.may_spill(entry) && !resident.contains(entry.db(), entry.key()),
        };
        if !is_candidate {
            return false;
        }
        if slot.is_locked(entry.key(), true) {
            round.evicted.has_skipped = true;
            return false;
        }
        let heat = slot.shared.heat(self.kind);
        let deadline = entry.expires_at();
        if rule.volatile_only && deadline.is_none()
            || rule.skips_spilled && entry.spilled().is_some()
        {
            return false;
        }
        self.has_met_pinned = is_pinned(entry.key());
        if self.has_met_pinned {
            return false;
        }
        self.slots_without_candidate = 0;
        let access = entry.access();
        // A compressed entry ranks like a plain one. Otherwise new values would be evicted before they are compressed.
        let plain_bytes = entry.plain_bytes();
        let score = heat.score(access, plain_bytes, now);
        let noise = noise(entry, self.salt);
        let rank = match (rule.first, deadline) {
            (EvictionOrder::Coldest, _) => rank_of_coldness(score),
            (EvictionOrder::SoonestToExpire, Some(deadline)) => rank_of_deadline(deadline, now),
            (EvictionOrder::SoonestToExpire, None) => 0,
            (EvictionOrder::Random, _) => noise as usize % RANKS,
        };
        // Evicting a stub frees disk space, to which as many bytes of other values can be spilled.
        let bytes = plain_bytes - entry.saved_bytes();
        self.threshold.count(rank, bytes);
        round.evicted.candidate_bytes += bytes;
        self.heat_tuner.seen(heat, access, plain_bytes, score);
        let evicts = self.threshold.evicts(rank, noise >> 32);
        if evicts {
            // The write buffer holds plain values.
            round.evicted.bytes += if self.spills.is_some() { plain_bytes } else { bytes };
            self.heat_tuner.evicted(access.idle_seconds(now), score);
        }
        evicts
    }

    /// Adjusts the threshold to the entries counted so far.
    fn adjust(&mut self, goal: EvictionGoal) {
        // On average 1 / (n + 1) of all entries are colder than the coldest of n random ones. Evicting twice that share
        // gives the same average coldness.
        self.threshold.adjust(2, u64::from(goal.samples.max(1)) + 1);
        if !std::mem::take(&mut self.has_evicted) && self.spills.is_some() {
            // A new half-life has lowered all ranks. Until the old counts have faded, the spiller would walk over all stubs in vain.
            self.threshold.forget();
        }
        if self.slots_without_eviction >= 2 * SLOT_COUNT || self.slots_counted == SLOT_COUNT {
            // With so few entries, a fraction of those at the threshold may be none. Not before the threshold has been learned for a
            // whole pass: its first entries may all be hot.
            self.threshold.include_all_at_rank();
        }
        self.slots_counted = 0;
    }

    /// Moves on to the next slot.
    fn next_slot(&mut self, round: &mut EvictionRound) {
        round.evicted.slots += 1;
        self.next = ((self.next.0 + 1) % SLOT_COUNT, 0);
        if self.next.0 == 0 {
            self.salt = self.salt.wrapping_add(1);
        }
        self.slots_without_eviction =
            (self.slots_without_eviction + 1) % SLOTS_WITHOUT_EVICTION_MAX;
        self.slots_without_candidate += 1;
        self.slots_counted += 1;
        if self.slots_without_eviction == SLOT_COUNT {
            // The threshold may stem from entries that no longer exist.
            self.threshold.clear();
            self.slots_counted = 0;
        }
        if self.slots_counted == SLOT_COUNT {
            // All entries were counted once. The next pass counts them again.
            self.adjust(round.goal);
            self.threshold.forget();
        }
    }
}

/// The state of one round.
struct EvictionRound {
    rule: EvictionRule,
    now: UnixMillis,
    goal: EvictionGoal,
    /// Entries examined so far.
    entries: usize,
    evicted: EvictionResult,
}

impl EvictionRound {
    fn continues(&self, entries_max: usize) -> bool {
        self.evicted.bytes < self.goal.bytes && self.entries < entries_max
    }
}

/// Returns a pseudo-random number that is equal for all entries of one memory region.
#[inline]
pub(super) fn noise(entry: &Entry, salt: u64) -> u64 {
    let region = entry.address().addr() as u64 >> LG_REGION_BYTES;
    let mixed = (region ^ salt.rotate_right(16)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 16
}

/// Returns the eviction rank for a deadline: higher for an earlier one, in 16 steps per doubling of the remaining time.
fn rank_of_deadline(deadline: UnixMillis, now: UnixMillis) -> usize {
    RANK_MAX - logarithm(deadline.0.saturating_sub(now.0))
}

/// Returns the eviction rank for a coldness. The upper half of the ranks is logarithmic, so that idle times of minutes and
/// days differ even before the half-life has been learned.
pub(super) fn rank_of_coldness(coldness: i64) -> usize {
    let rank = (coldness + COLDNESS_MIN).max(0) as usize;
    rank.checked_sub(RANKS / 2)
        .map_or(rank, |rest| RANKS / 2 + logarithm(rest as u64))
        .min(RANK_MAX)
}

/// Returns the lowest coldness that has this rank, which must be below [`RANKS`].
pub(super) fn coldness_of_rank(rank: usize) -> i64 {
    let linear = rank
        .checked_sub(RANKS / 2)
        .map_or(rank, |rest| RANKS / 2 + ((16 + rest % 16) << (rest / 16)) - 16);
    linear as i64 - COLDNESS_MIN
}

/// Returns about `16 * log2(1 + number / 16)`.
fn logarithm(number: u64) -> usize {
    let number = number.saturating_add(16);
    let doublings = number.ilog2() - 4;
    // The four bits after the highest one select the sixteenth of a doubling.
    doublings as usize * 16 + ((number >> doublings) & 15) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn very_cold_entries_have_different_ranks() {
        let ranks = [-255, 0, 256, 257, 258, 2_000, 3_000, 1 << 20, 1 << 29].map(rank_of_coldness);
        assert!(ranks.is_sorted_by(|one, other| one < other), "{ranks:?}");
        assert!((0..RANKS).all(|rank| rank_of_coldness(coldness_of_rank(rank)) == rank));
    }

    #[test]
    fn the_sooner_an_entry_expires_the_higher_is_its_rank() {
        let now = UnixMillis(1_000_000);
        let lefts = [0, 10, 100, 110, 1_000, 60_000, 70_000, 3_600_000, u64::MAX - 1_000_000];
        let rank = |left: u64| rank_of_deadline(UnixMillis(now.0 + left), now);
        assert!(
            lefts.is_sorted_by(|one, other| rank(*one) > rank(*other)),
            "{:?}",
            lefts.map(rank)
        );
        assert_eq!(rank_of_deadline(UnixMillis(0), now), rank(0), "it has expired");
    }
}
