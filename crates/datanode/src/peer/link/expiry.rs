//! Tells the receiver of a link how old a request is, so that one which was held up in the network does not run (R24).
//!
//! The [fence](crate::state::slots::fence) stops a late request whose slot has had another owner. This module stops the others: for example a
//! FLUSHALL that has got `-INDETERMINATE` during a partition, and arrives after the client has written new keys.
//!
//! The *link time* is the time since the receiver has accepted the link, in milliseconds by the receiver's clock. The sender puts a frame
//! `TIME ms` with its estimate of the link time before its requests. If the estimate is far off when it arrives, the receiver answers with
//! a `TIME` frame that corrects it. A request that is too old is answered with "did not run". So a wrong estimate costs one round trip.
//!
//! The age counts only up to the end of the link's last silence. On a link that is merely congested the sender still waits, and a request
//! that it sent again would be just as late.

use annulet_cluster::mutant::{self, Mutant};
use annulet_resp::write_request;

use super::fragments::FrameWriter;
use super::wire::{DIGITS_MAX, decimal};

/// Requests share a `TIME` frame for this long, in milliseconds.
const TIMESTAMP_INTERVAL_MS: u64 = 100;
/// The receiver corrects an estimate that is off by more than this, in milliseconds.
const ERROR_MS_MAX: u64 = 250;

/// A link on which no frame arrives for this many milliseconds is silent.
const SILENCE_MS: u64 = 500;

/// The sender's estimate of the link time.
#[derive(Debug, Default)]
pub(crate) struct SenderClock {
    /// A link time, and the boot time in milliseconds at which it held.
    link_ms: u64,
    boot_ms: u64,
    /// The boot time from which the next request needs a new `TIME` frame.
    due_ms: u64,
}

impl SenderClock {
    /// Creates an estimate from the knowledge that the link time is `link_ms` at boot time `now_ms`.
    pub(crate) fn new(link_ms: u64, now_ms: u64) -> Self {
        Self { link_ms, boot_ms: now_ms, due_ms: 0 }
    }

    /// Adds a `TIME` frame to the output, unless the last one is recent.
    #[inline]
    pub(crate) fn stamp(&mut self, now_ms: u64, output: &mut FrameWriter) {
        if now_ms >= self.due_ms {
            self.due_ms = now_ms + TIMESTAMP_INTERVAL_MS;
            write_time(self.link_ms.saturating_add(now_ms.saturating_sub(self.boot_ms)), output);
        }
    }
}

/// The link time at the receiver, and the time at which the present requests were sent.
#[derive(Debug)]
pub(crate) struct ReceiverClock {
    /// The boot time at which the link was accepted, in milliseconds.
    accepted_ms: u64,
    /// The link time in the last `TIME` frame.
    sent_ms: Option<u64>,
    /// The link time at which the last frame arrived.
    heard_ms: u64,
    /// The link time at which the last silence ended.
    resumed_ms: u64,
    /// The greatest age at which a request still runs, in milliseconds.
    age_ms_max: u64,
}

impl ReceiverClock {
    /// Creates the clock of a link whose sender gives it up after `peer_timeout_ms` of silence.
    pub(crate) fn new(accepted_ms: u64, peer_timeout_ms: u64) -> Self {
        Self {
            accepted_ms,
            sent_ms: None,
            heard_ms: 0,
            resumed_ms: 0,
            age_ms_max: peer_timeout_ms / 2,
        }
    }

    /// Takes a `TIME` frame of the sender, and adds a correction to the output if one is needed.
    pub(crate) fn take_time(&mut self, sent_ms: u64, now_ms: u64, output: &mut FrameWriter) {
        self.sent_ms = Some(sent_ms);
        let link_ms = now_ms.saturating_sub(self.accepted_ms);
        if link_ms.abs_diff(sent_ms) > ERROR_MS_MAX {
            write_time(link_ms, output);
        }
    }

    /// Notes that a frame has arrived.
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
