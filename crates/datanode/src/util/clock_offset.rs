//! The difference between the clocks of source and target.

use annulet_store::{ClockShift, UnixMillis};

/// A difference that exceeds the smallest one by more than this is no delay: one of the clocks was set.
const DELAY_MS_MAX: i64 = 30_000;

/// The largest difference that counts as none, however long the handshake took.
const NEGLIGIBLE_MS_MAX: i64 = 50;

/// By how much the target's clock is ahead of the source's.
///
/// Each frame contains the time at which it was written. The time of arrival differs from it by the difference of the
/// clocks and by the delay, which may be seconds when buffers are full. The smallest difference has the least delay in
/// it, and all deadlines are moved by it: they are late by the delay of the fastest frame, and never early (I11).
/// Only an offset [for a replication stream](Self::after_handshake) may ignore a small difference.
#[derive(Debug, Default)]
pub(crate) struct ClockOffset {
    ahead_ms: Option<i64>,
    /// The target's clock before it answered the handshake, which the source's first frame follows.
    /// `None` once that frame has shown that the clocks differ.
    handshake_at: Option<UnixMillis>,
}

impl ClockOffset {
    /// Creates the offset for a connection whose handshake began at this time of the target's clock.
    ///
    /// If the time in the first frame lies between that and the frame's arrival, no difference can be measured. Then deadlines stay exactly
    /// as they are, as on a replica of Redis, and a real difference of up to [`NEGLIGIBLE_MS_MAX`] may go unnoticed.
    pub(crate) fn after_handshake(handshake_at: UnixMillis) -> Self {
        Self { ahead_ms: None, handshake_at: Some(handshake_at) }
    }

    /// Adds a reading of both clocks. Returns how to move deadlines from now on.
    pub(crate) fn heard(&mut self, sender_now: UnixMillis, now: UnixMillis) -> ClockShift {
        let ahead_ms = now.0.wrapping_sub(sender_now.0).cast_signed();
        let least = match self.ahead_ms {
            Some(least) if ahead_ms.saturating_sub(least) <= DELAY_MS_MAX => least.min(ahead_ms),
            Some(_) | None => ahead_ms,
        };
        self.handshake_at.take_if(|at| sender_now < *at);
        self.ahead_ms = Some(least);
        let is_negligible = self.handshake_at.is_some() && (0..=NEGLIGIBLE_MS_MAX).contains(&least);
        let least = if is_negligible { 0 } else { least };
        ClockShift { sender_now: UnixMillis(now.0.wrapping_sub_signed(least)), receiver_now: now }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the deadline 100 s after the source's start, on a target whose clock is 50 s behind.
    fn deadline(clock: &mut ClockOffset, written_ms: u64, delay_ms: u64) -> u64 {
        let start = 1_000_000;
        let behind = 50_000;
        let written = UnixMillis(start + written_ms);
        let shift = clock.heard(written, UnixMillis(written.0 + delay_ms - behind));
        shift.shift(UnixMillis(start + 100_000)).0 - (start + 100_000 - behind)
    }

    #[test]
    fn a_deadline_is_late_by_the_delay_of_the_fastest_frame_and_no_more() {
        let mut clock = ClockOffset::default();
        assert_eq!(deadline(&mut clock, 0, 40), 40);
        assert_eq!(deadline(&mut clock, 10, 4_000), 40, "a frame that waited in buffers");
        assert_eq!(deadline(&mut clock, 4_100, 3), 3);
        assert_eq!(deadline(&mut clock, 4_200, 9_000), 3);
    }

    #[test]
    fn a_deadline_stays_exact_unless_the_handshake_shows_that_the_clocks_differ() {
        let shifted = |first_written| {
            let mut clock = ClockOffset::after_handshake(UnixMillis(1_000));
            clock.heard(UnixMillis(first_written), UnixMillis(1_040));
            clock
                .heard(UnixMillis(first_written + 60), UnixMillis(1_200))
                .shift(UnixMillis(9_000))
                .0
        };
        assert_eq!([1_000, 1_001, 1_040].map(shifted), [9_000; 3]);
        assert_eq!([999, 1_041].map(shifted), [9_041, 8_999]);
        let mut stalled = ClockOffset::after_handshake(UnixMillis(1_000));
        let shift = stalled.heard(UnixMillis(2_000), UnixMillis(2_051));
        assert_eq!(shift.shift(UnixMillis(9_000)).0, 9_051);
    }

    #[test]
    fn a_clock_that_is_set_counts_from_then_on() {
        let mut clock = ClockOffset::default();
        let heard = |clock: &mut ClockOffset, sender, now| {
            clock.heard(UnixMillis(sender), UnixMillis(now)).shift(UnixMillis(sender + 10)).0
        };
        assert_eq!(heard(&mut clock, 1_000, 1_000), 1_010);
        assert_eq!(heard(&mut clock, 1_001, 3_600_001), 3_600_011, "ours was set forward");
        assert_eq!(heard(&mut clock, 3_600_002, 3_600_002), 3_600_012, "theirs, too");
        assert_eq!(heard(&mut clock, 5_000, 3_600_003), 3_600_013, "theirs was set back");
        assert_eq!(heard(&mut clock, 0, 0), 10);
    }
}
