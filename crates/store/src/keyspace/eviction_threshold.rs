//! The eviction threshold: the rank above which entries are evicted. It is learned from a histogram of recently
//! examined entries, so that each entry is judged at once, without comparing it with others.
//!
//! The histogram counts bytes by rank. The threshold is chosen so that the wanted share of bytes lies above it. Because
//! it counts bytes, a few cold large values are evicted before many hotter small ones.

/// Number of ranks.
pub(crate) const RANKS: usize = 1024;
/// Entries that are counted between two adjustments of the threshold.
const ENTRIES_PER_ADJUSTMENT: u32 = 1024;
/// Fixed-point 1.0 for shares of the entries at a rank.
const ALL: u64 = 1 << 16;
/// Each adjustment of the threshold reduces the counts in the histogram by 1/16, so that old entries fade.
const FADING: u64 = 16;

/// The rank above which entries are evicted, and the histogram from which it is learned.
#[derive(Debug)]
pub(crate) struct EvictionThreshold {
    /// Bytes of recently examined entries, by rank.
    bytes: Box<[u64; RANKS]>,
    /// Entries counted since the last adjustment.
    entries: u32,
    /// All entries above this rank are evicted; `RANKS` before the first adjustment: none.
    rank: usize,
    /// The share of entries at this rank that is evicted, as a fraction of [`ALL`].
    share_at_rank: u64,
}

impl Default for EvictionThreshold {
    fn default() -> EvictionThreshold {
        EvictionThreshold { bytes: Box::new([0; RANKS]), entries: 0, rank: RANKS, share_at_rank: 0 }
    }
}

impl EvictionThreshold {
    /// Resets the threshold and the counts.
    pub(crate) fn clear(&mut self) {
        self.forget();
        (self.entries, self.rank) = (0, RANKS);
    }

    /// Counts an entry.
    #[inline]
    pub(crate) fn count(&mut self, rank: usize, bytes: u64) {
        if let Some(sum) = self.bytes.get_mut(rank) {
            *sum += bytes;
        }
        self.entries += 1;
    }

    /// Returns whether enough entries were counted for an adjustment.
    pub(crate) fn is_due(&self) -> bool {
        self.entries >= ENTRIES_PER_ADJUSTMENT
    }

    /// Sets the threshold so that this fraction of the bytes lies above it.
    pub(crate) fn adjust(&mut self, numerator: u64, denominator: u64) {
        let wanted = self.bytes.iter().sum::<u64>() * numerator / denominator;
        let mut above = 0;
        for (rank, bytes) in self.bytes.iter().enumerate().rev() {
            if *bytes > 0 && above + bytes >= wanted {
                (self.rank, self.share_at_rank) = (rank, (wanted - above) * ALL / bytes);
                break;
            }
            above += bytes;
        }
        for bytes in self.bytes.iter_mut() {
            *bytes -= bytes.div_ceil(FADING);
        }
        self.entries = 0;
    }

    /// Returns the rank of the threshold.
    pub(crate) fn rank(&self) -> usize {
        self.rank
    }

    /// Makes all entries at the threshold evictable, not only a part of them.
    pub(crate) fn include_all_at_rank(&mut self) {
        self.share_at_rank = ALL;
    }

    /// Resets the counts, but not the threshold.
    pub(crate) fn forget(&mut self) {
        self.bytes.fill(0);
    }

    /// Returns whether an entry of this rank is evicted. `noise` is a random number.
    #[inline]
    pub(crate) fn evicts(&self, rank: usize, noise: u64) -> bool {
        rank > self.rank || rank == self.rank && noise % ALL < self.share_at_rank
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicted_bytes(threshold: &EvictionThreshold, entries: &[(usize, u64)]) -> u64 {
        let mut noise = 1_u64;
        let evicted = entries.iter().filter(|(rank, _)| {
            noise = noise.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            threshold.evicts(*rank, noise >> 40)
        });
        evicted.map(|(_, bytes)| bytes).sum()
    }

    fn learned(entries: &[(usize, u64)], samples: u64) -> EvictionThreshold {
        let mut threshold = EvictionThreshold::default();
        entries.iter().for_each(|&(rank, bytes)| threshold.count(rank, bytes));
        threshold.adjust(2, samples + 1);
        threshold
    }

    #[test]
    fn the_coldest_of_what_was_seen_goes_also_when_most_of_it_has_one_rank() {
        let spread: Vec<_> = (0..16_000).map(|number| (number % 1000, 40)).collect();
        let threshold = learned(&spread, 19);
        assert!(evicted_bytes(&threshold, &spread).abs_diff(64_000) < 1_000);
        assert_eq!(threshold.rank, 900);
        let same = vec![(7, 40); 16_000];
        assert!(evicted_bytes(&learned(&same, 19), &same).abs_diff(64_000) < 4_000);
    }

    #[test]
    fn a_cold_large_value_goes_before_many_small_entries_that_are_hotter() {
        let mut entries = vec![(100, 40); 10_000];
        entries.extend([(900, 1_000_000); 8]);
        let threshold = learned(&entries, 3);
        assert!(!threshold.evicts(100, 0) && threshold.evicts(901, 0));
        let evicted = evicted_bytes(&threshold, &entries);
        assert!((1_000_000..8_000_000).contains(&evicted), "{evicted}");
    }

    #[test]
    fn nothing_goes_before_anything_was_seen() {
        let mut threshold = EvictionThreshold::default();
        threshold.adjust(2, 17);
        assert!(!threshold.evicts(RANKS - 1, 0));
        threshold.count(3, 40);
        threshold.adjust(1, 1);
        assert!(threshold.evicts(3, 0));
        threshold.clear();
        assert!(!threshold.evicts(3, 0));
        threshold.count(3, 40);
        threshold.count(2, 1_000_000);
        threshold.adjust(2, 17);
        assert!(threshold.evicts(2, 0) && !threshold.evicts(2, ALL - 1));
        threshold.include_all_at_rank();
        assert!(threshold.evicts(2, ALL - 1));
    }
}
