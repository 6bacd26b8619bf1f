//! Estimates how long requests to another node are queued, from the round trips of reads.

use std::cell::Cell;

/// The time by which the latest round trips on a link have exceeded its shortest one. It rises when the other node or its network
/// is overloaded. Distance alone does not raise it, and neither does a single slow command.
#[derive(Debug, Default)]
pub(crate) struct QueueDelay {
    shortest_ms: Cell<Option<u64>>,
    /// When the request of the latest sample was sent, and how long its round trip took.
    latest: Cell<(u64, u64)>,
    delay_ms: Cell<u64>,
}

impl QueueDelay {
    /// Adds the round trip of a read. Both times are in milliseconds since boot.
    #[inline]
    pub(crate) fn add_sample(&self, sent_ms: u64, received_ms: u64) {
        let (previous_sent_ms, previous_ms) = self.latest.get();
        // A request that was overtaken has waited for its slot, and not in a queue. Requests that left together count once.
        if sent_ms <= previous_sent_ms {
            return;
        }
        let round_trip_ms = received_ms.saturating_sub(sent_ms);
        let shortest_ms = self.shortest_ms.get().map_or(round_trip_ms, |it| it.min(round_trip_ms));
        self.shortest_ms.set(Some(shortest_ms));
        self.latest.set((sent_ms, round_trip_ms));
        self.delay_ms.set(round_trip_ms.min(previous_ms).saturating_sub(shortest_ms));
    }

    /// Returns the delay in milliseconds. It is 0 if no sample has arrived for a whole round trip.
    #[inline]
    pub(crate) fn millis(&self, now_ms: u64) -> u64 {
        let (sent_ms, round_trip_ms) = self.latest.get();
        if now_ms <= sent_ms + 2 * round_trip_ms { self.delay_ms.get() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delay right after these samples, each of which is a send time and a round trip.
    fn delay_after(samples: &[(u64, u64)]) -> u64 {
        let delay = QueueDelay::default();
        let mut now_ms = 0;
        for &(sent_ms, round_trip_ms) in samples {
            now_ms = sent_ms + round_trip_ms;
            delay.add_sample(sent_ms, now_ms);
        }
        assert_eq!(delay.millis(now_ms + 1000), 0, "old samples do not count");
        delay.millis(now_ms)
    }

    #[test]
    fn only_a_queue_counts_as_a_delay() {
        assert_eq!(delay_after(&[(1, 2), (10, 42), (20, 50)]), 40);
        assert_eq!(delay_after(&[(1, 2), (10, 42), (20, 50), (80, 2)]), 0, "the queue is gone");
        assert_eq!(delay_after(&[(1, 40), (10, 40), (20, 40)]), 0, "a distant node");
        assert_eq!(delay_after(&[(1, 2), (10, 90), (10, 90)]), 0, "one slow moment");
        assert_eq!(delay_after(&[(30, 2), (10, 90), (20, 90)]), 0, "a slow slot");
    }
}
