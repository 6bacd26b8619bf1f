//! The reply gate of a node, shared between its threads. The rules are in [`annulet_cluster::gate`]; this file adds a mutex and wakers.
//!
//! A task checks its ticket and registers its waker under the mutex, and every event takes the same mutex. So a task either sees an
//! event or is woken by it. The mutex is taken a few times for each batch of requests, for each command whose messages are held, and
//! for each acknowledgement. It is not taken for a reply that waits for nothing. `tests/interleavings.rs` checks this file with loom.

use std::sync::Arc;
use std::task::{Context, Waker};

use annulet_cluster::gate::{Gate, GateEvent, GateProgress, Ticket, Verdict};

use super::positions::{LogPositions, StreamOffsets};
use super::sync::{Mutex, MutexGuard};

/// The reply gate of one node.
#[derive(Debug)]
pub(crate) struct ReplyGate {
    state: Mutex<LockedGate>,
    /// The positions of the log, if the node has a data directory.
    log: Option<Arc<LogPositions>>,
}

#[derive(Debug, Default)]
struct LockedGate {
    gate: Gate<Waker>,
    /// The number of tasks that were woken so far.
    wake_count: u64,
}

/// A task's record of the ticket for which it has asked to be woken. With it, the task does not ask again each time that it is polled.
#[derive(Debug, Default)]
pub(crate) struct GateRegistration {
    ticket: Ticket,
    /// The gate's count of woken tasks at the time. While that count is unchanged, the gate still has the task's waker.
    wake_count: u64,
}

impl GateRegistration {
    /// Returns the position of the log that the task last waited for, or 0.
    pub(crate) fn log_position(&self) -> u64 {
        self.ticket.log_position()
    }
}

impl LockedGate {
    fn step(&mut self, event: GateEvent) {
        // Waking only puts the task into its runtime's queue, and the runtime never calls the gate with that queue locked.
        self.gate.step(event, |waker, _| {
            self.wake_count += 1;
            waker.wake();
        });
    }
}

impl ReplyGate {
    pub(crate) fn new(log: Option<Arc<LogPositions>>) -> Self {
        Self { state: Mutex::new(LockedGate::default()), log }
    }

    /// Locks the gate, and tells it how far the log has come.
    fn lock(&self) -> MutexGuard<'_, LockedGate> {
        let mut state = self.state.lock();
        // The log is read under the mutex, so the gate never gets an older state after a newer one.
        if let Some(log) =
            self.log.as_ref().map(|it| it.state()).filter(|it| *it != state.gate.log())
        {
            state.step(GateEvent::LogProgress(log));
        }
        state
    }

    /// Wakes the tasks whose tickets have passed or failed because of the log. The log writer calls this after each of its steps.
    pub(crate) fn note_log_progress(&self) {
        drop(self.lock());
    }

    /// Registers a new stream. No ticket may name the stream before this.
    pub(crate) fn open_stream(&self, stream: &StreamOffsets) {
        self.lock().step(GateEvent::StreamOpened(stream.id));
    }

    /// Notes that the replica of a stream has applied the records before an offset.
    pub(crate) fn acknowledge(&self, stream: &StreamOffsets, offset: u64) {
        stream.acknowledge(offset);
        self.lock().step(GateEvent::Acknowledged { stream: stream.id, offset });
    }

    /// Fails the tickets that wait for the replica of a stream, until its next acknowledgement.
    pub(crate) fn note_unresponsive(&self, stream: &StreamOffsets) {
        self.lock().step(GateEvent::Unresponsive(stream.id));
    }

    /// Fails all tickets that were issued so far for a stream. The caller holds the lock of the slot that is the reason.
    pub(crate) fn revoke(&self, stream: &StreamOffsets) {
        let generation = stream.next_generation();
        self.lock().step(GateEvent::Revoked { stream: stream.id, generation });
    }

    /// Makes the tickets that wait for a stream wait for a position of the log instead. With position 0 they pass.
    pub(crate) fn close_stream(&self, stream: &StreamOffsets, log_position: u64) {
        self.lock().step(GateEvent::StreamClosed { stream: stream.id, log_position });
    }

    /// Returns whether the reply with this ticket may be sent.
    pub(crate) fn check(&self, ticket: &Ticket) -> Verdict {
        if ticket.is_empty() { Verdict::Ready(Ok(())) } else { self.lock().gate.check(ticket) }
    }

    /// Checks a ticket. If the ticket is pending, the task is woken when it has passed or failed.
    pub(crate) fn poll(
        &self,
        ticket: &Ticket,
        registration: &mut GateRegistration,
        context: &Context<'_>,
    ) -> Verdict {
        let mut state = self.lock();
        // A task that was woken may find its ticket pending again, for example if a silent replica has answered meanwhile.
        if registration.wake_count == state.wake_count && registration.ticket == *ticket {
            return state.gate.check(ticket);
        }
        let verdict = state.gate.check_or_wait(ticket, || context.waker().clone());
        if verdict.is_pending() {
            *registration =
                GateRegistration { ticket: ticket.clone(), wake_count: state.wake_count };
        }
        verdict
    }

    /// Returns a copy of the gate's state, with which the tickets that exist now can be checked without the mutex.
    pub(crate) fn progress(&self) -> GateProgress {
        self.lock().gate.progress().clone()
    }

    /// Returns a ticket without the streams that have acknowledged it or are closed.
    pub(crate) fn unacknowledged_part(&self, ticket: &Ticket) -> Ticket {
        self.lock().gate.unacknowledged_part(ticket)
    }

    /// Returns the number of tasks that wait at the gate.
    #[cfg(annulet_sim)]
    pub(crate) fn waiter_count(&self) -> usize {
        self.lock().gate.waiter_count()
    }
}
