//! The outgoing answers of the receiving side of a link, and the tasks that answer a frame later.
//!
//! A frame is answered later if its commands wait for a slot, for another thread, for replicas, or for room in the output. All
//! tasks of a link run on one worker thread, so they share their state without a lock. No `RefCell` is borrowed across an `await`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use annulet_cluster::gate::NotAcknowledged;
use annulet_net::clock;
use annulet_resp::{Error, Reply, Version, write_request};
use annulet_ring::NodeRef;
use bytes::BytesMut;
use tokio::sync::{Notify, watch};

use super::held_answers::HeldAnswers;
use super::parked_answers::ParkedAnswers;
use super::{FrameHeader, HeldAnswer, PendingRequests};
use crate::exec::call::NotRun;
use crate::exec::key_locks::Wakeups;
use crate::gated::Hold;
use crate::node::Node;
use crate::peer::link::fragments::FrameWriter;
use crate::peer::link::wire::forward::{ForwardResult, ResultWriter};
use crate::peer::link::wire::{AnswerFrame, DelayFrame};
use crate::state::buffer_budget::{BufferBudget, BufferClass};
use crate::state::stats::{self, Cause, CauseKind};
use crate::util::notify;
use crate::util::notify::{CancelGuard, Cancellation, Signal};

/// Each connection from another node may buffer this many bytes of unsent answers, however little memory this node has.
const OUTPUT_BYTES_MIN: usize = 1024 * 1024;

/// Returns whether `bytes` of unsent answers reach the buffer limit of one connection from another node.
///
/// The connections from other nodes share equally the amount that all clients together may buffer. The node's buffer budget caps each
/// share.
pub(crate) fn fills_link(node: &Node, bytes: usize) -> bool {
    bytes >= OUTPUT_BYTES_MIN && {
        let links = node.topology.view().members().len().saturating_sub(1) * node.workers.count();
        let limit = node.memory.budget.limit(BufferClass::PeerAnswers) as usize;
        bytes >= (node.clients.buffer_bytes_max() / links.max(1)).min(limit)
    }
}

/// The shortest interval between keepalives, in milliseconds. After any answer, the forwarding node waits at least this long for the
/// next answer.
pub(crate) const TIMEOUT_MS_MIN: u64 = 100;

/// The unsent answers and unfinished requests of one connection from another node. The task that reads the connection shares this
/// state with the tasks that finish requests later.
#[derive(Default)]
pub(crate) struct DeferredReplies {
    /// The answers that are ready to send, but are not in the output buffer of the socket yet.
    pub(crate) ready: RefCell<FrameWriter>,
    /// The number of requests on this connection that a separate task is still working on. A batch of forwarded commands counts as
    /// one.
    frames: Cell<usize>,
    /// This signal wakes the task that owns the socket when there is something to send.
    pub(crate) wake: Signal,
    /// The answers that wait for replicas or for the disk, and have no task of their own.
    pub(crate) held: RefCell<HeldAnswers>,
    pub(crate) parked: ParkedAnswers,
    /// The size in bytes of all answers that wait for replicas, for the disk, or for the delivery of pub/sub messages.
    pub(crate) held_bytes: Cell<usize>,
    /// The number of bytes in the output buffer of the socket.
    unsent_bytes: Cell<usize>,
    /// Whether some task waits for the unsent answers to drop below their size limit.
    wants_room: Cell<bool>,
    /// Wakes the waiting tasks when the unsent answers drop below their size limit, or when the connection ends.
    room_freed: Notify,
    /// The running `CALL` requests and blocking commands of the other node, by request id. Removing an entry cancels its request.
    cancel_guards: RefCell<BTreeMap<u64, CancelGuard>>,
    /// The node that has opened this connection and sends the requests.
    caller: Option<NodeRef>,
    /// Reports a change if a failover has taken slots from this node since the connection was opened.
    deposed: Option<watch::Receiver<()>>,
    /// Whether the connection has ended. Forwarded commands that have not begun by then never run.
    closed: Cell<bool>,
    /// Limits the bytes of unsent answers. At the limit, this node neither reads from the connection nor retries its postponed
    /// commands.
    budget: Arc<BufferBudget>,
}

impl DeferredReplies {
    /// Creates the state for a connection that the node `caller` has opened to this node.
    pub(crate) fn new(caller: NodeRef, node: &Node) -> Self {
        Self {
            caller: Some(caller),
            budget: Arc::clone(&node.memory.budget),
            deposed: Some(node.lifecycle.deposed.subscribe()),
            ..Self::default()
        }
    }

    /// Returns the node that has opened this connection and sends the requests.
    pub(crate) fn caller(&self) -> Option<&NodeRef> {
        self.caller.as_ref()
    }

    fn has_room(&self) -> bool {
        let bytes = self.unsent_bytes.get() + self.ready.borrow().len();
        (bytes as u64) < self.budget.limit(BufferClass::PeerAnswers)
    }

    /// Returns the number of unfinished requests on this connection. A batch of forwarded commands counts as one.
    pub(crate) fn unfinished(&self) -> usize {
        self.frames.get() + self.held.borrow().len()
    }

    /// Records that the connection has ended, and wakes or cancels the tasks that still work for it.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.cancel_guards.borrow_mut().clear();
        self.parked.clear();
        self.room_freed.notify_waiters();
    }

    /// Records how many bytes the output buffer of the socket holds. If the unsent answers are below their size limit again, wakes the
    /// tasks that wait for that.
    pub(crate) fn follow(&self, unsent_bytes: usize) {
        self.unsent_bytes.set(unsent_bytes);
        if self.wants_room.get() && self.has_room() {
            self.wants_room.set(false);
            self.room_freed.notify_waiters();
        }
    }

    /// Queues a keepalive for a batch of forwarded commands, so that the forwarding node keeps waiting for the replies. Returns the
    /// new deadline, which is `timeout_ms` from now, in milliseconds since boot.
    fn send_keepalive(&self, frame: FrameHeader, timeout_ms: u64) -> u64 {
        self.ready.borrow_mut().add(frame.id, |out| frame.answer_none(out));
        self.wake.raise();
        clock::boot_millis() + timeout_ms
    }

    /// Tells the forwarding node why the next answer to a frame is late, if it is late and the cause is known.
    fn explain_delay(&self, node: &Node, frame: FrameHeader, now_ms: u64) {
        let delays = &node.stats.delays;
        if delays.is_long(frame.received_ms, now_ms)
            && let Some(cause) = delays.explain(&node.topology.me().id, frame.received_ms..now_ms)
        {
            let delay = DelayFrame { id: frame.id, millis: now_ms - frame.received_ms, cause };
            self.ready.borrow_mut().add(frame.id, |out| delay.encode(out));
        }
    }

    /// Tells the other node why the answer to its `CALL` is late, if it is. The handler has begun at `began_ms`.
    pub(crate) fn explain_call(&self, node: &Node, id: u64, began_ms: u64) {
        let now_ms = clock::boot_millis();
        if node.stats.delays.is_long(began_ms, now_ms) {
            let me = node.topology.me().id;
            let cause = node.stats.delays.explain(&me, began_ms..now_ms);
            let cause = cause.unwrap_or(Cause { kind: CauseKind::Execution, node: me });
            let delay = DelayFrame { id, millis: now_ms - began_ms, cause };
            self.ready.borrow_mut().add(id, |out| delay.encode(out));
        }
    }

    /// Waits until the unsent answers are below their size limit, or until the connection has ended.
    async fn room(&self) {
        while !self.has_room() && !self.closed.get() {
            // No wake-up is lost: `follow` and `close` run on this thread, so they cannot run between the check and the wait.
            self.wants_room.set(true);
            self.room_freed.notified().await;
        }
    }

    /// Queues the replies to a batch of forwarded commands, after waiting until its writes are acknowledged and its published messages
    /// are delivered. The forwarding node gets keepalives meanwhile.
    ///
    /// Returns false if a replica or the disk fails to acknowledge the writes. The forwarding node is then told that the outcome is
    /// unknown, and the caller must not run any more commands of the batch.
    pub(crate) async fn add_held(
        &self,
        node: &Node,
        frame: FrameHeader,
        answer: HeldAnswer,
    ) -> bool {
        let interval = Duration::from_millis(TIMEOUT_MS_MIN);
        let HeldAnswer { bytes, hold } = answer;
        let mut sendable = pin!(hold.released(&node.pubsub));
        let outcome = loop {
            match tokio::time::timeout(interval, &mut sendable).await {
                Ok(outcome) => break outcome,
                Err(_) => _ = self.send_keepalive(frame, 0),
            }
        };
        // These bytes were counted when the answer was held. From here on they count as part of `ready`, or are dropped.
        self.held_bytes.set(self.held_bytes.get() - bytes.len());
        self.explain_delay(node, frame, clock::boot_millis());
        self.ready.borrow_mut().add(frame.id, |out| match outcome {
            Ok(()) => out.extend_from_slice(&bytes),
            Err(failure) => {
                // The other node never hears of it.
                self.parked.take(frame.id);
                let is_deposed =
                    self.deposed.as_ref().is_some_and(|it| it.has_changed().unwrap_or(true));
                let has_failed_disk = failure == NotAcknowledged::DiskFailed
                    && node.durability.replication.is_gating();
                // Otherwise the replica has failed, and this node stays the owner.
                let may_fail_over = !node.network.has_namenode() || is_deposed || has_failed_disk;
                let may_fail_over = if may_fail_over { b"1" } else { b"0" };
                write_request(out, [b"UNACKED", frame.id.to_string().as_bytes(), may_fail_over]);
            }
        });
        self.wake.raise();
        outcome.is_ok()
    }

    /// Removes the answer in `out[start..]` and returns it, if it has to wait for `hold`. The caller then passes it to
    /// [`Self::add_held`]. Returns `None` if the answer may be sent now.
    pub(crate) fn take_held(
        &self,
        out: &mut BytesMut,
        start: usize,
        hold: Hold,
    ) -> Option<HeldAnswer> {
        (!hold.is_empty()).then(|| {
            let bytes = BytesMut::from(&out[start..]);
            out.truncate(start);
            self.held_bytes.set(self.held_bytes.get() + bytes.len());
            HeldAnswer { bytes, hold }
        })
    }

    /// Queues the final answer to another node's request with this id. The request is a `CALL`, a blocking command or a batch of
    /// pub/sub messages.
    pub(crate) fn respond(&self, id: u64, body: &[u8]) {
        self.ready.borrow_mut().add(id, |out| AnswerFrame { id, is_last: true, body }.encode(out));
    }

    /// Queues a partial answer to another node's request with this id. That node then extends the deadline of the request.
    pub(crate) fn add_part(&self, id: u64, body: &[u8]) {
        self.ready.borrow_mut().add(id, |out| AnswerFrame { id, is_last: false, body }.encode(out));
        self.wake.raise();
    }

    /// Queues an error reply as the answer to another node's `CALL` request. It is encoded like the error reply of a forwarded
    /// command.
    pub(crate) fn respond_with_error(&self, id: u64, error: &Error) {
        self.ready.borrow_mut().add(id, |out| {
            let results = ResultWriter::begin(out, id, 1);
            let start = out.len();
            Reply::new(out, Version::Resp2).error(error);
            results.complete(out, 0, start, None);
        });
    }

    /// Declines a message that the network has delayed for too long: queues the answer that none of its `count` requests has run. If
    /// the sending node still needs those requests, it sends them again.
    pub(crate) fn decline_expired(&self, id: u64, count: u32) {
        self.ready.borrow_mut().add(id, |out| {
            let results = ResultWriter::begin(out, id, count);
            (0..count).for_each(|index| results.set(out, index, ForwardResult::Overloaded));
        });
    }

    /// Returns the random number that identifies the process of the sending node. It is part of each forwarded command's id, by which
    /// retries are deduplicated.
    pub(crate) fn origin(&self) -> u64 {
        self.caller.as_ref().map_or(0, |caller| caller.inc.0 as u64)
    }

    /// Cancels the other node's `CALL` request or blocking command with this id, if it is still running.
    pub(crate) fn drop_request(&self, id: u64) {
        self.cancel_guards.borrow_mut().remove(&id);
    }

    /// Registers a running request of the other node. The returned value signals when that node cancels the request or the connection
    /// ends.
    pub(crate) fn dropped(&self, id: u64) -> Cancellation {
        let (wanted, dropped) = Cancellation::new();
        self.cancel_guards.borrow_mut().insert(id, wanted);
        dropped
    }

    /// Runs `work` for the other node's request with this id. Drops the work and returns `None` if that node cancels the request or
    /// the connection ends.
    pub(crate) async fn while_wanted<T>(
        &self,
        id: u64,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let dropped = self.dropped(id);
        let until_dropped = async {
            tokio::select! {
                biased;
                () = dropped.cancelled() => None,
                done = work => Some(done),
            }
        };
        self.while_open(id, until_dropped).await.flatten()
    }

    /// Runs `work` for the request with this id. Cancels the work and returns `None` if the connection ends.
    pub(crate) async fn while_open<T>(&self, id: u64, work: impl Future<Output = T>) -> Option<T> {
        let done = tokio::select! {
            biased;
            () = self.closed() => None,
            done = work => Some(done),
        };
        self.drop_request(id);
        done
    }

    /// Waits until the connection has ended.
    async fn closed(&self) {
        while !self.closed.get() {
            self.room_freed.notified().await;
        }
    }
}

/// Starts a task that finishes one request of another node, so that the connection can go on with later requests meanwhile.
pub(crate) fn spawn<F>(deferred: &Rc<DeferredReplies>, task: F)
where
    F: AsyncFnOnce(&DeferredReplies) + 'static,
{
    // Counted before the task first runs, so that the limit on frames already holds for the next frame in the input.
    deferred.frames.set(deferred.frames.get() + 1);
    let deferred = Rc::clone(deferred);
    tokio::task::spawn_local(async move {
        task(&deferred).await;
        deferred.frames.set(deferred.frames.get() - 1);
        deferred.wake.raise();
    });
}

/// Queues the answers in the link's [list](HeldAnswers) whose tickets have passed. An answer whose ticket has failed gets a task of its
/// own, and so does an answer that is due for a keepalive.
pub(crate) fn release_held(node: &Arc<Node>, deferred: &Rc<DeferredReplies>) {
    let now_ms = clock::boot_millis();
    deferred.held.borrow_mut().remove(|answer, bytes| {
        let frame = answer.frame;
        if answer.verdict.is_pending() && now_ms < answer.held_ms + TIMEOUT_MS_MIN {
            return false;
        }
        if node.stats.delays.is_long(answer.held_ms, now_ms) {
            node.durability.note_wait(&answer.ticket, answer.awaited, answer.held_ms);
        }
        match answer.verdict {
            Poll::Ready(Ok(())) => {
                deferred.explain_delay(node, frame, now_ms);
                deferred.held_bytes.set(deferred.held_bytes.get() - bytes.len());
                deferred.ready.borrow_mut().add(frame.id, |out| out.extend_from_slice(bytes));
                return true;
            }
            Poll::Pending => _ = deferred.send_keepalive(frame, 0),
            Poll::Ready(Err(_)) => {}
        }
        let hold = Hold { ticket: answer.ticket.clone(), last_message: 0 };
        let answer = HeldAnswer { bytes: bytes.into(), hold };
        let node = Arc::clone(node);
        spawn(deferred, async move |deferred| _ = deferred.add_held(&node, frame, answer).await);
        true
    });
}

/// Finishes a forwarded batch in a task of its own. The task first sends the `held` answer, if there is one, and then runs the commands in
/// `pending`. They may wait for `budget_ms`.
#[cold]
pub(crate) fn finish_later(
    node: &Arc<Node>,
    frame: FrameHeader,
    held: Option<HeldAnswer>,
    pending: PendingRequests,
    budget_ms: u64,
    deferred: &Rc<DeferredReplies>,
) {
    // Counted before the next frame runs.
    stats::adjust(&node.stats.peer_waiting_bytes, 0, pending.bytes());
    let node = Arc::clone(node);
    let mut deadline = clock::boot_millis() + budget_ms;
    spawn(deferred, async move |deferred| {
        if let Some(held) = held {
            if !deferred.add_held(&node, frame, held).await {
                return stats::adjust(&node.stats.peer_waiting_bytes, pending.bytes(), 0);
            }
            // The answer extends the sender's deadline as much.
            deadline = clock::boot_millis() + budget_ms;
        }
        if !pending.is_empty() {
            // Boxed, since many frames that are held have no such requests.
            Box::pin(run_pending(&node, frame, pending, deadline, deferred)).await;
        }
    });
}

/// Runs the forwarded commands that could not run at once, as their slots become available. Queues an answer whenever some of the
/// commands have finished.
///
/// Commands that still wait at `deadline` are answered as not run. The deadline is in milliseconds since boot, and keepalives may
/// extend it.
async fn run_pending(
    node: &Arc<Node>,
    frame: FrameHeader,
    mut pending: PendingRequests,
    mut deadline: u64,
    deferred: &DeferredReplies,
) {
    let mut wakeups = Wakeups::new(node, pending.step.as_deref());
    let timeout_ms = deadline.saturating_sub(clock::boot_millis()).max(TIMEOUT_MS_MIN);
    stats::add(&node.stats.waiting, 1);
    let mut bytes = pending.bytes();
    let since_ms = clock::boot_millis();
    let mut explained_ms = 0;
    loop {
        wakeups.reset();
        // The sender may retry elsewhere once the link has ended, so nothing more may begin here.
        if deferred.closed.get() {
            break;
        }
        if !deferred.has_room() {
            let room = tokio::time::timeout(notify::until(deadline), deferred.room());
            if room.await.is_ok() && clock::boot_millis() < deadline {
                continue;
            }
            deferred.ready.borrow_mut().add(frame.id, |out| frame.give_up(&pending, out));
            break;
        }
        if pending.needs_offload() {
            run_offloaded(node, frame, &mut pending, &mut deadline, timeout_ms, deferred).await;
            if deferred.closed.get() {
                break;
            }
        }
        debug_assert!(
            !deferred.closed.get(),
            "a waiting command would begin after its link has ended"
        );
        let before = deferred.ready.borrow().len();
        let held;
        (pending, held) = deferred.ready.borrow_mut().add(frame.id, |out| {
            let start = out.len();
            let (pending, hold) = frame.run_pending(node, pending, &deferred.parked, out);
            (pending, deferred.take_held(out, start, hold))
        });
        if let Some(held) = held {
            if !deferred.add_held(node, frame, held).await {
                break;
            }
            deadline = deadline.max(clock::boot_millis() + timeout_ms);
        }
        stats::adjust(&node.stats.peer_waiting_bytes, bytes, pending.bytes());
        bytes = pending.bytes();
        if deferred.ready.borrow().len() > before {
            deferred.wake.raise();
        }
        if pending.is_empty() {
            break;
        }
        if pending.needs_offload() {
            // Its slot is open, so no change is to come that would end a wait.
            tokio::task::yield_now().await;
            continue;
        }
        if *node.lifecycle.is_closing_links.borrow() {
            deferred.ready.borrow_mut().add(frame.id, |out| frame.give_up(&pending, out));
            break;
        }
        // Asked before the wait, since the slot may reopen just at the deadline.
        let may_extend_deadline = pending.may_extend_deadline(node);
        wakeups
            .wait(pending.indices[0].1, deadline.min(clock::boot_millis() + timeout_ms / 4))
            .await;
        let now = clock::boot_millis();
        pending.note_delay(node, since_ms);
        // The frame may be woken very often, so its cause is sent again only when its wait has grown by half.
        if now - since_ms > explained_ms + explained_ms / 2 {
            deferred.explain_delay(node, frame, now);
            explained_ms = now - since_ms;
        }
        // Early enough that the sender has time left to ask a new owner.
        if now + timeout_ms / 2 >= deadline && may_extend_deadline {
            deadline = deferred.send_keepalive(frame, timeout_ms);
        } else if now >= deadline {
            deferred.ready.borrow_mut().add(frame.id, |out| frame.give_up(&pending, out));
            break;
        }
    }
    stats::adjust(&node.stats.peer_waiting_bytes, bytes, 0);
    node.stats.waiting.fetch_sub(1, Ordering::Relaxed);
}

/// Runs the first slow command of a forwarded batch on a background thread, and queues its reply.
///
/// The forwarding node gets keepalives meanwhile. Each keepalive restarts the timeout (`timeout_ms`) on both nodes.
async fn run_offloaded(
    node: &Arc<Node>,
    frame: FrameHeader,
    pending: &mut PendingRequests,
    deadline: &mut u64,
    timeout_ms: u64,
    deferred: &DeferredReplies,
) {
    let until = Cell::new(*deadline);
    // Backpressure: the link may have filled while the request waited for a thread.
    let begin_before = || if deferred.has_room() { until.get() } else { 0 };
    let done = {
        let mut work = pin!(frame.run_offloaded(node, pending, begin_before));
        loop {
            tokio::select! {
                biased;
                // The sender has given the request up.
                () = deferred.closed() => return,
                done = &mut work => break done,
                () = tokio::time::sleep(notify::until(*deadline) / 2) => {
                    *deadline = deferred.send_keepalive(frame, timeout_ms);
                    until.set(*deadline);
                }
            }
        }
    };
    deferred.explain_delay(node, frame, clock::boot_millis());
    let mut ready = deferred.ready.borrow_mut();
    match done {
        Some((index, Ok(done))) if frame.exceeds_window(done.reply.len()) => {
            let answer = frame.answer_one(index, done.reply, &done.report);
            ready.add(frame.id, |out| frame.park(node, index, answer, &deferred.parked, out))
        }
        Some((index, Ok(done))) => {
            ready.add_vectored(frame.id, frame.answer_one(index, done.reply, &done.report))
        }
        Some((index, Err(NotRun::NeedsOtherSlots))) => {
            ready.add(frame.id, |out| frame.return_all(std::mem::take(pending), index, out))
        }
        Some((_, Err(_))) | None => ready.add(frame.id, |out| frame.answer_none(out)),
    }
    *deadline = clock::boot_millis() + timeout_ms;
    deferred.wake.raise();
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    const OUTPUT_BYTES_MAX: usize = BufferClass::PeerAnswers.ceiling_bytes() as usize;

    #[test]
    fn a_command_ends_when_nobody_waits_for_its_answer() {
        let deferred = DeferredReplies::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut one = pin!(deferred.while_wanted(1, std::future::pending::<()>()));
        let mut other = pin!(deferred.while_wanted(2, std::future::pending::<()>()));
        assert!(one.as_mut().poll(&mut context).is_pending());
        assert!(other.as_mut().poll(&mut context).is_pending());
        deferred.drop_request(1);
        assert_eq!(one.as_mut().poll(&mut context), Poll::Ready(None));
        assert!(other.as_mut().poll(&mut context).is_pending());
        deferred.close();
        assert_eq!(other.as_mut().poll(&mut context), Poll::Ready(None));
        assert!(deferred.cancel_guards.borrow().is_empty());
    }

    #[test]
    fn what_waits_for_room_goes_on_when_the_caller_has_taken_something_or_is_gone() {
        let deferred = DeferredReplies::default();
        let mut context = Context::from_waker(Waker::noop());
        deferred.follow(OUTPUT_BYTES_MAX);
        assert!(!deferred.has_room());
        let mut room = pin!(deferred.room());
        assert!(room.as_mut().poll(&mut context).is_pending());
        deferred.follow(OUTPUT_BYTES_MAX + 1);
        assert!(room.as_mut().poll(&mut context).is_pending());
        deferred.follow(OUTPUT_BYTES_MAX - 1);
        assert_eq!(room.as_mut().poll(&mut context), Poll::Ready(()));
        // Late answers count as unsent at once, before they are moved to the output.
        deferred.ready.borrow_mut().add(1, |out| out.extend_from_slice(b"+"));
        let mut room = pin!(deferred.room());
        assert!(room.as_mut().poll(&mut context).is_pending());
        *deferred.ready.borrow_mut() = FrameWriter::default();
        deferred.follow(OUTPUT_BYTES_MAX - 1);
        assert_eq!(room.as_mut().poll(&mut context), Poll::Ready(()));
        deferred.follow(OUTPUT_BYTES_MAX);
        let mut room = pin!(deferred.room());
        let mut closed = pin!(deferred.closed());
        assert!(room.as_mut().poll(&mut context).is_pending());
        assert!(closed.as_mut().poll(&mut context).is_pending());
        deferred.close();
        assert_eq!(room.as_mut().poll(&mut context), Poll::Ready(()));
        assert_eq!(closed.as_mut().poll(&mut context), Poll::Ready(()));
    }
}
