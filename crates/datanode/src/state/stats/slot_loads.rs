//! Estimates how much time the commands of each slot take, from the calls that are timed anyway. The NameNode places slots by it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::message::{SlotLoad, Workload};
use annulet_ring::Slot;

use super::Timing;

/// The assumed time for receiving a request and sending its reply, in nanoseconds. For GET or SET, that is most of the work.
pub(super) const REQUEST_NANOS: u64 = 1000;
/// The assumed number of bytes of requests and replies that are transferred in a nanosecond.
const BYTES_PER_NANO: u64 = 2;
/// A sample of a short command counts with at most this duration, in nanoseconds. A longer one has probably waited for a processor,
/// and that wait would be multiplied by the sample's weight.
const SAMPLED_NANOS_MAX: u64 = 10_000;
/// A slot is reported if it causes at least the node's load divided by this number.
const HOT_SLOT_DIVISOR: u64 = 32;

/// For each slot, the nanoseconds that its commands have taken in the current window.
#[derive(Debug)]
pub(crate) struct SlotLoads(Box<[AtomicU64]>);

impl Default for SlotLoads {
    fn default() -> Self {
        Self(Slot::all().map(|_| AtomicU64::new(0)).collect())
    }
}

impl SlotLoads {
    /// Adds a timed call, and the untimed calls that it stands for. `bytes` is the length of its request and its reply.
    pub(crate) fn add(&self, slot: Slot, Timing { nanos, weight }: Timing, bytes: usize) {
        let nanos = if weight > 1 { nanos.min(weight * SAMPLED_NANOS_MAX) } else { nanos };
        let transfer_nanos = REQUEST_NANOS + bytes as u64 / BYTES_PER_NANO;
        self.0[slot.index()].fetch_add(nanos + weight * transfer_nanos, Relaxed);
    }

    /// Ends a window that has lasted for `window_ms`, and returns its loads. `busy_percent` is left at 0.
    pub(crate) fn take(&self, window_ms: u64, slot_bytes: impl Fn(Slot) -> u64) -> Workload {
        let used = Slot::all().zip(&self.0).filter(|(_, nanos)| nanos.load(Relaxed) > 0);
        let used: Vec<_> = used.map(|(slot, nanos)| (slot, nanos.swap(0, Relaxed))).collect();
        let total_nanos: u64 = used.iter().map(|(_, nanos)| nanos).sum();
        // Nanoseconds per millisecond are microseconds per second.
        let load = |nanos: u64| u32::try_from(nanos / window_ms.max(1)).unwrap_or(u32::MAX);
        let hot_slots = used
            .into_iter()
            .filter(|&(_, nanos)| nanos * HOT_SLOT_DIVISOR >= total_nanos)
            .map(|(slot, nanos)| SlotLoad { slot, load: load(nanos), bytes: slot_bytes(slot) });
        Workload { busy_percent: 0, load: load(total_nanos), hot_slots: hot_slots.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_commands_and_large_values_make_a_slot_hot_and_a_preempted_sample_does_not() {
        let loads = SlotLoads::default();
        Slot::all().for_each(|slot| loads.add(slot, Timing { nanos: 64 * 100, weight: 64 }, 0));
        loads.add(Slot::FIRST, Timing { nanos: 64 * 10_000_000, weight: 64 }, 0);
        loads.add(Slot::LAST, Timing { nanos: 320_000_000, weight: 1 }, 0);
        loads.add(Slot::LAST, Timing { nanos: 0, weight: 64 }, 10_000_000);
        let hot_slots = loads.take(2000, |_| 7).hot_slots;
        assert_eq!(hot_slots, [SlotLoad { slot: Slot::LAST, load: 320_067, bytes: 7 }]);
        assert_eq!(loads.take(2000, |_| 7), Workload::default());
    }
}
