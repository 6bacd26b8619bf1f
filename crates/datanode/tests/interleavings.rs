//! Loom runs the code that threads share without a common lock through every interleaving, and with every value that a load may see.
//!
//! The three modules below are the product's own files. They take their atomics and their mutex from `super::sync`, which is loom's here.
//! Each test stands for the threads around them: workers, the log writer, the sender of a stream, and the thread that applies topologies.

// The product uses more of these files than the tests do.
#![allow(dead_code)]

#[path = "../src/durability/gate.rs"]
mod gate;
#[path = "../src/pubsub/pending_messages.rs"]
mod pending_messages;
#[path = "../src/durability/positions.rs"]
mod positions;

/// Loom's types with the interface of `src/util/sync.rs`.
mod sync {
    pub(crate) use loom::sync::MutexGuard;
    pub(crate) use loom::sync::atomic::AtomicU64;

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().expect("no thread has panicked")
        }
    }
}

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use loom::thread;

use self::gate::{GateRegistration, GateWatch, ReplyGate};
use self::pending_messages::PendingMessages;
use self::positions::{DiskFault, LogPositions, StreamOffsets};
use self::sync::Mutex;

/// An owner with one slot, one replica and a log.
struct Owner {
    gate: ReplyGate,
    log: Arc<LogPositions>,
    stream: StreamOffsets,
    /// The lock of the slot. It holds the offset after the slot's latest record, or `None` when the slot is lost.
    slot: Mutex<Option<u64>>,
}

impl Owner {
    fn new() -> Arc<Self> {
        let log = Arc::new(LogPositions::new(1));
        let gate = ReplyGate::new(Some(Arc::clone(&log)));
        let stream = StreamOffsets::new(1);
        gate.open_stream(&stream);
        Arc::new(Self { gate, log, stream, slot: Mutex::new(Some(0)) })
    }

    /// Runs a command. Returns its ticket and the number of writes that it has seen, or `None` if the slot is lost.
    fn run(&self, is_write: bool) -> Option<(Ticket, u64)> {
        let mut slot = self.slot.lock();
        let offset = slot.as_mut()?;
        if is_write {
            self.log.hold_slot(0, self.log.append(1));
            *offset = self.stream.append(1);
        }
        let mut ticket = Ticket::default();
        ticket.wait_for_log(self.log.reply_position(0, is_write));
        self.stream.unacknowledged(*offset).inspect(|record| ticket.wait_for_replica(*record));
        Some((ticket, *offset))
    }

    fn write(&self) -> Ticket {
        self.run(true).expect("the slot is owned").0
    }

    /// Waits like a task. If a wake-up is lost, loom reports a deadlock.
    fn wait(&self, ticket: &Ticket) -> Result<(), NotAcknowledged> {
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let mut registration = GateRegistration::default();
        // A barrier is polled with this waker before it gets a task.
        let first = self.gate.poll(ticket, &mut registration, &Context::from_waker(Waker::noop()));
        if let Poll::Ready(outcome) = first {
            return outcome;
        }
        loop {
            match self.gate.poll(ticket, &mut registration, &Context::from_waker(&waker)) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => task.sleep(),
            }
        }
    }

    fn write_log(&self, position: u64) {
        self.log.acknowledge(position);
        self.gate.note_log_progress();
    }
}

/// A task that sleeps until it is woken, and never wakes without a cause.
#[derive(Default)]
struct Task {
    is_woken: Mutex<bool>,
    wake_up: loom::sync::Condvar,
}

impl Task {
    fn sleep(&self) {
        let mut is_woken = self.is_woken.lock();
        while !std::mem::take(&mut *is_woken) {
            is_woken = self.wake_up.wait(is_woken).expect("no thread has panicked");
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        *self.is_woken.lock() = true;
        self.wake_up.notify_one();
    }
}

fn spawn<S: 'static>(shared: &Arc<S>, work: impl FnOnce(&S) + 'static) {
    let shared = Arc::clone(shared);
    thread::spawn(move || work(&shared));
}

#[test]
fn a_reply_is_woken_when_the_log_and_the_replica_have_its_write_and_not_before() {
    loom::model(|| {
        let owner = Owner::new();
        let ticket = owner.write();
        spawn(&owner, |owner| owner.write_log(1));
        spawn(&owner, |owner| owner.gate.acknowledge(&owner.stream, 1));
        assert_eq!(owner.wait(&ticket), Ok(()));
        assert!(owner.log.has_acknowledged(1) && owner.stream.has_acknowledged(1));
    });
}

#[test]
fn a_task_that_watches_the_gate_misses_no_event() {
    loom::model(|| {
        let owner = Owner::new();
        let ticket = owner.write();
        spawn(&owner, |owner| owner.write_log(1));
        spawn(&owner, |owner| owner.gate.acknowledge(&owner.stream, 1));
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let mut watch = GateWatch::default();
        let mut is_pending = true;
        loop {
            owner.gate.watch(&mut watch, &Context::from_waker(&waker), |progress, has_changed| {
                is_pending = !has_changed || progress.check(&ticket).is_pending();
                is_pending
            });
            if !is_pending {
                break;
            }
            task.sleep();
        }
    });
}

#[test]
fn a_read_that_sees_a_write_is_not_answered_before_the_write_is_durable() {
    loom::model(|| {
        let owner = Owner::new();
        spawn(&owner, |owner| {
            let _ = owner.write();
            owner.gate.acknowledge(&owner.stream, 1);
            owner.write_log(1);
        });
        let (ticket, writes_seen) = owner.run(false).expect("the slot is owned");
        assert_eq!(owner.wait(&ticket), Ok(()));
        assert!(
            owner.log.has_acknowledged(writes_seen) && owner.stream.has_acknowledged(writes_seen)
        );
    });
}

#[test]
fn a_write_that_races_with_the_loss_of_its_slot_is_never_acknowledged() {
    loom::model(|| {
        let owner = Owner::new();
        spawn(&owner, |owner| {
            let mut slot = owner.slot.lock();
            owner.gate.revoke(&owner.stream);
            let end = slot.take().expect("the slot is owned");
            drop(slot);
            // The promoted replica skips the record, and acknowledges the frames of the new topology.
            owner.gate.acknowledge(&owner.stream, end);
            owner.write_log(end);
        });
        if let Some((ticket, _)) = owner.run(true) {
            assert_eq!(owner.wait(&ticket), Err(NotAcknowledged::Revoked));
        }
    });
}

#[test]
fn a_task_that_was_woken_for_a_silent_replica_waits_again_when_the_replica_answers() {
    loom::model(|| {
        let owner = Owner::new();
        let ticket = owner.write();
        owner.write_log(1);
        spawn(&owner, |owner| {
            owner.gate.note_unresponsive(&owner.stream);
            owner.gate.acknowledge(&owner.stream, 0);
            owner.gate.acknowledge(&owner.stream, 1);
        });
        let outcome = owner.wait(&ticket);
        assert!(
            outcome == Err(NotAcknowledged::ReplicaUnresponsive)
                || owner.stream.has_acknowledged(1)
        );
    });
}

#[test]
fn a_failure_of_the_disk_fails_only_the_replies_that_the_log_lacks() {
    loom::model(|| {
        let owner = Owner::new();
        let tickets = [owner.write(), owner.write()];
        owner.gate.acknowledge(&owner.stream, 2);
        // A worker writes the first record itself and wakes no task. The log writer fails at the second record.
        spawn(&owner, |owner| {
            owner.log.acknowledge(1);
            owner.log.set_fault(Some(DiskFault::Failed));
            owner.gate.note_log_progress();
        });
        let outcomes = tickets.map(|ticket| owner.wait(&ticket));
        assert_eq!(outcomes, [Ok(()), Err(NotAcknowledged::DiskFailed)]);
    });
}

#[test]
fn the_backlog_of_a_stream_is_never_negative() {
    loom::model(|| {
        let owner = Owner::new();
        spawn(&owner, |owner| owner.gate.acknowledge(&owner.stream, owner.stream.append(1)));
        assert!(owner.stream.backlog_bytes() <= 1);
    });
}

#[test]
fn a_sender_that_has_taken_a_record_finds_its_undelivered_messages_pending() {
    loom::model(|| {
        // The mutex is that of the stream, and says whether the record is in it.
        let shared = Arc::new((PendingMessages::default(), Mutex::new(false)));
        spawn(&shared, |(messages, stream)| {
            let guard = messages.guard();
            *stream.lock() = true;
            messages.note_published(1);
            drop(guard);
        });
        let (messages, stream) = &*shared;
        let has_taken_record = *stream.lock();
        assert!(!has_taken_record || messages.any(|_| false));
    });
}
