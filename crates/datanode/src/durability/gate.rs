//! The reply gate of a node, shared between its threads. The rules are in [`annulet_cluster::gate`]; this file adds a mutex and wakers.
//!
//! A task checks its ticket and registers its waker under the mutex, and every event takes the same mutex. So a task either sees an
//! event or is woken by it. The mutex is taken a few times for each batch of requests, for each command whose messages are held, and
//! for each acknowledgement. It is not taken for a reply that waits for nothing. `tests/interleavings.rs` checks this file with loom.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Waker};

use annulet_cluster::gate::{Gate, GateEvent, GateProgress, StreamId, Ticket, Verdict};

use super::positions::{LogPositions, StreamOffsets};
use super::sync::{Mutex, MutexGuard};

/// Delays each reply of this node until the replicas and the log have acknowledged the writes that the reply depends on. All threads
/// of the node share this gate.
#[derive(Debug)]
pub(crate) struct ReplyGate {
    state: Mutex<LockedGate>,
    /// How far the log on disk has been written, or `None` if this node has no data directory.
    log: Option<Arc<LogPositions>>,
}

#[derive(Debug, Default)]
struct LockedGate {
    /// Each waiter has the [`GateRegistration::woken_by`] of its task.
    gate: Gate<(Waker, Arc<AtomicU64>)>,
    /// The number of tasks that were woken so far.
    wake_count: u64,
    /// The number of events so far.
    event_count: u64,
    /// The tasks that are woken by the next event, whatever it is.
    watchers: Vec<Waker>,
}

/// Remembers that a task has asked to be woken by the gate's next event. See [`ReplyGate::watch`].
#[derive(Debug, Default)]
pub(crate) struct GateWatch {
    /// The gate's number of events when the task registered. While that number is unchanged, the gate still has the task's waker.
    event_count: Option<u64>,
}

/// Remembers which acknowledgements of the replicas and the log a task is waiting for. This keeps the task from registering its waker
/// again at every poll.
#[derive(Debug, Default)]
pub(crate) struct GateRegistration {
    ticket: Ticket,
    /// How many tasks the gate had woken when this task registered. While that count is unchanged, the gate still has this task's
    /// waker.
    wake_count: u64,
    /// The stream whose acknowledgement has last woken the task, or 0 if it was another event.
    woken_by: Option<Arc<AtomicU64>>,
    /// The waker that the gate has got. A future gets another one when it moves to a task of its own.
    waker: Option<Waker>,
}

impl GateRegistration {
    /// Returns the stream whose acknowledgement has last woken the task, or `None` if it was another event.
    pub(crate) fn woken_by(&self) -> Option<StreamId> {
        self.woken_by.as_ref().map(|it| it.load(Relaxed)).filter(|stream| *stream > 0)
    }

    /// Returns the log position that the task last waited for, or 0 if it did not wait for the log.
    pub(crate) fn log_position(&self) -> u64 {
        self.ticket.log_position()
    }
}

impl LockedGate {
    fn step(&mut self, event: GateEvent) {
        let stream = if let GateEvent::Acknowledged { stream, .. } = event { stream } else { 0 };
        // Waking only puts the task into its runtime's queue, and the runtime never calls the gate with that queue locked.
        self.gate.step(event, |(waker, woken_by), _| {
            woken_by.store(stream, Relaxed);
            self.wake_count += 1;
            waker.wake();
        });
        self.event_count += 1;
        self.watchers.drain(..).for_each(Waker::wake);
    }
}

impl ReplyGate {
    pub(crate) fn new(log: Option<Arc<LogPositions>>) -> Self {
        Self { state: Mutex::new(LockedGate::default()), log }
    }

    /// Locks the gate's state, and updates it with the log's current progress. That may wake tasks whose replies wait for the log.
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

    /// Wakes the tasks whose waiting replies can now be sent because the log has advanced, or must fail because the disk has failed.
    /// The log writer thread calls this after each iteration of its loop.
    pub(crate) fn note_log_progress(&self) {
        drop(self.lock());
    }

    /// Registers a new replication stream. This must happen before any reply waits for that stream's replica.
    pub(crate) fn open_stream(&self, stream: &StreamOffsets) {
        self.lock().step(GateEvent::StreamOpened(stream.id));
    }

    /// Notes that a replica has applied its replication stream up to `offset`, and wakes the tasks whose replies can now be sent.
    pub(crate) fn acknowledge(&self, stream: &StreamOffsets, offset: u64) {
        stream.acknowledge(offset);
        self.lock().step(GateEvent::Acknowledged { stream: stream.id, offset });
    }

    /// Marks the replica of a replication stream as unresponsive. Replies that depend on it fail until its next acknowledgement.
    pub(crate) fn note_unresponsive(&self, stream: &StreamOffsets) {
        self.lock().step(GateEvent::Unresponsive(stream.id));
    }

    /// Fails all replies that now wait for the replica of a replication stream. This is needed when this node loses a slot, or a slot
    /// loses a required replica. The caller must hold the lock of that slot.
    pub(crate) fn revoke(&self, stream: &StreamOffsets) {
        let generation = stream.next_generation();
        self.lock().step(GateEvent::Revoked { stream: stream.id, generation });
    }

    /// Notes that a replication stream is closed, because its replica was removed. Replies that waited for that replica now wait until
    /// the log is written up to `log_position`. If `log_position` is 0, nothing replaces the wait for the replica.
    pub(crate) fn close_stream(&self, stream: &StreamOffsets, log_position: u64) {
        self.lock().step(GateEvent::StreamClosed { stream: stream.id, log_position });
    }

    /// Returns whether a reply may be sent, has failed, or must still wait. `ticket` names the records that the replicas and the log
    /// must acknowledge first.
    pub(crate) fn check(&self, ticket: &Ticket) -> Verdict {
        if ticket.is_empty() { Verdict::Ready(Ok(())) } else { self.lock().gate.check(ticket) }
    }

    /// Checks whether the replicas and the log have acknowledged the records that `ticket` names. If the result is pending, the task
    /// is woken when they have done so or have failed.
    pub(crate) fn poll(
        &self,
        ticket: &Ticket,
        registration: &mut GateRegistration,
        context: &Context<'_>,
    ) -> Verdict {
        let mut state = self.lock();
        // A task that was woken may find its ticket pending again, for example if a silent replica has answered meanwhile.
        if registration.wake_count == state.wake_count
            && registration.ticket == *ticket
            && registration.waker.as_ref().is_some_and(|it| it.will_wake(context.waker()))
        {
            return state.gate.check(ticket);
        }
        let verdict = state.gate.check_or_wait(ticket, || {
            (context.waker().clone(), Arc::clone(registration.woken_by.get_or_insert_default()))
        });
        if verdict.is_pending() {
            (registration.ticket, registration.wake_count) = (ticket.clone(), state.wake_count);
            registration.waker = Some(context.waker().clone());
        }
        verdict
    }

    /// Lets a task check many tickets at once, each of which may pass on its own. `check` is called under the gate's mutex, and returns
    /// whether some ticket is still pending. If so, the next event wakes the task.
    ///
    /// The second argument of `check` is false if there has been no event since the task's previous call. The tickets that were pending
    /// then need no new check.
    pub(crate) fn watch(
        &self,
        watch: &mut GateWatch,
        context: &Context<'_>,
        check: impl FnOnce(&GateProgress, bool) -> bool,
    ) {
        let mut state = self.lock();
        let has_changed = watch.event_count != Some(state.event_count);
        if check(state.gate.progress(), has_changed) && has_changed {
            state.watchers.push(context.waker().clone());
            watch.event_count = Some(state.event_count);
        }
    }

    /// Returns a snapshot of how far the replicas and the log have acknowledged. Replies that are already waiting can be checked
    /// against the snapshot without taking the mutex.
    pub(crate) fn progress(&self) -> GateProgress {
        self.lock().gate.progress().clone()
    }

    /// Returns a stream whose replica has not acknowledged its part of `ticket`, even if that stream is closed.
    pub(crate) fn awaited_stream(&self, ticket: &Ticket) -> Option<StreamId> {
        self.lock().gate.progress().awaited_stream(ticket)
    }

    /// Returns a copy of `ticket`, the list of acknowledgements that a reply needs. The copy omits the replicas that have already
    /// acknowledged or have been removed.
    pub(crate) fn unacknowledged_part(&self, ticket: &Ticket) -> Ticket {
        self.lock().gate.unacknowledged_part(ticket)
    }

    /// Returns the number of tasks that wait for an acknowledgement from a replica or the log.
    #[cfg(annulet_sim)]
    pub(crate) fn waiter_count(&self) -> usize {
        self.lock().gate.waiter_count()
    }
}
