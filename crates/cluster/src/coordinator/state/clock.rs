//! What the NameNode has observed about the wall clock of a member.

/// A reading that is lower than the last one by more than this may have been delayed on its way, in milliseconds.
const DELAY_MS_MIN: i64 = 200;
/// Lower readings count only when they have gone on for this long, in milliseconds.
const CONFIRMATION_MS: u64 = 1_000;

/// What the NameNode knows about the wall clock of a member.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct MemberClock {
    /// The latest [`clock_reading`] that counts.
    pub(crate) reading: Option<i64>,
    /// Since when the readings have been lower than `reading`.
    pub(crate) lower_since_ms: Option<u64>,
    /// By how many milliseconds the clock is ahead of the median.
    pub(crate) offset_ms: i64,
    pub(crate) is_wrong: bool,
}

impl MemberClock {
    /// Records the wall time in a message that has just arrived.
    pub(crate) fn record(&mut self, now_ms: u64, unix_ms: Option<u64>) {
        let Some(new) = unix_ms.map(|unix_ms| clock_reading(now_ms, unix_ms)) else { return };
        let is_lower = self.reading.is_some_and(|old| old.saturating_sub(new) > DELAY_MS_MIN);
        if !is_lower || now_ms >= *self.lower_since_ms.get_or_insert(now_ms) + CONFIRMATION_MS {
            (self.reading, self.lower_since_ms) = (Some(new), None);
        }
    }
}

/// Returns the distance of a wall clock from the NameNode's boot clock. It stays the same until the wall clock is set.
pub(crate) fn clock_reading(now_ms: u64, unix_ms: u64) -> i64 {
    unix_ms.wrapping_sub(now_ms).cast_signed()
}
