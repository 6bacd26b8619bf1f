//! The reply gate decides when the reply to a command may be sent (R7, R20).
//!
//! A command runs at once and unlocks its slots. Its reply must not show the client anything that a failover or a restart can still
//! undo. So the command gets a [`Ticket`], which names what the replicas and the log have to acknowledge first. The [`Gate`] hears
//! of every acknowledgement and every failure, and answers for each ticket: send the reply, wait, or send an error instead.
//!
//! An owner has one *replication stream* to each node that holds replicas of its slots. A place in a stream is an *offset*, and a
//! place in the log is a *position*. Both count bytes, and both only rise.
//!
//! ```text
//! SET k v    its record ends at offset 120 of stream 1 and at position 900 of the log
//!            ticket: { stream 1 up to 120, log up to 900 }             pending
//! event      LogProgress { position: 900 }                             pending
//! event      Acknowledged { stream: 1, offset: 120 }                   passed: the client gets OK
//! ```
//!
//! The DataNode keeps its gate behind one mutex. The model check runs the same code through every order of events.

use std::collections::{BTreeMap, VecDeque};
use std::task::Poll;

use smallvec::SmallVec;

use crate::mutant::{self, Mutant};

/// The number of closed streams that the gate remembers. A ticket for a stream that it has forgotten fails.
const CLOSED_STREAMS_MAX: usize = 1024;

/// The number of a replication stream. An owner numbers its streams from 1, and never uses a number twice.
pub type StreamId = u64;

/// The stream of a node's [protection reports](crate::protection). Its offsets are the numbers of the reports, and the NameNode or a
/// majority of the members acknowledges them.
pub const PROTECTION_STREAM: StreamId = StreamId::MAX;

/// Whether a reply may be sent now, has to wait, or must be replaced by an error.
pub type Verdict = Poll<Result<(), NotAcknowledged>>;

/// Why a held reply is replaced by an error. The command has run, but its effects may not last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum NotAcknowledged {
    /// This node has lost the slot, or the slot has lost a replica that `min-replicas-to-write` requires. The ticket never passes.
    Revoked,
    /// A replica has been silent for too long. The ticket may still pass if the replica returns or is removed.
    ReplicaUnresponsive,
    /// The log cannot be written. The ticket may still pass if the disk recovers.
    DiskFailed,
    /// This node could not report that the slot is protected. The ticket may still pass if the node gets in touch again.
    Unprotected,
}

/// What the replicas and the log have to acknowledge before a reply may be sent. The default ticket waits for nothing.
#[must_use = "the reply must not be sent before this ticket has passed the gate"]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Ticket {
    /// There is at most one entry for each stream.
    streams: SmallVec<StreamOffset, 2>,
    /// The position that the log has to reach, or 0.
    log_position: u64,
}

/// The end of a record in one replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StreamOffset {
    /// The stream that carries the record.
    pub stream: StreamId,
    /// The stream's generation when the command ran. It rises with each [`GateEvent::Revoked`].
    pub generation: u64,
    /// The offset after the record.
    pub offset: u64,
}

/// Something that has happened to a replication stream or to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GateEvent {
    /// A stream begins. It has generation 0 and has acknowledged nothing.
    StreamOpened(StreamId),
    /// A replica has applied all records that end at or before an offset. This also shows that the replica is responsive.
    Acknowledged {
        /// The stream to the replica.
        stream: StreamId,
        /// The offset is never lower than in an earlier event.
        offset: u64,
    },
    /// A replica has been silent for so long that replies do not wait for it any more. They fail until it answers again.
    Unresponsive(StreamId),
    /// All tickets that were issued so far for a stream fail, because this node has lost one of the stream's slots, or because such a
    /// slot has lost a replica that it needs.
    ///
    /// This event must come before the stream can close or carry a newer topology. A replica acknowledges the frames of a newer
    /// topology even if it has skipped their records.
    Revoked {
        /// The stream.
        stream: StreamId,
        /// The generation of the tickets that are issued from now on.
        generation: u64,
    },
    /// The NameNode has removed the replica from its last slot, so replies no longer wait for it (R6).
    ///
    /// Replies that it has not acknowledged wait until the log contains that removal. Otherwise the removed replica could count as
    /// in sync again, if this node crashed and the NameNode lost its store (R20).
    StreamClosed {
        /// The stream to the replica.
        stream: StreamId,
        /// The position after the record of the removal, or 0 if there is no log.
        log_position: u64,
    },
    /// The log has advanced, has failed, or works again.
    LogProgress(LogState),
}

/// How far the log has come. A node without a data directory keeps the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct LogState {
    /// The records before this position are as durable as the setting `fsync` requires.
    pub position: u64,
    /// Whether the log cannot be written now.
    pub has_failed: bool,
}

/// The state of the reply gate of one node. A `W` stands for whatever waits with a ticket, such as the waker of a task.
#[derive(Debug, Clone, Hash)]
pub struct Gate<W> {
    progress: GateProgress,
    /// The ids of the closed streams that are still remembered, oldest first.
    closed: VecDeque<StreamId>,
    /// Every ticket in this list is pending.
    waiting: Vec<(Ticket, W)>,
}

/// How far the streams and the log have come. A verdict depends only on this and on the ticket.
#[derive(Debug, Clone, Default, Hash)]
pub struct GateProgress {
    streams: BTreeMap<StreamId, StreamState>,
    log: LogState,
}

#[derive(Debug, Clone, Copy, Default, Hash)]
struct StreamState {
    acknowledged: u64,
    generation: u64,
    is_unresponsive: bool,
    /// When the stream is closed, this is the log position that replaces the replica's acknowledgement.
    removal_position: Option<u64>,
}

/// Returns whether a command has to append an empty record to the streams of its slot, and wait for that record.
///
/// A reply needs proof that no replica had been promoted when its command ran (R7). A replica gives that proof by acknowledging a
/// record that was made after the command began. A lease gives the same proof without a round trip.
#[inline]
pub fn needs_confirmation(has_written: bool, has_all_leases: impl FnOnce() -> bool) -> bool {
    !has_written && !has_all_leases() && !mutant::is(Mutant::M21)
}

impl Ticket {
    /// Returns a ticket that never passes. It is for a command whose slot was lost while the command ran.
    pub fn revoked() -> Self {
        let mut ticket = Self::default();
        // No stream has the number 0, and a ticket for an unknown stream fails.
        ticket.wait_for_replica(StreamOffset { stream: 0, generation: 0, offset: 0 });
        ticket
    }

    /// Returns whether there is nothing to wait for.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty() && self.log_position == 0
    }

    /// Returns whether the ticket waits for any replica.
    pub fn waits_for_replicas(&self) -> bool {
        self.streams.iter().any(|it| it.stream != PROTECTION_STREAM)
    }

    /// Returns the position that the log has to reach, or 0.
    #[inline]
    pub fn log_position(&self) -> u64 {
        self.log_position
    }

    /// Returns the offset that the replica of a stream has to acknowledge, or 0.
    pub fn offset_in(&self, stream: StreamId) -> u64 {
        self.streams.iter().find(|it| it.stream == stream).map_or(0, |it| it.offset)
    }

    /// Makes the ticket also wait until a replica has acknowledged a record.
    #[inline]
    pub fn wait_for_replica(&mut self, record: StreamOffset) {
        match self.streams.iter_mut().find(|it| it.stream == record.stream) {
            None => self.streams.push(record),
            Some(known) => {
                known.offset = known.offset.max(record.offset);
                // The older generation counts, so that the ticket fails if either record was revoked.
                known.generation = match mutant::is(Mutant::M23) {
                    false => known.generation.min(record.generation),
                    true => known.generation.max(record.generation),
                };
            }
        }
    }

    /// Makes the ticket also wait until the log has reached a position.
    #[inline]
    pub fn wait_for_log(&mut self, position: u64) {
        self.log_position = self.log_position.max(position);
    }

    /// Adds what another ticket waits for. The result passes only if both tickets would pass.
    #[inline]
    pub fn merge(&mut self, other: &Self) {
        self.wait_for_log(other.log_position);
        other.streams.iter().for_each(|record| self.wait_for_replica(*record));
    }
}

impl<W> Default for Gate<W> {
    fn default() -> Self {
        Self { progress: GateProgress::default(), closed: VecDeque::new(), waiting: Vec::new() }
    }
}

impl<W> Gate<W> {
    /// Applies an event. Then calls `release` for each waiter whose ticket has passed or failed, in the order of their arrival.
    ///
    /// # Panics
    /// If a stream is opened or closed twice, or if an acknowledged offset or the position of the log falls.
    pub fn step(
        &mut self,
        event: GateEvent,
        mut release: impl FnMut(W, Result<(), NotAcknowledged>),
    ) {
        self.apply(event);
        let progress = &self.progress;
        let verdict = std::cell::Cell::new(Poll::Pending);
        let is_decided = |(ticket, _): &mut (Ticket, W)| {
            verdict.set(progress.check(ticket));
            verdict.get().is_ready()
        };
        for (_, waiter) in self.waiting.extract_if(.., is_decided) {
            if let Poll::Ready(outcome) = verdict.get() {
                release(waiter, outcome);
            }
        }
    }

    fn apply(&mut self, event: GateEvent) {
        let GateProgress { streams, log } = &mut self.progress;
        // The task of a closed stream may report an event long after the gate has forgotten the stream. Such an event is ignored.
        match event {
            GateEvent::StreamOpened(stream) => {
                let known = streams.insert(stream, StreamState::default());
                assert!(stream > 0 && known.is_none(), "stream {stream} is not new");
            }
            GateEvent::Acknowledged { stream, offset } => {
                let Some(state) = streams.get_mut(&stream) else { return };
                assert!(offset >= state.acknowledged, "stream {stream} went back to {offset}");
                state.acknowledged = offset;
                state.is_unresponsive = false;
            }
            GateEvent::Unresponsive(stream) => {
                let Some(state) = streams.get_mut(&stream) else { return };
                state.is_unresponsive = true;
            }
            GateEvent::Revoked { stream, generation } => {
                let Some(state) = streams.get_mut(&stream) else { return };
                // Two threads may revoke for different slots, and arrive here in either order.
                state.generation = state.generation.max(generation);
            }
            GateEvent::StreamClosed { stream, log_position } => {
                let state = streams.get_mut(&stream).filter(|it| it.removal_position.is_none());
                state.expect("only an open stream is closed").removal_position = Some(log_position);
                self.closed.push_back(stream);
                if self.closed.len() > CLOSED_STREAMS_MAX {
                    self.closed.pop_front().and_then(|oldest| streams.remove(&oldest));
                }
            }
            GateEvent::LogProgress(state) => {
                assert!(state.position >= log.position, "the log went back to {}", state.position);
                *log = state;
            }
        }
    }

    /// Returns whether the reply with this ticket may be sent.
    pub fn check(&self, ticket: &Ticket) -> Verdict {
        self.progress.check(ticket)
    }

    /// Checks a ticket. If the ticket is pending, a later [`step`](Self::step) releases the waiter that `waiter` creates.
    pub fn check_or_wait(&mut self, ticket: &Ticket, waiter: impl FnOnce() -> W) -> Verdict {
        let verdict = self.check(ticket);
        if verdict.is_pending() {
            self.waiting.push((ticket.clone(), waiter()));
        }
        verdict
    }

    /// Returns a ticket without the streams that have acknowledged it or are closed.
    pub fn unacknowledged_part(&self, ticket: &Ticket) -> Ticket {
        let is_awaited = |record: &&StreamOffset| {
            let state = self.progress.streams.get(&record.stream);
            state.is_some_and(|it| it.removal_position.is_none() && it.acknowledged < record.offset)
        };
        let streams = ticket.streams.iter().filter(is_awaited).copied().collect();
        Ticket { streams, log_position: ticket.log_position }
    }

    /// Returns the state of the log in the latest [`GateEvent::LogProgress`].
    pub fn log(&self) -> LogState {
        self.progress.log
    }

    /// Returns all that verdicts depend on. With a copy of it, many tickets can be checked while the gate goes on.
    pub fn progress(&self) -> &GateProgress {
        &self.progress
    }

    /// Returns the number of waiters.
    pub fn waiter_count(&self) -> usize {
        self.waiting.len()
    }
}

impl GateProgress {
    /// Returns a stream whose replica has not acknowledged its part of a ticket, even if that stream is closed.
    pub fn awaited_stream(&self, ticket: &Ticket) -> Option<StreamId> {
        let is_awaited = |record: &&StreamOffset| {
            self.streams.get(&record.stream).is_some_and(|it| it.acknowledged < record.offset)
        };
        ticket.streams.iter().find(is_awaited).map(|it| it.stream)
    }

    /// Returns whether the reply with this ticket may be sent. The ticket must not be newer than this state.
    pub fn check(&self, ticket: &Ticket) -> Verdict {
        let mut log_position = ticket.log_position;
        let mut replicas = Poll::Ready(Ok(()));
        for record in &ticket.streams {
            // A revocation comes before everything else. The slot may have been taken from this node because its disk hangs, so the
            // reply must not wait for the log.
            let is_valid =
                |it: &&StreamState| record.generation >= it.generation || mutant::is(Mutant::M20);
            let Some(state) = self.streams.get(&record.stream).filter(is_valid) else {
                return Poll::Ready(Err(NotAcknowledged::Revoked));
            };
            match state.removal_position {
                _ if state.acknowledged >= record.offset => {}
                Some(_) if mutant::is(Mutant::M22) => {}
                Some(removal) => log_position = log_position.max(removal),
                None if state.is_unresponsive && !mutant::is(Mutant::M25) => {
                    replicas = Poll::Ready(Err(match record.stream {
                        PROTECTION_STREAM => NotAcknowledged::Unprotected,
                        _ => NotAcknowledged::ReplicaUnresponsive,
                    }));
                }
                None if replicas == Poll::Ready(Ok(())) => replicas = Poll::Pending,
                None => {}
            }
        }
        if self.log.position >= log_position || mutant::is(Mutant::M24) {
            replicas
        } else if self.log.has_failed && !mutant::is(Mutant::M26) {
            Poll::Ready(Err(NotAcknowledged::DiskFailed))
        } else {
            Poll::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_fails_when_the_gate_has_forgotten_its_stream() {
        let mut gate = Gate::<()>::default();
        let mut open_and_close = |stream| {
            gate.step(GateEvent::StreamOpened(stream), |(), _| {});
            gate.step(GateEvent::StreamClosed { stream, log_position: 0 }, |(), _| {});
        };
        (1..=CLOSED_STREAMS_MAX as u64 + 1).for_each(&mut open_and_close);
        let verdicts = [1, 2].map(|stream| {
            let mut ticket = Ticket::default();
            ticket.wait_for_replica(StreamOffset { stream, generation: 0, offset: 1 });
            gate.check(&ticket)
        });
        assert_eq!(verdicts, [Poll::Ready(Err(NotAcknowledged::Revoked)), Poll::Ready(Ok(()))]);
    }

    #[test]
    fn a_revoked_ticket_stays_revoked_when_it_is_merged() {
        let mut ticket = Ticket::default();
        ticket.merge(&Ticket::revoked());
        assert_eq!(
            Gate::<()>::default().check(&ticket),
            Poll::Ready(Err(NotAcknowledged::Revoked))
        );
    }
}
