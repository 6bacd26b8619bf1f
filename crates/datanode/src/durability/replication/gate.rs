//! The reply gate: in sync mode no client sees what a failover can undo (R7).
//!
//! A command runs at once and unlocks its slots. Its reply, also that of a read or an error, is held until the in-sync replicas have
//! acknowledged the last record of those slots, and the node's log has it.

use std::future::poll_fn;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Waker};

use annulet_resp::Error;
use annulet_ring::Slot;

use super::{Replication, ReplicationStream};
use crate::durability::log_queue::DiskFault;

/// How often a task yields while another thread writes the log, before it leaves its records to the log writer.
const YIELDS_MAX: u8 = 3;

/// The acknowledgements that a reply waits for. The default is none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReplyBarrier {
    /// The bits of the streams.
    streams: u64,
    /// The positions of the first and the last record on which the reply depends.
    first: u64,
    last: u64,
    /// The position that the node's log has to reach; 0 if none.
    log: u64,
}

/// Who will not acknowledge what a reply depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NotAcknowledged {
    /// This node was replaced, or a replica has been silent for too long.
    Replica,
    /// The log cannot be written.
    Disk,
}

/// A task that waits at the gate.
#[derive(Debug)]
struct GateWaiter {
    barrier: ReplyBarrier,
    waker: Waker,
}

/// The tasks that wait at the gate.
#[derive(Debug, Default)]
pub(super) struct GateWaiters {
    waiting: Vec<GateWaiter>,
    /// The number of times that some were woken.
    round: u64,
}

/// For which barrier and in which round a task has asked to be woken, so that it does not ask again each time that it is polled.
#[derive(Debug, Default)]
pub(crate) struct GateRegistration {
    barrier: ReplyBarrier,
    round: u64,
    /// How often the task has yielded before a write of the log.
    yields: u8,
}

impl ReplyBarrier {
    /// The barrier of a command whose slot, or a replica that it needs, was lost while it ran. It fails, since no record has position 0.
    pub(crate) const LOST: Self = Self { streams: u64::MAX, first: 0, last: 0, log: 0 };

    pub(super) fn new(position: u64, streams: u64) -> Self {
        Self { streams, first: position, last: position, log: 0 }
    }

    pub(super) fn with_log(self, position: u64) -> Self {
        Self { log: position, ..self }
    }

    pub(crate) fn log_position(&self) -> u64 {
        self.log
    }

    /// Returns whether there is nothing to wait for.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.streams | self.log == 0
    }

    /// Adds what `other` waits for.
    #[inline]
    pub(crate) fn merge(&mut self, other: Self) {
        self.log = self.log.max(other.log);
        if other.streams == 0 {
            return;
        }
        self.first = if self.streams == 0 { other.first } else { self.first.min(other.first) };
        self.last = self.last.max(other.last);
        self.streams |= other.streams;
    }
}

impl NotAcknowledged {
    /// Returns the reply that the client gets instead.
    pub(crate) fn error(self, is_write: bool) -> Error {
        let reason = match (self, is_write) {
            (Self::Replica, true) => "The command may or may not have run: a replica of its slot has not acknowledged it",
            (Self::Replica, false) => "The read could not be confirmed by the replicas of its slot",
            (Self::Disk, true) => "The command has run, and may be lost in a restart: the disk of its node is full or has failed",
            (Self::Disk, false) => "The read depends on a write that has not reached the disk",
        }
        .to_owned();
        if is_write { Error::Indeterminate { reason } } else { Error::TryAgain { reason } }
    }
}

impl Replication {
    /// Returns a barrier for all records so far.
    pub(crate) fn barrier_for_all(&self) -> ReplyBarrier {
        let streams = self.streams.load().iter().fold(0, |bits, stream| bits | stream.bit);
        ReplyBarrier::new(self.position.load(SeqCst), streams)
    }

    /// Fails the replies that wait now for those streams of a slot that meet a condition. Must be called under the lock of a slot that
    /// this node has lost, or that has lost a replica that it needs, before its streams can close or be acknowledged again.
    pub(crate) fn fail_held_replies(
        &self,
        slot: Slot,
        predicate: impl Fn(&ReplicationStream) -> bool,
    ) {
        let Some(slots) = self.slots.get() else { return };
        let state = slots[slot.index()].0.lock();
        let mut failed = self.failed_streams.lock();
        let position = self.position.fetch_add(1, SeqCst) + 1;
        failed.extend(state.streams.iter().filter(|it| predicate(it)).map(|it| (it.bit, position)));
        self.failed_before.fetch_max(position, SeqCst);
    }

    /// Makes the replies that wait for a stream wait for the log instead, up to the topology that closes the stream. Without that
    /// record, a removed replica would count as in sync again if this node crashed and the NameNode lost its store (R20). Must be
    /// called before the stream leaves the list.
    pub(super) fn hold_replies_until_logged(&self, stream: &ReplicationStream) {
        let first = stream.oldest_unacknowledged();
        let last = self.position.load(SeqCst);
        let Some(log) = self.log.as_ref().filter(|_| first <= last) else { return };
        let mut removed = self.removed_streams.lock();
        if log.has_acknowledged(removed.log) {
            *removed = ReplyBarrier::default();
        }
        removed.merge(ReplyBarrier { streams: stream.bit, first, last, log: log.request_sync() });
        self.removed_streams_log_position.store(removed.log, SeqCst);
    }

    /// Checks whether the log has the removal of each stream that had not acknowledged a barrier.
    fn check_removed_streams(&self, barrier: ReplyBarrier) -> Poll<Result<(), NotAcknowledged>> {
        let log_outcome = self.check_log(self.removed_streams_log_position.load(SeqCst));
        if log_outcome == Poll::Ready(Ok(())) {
            return log_outcome;
        }
        let removed = *self.removed_streams.lock();
        let has_waited = barrier.streams & removed.streams != 0
            && barrier.last >= removed.first
            && barrier.first <= removed.last;
        if has_waited { log_outcome } else { Poll::Ready(Ok(())) }
    }

    /// Checks whether the log, if there is one, has reached a position.
    #[inline]
    fn check_log(&self, position: u64) -> Poll<Result<(), NotAcknowledged>> {
        match self.log.as_ref().filter(|log| !log.has_acknowledged(position)).map(|log| log.fault())
        {
            None => Poll::Ready(Ok(())),
            Some(Some(DiskFault::Failed)) => Poll::Ready(Err(NotAcknowledged::Disk)),
            Some(Some(DiskFault::Full) | None) => Poll::Pending,
        }
    }

    /// Returns a barrier without the streams that have acknowledged it.
    pub(crate) fn unacknowledged_part(&self, barrier: ReplyBarrier) -> ReplyBarrier {
        let streams = self.streams.load();
        let waiting = streams.iter().filter(|it| !it.has_acknowledged(barrier.last));
        ReplyBarrier::new(barrier.last, waiting.fold(0, |bits, it| bits | it.bit) & barrier.streams)
            .with_log(barrier.log)
    }

    pub(super) fn is_acknowledged(&self, barrier: ReplyBarrier) -> bool {
        let streams = self.streams.load();
        streams.iter().all(|it| it.bit & barrier.streams == 0 || it.has_acknowledged(barrier.last))
    }

    /// Returns whether the replies of a barrier's streams [were failed](Self::fail_held_replies) since its first record.
    pub(crate) fn has_failed(&self, barrier: ReplyBarrier) -> bool {
        let is_failed =
            |(bit, before): (&u64, &u64)| bit & barrier.streams != 0 && barrier.first < *before;
        barrier.streams != 0
            && (barrier.first == 0
                || barrier.first < self.failed_before.load(SeqCst)
                    && self.failed_streams.lock().iter().any(is_failed))
    }

    /// Returns the number of a slot's replicas that have what a barrier waits for.
    pub(crate) fn count_acknowledged(&self, slot: Slot, barrier: ReplyBarrier) -> usize {
        self.count_streams(slot, |it| {
            it.bit & barrier.streams == 0 || it.has_acknowledged(barrier.last)
        })
    }

    /// Returns whether a reply may be sent, or never may.
    pub(crate) fn check(&self, barrier: ReplyBarrier) -> Poll<Result<(), NotAcknowledged>> {
        let log_outcome = self.check_log(barrier.log);
        if log_outcome.is_pending() && self.has_failed(barrier) {
            // The slot may have been taken from this node because its disk hangs.
            return Poll::Ready(Err(NotAcknowledged::Replica));
        }
        if barrier.streams == 0 || log_outcome != Poll::Ready(Ok(())) {
            return log_outcome;
        }
        let is_acknowledged = self.is_acknowledged(barrier);
        // Read second: a barrier that has passed because this node learned of its replacement sees that here.
        if self.has_failed(barrier) {
            return Poll::Ready(Err(NotAcknowledged::Replica));
        }
        if is_acknowledged {
            // Also read second: a stream enters `removed_streams` before it leaves the list.
            return self.check_removed_streams(barrier);
        }
        match self
            .streams
            .load()
            .iter()
            .any(|it| it.bit & barrier.streams != 0 && it.is_unresponsive())
        {
            true => Poll::Ready(Err(NotAcknowledged::Replica)),
            false => Poll::Pending,
        }
    }

    /// Checks a barrier, and wakes the task when that is worth repeating.
    pub(crate) fn poll_barrier(
        &self,
        barrier: ReplyBarrier,
        registration: &mut GateRegistration,
        context: &Context<'_>,
    ) -> Poll<Result<(), NotAcknowledged>> {
        if let Some(log) = &self.log {
            if log.has_acknowledged(barrier.log) {
                registration.yields = 0;
                if barrier.streams == 0 {
                    return Poll::Ready(Ok(()));
                }
            } else if registration.barrier.log < barrier.log
                && log.fault() != Some(DiskFault::Failed)
            {
                // The other tasks of this thread run first, and their records share the write. On a failed disk there is no
                // write to wait for, and a task that polls two barriers in turn would yield for ever.
                if registration.yields == 0
                    || !log.flush_to(barrier.log, registration.yields < YIELDS_MAX)
                {
                    registration.yields += 1;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                registration.yields = 0;
            }
        }
        // Checked under the lock that `wake_waiters` takes after each change, so that none is missed.
        let mut waiters = self.waiters.lock();
        let outcome = self.check(barrier);
        // A barrier may be pending again after its task was woken, for example if a replica has resumed meanwhile.
        if outcome.is_pending()
            && (registration.barrier, registration.round) != (barrier, waiters.round)
        {
            (registration.barrier, registration.round) = (barrier, waiters.round);
            waiters.waiting.push(GateWaiter { barrier, waker: context.waker().clone() });
        }
        outcome
    }

    /// Waits until a reply may be sent. Cancel safe.
    pub(crate) async fn wait_for_acks(&self, barrier: ReplyBarrier) -> Result<(), NotAcknowledged> {
        let mut registration = GateRegistration::default();
        match self.check(barrier) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => poll_fn(|cx| self.poll_barrier(barrier, &mut registration, cx)).await,
        }
    }

    /// Returns whether a slot has replicas and the leases of all of them, so that reads need no round trip.
    #[cfg(annulet_sim)]
    pub(crate) fn has_leases(&self, slot: annulet_ring::Slot) -> bool {
        let state = self.slot(slot);
        let now_ms = annulet_net::clock::boot_millis();
        !state.streams.is_empty() && state.streams.iter().all(|stream| stream.has_lease(now_ms))
    }

    /// Returns the number of tasks that wait at the gate.
    #[cfg(annulet_sim)]
    pub(crate) fn held_replies(&self) -> usize {
        self.waiters.lock().waiting.len()
    }

    /// Wakes the tasks whose barriers have passed or failed.
    pub(crate) fn wake_waiters(&self) {
        let mut waiters = self.waiters.lock();
        let ready = waiters.waiting.extract_if(.., |it| self.check(it.barrier).is_ready());
        if ready.map(|it| it.waker.wake()).count() > 0 {
            waiters.round += 1;
        }
    }
}
