//! The parts of a connection's state, one for each feature whose tasks run beside the connection's loop.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;

use annulet_commands::Spec;
use annulet_resp::{Error, OwnedArgs};
use annulet_store::{Db, WatchToken};
use tokio::sync::{Notify, Semaphore};

use super::Connection;
use super::order::CommandOrder;
use super::replies::ReplyBuffers;
use super::routes::RouteTable;
use crate::peer::PeerLink;
use crate::util::notify::Signal;
use crate::util::pool::Pool;

/// A function that the connection's loop runs on behalf of a command's task, because only the loop has access to the [`Connection`].
type Callback = Box<dyn FnOnce(&mut Connection)>;

/// The state of a connection's [barrier](crate::session::barrier) command. Such a command runs as a future, and the
/// connection starts no further request until it has ended.
#[derive(Default)]
pub(crate) struct BarrierState {
    /// True while the connection has a barrier command.
    pub(crate) is_running: Cell<bool>,
    /// True while the barrier command may still change keys. CLIENT PAUSE waits for such a command to end.
    pub(crate) is_writing: Cell<bool>,
    /// True while the barrier command uses keys and does not block, as SCAN does. A switch of a database's mode waits for it to end.
    pub(crate) uses_keys: Cell<bool>,
    /// True if the client has asked the barrier command to wait, as with BLPOP or WAIT. That time does not count as latency.
    pub(crate) waits_on_purpose: Cell<bool>,
    /// The memory in bytes that the barrier command uses.
    pub(super) bytes: Cell<usize>,
    /// A function that the barrier command has asked the connection's loop to run, because it has no access to the `Connection`.
    pub(crate) callback: Cell<Option<Callback>>,
    /// The barrier command, from its dispatch until the end of its batch.
    pub(crate) unstarted: Cell<Option<Pin<Box<dyn Future<Output = ()>>>>>,
}

/// The state of a blocking command such as BLPOP.
#[derive(Default)]
pub(crate) struct BlockingState {
    /// True while the client waits in a blocking command such as BLPOP. Pub/sub messages and CLIENT TRACKING invalidations are then
    /// sent ahead of that command's reply.
    pub(crate) is_blocked: Cell<bool>,
    /// The command in which the client is blocked. It is kept so that its ACL check can be repeated when the user's permissions
    /// change.
    pub(crate) call: Cell<Option<Box<BlockedCall>>>,
    /// The forwarded request of the blocking command, if another node owns the keys and the command therefore blocks on that node.
    pub(crate) remote_wait: Cell<Option<Box<RemoteWait>>>,
}

impl BlockingState {
    /// Returns the error that ends the blocking command if the client's user has lost the ACL permission for it, and `None` otherwise.
    pub(crate) fn denial(&self) -> Option<Error> {
        let call = self.call.take();
        let denial = call.as_ref().and_then(|it| it.denial.clone());
        self.call.set(call);
        denial
    }
}

/// The command, such as BLPOP, in which a client is currently blocked.
pub(crate) struct BlockedCall {
    pub(crate) spec: &'static Spec,
    pub(crate) args: OwnedArgs,
    /// The error with which the command ends, if the user has lost the permission to run it.
    pub(crate) denial: Option<Error>,
}

/// A blocking command, such as BLPOP, that was forwarded to the node that owns its keys and now blocks on that node.
pub(crate) struct RemoteWait {
    pub(crate) link: Rc<PeerLink>,
    /// The id of the forwarded request on the connection to the other node. It is needed to cancel the blocking command there.
    pub(crate) id: u64,
}

/// The keys that one connection has named with WATCH, each with the token that identifies its registration in the store.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    pub(crate) watchers: BTreeMap<(Db, Vec<u8>), WatchToken>,
    /// The memory that the watched keys take, in bytes.
    pub(crate) bytes: usize,
}

/// What the connections of one worker thread share for the commands that cannot run at once.
#[derive(Default)]
pub(crate) struct WorkerRouting {
    pub(crate) routes: RefCell<RouteTable>,
    pub(super) spare_orders: Pool<Box<CommandOrder<Rc<PeerLink>>>>,
    pub(super) spare_replies: Pool<ReplyBuffers>,
}

/// The state with which a connection starts, forwards and retries the commands that could not run at once.
pub(crate) struct RoutingState {
    pub(crate) worker: Rc<WorkerRouting>,
    /// The arrival time of all commands that are queued from the current batch of pipelined requests, in milliseconds since this machine
    /// booted. It is 0 until the first of them is queued.
    pub(crate) arrival_ms: Cell<u64>,
    /// True while the connection's retry task is running. That task retries the queued commands that could not run.
    pub(crate) is_retrying: Cell<bool>,
    /// Wakes the connection's retry task when one more queued command could not run and needs a retry.
    pub(crate) stalled: Signal,
    /// The value of this node's counter of slot and topology changes when the commands that wait for a retry were last tried. They are
    /// retried as soon as the counter differs. It is `u64::MAX` if no command waits for a retry.
    pub(crate) tried_at_change: Cell<u64>,
    /// True if forwarding commands to other nodes is paused because too many replies wait for the client or for an earlier reply.
    pub(crate) is_paused: Cell<bool>,
    /// This is allocated when the first multi-key command has to wait before it is forwarded.
    pub(crate) split_waits: OnceCell<Box<SplitWaits>>,
    /// True if a command that [may pop](Spec::may_pop) data, such as LPOP, was queued since the connection last had no queued
    /// commands. Such a command must not run after the client has disconnected, because the data would be lost.
    pub(crate) has_queued_pop: Cell<bool>,
    /// Set when a queued command times out, until the next command leaves the backlog.
    pub(crate) has_timed_out: Cell<bool>,
    /// This many commands have to run one by one before a pipeline runs as a transaction again.
    pub(crate) backoff_left: Cell<u16>,
    /// What the next failed transaction adds to `backoff_left`, besides its own commands.
    /// It grows while the transactions of pipelines keep failing.
    pub(crate) backoff: Cell<u16>,
    /// Reads whose reply index is below this number are not coalesced. It is raised when a coalesced read comes back without a reply
    /// for lack of room, so that this happens to each read at most once.
    pub(crate) coalesces_from: Cell<u64>,
    offload_permit: OnceCell<Box<Semaphore>>,
}

/// What the tasks of a connection's multi-key commands wait for before they forward their parts.
pub(crate) struct SplitWaits {
    /// Wakes the tasks when a pause may have ended.
    pub(crate) resumed: Notify,
    /// Limits the number of commands that are forwarded at a time.
    pub(crate) permits: Semaphore,
}

impl RoutingState {
    pub(super) fn new(worker: Rc<WorkerRouting>) -> Self {
        Self {
            worker,
            arrival_ms: Cell::new(0),
            is_retrying: Cell::new(false),
            stalled: Signal::default(),
            tried_at_change: Cell::new(u64::MAX),
            is_paused: Cell::new(false),
            split_waits: OnceCell::new(),
            has_queued_pop: Cell::new(false),
            has_timed_out: Cell::new(false),
            backoff_left: Cell::new(0),
            backoff: Cell::new(0),
            coalesces_from: Cell::new(0),
            offload_permit: OnceCell::new(),
        }
    }

    /// Returns the semaphore that lets a connection run only one slow command at a time on a background thread, so that other clients
    /// get background threads too.
    pub(crate) fn offload_permit(&self) -> &Semaphore {
        self.offload_permit.get_or_init(|| Box::new(Semaphore::new(1)))
    }
}

/// How far the client is behind in reading its replies. Tasks that produce replies use it for backpressure.
#[derive(Default)]
pub(crate) struct OutputState {
    /// The length of the socket's output buffer when the connection's loop last looked, in bytes.
    pub(crate) unsent_bytes: Cell<usize>,
    /// Wakes a task that waits for the client to read replies.
    pub(crate) progress: Signal,
    pub(crate) cork: Cell<Cork>,
}

/// Ready replies wait for at most this many commands that run one after the other.
pub(crate) const CORKED_BACKLOG_MAX: usize = 16;

/// A connection is *corked* only while its ready replies have fewer bytes than this.
pub(crate) const CORKED_BYTES_MAX: usize = 16 * 1024;

/// Says whether a connection keeps its ready replies back, so that a short pipeline is answered with one write although its commands run
/// on several nodes. A corked connection is not woken for each response either.
///
/// Only the replies to one batch of requests wait for each other, as they do in Redis. The cork is removed when the last response to that
/// batch has arrived. It is removed earlier if an owner defers or returns a command, if a response is overdue, or if a command of a
/// later batch has to wait too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Cork {
    #[default]
    Off,
    /// The current batch of requests has a reply that is not ready, and no earlier batch has one. The connection's loop decides about
    /// the cork at the end of the batch.
    Possible,
    /// The connection is corked. At least one of its frames waits for a response, so a link will remove the cork.
    On,
}

/// Records whether the client has closed its sending side, and whether the connection has ended.
#[derive(Default)]
pub(super) struct ClosingState {
    /// True once the client has closed its sending side. Commands such as BLPOP no longer block after that, because their replies
    /// might never be read.
    pub(super) has_hung_up: Cell<bool>,
    /// True once the connection has ended. Commands that still run need no reply.
    pub(super) is_abandoned: Cell<bool>,
    /// Wakes the tasks that wait for the end of the connection.
    pub(super) abandoned: Notify,
}
