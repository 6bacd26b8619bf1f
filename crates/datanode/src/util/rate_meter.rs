//! Measures how fast a counter rises.

/// The rise of a counter per second, measured over windows of a fixed length.
#[derive(Debug)]
pub(crate) struct RateMeter {
    window_ms: u64,
    count: u64,
    measured_ms: u64,
    /// The rates of the last window and the one before.
    latest: [u64; 2],
}

impl RateMeter {
    /// Starts at `count`. A window is at least `window_ms` long.
    pub(crate) fn new(window_ms: u64, count: u64, now_ms: u64) -> Self {
        Self { window_ms: window_ms.max(1), count, measured_ms: now_ms, latest: [0; 2] }
    }

    /// Takes the present value of the counter. Returns the higher rate of the last two windows: so a short pause, as
    /// when slots migrate, does not count.
    pub(crate) fn follow(&mut self, count: u64, now_ms: u64) -> u64 {
        let elapsed_ms = now_ms.saturating_sub(self.measured_ms);
        if elapsed_ms >= self.window_ms {
            // The counter is lower after a reset.
            let per_second = count.saturating_sub(self.count) * 1000 / elapsed_ms;
            self.latest = [per_second, self.latest[0]];
            (self.count, self.measured_ms) = (count, now_ms);
        }
        self.latest[0].max(self.latest[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_counts_when_it_is_over_and_one_pause_is_passed_over() {
        let mut pace = RateMeter::new(50, 200, 1_000);
        assert_eq!(pace.follow(500, 1_049), 0, "the first window is not over");
        assert_eq!(pace.follow(700, 1_050), 10_000);
        assert_eq!(pace.follow(10_000, 1_099), 10_000);
        assert_eq!(pace.follow(800, 1_150), 10_000, "1,000 in the last one");
        assert_eq!(pace.follow(3, 1_250), 1_000, "a reset is no rise");
        assert_eq!(pace.follow(3, 1_350), 0);
    }
}
