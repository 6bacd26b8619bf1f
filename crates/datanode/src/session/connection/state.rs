//! The state that a connection's loop shares with the tasks and peer links that finish its commands.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::view::View;
use annulet_commands::{Mode, Spec};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::Slot;
use annulet_store::Db;
use bytes::BytesMut;
use tokio::sync::oneshot;

use super::failover::InDoubtRequests;
use super::features::{
    BarrierState, BlockingState, ClosingState, Cork, OutputState, RoutingState, WatchedKeys,
};
use super::frame::Route;
use super::held_replies::{HeldReplies, HeldRequest};
use super::latency::RequestTimes;
use super::order::{CommandOrder, PendingCommand};
use super::replies::{ReplyIndex, ReplyQueue};
use super::unconfirmed_writes::WriteTrackers;
use super::window::ReplyWindow;
use super::{Connection, routes};
use crate::exec::accounting;
use crate::exec::accounting::RequestArgs;
use crate::exec::call::outcome_unknown;
use crate::exec::latency::Execution;
use crate::exec::wait_reason::WaitReason;
use crate::gated::{Executed, ReplyState};
use crate::node::Node;
use crate::peer::PeerLink;
use crate::peer::requests::Peers;
use crate::state::clients::Client;
use crate::state::clients::reply_room::WINDOW_BYTES_MIN;
use crate::state::stall::Stall;
use crate::state::stats;
use crate::state::stats::{CallReport, Completion};
use crate::state::workers::Worker;
use crate::util::notify::Signal;

/// A long reply is sent in parts of at least this many bytes.
const PART_BYTES_MIN: usize = 256 * 1024;
/// A command that sends a long reply in parts pauses while at least this many bytes still have to be sent to the client.
const PARTS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A connection's memory is measured again when the memory of its barrier command changes by at least this many bytes at once. A
/// barrier command runs while the connection's later requests wait.
const BARRIER_BYTES_STEP: usize = 1024 * 1024;

/// The shared state of one client connection. It is used by the connection's loop, and by the tasks and connections to other nodes
/// that finish the client's commands later.
///
/// All of these run on one worker thread and take turns only at an `.await`. Cells are therefore enough, provided that no borrow is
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
    /// The number of replies that are held back in `held` until replicas, the disk or other nodes have acknowledged their commands.
    pub(crate) held_count: Cell<usize>,
    /// The connection's unfinished commands, kept in order per slot. They have been forwarded to another node, run as a task, or wait
    /// until their slot can be used. The connection borrows this value from its worker only while it has such commands.
    order: RefCell<Option<Box<CommandOrder<Rc<PeerLink>>>>>,
    /// The forwarded commands whose responses were lost, so that they may or may not have run.
    pub(crate) in_doubt: RefCell<Option<Box<InDoubtRequests>>>,
    pub(crate) times: RequestTimes,
    pub(crate) window: ReplyWindow,
    /// True if the client has sent a write command whose reply may not have been sent yet. It is cleared once all replies have been
    /// sent and no transaction is open.
    pub(crate) has_written: Cell<bool>,
    pub(crate) routing: RoutingState,
    pub(crate) output: OutputState,
    pub(crate) barrier: BarrierState,
    pub(crate) blocking: BlockingState,
    pub(crate) writes: WriteTrackers,
    /// The keys that the client has named with WATCH since its last transaction.
    pub(crate) watched: RefCell<Option<Box<WatchedKeys>>>,
    /// The client's id while it has CLIENT TRACKING on, and 0 otherwise.
    pub(crate) tracker_id: Cell<u64>,
    /// The sequence number of the last pub/sub message that the client has published. The message may still be on its way to other
    /// nodes. It is 0 if there is no such message.
    pub(crate) published: Cell<u64>,
    pub(super) closing: ClosingState,
    /// What this connection has currently added to the node-wide statistics of waiting commands: the number of commands, and their
    /// bytes.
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
            routing: RoutingState::new(worker.local()),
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
            times: RequestTimes::default(),
            window: ReplyWindow::default(),
            has_written: Cell::new(false),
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

    /// Borrows the connection's unfinished commands.
    #[inline]
    pub(crate) fn order(&self) -> RefMut<'_, CommandOrder<Rc<PeerLink>>> {
        RefMut::map(self.order.borrow_mut(), |order| {
            &mut **order.get_or_insert_with(|| self.routing.worker.spare_orders.take())
        })
    }

    /// Returns the number of commands that have been forwarded, run as a task or wait for their slots, and the bytes of their requests.
    #[inline]
    fn queued(&self) -> (usize, usize) {
        self.order.borrow().as_ref().map_or((0, 0), |order| (order.len(), order.bytes()))
    }

    /// Returns whether some command has been forwarded, runs as a task or waits for its slots.
    #[inline]
    pub(crate) fn has_any_queued(&self) -> bool {
        self.queued().0 > 0
    }

    /// Reserves the position of a reply that is not ready, for a request of the current batch.
    #[inline]
    pub(crate) fn reserve_reply(&self) -> ReplyIndex {
        let mut replies = self.replies.borrow_mut();
        if replies.is_empty() {
            self.output.cork.set(Cork::Possible);
            if !replies.has_buffers() {
                replies.use_buffers(self.routing.worker.spare_replies.take());
            }
        } else if self.output.cork.get() == Cork::On {
            // The replies to the earlier batch must not wait for this one.
            self.output.cork.set(Cork::Off);
        }
        replies.reserve()
    }

    /// Returns the connection to the node that owns `slot` according to the topology `view`. Returns `None` if the slot has no owner,
    /// or if this node owns it.
    pub(crate) fn route(&self, view: &View, slot: Slot) -> Option<Route<Rc<PeerLink>>> {
        routes::route(&self.node, &self.worker, view, slot)
    }

    /// Returns a handle for sending internal requests to the nodes of the cluster.
    pub(crate) fn peers(&self) -> Peers<'_> {
        Peers::new(&self.node, &self.worker)
    }

    /// Returns whether a command for a slot of another node gets `-MOVED` instead of being forwarded.
    ///
    /// A cluster client chooses the node by the key, so its commands for an unsharded database or a key group have to be forwarded. A node without slots
    /// redirects them too. That makes the client reload its map of slots, and leave the node before a drain ends.
    #[inline]
    pub(crate) fn redirects(&self, db: Db, slot: Slot) -> bool {
        let is_hash_slot = || !db.is_unsharded() && (db.group().is_none() || slot != db.own_slot());
        self.mode == Mode::Cluster && (is_hash_slot() || !self.node.topology.has_slots())
    }

    /// Records the sequence number of a pub/sub message that the client has published, so that its next command can wait until the
    /// message has reached the other nodes. Does nothing if `number` is 0.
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

    /// Cancels the client's blocking command, such as BLPOP, if there is one. It takes effect at once, so that the command cannot
    /// still pop an element that another command on this thread pushes.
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

    /// Returns whether the connection's unfinished commands may still run after the client has disconnected. A [pop](Spec::may_pop)
    /// such as LPOP must not run, because the popped data would be lost. A write that waits for a retry must not run either, because
    /// it could overwrite a later write that the same client sends on a new connection.
    ///
    /// Commands that only wait for read leases or key locks are the exception. On a single server they would have run already, so they
    /// count like commands that are on their way to another node.
    pub(crate) fn may_outlive_client(&self) -> bool {
        let is_unsafe = self.routing.has_queued_pop.get() || self.routing.is_retrying.get();
        !self.blocking.is_blocked.get()
            && (!is_unsafe || !self.has_any_queued() || self.only_awaits_recalls())
    }

    /// Returns whether some commands wait for a retry, and all of those wait for the recall of read leases or for key locks.
    fn only_awaits_recalls(&self) -> bool {
        let order = self.order();
        let mut reasons = order.wait_reasons().peekable();
        reasons.peek().is_some()
            && reasons.all(|(reason, _)| {
                matches!(reason, WaitReason::Stalled(Stall::LeaseRecall | Stall::KeyLock))
            })
    }

    /// Records that the connection has ended, and wakes the tasks that wait for that.
    pub(crate) fn abandon(&self) {
        self.cancel_wait();
        self.finish_all_runs();
        self.closing.is_abandoned.set(true);
        self.closing.abandoned.notify_waiters();
        self.routing.stalled.raise();
    }

    /// Returns whether the connection has ended.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.closing.is_abandoned.get()
    }

    /// Asks the connection's loop to run `work` on the `Connection`, and returns the result. Returns `None` if the connection ends
    /// first.
    ///
    /// Only one call may be pending at a time. The caller must therefore be the barrier command, which runs while the
    /// connection's later requests wait.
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

    /// Returns whether all requests that the connection has started are finished. No command is then queued, forwarded or running as a
    /// task, and no reply waits for an acknowledgement.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting() == 0
    }

    /// Returns the memory that the connection's unfinished commands and queued replies take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.running_bytes()
            + self.replies.borrow().memory_bytes()
            + self.held_bytes()
            + self.times.memory_bytes()
    }

    /// Returns the memory of the replies that wait for replicas or the disk, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.borrow().as_ref().map_or(0, |held| held.memory_bytes())
    }

    /// Returns the memory that the connection's unfinished commands take, in bytes.
    pub(crate) fn running_bytes(&self) -> usize {
        self.queued().1 + self.barrier.bytes.get()
    }

    /// Returns the part of [`running_bytes`](Self::running_bytes) that holds requests. A barrier command that only reads is left out,
    /// because most of its memory may be its reply.
    pub(crate) fn running_request_bytes(&self) -> usize {
        if self.barrier.is_writing.get() { self.running_bytes() } else { self.queued().1 }
    }

    /// Records the memory of the barrier command, in bytes. This memory counts towards the limit for client buffers.
    pub(crate) fn set_barrier_bytes(&self, bytes: usize) {
        if bytes.abs_diff(self.barrier.bytes.replace(bytes)) >= BARRIER_BYTES_STEP {
            // The loop then measures the connection.
            self.wake.raise();
        }
    }

    /// Adds `bytes` to the recorded memory of the barrier command.
    pub(crate) fn add_barrier_bytes(&self, bytes: usize) {
        self.set_barrier_bytes(self.barrier.bytes.get() + bytes);
    }

    /// Sends `part` as the next piece of a long reply, clears `part`, and waits until the client has read enough. Returns false and
    /// does nothing if `part` is still too short to be worth sending. All earlier replies must be ready.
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

    /// Closes the connection because a command has failed in the middle of a long reply. The client first gets the parts that were
    /// already [sent](Self::send_part). No later reply or message follows them, and no later request runs.
    pub(crate) async fn abort_reply(&self) -> ! {
        while self.owed_bytes() > 0 {
            self.output.progress.raised().await;
        }
        self.abandon();
        self.wake.raise();
        // The task of the barrier command drops this future, since the connection is abandoned.
        std::future::pending().await
    }

    /// Returns whether the client has few enough unread replies that the queued command at `reply_index` may run. If all replies
    /// before that command are ready, the replies after it are not counted: the client cannot read them until the command has run.
    pub(crate) fn has_room_at(&self, reply_index: ReplyIndex) -> bool {
        let replies = self.replies.borrow();
        let ready = if replies.is_next(reply_index) {
            replies.front_bytes()
        } else {
            replies.ready_bytes()
        };
        self.output.unsent_bytes.get() + ready < self.unread_bytes_max()
    }

    /// Counts a request of this connection in the statistics. It is called once per request, when the reply is final.
    #[inline(always)]
    pub(crate) fn record(&self, spec: &Spec, report: &CallReport, reply: &[u8]) {
        accounting::record(&self.node, self.client_id, spec, report, reply);
    }

    /// Counts a queued command whose reply has become ready, and reports it if it was slow.
    pub(crate) fn record_queued(
        &self,
        command: &PendingCommand,
        report: &CallReport,
        reply: &[u8],
    ) {
        let PendingCommand { reply_index, head, request, .. } = command;
        self.record(head.spec, report, reply);
        self.report_late_reply(
            *reply_index,
            head.spec,
            RequestArgs::Encoded(request),
            Execution::of(report),
        );
    }

    /// Records a queued command that has just run on this node in the statistics, and stores its reply. If replicas, the disk or other
    /// nodes must acknowledge the command first, the reply is held back until then.
    pub(crate) fn answer_executed(
        &self,
        command: &PendingCommand,
        executed: &Executed,
        reply: &[u8],
    ) {
        let spec = command.head.spec;
        match self.reply_state(executed) {
            ReplyState::Ready(report) => self.answer(command, report, reply),
            // The reply is dropped, so it need not wait.
            ReplyState::Held(report, _) if self.is_abandoned() => {
                self.answer(command, report, reply)
            }
            ReplyState::Held(report, hold) => {
                self.record(spec, report, reply);
                let request = HeldRequest {
                    slot: command.slots.first().copied(),
                    spec,
                    args: RequestArgs::Encoded(&command.request),
                    execution: Execution::of(report),
                    ran_ms: clock::boot_millis(),
                };
                self.hold(command.reply_index, request, hold, reply);
            }
        }
    }

    /// Records a queued command in the statistics, and stores its reply. The reply is dropped if the connection has ended.
    pub(crate) fn answer(&self, command: &PendingCommand, report: &CallReport, reply: &[u8]) {
        self.record_queued(command, report, reply);
        self.replies
            .borrow_mut()
            .fill(command.reply_index, if self.closing.is_abandoned.get() { &[] } else { reply });
    }

    /// Returns the total length of the replies that the client could read now, in bytes.
    pub(crate) fn owed_bytes(&self) -> usize {
        self.output.unsent_bytes.get() + self.replies.borrow().front_bytes()
    }

    /// Returns whether the connection may queue one more command, within its own limits and the node-wide limit on queued commands.
    ///
    /// A connection with no queued command is exempt from the node-wide limit, because nothing would wake it to try again. Otherwise,
    /// its queued command ends by its deadline at the latest, and that wakes the connection.
    #[inline(always)]
    pub(crate) fn has_room(
        &self,
        commands_max: usize,
        bytes_fit: impl FnOnce(usize) -> bool,
    ) -> bool {
        let (commands, bytes) = self.queued();
        self.waiting() < commands_max
            && (bytes == 0
                || self.fits_window(commands)
                    && bytes_fit(bytes)
                    && self.node.stats.has_room_to_wait(&self.node.memory.budget))
    }

    /// Returns the number of unfinished commands.
    pub(crate) fn waiting(&self) -> usize {
        self.queued().0 + usize::from(self.barrier.is_running.get()) + self.held_count.get()
    }

    /// Returns when a command times out that has [waited since](PendingCommand::waiting_since_ms) this time.
    #[inline]
    pub(crate) fn deadline(&self, since_ms: u64) -> u64 {
        since_ms + self.node.settings.initial.forward_timeout_ms
    }

    /// Returns whether a new command on `slots` has to wait for an unfinished command of this connection.
    #[inline(always)]
    pub(crate) fn has_queued(&self, slots: &[Slot]) -> bool {
        self.order.borrow().as_ref().is_some_and(|order| {
            !order.is_empty()
                && (order.needs_backlog(slots, self.is_ordered()) || order.is_busy(slots))
        })
    }

    /// Returns whether the connection's commands take effect in their order even if they are on different slots.
    #[inline]
    pub(crate) fn is_ordered(&self) -> bool {
        self.mode != Mode::Cluster && self.node.settings.orders_pipelines.load(Relaxed)
    }

    /// Frees the slots of a command after its task has ended. Wakes the connection's loop to start the commands
    /// behind it. `progress_ms` is when the task last made progress.
    pub(crate) fn release(&self, command: &PendingCommand, progress_ms: u64) {
        self.order().release(command, progress_ms);
        self.count();
        self.wake.raise();
    }

    /// Adds this connection's unfinished commands to the node's statistics: their number and their bytes. These are the commands that
    /// wait for a slot or for another node.
    pub(crate) fn count(&self) {
        self.count_as((self.waiting() - self.held_count.get(), self.queued().1));
    }

    fn count_as(&self, now: (usize, usize)) {
        let before = self.counted.replace(now);
        let stats = &self.node.stats;
        stats::adjust(&stats.waiting, before.0, now.0);
        stats::adjust(&stats.client_waiting_bytes, before.1, now.1);
    }

    /// Returns the buffers that the connection no longer needs to its worker. While memory is short, it keeps no spare memory in the others.
    #[inline]
    pub(crate) fn return_spare_buffers(&self) {
        if self.order.borrow().is_some() || self.replies.borrow().has_buffers() {
            self.return_buffers();
        }
    }

    #[inline(never)]
    fn return_buffers(&self) {
        let worker = &self.routing.worker;
        if let Some(mut order) = self.order.borrow_mut().take_if(|order| order.is_empty()) {
            let bytes = order.recycle();
            worker.spare_orders.put(order, bytes);
        }
        let mut replies = self.replies.borrow_mut();
        if replies.is_empty() && replies.has_buffers() {
            let buffers = replies.take_buffers();
            let bytes = buffers.memory_bytes();
            worker.spare_replies.put(buffers, bytes);
        } else if replies.memory_bytes() > WINDOW_BYTES_MIN && self.node.clients.is_memory_short() {
            replies.shrink();
        }
    }

    /// Ends a queued command with an error, and records the command in the statistics. If an earlier attempt was forwarded and may
    /// have run, the client gets `-INDETERMINATE` (outcome unknown) instead of `error`.
    pub(crate) fn fail(&self, reply_index: ReplyIndex, spec: &Spec, request: &[u8], error: &Error) {
        if matches!(
            error,
            Error::TryAgain { .. } | Error::ClusterDown { .. } | Error::Indeterminate { .. }
        ) {
            self.routing.has_timed_out.set(true);
        }
        // No error may say that a command did not run if an earlier attempt may have.
        let unknown = self
            .take_in_doubt(reply_index)
            .map(|lost| outcome_unknown(&self.node.network, lost.spec, &lost.reason));
        let error = unknown.as_ref().unwrap_or(error);
        let report = CallReport { is_rejected: is_rejection(error), ..CallReport::default() };
        let reply = encode(error);
        self.record(spec, &report, &reply);
        self.report_late_reply(
            reply_index,
            spec,
            RequestArgs::Encoded(request),
            Execution::Rejected,
        );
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
    /// Subtracts the connection's unfinished commands from the node's counters.
    fn drop(&mut self) {
        self.count_as((0, 0));
    }
}
