//! The parts of a connection's state, one for each feature whose tasks run beside the connection's loop.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use annulet_commands::Spec;
use annulet_resp::{Error, OwnedArgs};
use annulet_store::{Db, WatchToken};
use tokio::sync::{Notify, Semaphore};

use super::Connection;
use super::routes::RouteCache;
use crate::peer::PeerLink;
use crate::util::notify::Signal;

/// A function that a barrier command asks the connection's loop to run, because it needs the [`Connection`] itself.
type Callback = Box<dyn FnOnce(&mut Connection)>;

/// The state of the command that runs as a [barrier](crate::session::barrier).
#[derive(Default)]
pub(crate) struct BarrierState {
    /// True while a barrier runs. No further request of the connection starts during that time.
    pub(crate) is_running: Cell<bool>,
    /// True while the barrier command may still change keys. CLIENT PAUSE waits for such a command.
    pub(crate) is_writing: Cell<bool>,
    /// The memory that the barrier command uses, in bytes.
    pub(super) bytes: Cell<usize>,
    /// The function that the connection's loop has to run next for the barrier command.
    pub(crate) callback: Cell<Option<Callback>>,
}

/// The state of a blocking command such as BLPOP.
#[derive(Default)]
pub(crate) struct BlockingState {
    /// True while the client is blocked. Pub/sub messages and invalidations then overtake the command's reply.
    pub(crate) is_blocked: Cell<bool>,
    /// The blocking command itself. It is checked again when the user's permissions change.
    pub(crate) call: Cell<Option<Box<BlockedCall>>>,
    /// The request by which the command waits at another node, if that node owns the keys.
    pub(crate) remote_wait: Cell<Option<Box<RemoteWait>>>,
}

impl BlockingState {
    /// Returns the error for a blocked client whose user has lost the permission to run the command.
    pub(crate) fn denial(&self) -> Option<Error> {
        let call = self.call.take();
        let denial = call.as_ref().and_then(|it| it.denial.clone());
        self.call.set(call);
        denial
    }
}

/// The blocking command for which a client is waiting.
pub(crate) struct BlockedCall {
    pub(crate) spec: &'static Spec,
    pub(crate) args: OwnedArgs,
    /// The error with which the command ends, if the user has lost the permission to run it.
    pub(crate) denial: Option<Error>,
}

/// The request by which a blocking command waits at another node.
pub(crate) struct RemoteWait {
    pub(crate) link: Rc<PeerLink>,
    /// The id that the request has on the peer link. It is needed to cancel the wait.
    pub(crate) id: u64,
}

/// The keys that one connection watches, each with its watcher.
#[derive(Default)]
pub(crate) struct WatchedKeys {
    pub(crate) watchers: BTreeMap<(Db, Vec<u8>), WatchToken>,
    /// The memory that the watched keys take, in bytes.
    pub(crate) bytes: usize,
}

/// The state that is needed to start and to retry the commands in the slot queues.
pub(crate) struct RoutingState {
    /// The routes that the current batch of requests has used.
    pub(crate) routes: RefCell<RouteCache>,
    /// The deadline shared by all commands that the current batch queues, in boot milliseconds. It is 0 until the first one needs it.
    pub(crate) deadline: Cell<u64>,
    /// True while the task runs that retries stalled slot queues.
    pub(crate) is_retrying: Cell<bool>,
    /// Wakes the retry task when another slot queue has stalled.
    pub(crate) stalled: Signal,
    /// The node's change counter when the stalled slot queues were last tried. It is `u64::MAX` while no queue is stalled.
    pub(crate) tried_at_change: Cell<u64>,
    /// True if sending frames was postponed because the client has too many unread replies.
    pub(crate) has_postponed_frames: Cell<bool>,
    /// True if a command that [may pop](Spec::may_pop) was queued since the slot queues were last empty.
    pub(crate) has_queued_pop: Cell<bool>,
    offload_permit: OnceCell<Box<Semaphore>>,
}

impl Default for RoutingState {
    fn default() -> Self {
        Self {
            routes: RefCell::default(),
            deadline: Cell::new(0),
            is_retrying: Cell::new(false),
            stalled: Signal::default(),
            tried_at_change: Cell::new(u64::MAX),
            has_postponed_frames: Cell::new(false),
            has_queued_pop: Cell::new(false),
            offload_permit: OnceCell::new(),
        }
    }
}

impl RoutingState {
    /// Returns the semaphore that limits a connection to one offloaded command at a time, so that other clients get threads too.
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
}

/// How far the connection is from its end.
#[derive(Default)]
pub(super) struct ClosingState {
    /// True once the client has closed its sending side. No command blocks after that, because its reply might never be read.
    pub(super) has_hung_up: Cell<bool>,
    /// True once the connection has ended. Commands that still run need no reply.
    pub(super) is_abandoned: Cell<bool>,
    /// Wakes the tasks that wait for the end of the connection.
    pub(super) abandoned: Notify,
}
