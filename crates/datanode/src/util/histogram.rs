//! A histogram of durations or other values, with a precision of about six percent.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Buckets between two powers of two, so that a bucket is at most a sixteenth of its value wide.
const BUCKETS_PER_DOUBLING: usize = 16;
const LG_BUCKETS: u32 = BUCKETS_PER_DOUBLING.ilog2();
/// Values above this many doublings are all in the last bucket: 2^40 microseconds are twelve days.
const DOUBLINGS: usize = 40 - LG_BUCKETS as usize;
const BUCKETS: usize = (DOUBLINGS + 1) * BUCKETS_PER_DOUBLING;

/// Counts of values by bucket. Any thread may record.
#[derive(Debug)]
pub(crate) struct Histogram {
    buckets: Box<[AtomicU64]>,
    sum: AtomicU64,
    max: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| AtomicU64::default()).collect(),
            sum: AtomicU64::new(0),
            max: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    /// Counts one value.
    pub(crate) fn record(&self, value: u64) {
        self.record_many(value, 1);
    }

    /// Counts a value `count` times.
    #[inline]
    pub(crate) fn record_many(&self, value: u64, count: u64) {
        if let Some(bucket) = self.buckets.get(bucket_of(value)) {
            bucket.fetch_add(count, Relaxed);
        }
        self.sum.fetch_add(value.wrapping_mul(count), Relaxed);
        if value > self.max() {
            self.max.fetch_max(value, Relaxed);
        }
    }

    /// Adds all values of another histogram.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (bucket, added) in self.buckets.iter_mut().zip(&other.buckets) {
            *bucket.get_mut() += added.load(Relaxed);
        }
        self.sum.fetch_add(other.sum(), Relaxed);
        self.max.fetch_max(other.max(), Relaxed);
    }

    /// Returns the sum of all values, modulo 2^64.
    pub(crate) fn sum(&self) -> u64 {
        self.sum.load(Relaxed)
    }

    /// Returns how many values are less than `bound`, which must be a power of two.
    pub(crate) fn count_below(&self, bound: u64) -> u64 {
        self.buckets.iter().take(bucket_of(bound)).map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// Removes all values.
    pub(crate) fn clear(&self) {
        self.buckets
            .iter()
            .chain([&self.sum, &self.max])
            .for_each(|counter| counter.store(0, Relaxed));
    }

    /// Returns the number of values.
    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// Returns for each power of two from `first` on how many values are less than it, up to the first that exceeds
    /// all.
    pub(crate) fn below_powers(&self, first: u32) -> Vec<(u64, u64)> {
        let all = self.count();
        let mut powers: Vec<(u64, u64)> = Vec::new();
        for power in first..40 {
            powers.push((1 << power, self.count_below(1 << power)));
            if powers.last().is_some_and(|(_, count)| *count >= all) {
                break;
            }
        }
        powers
    }

    /// Returns the upper bound and the number of values of each bucket that is not empty.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (u64, u64)> {
        let counts = self.buckets.iter().map(|bucket| bucket.load(Relaxed)).enumerate();
        counts.filter(|(_, count)| *count > 0).map(|(bucket, count)| (last_of(bucket), count))
    }

    /// The greatest value.
    pub(crate) fn max(&self) -> u64 {
        self.max.load(Relaxed)
    }

    /// Returns a value that `percent` of all values do not exceed, within the precision of a bucket; 0 when there are
    /// none.
    pub(crate) fn percentile(&self, percent: f64) -> u64 {
        let counts: Vec<u64> = self.buckets.iter().map(|bucket| bucket.load(Relaxed)).collect();
        let rank = (counts.iter().sum::<u64>() as f64 * percent / 100.0).ceil() as u64;
        let mut passed = 0;
        let found = counts.iter().position(|count| {
            passed += count;
            passed >= rank && passed > 0
        });
        found.map_or(0, |bucket| last_of(bucket).min(self.max()))
    }
}

fn bucket_of(value: u64) -> usize {
    let doubling = value.max(1).ilog2().saturating_sub(LG_BUCKETS) as usize;
    if doubling >= DOUBLINGS {
        return BUCKETS - 1;
    }
    // The first two doublings have a bucket for each value; above, the highest bits select the bucket.
    doubling * BUCKETS_PER_DOUBLING + (value >> doubling) as usize
}

/// The greatest value in a bucket.
fn last_of(bucket: usize) -> u64 {
    if bucket == BUCKETS - 1 {
        return u64::MAX;
    }
    let doubling = (bucket / BUCKETS_PER_DOUBLING).saturating_sub(1);
    ((bucket - doubling * BUCKETS_PER_DOUBLING + 1) as u64) * (1 << doubling) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_lies_in_its_bucket_and_buckets_are_narrow() {
        let values = (0..4_000).chain((2..40).flat_map(|bit| {
            let power = 1_u64 << bit;
            [power - 1, power, power + power / 3]
        }));
        let mut values: Vec<u64> = values.collect();
        values.sort_unstable();
        let mut before = 0;
        for value in values {
            let bucket = bucket_of(value);
            assert!(bucket >= before && bucket < BUCKETS, "{value}");
            before = bucket;
            let last = last_of(bucket);
            assert!(
                value <= last && last <= value + value / 16,
                "{value} in a bucket up to {last}"
            );
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn percentiles_are_ranks() {
        let histogram = Histogram::default();
        assert_eq!((histogram.percentile(50.0), histogram.max()), (0, 0));
        (1..=100).for_each(|value| histogram.record(value * 10));
        assert!(
            (500..=531).contains(&histogram.percentile(50.0)),
            "{}",
            histogram.percentile(50.0)
        );
        assert!((990..=1_000).contains(&histogram.percentile(99.0)));
        assert_eq!((histogram.percentile(100.0), histogram.max()), (1_000, 1_000));
    }
    #[test]
    fn values_below_a_power_of_two_are_counted_exactly() {
        let histogram = Histogram::default();
        [1, 1023, 1024, 5000].iter().for_each(|value| histogram.record(*value));
        histogram.record_many(2047, 10);
        assert_eq!(histogram.below_powers(10), [(1024, 2), (2048, 13), (4096, 13), (8192, 14)]);
        histogram.clear();
        assert_eq!((histogram.count(), histogram.max()), (0, 0));
    }
}
