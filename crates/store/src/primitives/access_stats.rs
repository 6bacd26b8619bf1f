//! When and how often an entry is used, in four bytes.
//!
//! ```text
//! [second of the last access: 24 bits, which wrap around][heat: 8 bits]
//! ```
//! Heat is a logarithm of the number of accesses, in sixteenths of a doubling. It is 0 until the second access and
//! falls with time: see [`EvictionScorer`](crate::primitives::eviction_scorer::EvictionScorer).

use crate::primitives::UnixMillis;

const HEAT_BITS: u32 = 8;
const SECONDS_MASK: u32 = u32::MAX >> HEAT_BITS;
/// A longer idle time means that the access lies up to two days ahead, because the clock was set back or another node's clock is ahead.
/// Such an entry counts as just used.
const IDLE_SECONDS_MAX: u32 = SECONDS_MASK - 2 * 86_400;

/// When and how often one entry was accessed: 24 bits of seconds, 8 bits of heat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AccessStats(u32);

impl AccessStats {
    /// The access bytes of an entry that was never used.
    pub(crate) const NEVER: AccessStats = AccessStats(0);

    /// Returns the access bytes of an entry that is new at `now`.
    pub(crate) fn at(now: UnixMillis) -> AccessStats {
        AccessStats::new(now, 0)
    }

    /// Returns the access bytes of an entry that was last accessed at `now`.
    pub(crate) fn new(now: UnixMillis, heat: u8) -> AccessStats {
        AccessStats(seconds(now) << HEAT_BITS | u32::from(heat))
    }

    /// Returns the access bytes of an entry that has been idle for this many seconds at `now`, or for as long as can be stored.
    pub(crate) fn idle_for(now: UnixMillis, idle_seconds: u64, heat: u8) -> AccessStats {
        // A day is left, so that the idle time does not wrap at once.
        let idle_seconds = idle_seconds.min(u64::from(IDLE_SECONDS_MAX - 86_400)) as u32;
        AccessStats(seconds(now).wrapping_sub(idle_seconds) << HEAT_BITS | u32::from(heat))
    }

    /// Returns the form in which the statistics are sent to another node.
    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    /// Returns the statistics that [`bits`](Self::bits) has encoded.
    pub(crate) fn from_bits(statistics: u32) -> AccessStats {
        AccessStats(statistics)
    }

    /// Returns the heat as it was at the last access, in sixteenths of a doubling.
    pub(crate) fn heat(self) -> u8 {
        self.0 as u8
    }

    /// Returns the whole seconds since the last access. Wraps after 192 days.
    pub(crate) fn idle_seconds(self, now: UnixMillis) -> u32 {
        let idle = seconds(now).wrapping_sub(self.0 >> HEAT_BITS) & SECONDS_MASK;
        if idle > IDLE_SECONDS_MAX { 0 } else { idle }
    }
}

fn seconds(now: UnixMillis) -> u32 {
    (now.0 / 1000) as u32 & SECONDS_MASK
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_is_counted_across_the_wrap_of_the_clock() {
        let turn = (u64::from(SECONDS_MASK) + 1) * 1000;
        for start in [0, 999, 1_000, turn - 1_000, turn * 77 - 1] {
            let access = AccessStats::at(UnixMillis(start));
            assert_eq!(
                AccessStats::at(UnixMillis(start + 86_400_000)).idle_seconds(UnixMillis(start)),
                0
            );
            for idle in [0, 1, 59, 86_400, u64::from(IDLE_SECONDS_MAX)] {
                assert_eq!(access.idle_seconds(UnixMillis(start + idle * 1000)), idle as u32);
            }
        }
    }
}
