//! State that a client's handles and tasks share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use annulet_ring::Slot;
use futures_util::FutureExt;
use tokio::sync::{Notify, Semaphore, watch};

use crate::node;
use crate::options::Options;
use crate::pool::ConnectionPool;
use crate::router::Router;
use crate::topology::Topology;

/// How often pausing slot queues are checked, while there are any.
const TICK: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(crate) struct ClientState {
    pub(crate) options: Options,
    router: Mutex<Router>,
    pub(crate) pool: ConnectionPool,
    /// Permits for the bytes of requests.
    pub(crate) room: Arc<Semaphore>,
    pub(crate) topology: watch::Sender<Arc<Topology>>,
    /// Notified when slot queues pause and need ticks.
    waiting: Notify,
    /// Notified when the owners of slots should be requested from DataNodes.
    pub(crate) stale: Notify,
    /// Whether the NameNode's channel is open.
    listening: AtomicBool,
    /// Ends when the last handle of the client is dropped.
    closed: watch::Receiver<()>,
}

impl ClientState {
    pub(crate) fn new(options: Options, closed: watch::Receiver<()>) -> Self {
        Self {
            router: Mutex::new(Router::new()),
            pool: ConnectionPool::new(),
            room: Arc::new(Semaphore::new(options.queue_bytes)),
            topology: watch::Sender::new(Arc::new(Topology::unknown())),
            waiting: Notify::new(),
            stale: Notify::new(),
            listening: AtomicBool::new(false),
            closed,
            options,
        }
    }

    /// Calls `f` with the router, then delivers outcomes and starts tasks for new nodes.
    pub(crate) fn route<R>(self: &Arc<Self>, f: impl FnOnce(&mut Router) -> R) -> R {
        let (result, (decided, new), waits) = {
            // After a panic at worst a request has no place any more, and its caller gets a timeout.
            let mut router = self.router.lock().unwrap_or_else(PoisonError::into_inner);
            let result = f(&mut router);
            (result, router.drain(), router.is_waiting())
        };
        for (reply_sender, outcome) in decided {
            reply_sender.fulfil(outcome);
        }
        for node in new {
            self.spawn(node::serve(self.clone(), node));
        }
        if waits {
            self.waiting.notify_one();
        }
        result
    }

    /// Returns the slot of the client's database, if that database is unsharded.
    pub(crate) fn database_slot(&self) -> Option<Slot> {
        let database = self.options.database;
        Slot::of_database(database).filter(|_| !self.topology.borrow().is_sharded(database))
    }

    /// Replaces the topology, if `update` returns a new one for the known one.
    pub(crate) fn update_topology(&self, update: impl FnOnce(&Topology) -> Option<Arc<Topology>>) {
        self.topology.send_if_modified(|known| {
            let Some(new) = update(known) else { return false };
            // A new mode gives each key another slot queue, and the router keeps no order between slot queues.
            if new.is_sharded(self.options.database) != known.is_sharded(self.options.database) {
                self.insert_barrier();
            }
            *known = new;
            true
        });
    }

    /// Makes new requests wait until all earlier requests have ended.
    fn insert_barrier(&self) {
        let all = u32::try_from(self.options.queue_bytes).unwrap_or(u32::MAX);
        let barrier = self.room.clone().acquire_many_owned(all).map(drop);
        // The semaphore is fair, and the first poll takes a place in its queue.
        let mut barrier = Box::pin(tokio::task::unconstrained(barrier));
        if barrier.as_mut().now_or_never().is_none() {
            self.spawn(barrier);
        }
    }

    /// Requests the owners of slots from DataNodes, unless the NameNode's channel is open.
    pub(crate) fn request_refresh(&self) {
        self.stale.notify_one();
    }

    pub(crate) fn set_listening(&self, listening: bool) {
        if self.listening.swap(listening, Ordering::Relaxed) && !listening {
            self.request_refresh();
        }
    }

    pub(crate) fn is_listening(&self) -> bool {
        self.listening.load(Ordering::Relaxed)
    }

    /// Calls [`Router::tick`] while slot queues pause.
    pub(crate) async fn run_ticks(self: Arc<Self>) {
        loop {
            self.waiting.notified().await;
            while self.route(|router| router.is_waiting()) {
                tokio::time::sleep(TICK).await;
                self.route(Router::tick);
            }
        }
    }

    /// Runs a task until the client is closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut closed = self.closed.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                _ = closed.changed() => {}
            }
        });
    }
}
