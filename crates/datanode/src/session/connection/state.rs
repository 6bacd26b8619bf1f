//! The state that a connection's loop shares with the tasks and peer links that finish its commands.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use annulet_cluster::view::View;
use annulet_commands::{Mode, Spec};
use annulet_resp::Error;
use annulet_ring::Slot;
use bytes::BytesMut;
use tokio::sync::oneshot;

use super::failover::InDoubtRequests;
use super::features::{
    BarrierState, BlockingState, ClosingState, OutputState, RoutingState, WatchedKeys,
};
use super::frame::Route;
use super::held_replies::HeldReplies;
use super::order::{CommandOrder, PendingCommand};
use super::replies::{ReplyIndex, ReplyQueue};
use super::unconfirmed_writes::WriteTrackers;
use super::{Connection, routes};
use crate::exec::accounting;
use crate::exec::accounting::RequestArgs;
use crate::exec::call::outcome_unknown;
use crate::gated::Executed;
use crate::node::Node;
use crate::peer::PeerLink;
use crate::peer::requests::Peers;
use crate::state::clients::Client;
use crate::state::stats;
use crate::state::stats::{CallReport, Completion};
use crate::state::workers::Worker;
use crate::util::notify::Signal;

/// A long reply is sent in parts of at least this many bytes.
const PART_BYTES_MIN: usize = 256 * 1024;
/// A command that sends its reply in parts waits while this many bytes of it are unsent.
const PARTS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The connection's memory is measured again when the memory of its barrier command changes by this many bytes at once.
const BARRIER_BYTES_STEP: usize = 1024 * 1024;

/// The state that the loop of a connection shares with the tasks and peer links that finish its commands.
///
/// All of them run on one worker thread and take turns only at an `.await`. Cells are therefore enough, provided that no borrow is
/// held across an `.await`.
pub(crate) struct ConnectionState {
    pub(crate) node: Arc<Node>,
    pub(crate) worker: Rc<Worker>,
    /// The connection's entry in the node's registry of clients.
    pub(crate) client: Arc<Client>,
    pub(crate) client_id: u64,
    /// The kind of port to which the client has connected.
    pub(crate) mode: Mode,
    /// Wakes the connection's loop when a reply is ready or a queued command can start.
    pub(crate) wake: Signal,
    /// The replies that cannot be sent yet, in the order of their requests.
    pub(crate) replies: RefCell<ReplyQueue>,
    pub(crate) held: RefCell<Option<Box<HeldReplies>>>,
    /// The number of replies in `held`.
    pub(crate) held_count: Cell<usize>,
    /// The commands that wait for their slots or for other nodes.
    pub(crate) order: RefCell<CommandOrder<Rc<PeerLink>>>,
    /// The forwarded commands whose responses were lost, so that they may or may not have run.
    pub(crate) in_doubt: RefCell<Option<Box<InDoubtRequests>>>,
    pub(crate) routing: RoutingState,
    pub(crate) output: OutputState,
    pub(crate) barrier: BarrierState,
    pub(crate) blocking: BlockingState,
    pub(crate) writes: WriteTrackers,
    /// The keys that the client has named with WATCH since its last transaction.
    pub(crate) watched: RefCell<Option<Box<WatchedKeys>>>,
    /// The client's id while it has CLIENT TRACKING on, and 0 otherwise.
    pub(crate) tracker_id: Cell<u64>,
    /// The sequence number of the client's last published message that may still be on its way to other nodes, or 0.
    pub(crate) published: Cell<u64>,
    closing: ClosingState,
    /// The number of waiting commands and their bytes that the node's counters currently include for this connection.
    counted: Cell<(usize, usize)>,
}

impl ConnectionState {
    pub(crate) fn new(
        node: Arc<Node>,
        worker: Rc<Worker>,
        client: Arc<Client>,
        client_id: u64,
        mode: Mode,
    ) -> Self {
        Self {
            node,
            worker,
            client,
            client_id,
            mode,
            wake: Signal::default(),
            replies: RefCell::default(),
            held: RefCell::default(),
            held_count: Cell::new(0),
            order: RefCell::default(),
            in_doubt: RefCell::default(),
            routing: RoutingState::default(),
            output: OutputState::default(),
            barrier: BarrierState::default(),
            blocking: BlockingState::default(),
            writes: WriteTrackers::default(),
            watched: RefCell::default(),
            tracker_id: Cell::new(0),
            published: Cell::new(0),
            closing: ClosingState::default(),
            counted: Cell::default(),
        }
    }

    /// Returns the link to the owner of a slot in `view`. Returns `None` if the slot has no owner, or if this node owns it.
    pub(crate) fn route(&self, view: &View, slot: Slot) -> Option<Route<Rc<PeerLink>>> {
        routes::route(&self.node, &self.worker, view, slot)
    }

    /// Returns the handle with which this connection sends typed requests to the members of the cluster.
    pub(crate) fn peers(&self) -> Peers<'_> {
        Peers::new(&self.node, &self.worker)
    }

    /// Records the sequence number of a message that the client has published on this node. The number 0 stands for no message.
    pub(crate) fn note_published(&self, number: u64) {
        if number > 0 {
            self.published.set(self.published.get().max(number));
        }
    }

    /// Records that the client has closed its sending side, and cancels its blocking command.
    pub(crate) fn hang_up(&self) {
        self.closing.has_hung_up.set(true);
        self.cancel_wait();
    }

    /// Cancels the client's blocking command, if it has one. This happens synchronously, so that no other command on this thread
    /// can push an element for it first.
    pub(crate) fn cancel_wait(&self) {
        self.client.unblock(None);
        if let Some(wait) = self.blocking.remote_wait.take() {
            wait.link.end_wait(wait.id);
        }
    }

    /// Returns whether the client has closed its sending side.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.closing.has_hung_up.get()
    }

    /// Returns whether the connection's unfinished commands may still run after the client is gone. A [pop](Spec::may_pop) may
    /// not, because its data would be lost. A write that is stalled may not either, because it could overwrite a later write
    /// that the same client sends on a new connection.
    pub(crate) fn may_outlive_client(&self) -> bool {
        let is_unsafe = self.routing.has_queued_pop.get() || self.routing.is_retrying.get();
        !self.blocking.is_blocked.get() && (!is_unsafe || self.order.borrow().is_empty())
    }

    /// Records that the connection has ended, and wakes the tasks that wait for that.
    pub(crate) fn abandon(&self) {
        self.cancel_wait();
        self.closing.is_abandoned.set(true);
        self.closing.abandoned.notify_waiters();
        self.routing.stalled.raise();
    }

    /// Returns whether the connection has ended.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.closing.is_abandoned.get()
    }

    /// Lets the connection's loop run `work`, and returns the result. Returns `None` if the connection ends first. Only the
    /// barrier command may call this, which ensures that there is at most one such call at a time.
    pub(crate) async fn on_connection<T: 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> T + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.barrier.callback.set(Some(Box::new(|connection| drop(sender.send(work(connection))))));
        self.wake.raise();
        tokio::select! {
            biased;
            result = result => result.ok(),
            () = self.abandoned() => None,
        }
    }

    /// Waits until the connection has ended.
    pub(crate) async fn abandoned(&self) {
        while !self.closing.is_abandoned.get() {
            self.closing.abandoned.notified().await;
        }
    }

    /// Returns whether all earlier requests have finished: no command is queued or forwarded, no barrier runs, and no reply is
    /// held.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting() == 0
    }

    /// Returns the memory that the connection's unfinished commands and queued replies take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.order.borrow().bytes()
            + self.replies.borrow().memory_bytes()
            + self.barrier.bytes.get()
            + self.held.borrow().as_ref().map_or(0, |held| held.memory_bytes())
    }

    /// Records how much memory the barrier command uses, in bytes. It counts towards the limit for client buffers.
    pub(crate) fn set_barrier_bytes(&self, bytes: usize) {
        if bytes.abs_diff(self.barrier.bytes.replace(bytes)) >= BARRIER_BYTES_STEP {
            // The loop then measures the connection.
            self.wake.raise();
        }
    }

    /// Adds `bytes` to the memory that is recorded for the barrier command.
    pub(crate) fn add_barrier_bytes(&self, bytes: usize) {
        self.set_barrier_bytes(self.barrier.bytes.get() + bytes);
    }

    /// Sends `part` as the next part of the barrier command's reply, and waits until the client has read enough. If `part` is
    /// still short, it is left unchanged and false is returned.
    pub(crate) async fn send_part(&self, reply_index: ReplyIndex, part: &mut BytesMut) -> bool {
        if part.len() < PART_BYTES_MIN {
            return false;
        }
        self.replies.borrow_mut().extend(reply_index, part);
        part.clear();
        self.wake.raise();
        while self.owed_bytes() >= PARTS_BYTES_MAX {
            self.output.progress.raised().await;
        }
        true
    }

    /// Closes the connection in the middle of the barrier command's reply, after the client has got the parts that were
    /// [sent](Self::send_part). The reply is never completed, so no later reply or message follows it, and no later request
    /// runs.
    pub(crate) async fn abort_reply(&self) -> ! {
        while self.owed_bytes() > 0 {
            self.output.progress.raised().await;
        }
        self.abandon();
        self.wake.raise();
        // The task of the barrier command drops this future, since the connection is abandoned.
        std::future::pending().await
    }

    /// Returns whether the client has few enough unread replies for the queued command at `reply_index` to run. For the first
    /// missing reply, later replies do not count, because the client cannot read them before it.
    pub(crate) fn has_room_at(&self, reply_index: ReplyIndex) -> bool {
        let replies = self.replies.borrow();
        let ready = if replies.is_next(reply_index) {
            replies.front_bytes()
        } else {
            replies.ready_bytes()
        };
        let limit = (self.node.clients.buffer_bytes_max() / 4).min(super::OUTPUT_BYTES_MAX);
        self.output.unsent_bytes.get() + ready <= limit
    }

    /// Records a request of this connection in the statistics. It is called once per request, when the reply is final.
    #[inline]
    pub(crate) fn record(
        &self,
        spec: &Spec,
        args: RequestArgs<'_>,
        report: &CallReport,
        reply: &[u8],
    ) {
        accounting::record(&self.node, self.client_id, spec, args, report, reply);
    }

    /// Records a queued command that has just run on this node, and stores or holds its reply.
    pub(crate) fn answer_executed(
        &self,
        command: &PendingCommand,
        executed: &Executed,
        reply: &[u8],
    ) {
        let spec = command.head.spec;
        let (report, hold) = self.report_and_hold(executed);
        match hold.filter(|_| !self.closing.is_abandoned.get()) {
            None => self.answer(command, report, reply),
            Some(hold) => {
                self.record(spec, RequestArgs::Encoded(&command.request), report, reply);
                self.hold(command.reply_index, spec, hold, reply);
            }
        }
    }

    /// Records a queued command in the statistics, and stores its reply. The reply is dropped if the connection has ended.
    pub(crate) fn answer(&self, command: &PendingCommand, report: &CallReport, reply: &[u8]) {
        self.record(command.head.spec, RequestArgs::Encoded(&command.request), report, reply);
        self.replies
            .borrow_mut()
            .fill(command.reply_index, if self.closing.is_abandoned.get() { &[] } else { reply });
    }

    /// Returns the total length of the replies that the client could read now, in bytes.
    pub(crate) fn owed_bytes(&self) -> usize {
        self.output.unsent_bytes.get() + self.replies.borrow().front_bytes()
    }

    /// Returns whether one more command may be queued. The node-wide limit applies only while this connection already has a
    /// queued command. That command ends by its deadline and then wakes the connection, so the connection cannot wait forever.
    pub(crate) fn has_room(
        &self,
        commands_max: usize,
        bytes_fit: impl FnOnce(usize) -> bool,
    ) -> bool {
        let bytes = self.order.borrow().bytes();
        self.waiting() < commands_max
            && (bytes == 0
                || bytes_fit(bytes) && self.node.stats.has_room_to_wait(&self.node.memory.budget))
    }

    fn waiting(&self) -> usize {
        self.order.borrow().len()
            + usize::from(self.barrier.is_running.get())
            + self.held_count.get()
    }

    /// Returns whether an earlier command of this connection on one of the slots has not finished.
    pub(crate) fn has_queued(&self, slots: &[Slot]) -> bool {
        self.order.borrow().is_busy(slots)
    }

    /// Removes a command whose task has ended from its slot queues, and wakes the loop to start the commands behind it.
    pub(crate) fn release(&self, command: &PendingCommand) {
        self.order.borrow_mut().release(command);
        self.count();
        self.wake.raise();
    }

    /// Brings this connection's share of the node's counters of waiting commands up to date.
    pub(crate) fn count(&self) {
        self.count_as((self.waiting() - self.held_count.get(), self.order.borrow().bytes()));
    }

    fn count_as(&self, now: (usize, usize)) {
        let before = self.counted.replace(now);
        let stats = &self.node.stats;
        stats::adjust(&stats.waiting, before.0, now.0);
        stats::adjust(&stats.waiting_bytes, before.1, now.1);
    }

    /// Frees spare memory before the connection waits for its client, if all of its requests have finished.
    pub(crate) fn rest(&self) {
        if self.is_idle() {
            self.order.borrow_mut().rest();
            self.replies.borrow_mut().rest();
        }
    }

    /// Ends a queued command with an error, and records it in the statistics. If an earlier attempt may have run, the error is
    /// replaced by `-INDETERMINATE`.
    pub(crate) fn fail(&self, reply_index: ReplyIndex, spec: &Spec, error: &Error) {
        // No error may say that a command did not run if an earlier attempt may have.
        let unknown =
            self.take_in_doubt(reply_index).map(|lost| outcome_unknown(lost.spec, &lost.reason));
        let error = unknown.as_ref().unwrap_or(error);
        let report = CallReport { is_rejected: is_rejection(error), ..CallReport::default() };
        let reply = encode(error);
        self.record(spec, RequestArgs::Encoded(&[]), &report, &reply);
        self.replies.borrow_mut().fill(reply_index, &reply);
    }
}

/// Returns whether an error means that the command was refused before it began to run.
pub(crate) fn is_rejection(error: &Error) -> bool {
    matches!(&*error.code(), "BUSY" | "CLUSTERDOWN" | "CROSSSLOT" | "MOVED" | "TRYAGAIN")
}

/// Encodes an error as a RESP reply.
pub(crate) fn encode(error: &Error) -> BytesMut {
    Completion::error(error, CallReport::default()).reply
}

impl Drop for ConnectionState {
    /// Subtracts the connection's unfinished commands from the node's counters of waiting commands.
    fn drop(&mut self) {
        self.count_as((0, 0));
    }
}
