//! How much memory the background eviction keeps free, so that writes do not have to wait for it.

use crate::state::memory_levels as levels;

/// The remembered growth shrinks by 1/32 with each measurement.
const DECAY_DIVISOR: u64 = 32;

/// Learns how fast the memory in use grows.
#[derive(Debug, Default)]
pub(super) struct EvictionHeadroom {
    /// Bytes in use at the last measurement, plus all bytes evicted until then.
    written: u64,
    /// The largest recent growth between two measurements, in bytes.
    growth: u64,
}

impl EvictionHeadroom {
    /// Returns how many bytes of the limit `max` should be free: twice the largest recent growth between two
    /// measurements. `written` is the sum of the bytes in use and those evicted since the start.
    pub(super) fn bytes(&mut self, written: u64, max: u64) -> u64 {
        let growth = match self.written {
            0 => 0,
            before => written.saturating_sub(before),
        };
        self.written = written;
        self.growth = growth.max(self.growth - self.growth.div_ceil(DECAY_DIVISOR));
        (2 * self.growth)
            .clamp(levels::EVICTION_TARGET_MAX.margin(max), levels::EVICTION_TARGET_MIN.margin(max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_headroom_follows_the_writes_within_bounds() {
        const MAX: u64 = 100_000_000;
        let mut headroom = EvictionHeadroom::default();
        assert_eq!(headroom.bytes(90_000_000, MAX), MAX / 100, "nothing was written yet");
        assert_eq!(headroom.bytes(91_500_000, MAX), 3_000_000);
        assert!((2_000_000..3_000_000).contains(&headroom.bytes(91_500_000, MAX)), "it fades");
        assert_eq!(headroom.bytes(191_500_000, MAX), MAX / 16);
        let later = (0..1000).map(|_| headroom.bytes(100_000_000, MAX)).last();
        assert_eq!(later, Some(MAX / 100), "also when much was deleted");
    }
}
