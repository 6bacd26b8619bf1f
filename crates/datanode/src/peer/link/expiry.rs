//! Tells the receiver of a link how old a request is, so that a request which the network has delayed does not run (rule R24 in
//! docs/protocol.md).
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

use annulet_cluster::mutant::{self, Mutant};
use annulet_resp::write_request;

use super::fragments::FrameWriter;
use super::wire::{DIGITS_MAX, decimal};

/// The sender writes at most one `TIME` frame in this many milliseconds.
const TIMESTAMP_INTERVAL_MS: u64 = 100;
/// The receiver corrects the sender's estimate of the link time if it is off by more than this many milliseconds.
const ERROR_MS_MAX: u64 = 250;

/// A link counts as silent if no frame arrives for this many milliseconds.
const SILENCE_MS: u64 = 500;

/// The sender's estimate of the link time, which is the time since the receiver accepted the link.
#[derive(Debug, Default)]
pub(crate) struct SenderClock {
    /// The link time at the moment `boot_ms`, in milliseconds.
    link_ms: u64,
    /// The moment at which the sender learned the link time, in milliseconds since boot.
    boot_ms: u64,
    /// From this time on, the next request needs a new `TIME` frame. It is in milliseconds since boot.
    due_ms: u64,
}

impl SenderClock {
    /// Creates a clock that shows the link time `link_ms` at the moment `now_ms`, which is in milliseconds since boot.
    pub(crate) fn new(link_ms: u64, now_ms: u64) -> Self {
        Self { link_ms, boot_ms: now_ms, due_ms: 0 }
    }

    /// Adds a `TIME` frame to the output, unless the previous `TIME` frame is recent.
    #[inline]
    pub(crate) fn stamp(&mut self, now_ms: u64, output: &mut FrameWriter) {
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + TIMESTAMP_INTERVAL_MS;
            write_time(self.link_ms.saturating_add(now_ms.saturating_sub(self.boot_ms)), output);
        }
    }
}

/// Decides at the receiver of a link whether a request is too old to run. The *link time* is the time since it accepted the link.
#[derive(Debug)]
pub(crate) struct ReceiverClock {
    /// The time at which the receiver accepted the link, in milliseconds since boot.
    accepted_ms: u64,
    /// The link time at which the current requests were sent, according to the sender's last `TIME` frame.
    sent_ms: Option<u64>,
    /// The link time at which the last frame arrived.
    heard_ms: u64,
    /// The link time at which the last silence ended.
    resumed_ms: u64,
    /// A request that is older than this many milliseconds does not run.
    age_ms_max: u64,
}

impl ReceiverClock {
    /// Creates the clock for a link that was accepted at `accepted_ms`. Requests expire after half of `peer_timeout_ms`.
    pub(crate) fn new(accepted_ms: u64, peer_timeout_ms: u64) -> Self {
        Self {
            accepted_ms,
            sent_ms: None,
            heard_ms: 0,
            resumed_ms: 0,
            age_ms_max: peer_timeout_ms / 2,
        }
    }

    /// Records a `TIME` frame of the sender. If the sender's clock is far off, it adds a `TIME` frame with the true value to the
    /// output.
    pub(crate) fn take_time(&mut self, sent_ms: u64, now_ms: u64, output: &mut FrameWriter) {
        self.sent_ms = Some(sent_ms);
        let link_ms = now_ms.saturating_sub(self.accepted_ms);
        if link_ms.abs_diff(sent_ms) > ERROR_MS_MAX {
            write_time(link_ms, output);
        }
    }

    /// Records that a frame has arrived, which ends any silence of the link.
    pub(crate) fn note_frame(&mut self, now_ms: u64) {
        let link_ms = now_ms.saturating_sub(self.accepted_ms);
        if link_ms >= self.heard_ms + SILENCE_MS {
            self.resumed_ms = link_ms;
        }
        self.heard_ms = link_ms;
    }

    /// Returns whether the request that has just arrived is too old to run.
    pub(crate) fn has_expired(&self) -> bool {
        self.sent_ms
            .is_some_and(|sent_ms| self.resumed_ms.saturating_sub(sent_ms) > self.age_ms_max)
            && !mutant::is(Mutant::M30)
    }
}

fn write_time(link_ms: u64, output: &mut FrameWriter) {
    let mut digits = [0; DIGITS_MAX];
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
