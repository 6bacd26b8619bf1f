//! Estimates from the spiller's rounds how much memory cannot be spilled.

use annulet_ring::{SLOT_COUNT, Slot, SlotSet};
use annulet_store::EvictionResult;

/// A window ends after this many passes over all slots. The spiller needs up to three to learn which values are cold and take them.
const PASSES_MAX: u64 = 4;

/// What consecutive rounds of the spiller have seen.
#[derive(Default)]
pub(super) struct SearchWindow {
    slots: u64,
    candidate_bytes: u64,
    round_bytes_max: u64,
    /// The least memory in use before a round. More than that may have arrived in slots that were already examined.
    memory_bytes_min: Option<u64>,
    busy_slots: SlotSet,
}

/// The memory that would stay in use if every candidate were spilled.
pub(super) struct UnspillableMemory {
    /// An estimate. It includes the fragmentation that counts towards the limit.
    pub(super) bytes: u64,
    /// The slots that could not be examined. They count as unspillable.
    pub(super) busy_slots: SlotSet,
    /// The most that one round has spilled.
    pub(super) round_bytes_max: u64,
}

impl SearchWindow {
    /// Adds a round that began with `memory_bytes` in use. Returns the estimate and begins a new window if this one is complete.
    pub(super) fn add(
        &mut self,
        memory_bytes: u64,
        round: &EvictionResult,
        busy_slots: Vec<Slot>,
    ) -> Option<UnspillableMemory> {
        self.slots += round.slots;
        self.candidate_bytes += round.candidate_bytes;
        self.round_bytes_max = self.round_bytes_max.max(round.bytes);
        let memory_bytes = self.memory_bytes_min.map_or(memory_bytes, |min| min.min(memory_bytes));
        self.memory_bytes_min = Some(memory_bytes);
        for slot in busy_slots {
            self.busy_slots.insert(slot);
        }
        let passes = self.slots / SLOT_COUNT as u64;
        if passes < if round.is_exhausted { 1 } else { PASSES_MAX } {
            return None;
        }
        let Self { candidate_bytes, busy_slots, round_bytes_max, .. } = std::mem::take(self);
        Some(UnspillableMemory {
            bytes: memory_bytes.saturating_sub(candidate_bytes / passes),
            busy_slots,
            round_bytes_max,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pass(candidate_bytes: u64) -> EvictionResult {
        let slots = SLOT_COUNT as u64;
        let is_exhausted = candidate_bytes == 0;
        EvictionResult { slots, candidate_bytes, is_exhausted, ..EvictionResult::default() }
    }

    #[test]
    fn a_value_that_every_pass_finds_again_counts_once() {
        let mut window = SearchWindow::default();
        let estimates =
            [(); 4].map(|()| window.add(1000, &pass(10), Vec::new()).map(|it| it.bytes));
        assert_eq!(estimates, [None, None, None, Some(990)]);
    }

    #[test]
    fn memory_that_has_arrived_during_a_window_does_not_count() {
        let mut window = SearchWindow::default();
        assert!(window.add(900, &EvictionResult::default(), vec![Slot::of_key(b"a")]).is_none());
        let estimate = window.add(2000, &pass(0), Vec::new()).expect("a complete pass");
        assert_eq!((estimate.bytes, estimate.busy_slots.len()), (900, 1));
    }
}
