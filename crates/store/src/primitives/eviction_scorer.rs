//! The eviction rule: estimates which of two entries is less likely to be used again.
//!
//! Each access makes an entry hotter, and heat halves in a time that the node learns. So the rule behaves like LRU when
//! popular keys change quickly, and like LFU when they stay popular.
//!
//! ```text
//! coldness = seconds since the last access / half-life - heat
//! score    = coldness + log2(size / typical size) / 2                the entry with the highest score is evicted
//! access:    heat = 1 + log2(1 + 2^(-coldness - (1 if it was accessed before)))
//! ```
//! All logarithms are in sixteenths of a doubling. So an entry of four times the size needs twice the heat to stay. The penalty for
//! size grows with the time since the last access, so a large value that is new or in steady use stays.
//!
//! One access per second counts, so that most reads write nothing. Under an LFU policy every access counts, and the
//! half-life is at least a minute: then heat is a frequency that clients can compare.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering::Relaxed};

use crate::primitives::UnixMillis;
use crate::primitives::access_stats::AccessStats;

/// Sixteenths in one doubling.
const STEP: i64 = 16;
/// The shortest half-life in seconds.
const HALF_LIFE_MIN: f64 = 0.5;
/// The shortest half-life in seconds under an LFU policy.
const LFU_HALF_LIFE_MIN: f64 = 60.0;
/// `GROWTH[d]` is 65536 * 16 * log2(1 + 2^(-d / 16)): what an access adds to the higher of two heats that differ by `d`.
const GROWTHS: usize = 256;
/// The value of [`EvictionScorer::bar`] before anything was evicted.
const NO_BAR: i32 = i32::MAX;
/// Size changes the score by at most three doublings of heat, because a large value may be costly to compute again.
const SIZE_PENALTY_MAX: i64 = 3 * STEP;
/// A large entry that nobody has used since it was written cools up to four times as fast as others, and a used one up to twice as fast.
const UNREAD_PENALTY_FACTOR: i64 = 3;
/// Evictions between two adjustments of the half-life.
const EVICTIONS_PER_ADJUSTMENT: u32 = 500;

/// The parameters of the rule, and statistics of accesses. Shared by all slots of a node.
#[derive(Debug)]
pub(crate) struct EvictionScorer {
    /// Whether every access counts, instead of one per second.
    tracks_frequency: AtomicBool,
    /// How much an entry cools per second, in sixteenths of a doubling times 65536.
    cooling: AtomicU32,
    /// Entries with a higher [score](Self::score) than this are close to eviction.
    bar: AtomicI32,
    /// The mean [logarithm](log_size) of the sizes of entries; 0 until the eviction has examined some.
    typical_size: AtomicI32,
    /// Accesses to entries close to eviction: to those accessed once before, and to those accessed more often.
    hits: [AtomicU32; 2],
    growth: [u32; GROWTHS],
}

impl Default for EvictionScorer {
    fn default() -> EvictionScorer {
        let growth = |distance: usize| {
            let ratio = (-(distance as f64) / STEP as f64).exp2();
            (65536.0 * STEP as f64 * (1.0 + ratio).log2()).round() as u32
        };
        EvictionScorer {
            tracks_frequency: AtomicBool::new(false),
            cooling: AtomicU32::new(cooling(HALF_LIFE_MIN)),
            bar: AtomicI32::new(NO_BAR),
            typical_size: AtomicI32::new(0),
            hits: Default::default(),
            growth: std::array::from_fn(growth),
        }
    }
}

fn cooling(half_life: f64) -> u32 {
    (STEP as f64 * 65536.0 / half_life) as u32
}

/// Returns about `16 * log2(bytes)`.
fn log_size(bytes: u64) -> i64 {
    let bytes = bytes.max(16);
    // The four bits after the highest one select the sixteenth of a doubling.
    i64::from(bytes.ilog2()) * STEP + (bytes >> (bytes.ilog2() - 4) & 15) as i64
}

/// Returns pseudo-random bits for rounding.
fn noise() -> u16 {
    thread_local! { static STATE: Cell<u64> = const { Cell::new(0) }; }
    let state = STATE.get().wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
    STATE.set(state);
    (state >> 48) as u16
}

impl EvictionScorer {
    /// Sets whether every access counts, instead of one per second.
    pub(crate) fn track_frequency(&self, is_on: bool) {
        if self.tracks_frequency.swap(is_on, Relaxed) != is_on {
            self.set_half_life(0.0);
        }
    }

    /// Returns whether every access counts, as under an LFU policy.
    pub(crate) fn is_tracking_frequency(&self) -> bool {
        self.tracks_frequency.load(Relaxed)
    }

    /// Returns how often an entry has been accessed lately, on a logarithmic scale; `None` if that is not tracked.
    pub(crate) fn frequency(&self, access: AccessStats, now: UnixMillis) -> Option<u8> {
        self.tracks_frequency.load(Relaxed).then(|| (-self.coldness(access, now)).max(0) as u8)
    }

    /// Sets the half-life to `seconds`, or to the shortest one that the policy allows.
    fn set_half_life(&self, seconds: f64) {
        let min =
            if self.tracks_frequency.load(Relaxed) { LFU_HALF_LIFE_MIN } else { HALF_LIFE_MIN };
        self.cooling.store(cooling(seconds.max(min)), Relaxed);
    }

    /// Returns the access bytes after one more access at `now`. `bytes` returns the size of the entry.
    #[inline]
    pub(crate) fn accessed(
        &self,
        access: AccessStats,
        bytes: impl FnOnce() -> u64,
        now: UnixMillis,
    ) -> AccessStats {
        // An access that lies ahead is replaced too, since the clock was set back.
        let is_same_second = access == AccessStats::new(now, access.heat());
        match is_same_second && access.heat() > 0 && !self.tracks_frequency.load(Relaxed) {
            true => access,
            false => self.warmed(access, bytes(), now),
        }
    }

    fn warmed(&self, access: AccessStats, bytes: u64, now: UnixMillis) -> AccessStats {
        let is_known = access.heat() > 0;
        let coldness = self.coldness(access, now);
        let bar = self.bar.load(Relaxed);
        if bar != NO_BAR && self.score(access, bytes, now) > i64::from(bar) {
            self.hits[usize::from(is_known)].fetch_add(1, Relaxed);
        }
        let before = -coldness - if is_known { STEP } else { 0 };
        let growth = self.growth.get(before.unsigned_abs() as usize).copied().unwrap_or(0);
        let after = (STEP + before.max(0)) * 65536 + i64::from(growth);
        let rounded = (after + i64::from(noise())) >> 16;
        AccessStats::new(now, rounded.clamp(1, 255) as u8)
    }

    /// Returns whether an entry is at least as hot as the mean of those that were evicted lately.
    pub(crate) fn is_hotter_than_evicted(
        &self,
        access: AccessStats,
        bytes: u64,
        now: UnixMillis,
    ) -> bool {
        self.score(access, bytes, now) <= i64::from(self.bar.load(Relaxed)) + STEP
    }

    /// Returns the coldness of an entry, raised if it is large and lowered if it is small. The highest score is evicted first.
    #[inline]
    pub(crate) fn score(&self, access: AccessStats, bytes: u64, now: UnixMillis) -> i64 {
        let penalty = match self.typical_size.load(Relaxed) {
            0 => 0,
            typical => (log_size(bytes) - i64::from(typical)) / 2,
        };
        // An idle time of one second may be a moment. Without the limit, a large entry would be the coldest from its first instant.
        let cooled = self.cooled(access.idle_seconds(now).saturating_sub(1));
        let penalty_max = if access.heat() > 0 { cooled } else { UNREAD_PENALTY_FACTOR * cooled };
        self.coldness(access, now)
            + penalty.clamp(-SIZE_PENALTY_MAX, penalty_max.min(SIZE_PENALTY_MAX))
    }

    /// Returns how cold an entry is, in sixteenths of a doubling.
    pub(crate) fn coldness(&self, access: AccessStats, now: UnixMillis) -> i64 {
        self.cooled(access.idle_seconds(now)) - i64::from(access.heat())
    }

    /// Returns how much an entry cools in this many seconds.
    fn cooled(&self, seconds: u32) -> i64 {
        ((u64::from(seconds) * u64::from(self.cooling.load(Relaxed))) >> 16) as i64
    }
}

/// Learns the half-life of heat from evicted entries and from entries that were accessed just before their eviction.
#[derive(Debug, Default)]
pub(crate) struct HeatTuner {
    /// Mean seconds between the last access of an entry and its eviction; 0 before the first one.
    idle_seconds: f64,
    /// The half-life divided by `idle_seconds`; 0 before the first adjustment.
    factor: f64,
    /// Mean score of evicted entries.
    bar: f64,
    /// Mean [logarithm](log_size) of the sizes of examined entries; 0 before the first one.
    typical_size: f64,
    /// Entries seen close to eviction: those accessed once, and those accessed more often.
    seen: [f64; 2],
    hits: [f64; 2],
    /// Evictions since the latest adjustment.
    evictions: u32,
}

impl HeatTuner {
    /// Counts an entry that the eviction has examined.
    #[inline]
    pub(crate) fn seen(
        &mut self,
        heat: &EvictionScorer,
        access: AccessStats,
        bytes: u64,
        score: i64,
    ) {
        let weight = if self.typical_size == 0.0 { 1.0 } else { 0.001 };
        self.typical_size += (log_size(bytes) as f64 - self.typical_size) * weight;
        if score > i64::from(heat.bar.load(Relaxed)) {
            self.seen[usize::from(access.heat() > 0)] += 1.0;
        }
    }

    /// Counts an evicted entry.
    #[inline]
    pub(crate) fn evicted(&mut self, idle_seconds: u32, score: i64) {
        let idle = f64::from(idle_seconds);
        let score = score as f64;
        if self.factor == 0.0 {
            (self.idle_seconds, self.factor, self.bar) = (idle.max(1.0), 1.0, score);
        }
        self.evictions += 1;
        self.idle_seconds += (idle - self.idle_seconds) / 1000.0;
        self.bar += (score - self.bar) / 100.0;
    }

    /// Adjusts the rule to the statistics.
    pub(crate) fn adjust(&mut self, heat: &EvictionScorer) {
        heat.typical_size.store(self.typical_size.round() as i32, Relaxed);
        if self.factor == 0.0 {
            return;
        }
        if self.evictions >= EVICTIONS_PER_ADJUSTMENT {
            self.evictions = 0;
            self.learn(heat);
        }
        heat.set_half_life(self.idle_seconds * self.factor);
        heat.bar.store((self.bar - STEP as f64) as i32, Relaxed);
    }

    /// Entries accessed once and entries accessed more often should be equally likely to be used again, per byte, just
    /// before their eviction. If the latter are used more, heat should last longer.
    fn learn(&mut self, heat: &EvictionScorer) {
        for (sum, hits) in self.hits.iter_mut().zip(&heat.hits) {
            *sum += f64::from(hits.swap(0, Relaxed));
        }
        let counts = [self.hits[0], self.hits[1], self.seen[0], self.seen[1]];
        if counts.iter().any(|count| *count <= 20.0) {
            return;
        }
        let ratio = (self.hits[1] / self.seen[1]) / (self.hits[0] / self.seen[0]);
        self.factor = (self.factor * ratio.powf(0.1)).clamp(0.05, 16.0);
        for count in self.hits.iter_mut().chain(&mut self.seen) {
            *count *= 0.9;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1000;

    #[test]
    fn an_entry_gets_hotter_with_each_second_in_which_it_is_used_and_cools_when_it_is_not() {
        let heat = EvictionScorer::default();
        heat.cooling.store(cooling(10.0), Relaxed);
        let mut access = AccessStats::at(UnixMillis(0));
        let mut before = 0;
        for second in 0..5 {
            access = heat.accessed(access, || 100, UnixMillis(second * SECOND));
            assert!(access.heat() > before, "second {second}: {access:?}");
            before = access.heat();
            let again = heat.accessed(access, || 100, UnixMillis(second * SECOND + 500));
            assert_eq!(again, access, "one step a second");
        }
        let cold = |access, second| heat.coldness(access, UnixMillis(second * SECOND));
        let cooled = cold(access, 14) - cold(access, 4);
        assert!((STEP - 1..=STEP).contains(&cooled), "heat halves in ten seconds: {cooled}");
        let new = AccessStats::at(UnixMillis(4 * SECOND));
        assert!(cold(new, 5) > cold(access, 5));
        assert!(cold(new, 5) < cold(access, 60), "it is cold after a minute");
    }

    #[test]
    fn a_large_entry_outlasts_old_small_ones_while_it_is_new_or_in_steady_use() {
        let heat = EvictionScorer::default();
        heat.cooling.store(cooling(100.0), Relaxed);
        heat.typical_size.store(log_size(100) as i32, Relaxed);
        let at = |second| UnixMillis(second * SECOND);
        let old_small = heat.score(AccessStats::at(at(0)), 100, at(100));
        let stays = |access| heat.score(access, 2_000_000, at(100)) < old_small;
        assert!(stays(AccessStats::at(at(90))) && !stays(AccessStats::at(at(60))));
        assert!(stays(heat.accessed(AccessStats::at(at(20)), || 2_000_000, at(60))));
    }

    #[test]
    fn the_half_life_follows_how_long_entries_stay() {
        let heat = EvictionScorer::default();
        let mut heat_tuner = HeatTuner::default();
        for second in 100..5_100_u64 {
            let old = AccessStats::at(UnixMillis((second - 100) * SECOND));
            let now = UnixMillis(second * SECOND);
            heat_tuner.evicted(old.idle_seconds(now), heat.coldness(old, now));
            heat_tuner.adjust(&heat);
        }
        let halved = heat.cooling.load(Relaxed);
        assert!(halved.abs_diff(cooling(100.0)) < 100, "{halved}");
    }
}
