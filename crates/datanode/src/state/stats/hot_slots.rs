//! Estimates which slots get the most commands, from the calls that are timed anyway.
//!
//! Nothing is sampled unless a dashboard has asked recently. No thread waits for another: a sample that meets a held lock is dropped.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::activity::HotSlot;
use annulet_ring::{Slot, printable};
use parking_lot::Mutex;

use super::hot_keys::{SampledKey, is_reliable, kept_part};

const SECOND_NANOS: u64 = 1_000_000_000;
/// How long sampling goes on after a query.
const SAMPLING_NANOS: u64 = 30 * SECOND_NANOS;
/// The shortest time over which a rate is computed.
const WINDOW_NANOS_MIN: u64 = 3 * SECOND_NANOS;
/// The largest number of slots that are reported.
const HOT_SLOTS_MAX: usize = 8;

/// The sampled commands of a node, by slot.
#[derive(Debug, Default)]
pub(crate) struct HotSlots {
    sampling_until_nanos: AtomicU64,
    window: Mutex<SampleWindow>,
    /// The result of the last complete window. Only the control thread locks it.
    hottest: Mutex<Vec<HotSlot>>,
}

#[derive(Debug, Default)]
struct SampleWindow {
    began_nanos: u64,
    slots: HashMap<Slot, SlotSamples>,
}

#[derive(Debug, Default)]
struct SlotSamples {
    count: u64,
    /// The number of calls that the samples stand for.
    calls: u64,
    /// The candidate of a Boyer-Moore majority vote, and its lead in calls.
    key: SampledKey,
    key_votes: u64,
}

impl HotSlots {
    /// Returns whether timed calls are to be added.
    #[inline(always)]
    pub(crate) fn is_sampling(&self, now_nanos: u64) -> bool {
        now_nanos < self.sampling_until_nanos.load(Relaxed)
    }

    /// Adds a sample that stands for `calls` calls.
    pub(super) fn add(&self, slot: Slot, key: &[u8], calls: u64) {
        let key = kept_part(key);
        let Some(mut window) = self.window.try_lock() else { return };
        let samples = window.slots.entry(slot).or_default();
        samples.count += 1;
        samples.calls += calls;
        if *samples.key == *key {
            samples.key_votes += calls;
        } else {
            if calls > samples.key_votes {
                samples.key = key.into();
            }
            samples.key_votes = samples.key_votes.abs_diff(calls);
        }
    }

    /// Returns the hottest slots of the last complete window, and keeps the sampling going.
    pub(crate) fn hottest(&self, now_nanos: u64) -> Vec<HotSlot> {
        let mut hottest = self.hottest.lock();
        if let Some(mut window) = self.window.try_lock() {
            let nanos = now_nanos.saturating_sub(window.began_nanos);
            let was_sampling = self.is_sampling(now_nanos);
            if nanos >= WINDOW_NANOS_MIN || !was_sampling {
                *hottest = if was_sampling { window.hottest(nanos) } else { Vec::new() };
                window.began_nanos = now_nanos;
                window.slots.clear();
            }
            self.sampling_until_nanos.store(now_nanos + SAMPLING_NANOS, Relaxed);
        }
        hottest.clone()
    }
}

impl SampleWindow {
    fn hottest(&self, nanos: u64) -> Vec<HotSlot> {
        let mut slots: Vec<_> =
            self.slots.iter().filter(|(_, it)| is_reliable(it.count, it.calls)).collect();
        slots.sort_unstable_by_key(|(_, samples)| Reverse(samples.calls));
        let hot_slot = |(&slot, samples): (&Slot, &SlotSamples)| HotSlot {
            slot,
            commands_per_second: samples.calls.saturating_mul(SECOND_NANOS) / nanos,
            key: printable(&samples.key),
        };
        slots.into_iter().take(HOT_SLOTS_MAX).map(hot_slot).collect()
    }
}

#[cfg(test)]
mod tests {
    use annulet_store::Db;

    use super::*;
    use crate::state::stats::Stats;

    fn add(stats: &Stats, key: &[u8], weight: u64, now_nanos: u64) {
        stats.sample_key(Slot::of_key(key), Db::default(), key, weight, now_nanos);
    }

    #[test]
    fn a_sample_votes_for_its_key_with_all_calls_that_it_stands_for() {
        let stats = Stats::default();
        let hot = &stats.hot_slots;
        hot.hottest(0);
        add(&stats, b"{a}coalesced", 7000, 0);
        (0..5).for_each(|call| add(&stats, b"{a}other", 64, call));
        assert_eq!(hot.hottest(WINDOW_NANOS_MIN)[0].key, "{a}coalesced");
    }

    #[test]
    fn rates_and_majority_keys_are_estimated_only_after_a_query() {
        let stats = Stats::default();
        let hot = &stats.hot_slots;
        assert!(!hot.is_sampling(1));
        assert_eq!(hot.hottest(0), []);
        assert!(hot.is_sampling(1) && !hot.is_sampling(SAMPLING_NANOS));
        for call in 0..30_000 {
            add(&stats, if call % 3 == 2 { b"{a}rare" } else { b"{a}usual" }, 64, call);
            add(&stats, b"always timed", 1, call * 1000);
        }
        add(&stats, b"once", 64, 0);
        let slots = hot.hottest(WINDOW_NANOS_MIN);
        let [first, second] = &slots[..] else { panic!("{slots:?}") };
        assert_eq!((first.key.as_str(), first.commands_per_second), ("{a}usual", 640_000));
        assert!((9_000..11_000).contains(&second.commands_per_second), "{second:?}");
        assert_eq!(hot.hottest(WINDOW_NANOS_MIN + 1), slots, "for a second NameNode");
        assert_eq!(hot.hottest(2 * WINDOW_NANOS_MIN), []);
    }
}
