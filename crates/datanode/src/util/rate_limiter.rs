//! Limits the rate at which a node sends migration streams.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

/// After a pause a node may send the bytes of this time at once, in microseconds.
const BURST_MICROS: u64 = 100_000;

/// The rate limit that all outgoing migrations of a node share.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// 0: there is no limit.
    bytes_per_second: AtomicU64,
    /// When the bytes sent so far are paid for, in boot microseconds.
    taken_until: Mutex<u64>,
}

impl RateLimiter {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: AtomicU64::new(bytes_per_second), taken_until: Mutex::default() }
    }

    /// The limit in bytes per second; 0: none.
    pub(crate) fn bytes_per_second(&self) -> u64 {
        self.bytes_per_second.load(Relaxed)
    }

    /// Changes the limit; 0: none.
    pub(crate) fn set(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Relaxed);
    }

    /// Returns how long to wait before sending, in milliseconds; 0: not at all.
    pub(crate) fn wait_ms(&self, now_ms: u64) -> u64 {
        if self.bytes_per_second() == 0 {
            return 0;
        }
        let ahead = self.taken_until.lock().saturating_sub(now_ms * 1000);
        ahead.saturating_sub(BURST_MICROS).div_ceil(1000)
    }

    /// Counts bytes that are sent.
    pub(crate) fn take(&self, bytes: u64, now_ms: u64) {
        if let Some(micros) = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second()) {
            let mut taken_until = self.taken_until.lock();
            *taken_until = (*taken_until).max(now_ms * 1000) + micros;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sender_that_obeys_it_sends_as_much_as_the_rate_allows() {
        let rate = RateLimiter::new(1_000_000);
        let mut now = 50_000;
        let mut sent = 0;
        while now < 60_000 {
            now += rate.wait_ms(now);
            rate.take(64 * 1024, now);
            sent += 64 * 1024;
        }
        assert!((9_900_000..=10_300_000).contains(&sent), "{sent} bytes in 10 s");
    }

    #[test]
    fn without_a_limit_no_sender_waits() {
        let rate = RateLimiter::new(0);
        rate.take(u64::MAX, 1);
        assert_eq!(rate.wait_ms(1), 0);
    }
}
