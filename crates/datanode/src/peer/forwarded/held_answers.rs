//! The answers of one link that wait for replicas or for the disk.
//!
//! With replicas in sync mode, nearly every answer to a write waits for a moment. So these answers are kept in one list, and the link's own
//! task sends all those together that an acknowledgement has released. Each answer waits only for its own ticket, so a silent replica
//! delays no answer that does not need it.
//!
//! The list handles only the common case. An answer whose ticket fails, or that waits for long, leaves the list and gets a task of its
//! own, which sends keepalives and reports the failure.

use std::task::{Context, Poll};

use annulet_cluster::gate::{StreamId, Ticket, Verdict};

use super::FrameHeader;
use crate::durability::Durability;
use crate::durability::gate::GateWatch;

/// The list keeps the memory for this many bytes of answers while it is empty.
const KEPT_BYTES_MAX: usize = 64 * 1024;
/// The list keeps the memory for this many answers while it is empty.
const KEPT_ANSWERS_MAX: usize = 256;

/// The answers to forwarded commands that one link may not send yet, in the order in which their commands ran.
#[derive(Default)]
pub(crate) struct HeldAnswers {
    answers: Vec<ListedAnswer>,
    /// The bytes of all answers, one after the other.
    bytes: Vec<u8>,
    /// The number of answers at the start of the list that were pending at the latest check.
    checked: usize,
    /// The position up to which the log has to be written for these answers, or 0 if that write has been started.
    unflushed_position: u64,
    /// How often the link's task has yielded before it writes the log.
    yields: u8,
    watch: GateWatch,
}

/// One answer in [`HeldAnswers`].
pub(crate) struct ListedAnswer {
    pub(crate) frame: FrameHeader,
    pub(crate) ticket: Ticket,
    /// What the gate has said about the ticket at the latest check.
    pub(crate) verdict: Verdict,
    /// When the commands ran, in milliseconds since boot.
    pub(crate) held_ms: u64,
    /// The stream whose replica had not acknowledged the answer when it was last pending. It is `None` if only the log was missing.
    pub(crate) awaited: Option<StreamId>,
    length: usize,
}

impl HeldAnswers {
    pub(crate) fn len(&self) -> usize {
        self.answers.len()
    }

    /// Returns when the commands of the oldest answer ran, in milliseconds since boot.
    pub(crate) fn oldest_ms(&self) -> Option<u64> {
        self.answers.first().map(|answer| answer.held_ms)
    }

    /// Adds an answer that may be sent when `ticket` has passed.
    pub(crate) fn push(&mut self, frame: FrameHeader, ticket: Ticket, bytes: &[u8], now_ms: u64) {
        self.unflushed_position = self.unflushed_position.max(ticket.log_position());
        let length = bytes.len();
        let verdict = Poll::Pending;
        self.answers.push(ListedAnswer {
            frame,
            ticket,
            verdict,
            held_ms: now_ms,
            awaited: None,
            length,
        });
        self.bytes.extend_from_slice(bytes);
    }

    /// Checks the tickets, and starts a write of the log if they need one. Returns ready if some ticket has passed or failed. The caller
    /// must then [remove](Self::remove) those answers.
    pub(crate) fn poll(&mut self, durability: &Durability, context: &Context<'_>) -> Poll<()> {
        if self.answers.is_empty() {
            return Poll::Pending;
        }
        if let Some(log) = durability.log().filter(|_| self.unflushed_position > 0)
            && log.poll_flush(self.unflushed_position, &mut self.yields, context).is_ready()
        {
            self.unflushed_position = 0;
        }
        let mut decided = 0;
        // This comes after the flush, because a write by this thread wakes no task.
        durability.gate.watch(&mut self.watch, context, |progress, has_changed| {
            let first = if has_changed { 0 } else { self.checked };
            for answer in &mut self.answers[first..] {
                answer.verdict = progress.check(&answer.ticket);
                match answer.verdict {
                    Poll::Ready(_) => decided += 1,
                    Poll::Pending => answer.awaited = progress.awaited_stream(&answer.ticket),
                }
            }
            decided < self.answers.len()
        });
        self.checked = self.answers.len();
        if decided > 0 { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Calls `take` with each answer and its bytes, and removes the answers for which it returns true.
    pub(crate) fn remove(&mut self, mut take: impl FnMut(&ListedAnswer, &[u8]) -> bool) {
        let mut index = 0;
        let mut start = 0;
        let mut kept_bytes = 0;
        let checked = self.checked;
        self.answers.retain(|answer| {
            let bytes = start..start + answer.length;
            let is_taken = take(answer, &self.bytes[bytes.clone()]);
            if is_taken {
                self.checked -= usize::from(index < checked);
            } else {
                self.bytes.copy_within(bytes, kept_bytes);
                kept_bytes += answer.length;
            }
            (index, start) = (index + 1, start + answer.length);
            !is_taken
        });
        self.bytes.truncate(kept_bytes);
        if self.answers.is_empty() {
            self.answers.shrink_to(KEPT_ANSWERS_MAX);
            self.bytes.shrink_to(KEPT_BYTES_MAX);
        }
    }
}
