//! Counts error replies by their codes.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;

use annulet_cluster::message::RecentErrors;
use annulet_net::clock;
use parking_lot::Mutex;

/// The largest number of distinct codes; further ones are counted as [`OTHERS`].
const CODES_MAX: usize = 128;
const OTHERS: &str = "OTHER";
/// How long an error reply counts as recent, in seconds.
pub(super) const RECENT_S: u64 = 600;

/// The error replies with one code.
#[derive(Debug, Default)]
struct ErrorCount {
    count: u64,
    /// The time of the latest reply, in boot milliseconds.
    latest_ms: u64,
}

/// The number of error replies with each code, such as `WRONGTYPE`.
#[derive(Debug, Default)]
pub(crate) struct ErrorCounts {
    by_code: Mutex<BTreeMap<String, ErrorCount>>,
    total: AtomicU64,
}

impl ErrorCounts {
    /// Counts error replies with one code; none if that is empty.
    pub(crate) fn add(&self, code: &str, count: u64) {
        if code.is_empty() {
            return;
        }
        let mut counts = self.by_code.lock();
        let code =
            if counts.len() < CODES_MAX || counts.contains_key(code) { code } else { OTHERS }
                .to_owned();
        let errors = counts.entry(code).or_default();
        super::add(&self.total, count);
        errors.count += count;
        errors.latest_ms = clock::boot_millis();
    }

    /// Returns the replies with a code, if the latest one is recent at `now_ms`, in boot milliseconds.
    pub(crate) fn recent(&self, code: &str, now_ms: u64) -> Option<RecentErrors> {
        let ErrorCount { count, latest_ms } = *self.by_code.lock().get(code)?;
        let seconds_ago = now_ms.saturating_sub(latest_ms) / 1000;
        (seconds_ago < RECENT_S).then_some(RecentErrors { count, seconds_ago })
    }

    /// Returns each code with its number of replies.
    pub(crate) fn counts(&self) -> Vec<(String, u64)> {
        self.by_code.lock().iter().map(|(code, it)| (code.clone(), it.count)).collect()
    }

    /// Returns the number of error replies since the start. Like all counters of INFO it only rises.
    pub(crate) fn total(&self) -> u64 {
        super::get(&self.total)
    }

    /// Resets the counts by code.
    pub(super) fn reset(&self) {
        self.by_code.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_code_and_there_are_only_so_many_codes() {
        let errors = ErrorCounts::default();
        ["ERR", "WRONGTYPE", "", "ERR"].iter().for_each(|it| errors.add(it, 1));
        assert_eq!(errors.counts(), [("ERR".to_owned(), 2), ("WRONGTYPE".to_owned(), 1)]);
        let now_ms = clock::boot_millis();
        assert_eq!(errors.recent("ERR", now_ms).map(|it| it.count), Some(2));
        assert_eq!(errors.recent("ERR", now_ms + RECENT_S * 1000), None);
        for number in 0..2 * CODES_MAX {
            errors.add(&format!("CODE{number}"), 1);
        }
        assert_eq!((errors.counts().len(), errors.total()), (CODES_MAX + 1, 3 + 256));
        errors.reset();
        assert_eq!(errors.counts(), []);
    }
}
