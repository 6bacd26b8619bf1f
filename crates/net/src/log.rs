//! Limits and escapes log lines that unknown clients can cause.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::clock;

/// Average time between two lines of one kind.
const INTERVAL_MS: u64 = 1000;
/// Lines of one kind that may be written at once after a pause.
const BURST_LINES: u64 = 5;
/// The largest part of a client's text that is shown, in bytes.
const TEXT_BYTES_MAX: usize = 300;

/// Limits log lines of one kind to a few at once and one a second on average, and counts those that are suppressed. Meant
/// for a `static` next to the log call.
#[derive(Debug, Default)]
pub struct LogRateLimiter {
    /// When the token bucket is full again, in boot milliseconds.
    refilled_at_ms: AtomicU64,
    suppressed: AtomicU64,
}

impl LogRateLimiter {
    /// Creates a limit without history.
    pub const fn new() -> Self {
        Self { refilled_at_ms: AtomicU64::new(0), suppressed: AtomicU64::new(0) }
    }

    /// Returns how many lines were suppressed since the last one if a line may be written now; `None`: leave it out.
    pub fn check(&self) -> Option<u64> {
        self.check_at(clock::boot_millis())
    }

    /// Calls `write` with the number of lines that were suppressed since the last one, if a line may be written now.
    pub fn log(&self, write: impl FnOnce(u64)) {
        if let Some(suppressed) = self.check() {
            write(suppressed);
        }
    }

    fn check_at(&self, now_ms: u64) -> Option<u64> {
        let take_token = |refilled_at_ms: u64| {
            let is_due = refilled_at_ms <= now_ms + (BURST_LINES - 1) * INTERVAL_MS;
            is_due.then_some(refilled_at_ms.max(now_ms) + INTERVAL_MS)
        };
        match self.refilled_at_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, take_token) {
            Ok(_) => Some(self.suppressed.swap(0, Ordering::Relaxed)),
            Err(_) => {
                self.suppressed.fetch_add(1, Ordering::Relaxed);
                None
            }
        }
    }
}

/// Returns a client's text as it may be logged: shortened, and without line ends and control characters.
pub fn sanitize(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    match text.split_at_checked(TEXT_BYTES_MAX) {
        Some((start, rest)) if !rest.is_empty() => format!("{}...", start.escape_ascii()),
        _ => text.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_few_lines_at_once_there_is_one_a_second_with_the_number_of_those_left_out() {
        let limit = LogRateLimiter::new();
        for _ in 0..5 {
            assert_eq!(limit.check_at(5), Some(0));
        }
        for _ in 0..7 {
            assert_eq!(limit.check_at(1004), None);
        }
        assert_eq!(limit.check_at(1005), Some(7));
        assert_eq!(limit.check_at(1006), None);
        assert_eq!(limit.check_at(9000), Some(1));
    }

    #[test]
    fn clients_cannot_inject_log_lines() {
        assert_eq!(sanitize("x\n2026 ERROR \x1b[31mfire"), "x\\n2026 ERROR \\x1b[31mfire");
        assert_eq!(sanitize("x".repeat(300)).len(), 300);
        assert_eq!(sanitize("\n".repeat(5000)).len(), 603);
    }
}
