//! Tells the receiver of a link how old a request is, so that a request which the network has delayed does not run (rule R24 in
//! docs/internals/protocol.md).
//!
//! For example, a client sends FLUSHALL during a network partition, gets `-INDETERMINATE`, and later writes new keys. The FLUSHALL
//! must not run when it finally arrives. The [fence](crate::state::slots::fence) stops such a request only if its slot has had
//! another owner meanwhile.
//!
//! The *link time* is the number of milliseconds since the receiver accepted the link, measured by the receiver's clock. The sender
//! estimates the link time, and sends it in a `TIME` frame before its requests. If the estimate is far off when it arrives, the
//! receiver corrects it with a `TIME` frame of its own. The receiver answers a request that is too old with "did not run". So a
//! wrong estimate only costs one round trip.
//!
//! The age of a request is measured only up to the end of the link's last silence. A link that is merely congested therefore
//! expires nothing. Its sender is still waiting, and a repeated request would be just as late.
//!
//! Each `TIME` frame also renews the link's [`PopLease`], so the sender repeats the frame while it has unanswered requests.

use core::fmt::NumBuffer;

use annulet_cluster::mutant::{self, Mutant};
use annulet_resp::write_request;

use super::connect::OPEN_TIMEOUT;
use super::fragments::FrameWriter;
use super::wire::decimal;
use crate::blocked_clients::PopLease;

/// A node sends at most one timestamp (a `TIME` message) per connection in this many milliseconds. The receiving node uses the
/// timestamps to detect delayed requests.
const TIMESTAMP_INTERVAL_MS: u64 = 100;
/// While a link has unanswered requests and no new ones, the next timestamp follows this many milliseconds after it was due.
const RENEWAL_DELAY_MS: u64 = 300;
/// The [`PopLease`] that a timestamp renews has ended this many milliseconds after the timestamp was queued. The sender's estimate of
/// the link time is ahead by at most the time that it took to open the link. The rest allows for clocks of different speeds.
pub(crate) const POP_LEASE_END_MS: u64 =
    PopLease::DURATION_MS + OPEN_TIMEOUT.as_millis() as u64 + 100;
/// Requests between nodes are timestamped with the sending node's estimate of the connection's age. The receiving node sends a
/// correction if the estimate is off by more than this many milliseconds.
const ERROR_MS_MAX: u64 = 250;

/// A connection from another node counts as interrupted if no message arrives for this many milliseconds. Only requests that were
/// delayed by such a gap can be declined as too old.
const SILENCE_MS: u64 = 500;

/// The clock with which this node timestamps its requests to another node, so that delayed requests can be declined there. It
/// estimates the time since the other node accepted the connection, because the two nodes share no clock.
#[derive(Debug, Default)]
pub(crate) struct SenderClock {
    /// The age of the connection at the moment `boot_ms`, in milliseconds.
    link_ms: u64,
    /// The moment at which the connection had the age `link_ms`, in milliseconds since this machine booted.
    boot_ms: u64,
    /// The time from which the next request must be preceded by a new timestamp (a `TIME` message), in milliseconds since boot.
    due_ms: u64,
}

impl SenderClock {
    /// Creates the clock of a connection that is `link_ms` milliseconds old at `now_ms`, which is in milliseconds since boot.
    pub(crate) fn new(link_ms: u64, now_ms: u64) -> Self {
        Self { link_ms, boot_ms: now_ms, due_ms: 0 }
    }

    /// Queues a timestamp (a `TIME` message) for the following requests, unless the previous timestamp is recent.
    #[inline]
    pub(crate) fn stamp(&mut self, now_ms: u64, output: &mut FrameWriter) {
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + TIMESTAMP_INTERVAL_MS;
            write_time(self.link_ms.saturating_add(now_ms.saturating_sub(self.boot_ms)), output);
        }
    }

    /// Queues a timestamp if the link's [`PopLease`] needs one.
    pub(crate) fn renew_lease(&mut self, now_ms: u64, output: &mut FrameWriter) {
        if now_ms >= self.due_ms + RENEWAL_DELAY_MS {
            self.stamp(now_ms, output);
        }
    }
}

/// Decides whether the network has delayed a request from another node for so long that it must not run. Both nodes measure time from
/// the moment at which this node accepted the connection.
#[derive(Debug)]
pub(crate) struct ReceiverClock {
    /// The time at which this node accepted the connection, in milliseconds since boot.
    accepted_ms: u64,
    /// When the arriving requests were sent, in milliseconds since the connection was accepted. It comes from the sending node's
    /// latest timestamp, and is `None` before the first timestamp.
    sent_ms: Option<u64>,
    /// When the latest message arrived, in milliseconds since the connection was accepted.
    heard_ms: u64,
    /// When messages began to arrive again after the latest long gap, in milliseconds since the connection was accepted.
    resumed_ms: u64,
    /// A request that is older than this many milliseconds does not run.
    age_ms_max: u64,
    pub(crate) lease: PopLease,
}

impl ReceiverClock {
    /// Creates the clock for a connection that this node accepted at `accepted_ms`. A request that the network delays for more than
    /// half of `peer_timeout_ms` is too old to run.
    pub(crate) fn new(accepted_ms: u64, peer_timeout_ms: u64) -> Self {
        Self {
            accepted_ms,
            sent_ms: None,
            heard_ms: 0,
            resumed_ms: 0,
            age_ms_max: peer_timeout_ms / 2,
            lease: PopLease::default(),
        }
    }

    /// Records the timestamp `sent_ms`, which says when the other node sent the following requests. If it is far from this node's
    /// clock, queues a correction for the other node.
    pub(crate) fn take_time(&mut self, sent_ms: u64, now_ms: u64, output: &mut FrameWriter) {
        self.sent_ms = Some(sent_ms);
        let link_ms = now_ms.saturating_sub(self.accepted_ms);
        // The lease counts from the sending, because a timestamp may arrive long after its sender has given the link up.
        self.lease.renew(self.accepted_ms + sent_ms.min(link_ms));
        if link_ms.abs_diff(sent_ms) > ERROR_MS_MAX {
            write_time(link_ms, output);
        }
    }

    /// Records that a message has arrived from the other node. If a long gap preceded the message, also records the end of that gap,
    /// up to which the delay of requests is measured.
    pub(crate) fn note_frame(&mut self, now_ms: u64) {
        let link_ms = now_ms.saturating_sub(self.accepted_ms);
        if link_ms >= self.heard_ms + SILENCE_MS {
            self.resumed_ms = link_ms;
        }
        self.heard_ms = link_ms;
    }

    /// Returns when the latest message arrived, in milliseconds since boot.
    pub(crate) fn heard_at_ms(&self) -> u64 {
        self.accepted_ms + self.heard_ms
    }

    /// Returns whether the request that has just arrived is too old to run.
    pub(crate) fn has_expired(&self) -> bool {
        self.sent_ms
            .is_some_and(|sent_ms| self.resumed_ms.saturating_sub(sent_ms) > self.age_ms_max)
            && !mutant::is(Mutant::M30)
    }
}

fn write_time(link_ms: u64, output: &mut FrameWriter) {
    let mut digits = NumBuffer::new();
    output.add_control(|out| write_request(out, [b"TIME", decimal(&mut digits, link_ms)]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_expire_in_a_silence_and_not_in_a_queue_that_moves() {
        let mut clock = ReceiverClock::new(0, 3000);
        let mut output = FrameWriter::default();
        let mut has_expired = |sent_ms, now_ms| {
            clock.note_frame(now_ms);
            clock.take_time(sent_ms, now_ms, &mut output);
            clock.has_expired()
        };
        assert!((0..100).all(|step| !has_expired(step * 10, step * 100)), "nine seconds behind");
        assert!(has_expired(9000, 20_000));
        assert!(has_expired(18_000, 20_001));
        assert!(!has_expired(19_000, 20_002));
        assert!(!has_expired(90_000, 90_001), "after an idle time");
    }
}
