//! State that the loop of a connection shares with the links and tasks that finish its waiting commands. All on one
//! thread.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use annulet_commands::{Mode, Spec};
use annulet_net::clock;
use annulet_resp::{Args, Error, Version, write_request};
use annulet_ring::Slot;
use annulet_store::Db;
use bytes::BytesMut;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::failover::InDoubtRequests;
use super::held_replies::HeldReplies;
use super::order::{CommandOrder, PendingCommand};
use super::replies::{ReplyIndex, ReplyQueue};
use crate::exec::accounting;
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{RequestHead, outcome_unknown};
use crate::gated::Executed;
use crate::node::Node;
use crate::peer::PeerLink;
use crate::session::Connection;
use crate::session::commands::acl::BlockedCall;
use crate::session::commands::blocking::RemoteWait;
use crate::session::commands::wait::WriteTracker;
use crate::session::commands::watch::WatchedKeys;
use crate::session::routing::forward::RouteCache;
use crate::session::routing::{forward, offload};
use crate::state::clients::Client;
use crate::state::stats;
use crate::state::stats::{CallReport, Completion};
use crate::state::workers::Worker;
use crate::util::notify::Signal;

/// Unread replies, above which no further frame is sent to other nodes. The answers to frames that are under way come
/// on top.
const OWED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A long reply is sent in parts of this many bytes.
const PART_BYTES_MIN: usize = 256 * 1024;
/// The most bytes of a long reply that may be unsent at a time.
const PARTS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The connection is measured again when a command's memory has changed by this many bytes.
const BARRIER_BYTES_STEP: usize = 1024 * 1024;

/// A request as it lies in the input.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) args: Args<'a>,
    /// The request's encoding, if it can be forwarded unchanged.
    pub(crate) encoded: Option<&'a [u8]>,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// When its batch began, in microseconds since the epoch.
    pub(crate) now_micros: u64,
    /// Whether another node probably owns its first key.
    pub(crate) is_remote: bool,
}

impl Request<'_> {
    pub(crate) fn head(&self) -> RequestHead {
        RequestHead { spec: self.spec, db: self.db, version: self.version }
    }

    /// Returns the approximate length of the encoded request in bytes.
    pub(crate) fn length(&self) -> usize {
        self.encoded.map_or_else(|| self.args.iter().map(<[u8]>::len).sum(), <[u8]>::len)
    }

    pub(crate) fn write(&self, out: &mut BytesMut) {
        match self.encoded {
            Some(encoded) => out.extend_from_slice(encoded),
            None => write_request(out, self.args.iter()),
        }
    }
}

/// Work that needs the state of the connection's loop.
type Callback = Box<dyn FnOnce(&mut Connection)>;

/// The state of one connection that outlives a single request.
pub(crate) struct ConnectionState {
    pub(crate) node: Arc<Node>,
    pub(crate) worker: Rc<Worker>,
    /// The connection in the registry of clients.
    pub(crate) client: Arc<Client>,
    pub(crate) client_id: u64,
    /// The id of the client while it has CLIENT TRACKING on, and else 0.
    pub(crate) tracker_id: Cell<u64>,
    routes: RefCell<RouteCache>,
    pub(crate) mode: Mode,
    pub(crate) replies: RefCell<ReplyQueue>,
    pub(crate) held: RefCell<Option<Box<HeldReplies>>>,
    /// The number of held replies.
    pub(crate) held_count: Cell<usize>,
    pub(crate) in_doubt: RefCell<Option<Box<InDoubtRequests>>>,
    /// The writes that WAIT has not confirmed.
    pub(crate) unconfirmed: WriteTracker,
    /// The writes that WAITAOF has not confirmed.
    pub(crate) unsynced: WriteTracker,
    /// Raised when there is a reply, or a command to start: the loop calls [`Self::start_new`] and takes the replies.
    pub(crate) wake: Signal,
    /// Whether a barrier command runs: see [`crate::session::barrier`].
    pub(crate) in_barrier: Cell<bool>,
    /// Whether the barrier command may still change keys.
    pub(crate) is_barrier_writing: Cell<bool>,
    /// Whether the client waits in a blocking command. Messages for it do not wait for the reply.
    pub(crate) is_blocked: Cell<bool>,
    /// That command, for a change of the user's permissions.
    pub(crate) blocked_call: RefCell<Option<Box<BlockedCall>>>,
    /// The number of the last message of this client that may not have reached other nodes yet; 0 if none.
    pub(crate) published: Cell<u64>,
    /// The blocking command that waits at another node.
    pub(crate) remote_wait: Cell<Option<Box<RemoteWait>>>,
    pub(crate) order: RefCell<CommandOrder<Rc<PeerLink>>>,
    /// Whether a task retries blocked slot queues.
    pub(crate) retrying: Cell<bool>,
    /// Raised when a slot queue was blocked.
    pub(crate) blocked: Signal,
    /// The number of changes on the node when blocked slot queues were last tried; `u64::MAX` when there are none.
    pub(crate) tried: Cell<u64>,
    /// The deadline of commands that begin to wait now; 0 until the first one of a batch needs it.
    deadline: Cell<u64>,
    /// Bytes of replies in the connection's output.
    unsent_bytes: Cell<usize>,
    /// Whether frames were held back because the client had too many unread replies.
    held_back: Cell<bool>,
    /// Keys that must be unchanged for the next transaction (WATCH).
    pub(crate) watched: RefCell<Option<Box<WatchedKeys>>>,
    /// Work that the barrier command has left for the loop: see [`Self::on_connection`].
    pub(crate) callback: Cell<Option<Callback>>,
    /// Memory of the barrier command, in bytes.
    barrier_bytes: Cell<usize>,
    /// Raised when the client may have read replies.
    taken: Signal,
    /// Whether the client has closed its sending side: nothing waits for elements any more, which might stay unread.
    has_hung_up: Cell<bool>,
    /// Whether a command that [may pop](Spec::may_pop) was queued since the queues were last empty.
    has_queued_pop: Cell<bool>,
    /// Whether the connection has ended: commands under way need no reply.
    is_abandoned: Cell<bool>,
    abandoned: Notify,
    /// See [`Self::offload_permit`].
    offload_permit: OnceCell<Box<Semaphore>>,
    /// Number of waiting commands and of their bytes, as last added to the node's counters.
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
            tracker_id: Cell::new(0),
            routes: RefCell::default(),
            mode,
            replies: RefCell::default(),
            held: RefCell::default(),
            held_count: Cell::new(0),
            in_doubt: RefCell::default(),
            unconfirmed: Cell::default(),
            unsynced: Cell::default(),
            wake: Signal::default(),
            is_barrier_writing: Cell::new(false),
            in_barrier: Cell::new(false),
            is_blocked: Cell::new(false),
            blocked_call: RefCell::default(),
            published: Cell::new(0),
            remote_wait: Cell::new(None),
            order: RefCell::default(),
            retrying: Cell::new(false),
            blocked: Signal::default(),
            tried: Cell::new(u64::MAX),
            deadline: Cell::new(0),
            unsent_bytes: Cell::new(0),
            held_back: Cell::new(false),
            watched: RefCell::default(),
            callback: Cell::new(None),
            barrier_bytes: Cell::new(0),
            taken: Signal::default(),
            has_hung_up: Cell::new(false),
            has_queued_pop: Cell::new(false),
            is_abandoned: Cell::new(false),
            abandoned: Notify::new(),
            offload_permit: OnceCell::new(),
            counted: Cell::default(),
        }
    }

    /// Notes the number of a message that the client has published on this node.
    pub(crate) fn note_published(&self, number: u64) {
        if number > 0 {
            self.published.set(self.published.get().max(number));
        }
    }

    /// Notes that the client has closed its sending side. A blocking command is cancelled.
    pub(crate) fn hang_up(&self) {
        self.has_hung_up.set(true);
        self.cancel_wait();
    }

    /// Cancels the blocking command, before any other command of this thread can bring an element for it.
    pub(crate) fn cancel_wait(&self) {
        self.client.unblock(None);
        if let Some(wait) = self.remote_wait.take() {
            wait.link.end_wait(wait.id);
        }
    }

    /// Returns whether the client has closed its sending side.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.has_hung_up.get()
    }

    /// Returns whether the unfinished commands may still run when the client is gone. The data of a [pop](Spec::may_pop) would be
    /// lost, and a write that waits for its slot might overwrite a later one of the same client on a new connection.
    pub(crate) fn may_outlive_client(&self) -> bool {
        let is_unsafe = self.has_queued_pop.get() || self.retrying.get();
        !self.is_blocked.get() && (!is_unsafe || self.order.borrow().is_empty())
    }

    /// Notes that the connection has ended.
    pub(crate) fn abandon(&self) {
        self.cancel_wait();
        self.is_abandoned.set(true);
        self.abandoned.notify_waiters();
    }

    /// Returns whether the connection has ended.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.get()
    }

    /// Lets the connection's loop run `work`, and returns the result; `None` if the connection has ended. Only for the
    /// command that runs exclusively, so there is one such call at a time.
    pub(crate) async fn on_connection<T: 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> T + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.callback.set(Some(Box::new(|connection| drop(sender.send(work(connection))))));
        self.wake.raise();
        tokio::select! {
            biased;
            result = result => result.ok(),
            () = self.abandoned() => None,
        }
    }

    /// Waits until the connection has ended.
    pub(crate) async fn abandoned(&self) {
        while !self.is_abandoned.get() {
            self.abandoned.notified().await;
        }
    }

    /// Returns what allows one command at a time that is offloaded, so that other clients get their turns soon.
    pub(crate) fn offload_permit(&self) -> &Semaphore {
        self.offload_permit.get_or_init(|| Box::new(Semaphore::new(1)))
    }

    /// Whether no command waits or is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting() == 0
    }

    /// Returns the bytes of memory that waiting commands and replies take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.order.borrow().bytes()
            + self.replies.borrow().memory_bytes()
            + self.barrier_bytes.get()
            + self.held.borrow().as_ref().map_or(0, |held| held.memory_bytes())
    }

    /// Sets the memory of the barrier command, in bytes.
    pub(crate) fn set_barrier_bytes(&self, bytes: usize) {
        if bytes.abs_diff(self.barrier_bytes.replace(bytes)) >= BARRIER_BYTES_STEP {
            // The loop then measures the connection.
            self.wake.raise();
        }
    }

    /// Adds memory of the barrier command, in bytes.
    pub(crate) fn add_barrier_bytes(&self, bytes: usize) {
        self.set_barrier_bytes(self.barrier_bytes.get() + bytes);
    }

    /// Sends a part of the reply to the barrier command, if it has become long, and waits until the
    /// client has read enough. False: it is short, and stays in `part`.
    pub(crate) async fn send_part(&self, reply_index: ReplyIndex, part: &mut BytesMut) -> bool {
        if part.len() < PART_BYTES_MIN {
            return false;
        }
        self.replies.borrow_mut().extend(reply_index, part);
        part.clear();
        self.wake.raise();
        while self.owed_bytes() >= PARTS_BYTES_MAX {
            self.taken.raised().await;
        }
        true
    }

    /// Ends the connection inside the reply to the barrier command, after the parts that were [sent](Self::send_part). That reply is
    /// never completed, so no later reply or message follows it, and no later request runs.
    pub(crate) async fn abort_reply(&self) -> ! {
        while self.owed_bytes() > 0 {
            self.taken.raised().await;
        }
        self.abandon();
        self.wake.raise();
        // The task of the barrier command drops this future, since the connection is abandoned.
        std::future::pending().await
    }

    /// Returns whether a queued command may add its reply at `reply_index`. Later replies do not count against the next one: the
    /// client cannot read them before it.
    pub(crate) fn has_room_at(&self, reply_index: ReplyIndex) -> bool {
        let replies = self.replies.borrow();
        let ready = if replies.is_next(reply_index) {
            replies.front_bytes()
        } else {
            replies.ready_bytes()
        };
        let limit =
            (self.node.clients.buffer_bytes_max() / 4).min(crate::session::OUTPUT_BYTES_MAX);
        self.unsent_bytes.get() + ready <= limit
    }

    /// Records a request of this connection whose reply is final.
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
        match hold.filter(|_| !self.is_abandoned.get()) {
            None => self.answer(command, report, reply),
            Some(hold) => {
                self.record(spec, RequestArgs::Encoded(&command.request), report, reply);
                self.hold(command.reply_index, spec, hold, reply);
            }
        }
    }

    /// Records a queued command, and stores its reply unless the connection has ended.
    pub(crate) fn answer(&self, command: &PendingCommand, report: &CallReport, reply: &[u8]) {
        self.record(command.head.spec, RequestArgs::Encoded(&command.request), report, reply);
        self.replies
            .borrow_mut()
            .fill(command.reply_index, if self.is_abandoned.get() { &[] } else { reply });
    }

    /// Returns the bytes of replies that the client could read now.
    fn owed_bytes(&self) -> usize {
        self.unsent_bytes.get() + self.replies.borrow().front_bytes()
    }

    /// Whether one more command may wait. The node's limit applies only while a command of this connection waits: that
    /// one ends by its deadline and wakes the connection, so that it cannot wait for ever.
    pub(crate) fn has_room(
        &self,
        commands_max: usize,
        bytes_fit: impl FnOnce(usize) -> bool,
    ) -> bool {
        let bytes = self.order.borrow().bytes();
        self.waiting() < commands_max
            && (bytes == 0 || bytes_fit(bytes) && self.node.stats.has_room_to_wait())
    }

    fn waiting(&self) -> usize {
        self.order.borrow().len() + usize::from(self.in_barrier.get()) + self.held_count.get()
    }

    /// Whether an earlier command on one of the slots is not finished.
    pub(crate) fn has_queued(&self, slots: &[Slot]) -> bool {
        self.order.borrow().is_busy(slots)
    }

    /// Gives a command its place among the replies and in the slot queues of its slots. [`Self::start_new`] starts it.
    pub(crate) fn queue(self: &Rc<Self>, slots: &[Slot], request: &Request<'_>) {
        let reply_index = self.replies.borrow_mut().reserve();
        let head = request.head();
        let mut order = self.order.borrow_mut();
        let had_pop = self.has_queued_pop.get() && !order.is_empty();
        self.has_queued_pop.set(had_pop || head.spec.may_pop());
        let length = request.length();
        if let [slot] = slots[..]
            && self.mode != Mode::Cluster
        {
            let route = || Some((self.routes.borrow_mut().route(self, slot)?, self.deadline()));
            if order.join(slot, (reply_index, head, length), route, |out| request.write(out)) {
                return;
            }
        }
        let mut bytes = BytesMut::new();
        request.write(&mut bytes);
        let deadline = Cell::new(self.deadline());
        let command = order.wait(PendingCommand {
            reply_index,
            head,
            slots: slots.into(),
            request: bytes.into(),
            deadline,
        });
        if command.slots.is_empty() {
            offload::spawn(self, command);
        }
    }

    fn deadline(&self) -> u64 {
        if self.deadline.get() == 0 {
            self.deadline.set(clock::boot_millis() + self.node.settings.initial.forward_timeout_ms);
        }
        self.deadline.get()
    }

    /// Starts queued commands that are the first in their slot queues. The connection's loop calls it at the end of each
    /// batch and when it was woken; `unsent_bytes` is the length of its output.
    pub(crate) fn start_new(self: &Rc<Self>, unsent_bytes: usize) {
        self.unsent_bytes.set(unsent_bytes);
        if !self.order.borrow().is_empty() {
            self.start();
            self.routes.borrow_mut().clear();
        }
        self.deadline.set(0);
    }

    /// Starts commands that were held back until the client has read replies. No other event may wake the connection.
    pub(crate) fn start_held_back(self: &Rc<Self>, unsent_bytes: usize) {
        self.unsent_bytes.set(unsent_bytes);
        self.taken.raise();
        if self.held_back.get() {
            self.start_new(unsent_bytes);
        }
    }

    /// Starts queued commands, like [`Self::start_new`].
    pub(crate) fn start(self: &Rc<Self>) {
        forward::advance(self);
        // Replies behind one that is not ready do not count: it may be in the very frame that is to be sent.
        while self.owed_bytes() < OWED_BYTES_MAX {
            let Some(id) = self.order.borrow_mut().next_to_send() else { break };
            forward::send(self, id);
        }
        self.held_back.set(self.owed_bytes() >= OWED_BYTES_MAX);
        self.count();
    }

    /// Ends a command that was started.
    pub(crate) fn release(&self, command: &PendingCommand) {
        self.order.borrow_mut().release(command);
        self.count();
        self.wake.raise();
    }

    /// Updates the node's counters of waiting commands.
    pub(crate) fn count(&self) {
        self.count_as((self.waiting() - self.held_count.get(), self.order.borrow().bytes()));
    }

    fn count_as(&self, now: (usize, usize)) {
        let before = self.counted.replace(now);
        let stats = &self.node.stats;
        stats::adjust(&stats.waiting, before.0, now.0);
        stats::adjust(&stats.waiting_bytes, before.1, now.1);
    }

    /// Frees memory before the connection waits, when no command is under way.
    pub(crate) fn rest(&self) {
        if self.is_idle() {
            self.order.borrow_mut().rest();
            self.replies.borrow_mut().rest();
        }
    }

    /// Records a queued command that its owner has not answered, and replies with an error.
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

/// Returns whether an error says that the command did not begin.
pub(crate) fn is_rejection(error: &Error) -> bool {
    matches!(&*error.code(), "BUSY" | "CLUSTERDOWN" | "CROSSSLOT" | "MOVED" | "TRYAGAIN")
}

/// Returns an error as a reply.
pub(crate) fn encode(error: &Error) -> BytesMut {
    Completion::error(error, CallReport::default()).reply
}

impl Drop for ConnectionState {
    /// Removes the commands of a client that has gone away from the node's counters.
    fn drop(&mut self) {
        self.count_as((0, 0));
    }
}
