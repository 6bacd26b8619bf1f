//! The registry of client connections: for CLIENT LIST and CLIENT KILL, and for the limits on their number and memory.

pub(crate) mod admission;
pub(crate) mod buffers;
pub(crate) mod graceful_close;
mod parking;
pub(crate) mod pause;
pub(crate) mod reply_room;
mod unblock;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;

use annulet_commands::{ClientSnapshot, Session};
use annulet_net::random;
use parking_lot::{Mutex, MutexGuard};

use self::admission::BufferAdmission;
use self::buffers::{BufferTotals, ClientBuffers};
use self::graceful_close::GracefulClose;
use self::reply_room::ReplyRoom;
use self::unblock::BlockState;
pub(crate) use self::unblock::{BlockKind, BlockingCommand};
use super::buffer_budget::BufferBudget;
use super::sentinel_switches::SentinelSwitches;

/// Ids begin at a random number, so that one does not name a client of another node. They stay exact as numbers of JavaScript.
const FIRST_ID_MAX: u64 = 1 << 49;

/// One connection as other threads see it: its session, and requests to close or wake it.
#[derive(Debug)]
pub(crate) struct Client {
    session: Mutex<Session>,
    /// The connection ends when the requests in progress are answered.
    closing: AtomicBool,
    /// See [`Client::lingers`]. Set before `closing`, which publishes it.
    lingers: AtomicBool,
    graceful_close: GracefulClose,
    /// Whether the connection has ever sent a blocking command.
    has_blocked: AtomicBool,
    /// Whether the broker has invalidations for the client. Written under its lock.
    has_invalidations: AtomicBool,
    /// The connection [parks](Client::may_park) as soon as it can while this is above 0. Each start of its loop subtracts one.
    parks_left: AtomicU8,
    waker: Mutex<Option<Waker>>,
    buffers: Mutex<ClientBuffers>,
    unblock: Mutex<BlockState>,
    /// The number of commands that CLIENT UNBLOCK has ended. It wraps around.
    unblocked_commands: AtomicU32,
    /// The [generation](super::acl::Acl::generation) of the users that the connection has adopted.
    pub(crate) acl_generation: AtomicU32,
    /// The generation of the pause that the connection has confirmed; the maximum until it begins to read requests.
    pause_generation: AtomicU32,
}

impl Client {
    /// Whether the connection has to end at once, without its last replies, so that its buffers are freed.
    pub(crate) fn is_evicted(&self) -> bool {
        // The flag is set before the connection is told to close.
        self.is_closing() && self.buffers.lock().is_evicted
    }

    /// The session as it was after the last batch.
    pub(crate) fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock()
    }

    /// Notes that no write from before this generation of the pause is in progress.
    pub(crate) fn confirm_pause(&self, generation: u32) {
        self.pause_generation.store(generation, Ordering::SeqCst);
    }

    /// Returns whether no write from before this generation of the pause is in progress.
    #[inline]
    pub(crate) fn has_confirmed_pause(&self, generation: u32) -> bool {
        self.pause_generation.load(Ordering::SeqCst) >= generation
    }

    /// Sets the waker of the connection's task.
    pub(crate) fn wake_with(&self, waker: &Waker) {
        *self.waker.lock() = Some(waker.clone());
    }

    /// Whether the connection is to end.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Returns whether the connection gets a lingering close: the node closes all its clients, which do not expect that and may
    /// go on sending.
    pub(crate) fn lingers(&self) -> bool {
        self.lingers.load(Ordering::Relaxed)
    }

    /// Ends the connection when the requests in progress are answered. A blocking command is cancelled without a reply.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.unblock(None);
        self.wake();
    }

    /// Ends the connection like [`Self::close`], with a [lingering close](Self::lingers).
    pub(crate) fn close_lingering(&self) {
        self.lingers.store(true, Ordering::Relaxed);
        self.close();
    }

    /// Returns whether the broker has invalidations for the client.
    #[inline]
    pub(crate) fn has_invalidations(&self) -> bool {
        self.has_invalidations.load(Ordering::Acquire)
    }

    /// Tells the connection that it has invalidations.
    pub(crate) fn signal_invalidations(&self) {
        if !self.has_invalidations.swap(true, Ordering::AcqRel) {
            self.wake();
        }
    }

    /// Notes that the connection has taken its invalidations.
    pub(crate) fn clear_invalidations(&self) {
        self.has_invalidations.store(false, Ordering::Release);
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&self) {
        if let Some(waker) = &*self.waker.lock() {
            waker.wake_by_ref();
        }
    }
}

/// All client connections of one node.
#[derive(Debug)]
pub(crate) struct Clients {
    /// The state of CLIENT PAUSE.
    pub(crate) pause: pause::PauseState,
    /// Makes large requests wait while the buffers are short of memory.
    pub(crate) admission: BufferAdmission,
    /// The planned switches of Sentinel clients that other masters have announced.
    pub(crate) sentinel_switches: SentinelSwitches,
    issued: AtomicU64,
    /// The setting `maxclients`.
    max: AtomicUsize,
    /// The largest number of clients for which the process may have open files.
    ceiling: usize,
    open: Mutex<OpenClients>,
    /// The number of clients in `open`, written under its lock. Heartbeats read it without the lock, which a scan of all
    /// clients may hold for long.
    open_count: AtomicUsize,
    /// Number of clients in a blocking command.
    blocked: AtomicUsize,
    /// Whether a connection that sends a blocking command is closed instead: see [`Self::close_consumers`].
    closes_consumers: AtomicBool,
    buffers: BufferTotals,
    room: ReplyRoom,
    budget: Arc<BufferBudget>,
}

#[derive(Debug, Default)]
struct OpenClients {
    clients: BTreeMap<u64, Arc<Client>>,
    /// The connections that have ended, but whose writes still run. Only pauses look at them.
    abandoned: BTreeMap<u64, Arc<Client>>,
    /// The node stops: new connections end at once.
    closing: bool,
    /// New connections from these addresses are [held](graceful_close::ClientHold).
    held_addresses: BTreeSet<IpAddr>,
}

impl Clients {
    /// Creates an empty registry for `clients_max` clients, or `ceiling` if that is less.
    pub(crate) fn new(clients_max: usize, ceiling: usize, budget: Arc<BufferBudget>) -> Self {
        if clients_max > ceiling {
            tracing::warn!(
                "at most {ceiling} clients instead of {clients_max}: the system allows this process no more open files (ulimit -n, LimitNOFILE)"
            );
        }
        Self {
            pause: pause::PauseState::default(),
            admission: BufferAdmission::default(),
            sentinel_switches: SentinelSwitches::default(),
            issued: AtomicU64::new(random::u64() % FIRST_ID_MAX),
            max: AtomicUsize::new(clients_max.min(ceiling)),
            ceiling,
            open: Mutex::default(),
            open_count: AtomicUsize::new(0),
            blocked: AtomicUsize::new(0),
            closes_consumers: AtomicBool::new(false),
            buffers: BufferTotals::default(),
            room: ReplyRoom::default(),
            budget,
        }
    }

    /// The setting `maxclients`.
    pub(crate) fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    /// The largest number of clients for which the process may have open files.
    pub(crate) fn ceiling(&self) -> usize {
        self.ceiling
    }

    /// Changes `maxclients`. Connections that are open stay open.
    pub(crate) fn set_max(&self, clients_max: usize) {
        self.max.store(clients_max, Ordering::Relaxed);
    }

    /// Returns an id for a new connection. Ids are never used again.
    pub(crate) fn next_id(&self) -> u64 {
        self.issued.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The number of open connections.
    pub(crate) fn count(&self) -> usize {
        self.open_count.load(Ordering::Relaxed)
    }

    /// The number of open connections that have sent a request since `micros`.
    pub(crate) fn count_active_since(&self, micros: u64) -> usize {
        let open = self.open.lock();
        open.clients.values().filter(|client| client.session().active_at_micros >= micros).count()
    }

    /// Registers a connection unless there are too many already. The oldest one that has not authenticated is closed
    /// for it.
    pub(crate) fn admit(&self, session: &Session) -> Option<Arc<Client>> {
        let mut open = self.open.lock();
        if open.clients.len() >= self.max() {
            let is_unauthenticated =
                |client: &&Arc<Client>| client.buffers.lock().is_unauthenticated;
            let oldest = open.clients.iter().find(|(_, client)| is_unauthenticated(client));
            let id = *oldest?.0;
            let oldest = open.clients.remove(&id)?;
            self.evict(&oldest);
        }
        let client = Arc::new(Client {
            session: Mutex::new(session.clone()),
            closing: AtomicBool::new(open.closing),
            lingers: AtomicBool::new(open.closing),
            graceful_close: GracefulClose::default(),
            has_blocked: AtomicBool::new(false),
            has_invalidations: AtomicBool::new(false),
            parks_left: AtomicU8::new(parking::FIRST_PARKS),
            waker: Mutex::new(None),
            buffers: Mutex::new(ClientBuffers::new(!session.authenticated)),
            unblock: Mutex::default(),
            unblocked_commands: AtomicU32::new(0),
            acl_generation: AtomicU32::new(0),
            pause_generation: AtomicU32::new(u32::MAX),
        });
        open.clients.insert(session.id, Arc::clone(&client));
        self.open_count.store(open.clients.len(), Ordering::Relaxed);
        Some(client)
    }

    /// Removes a connection from the registry.
    pub(crate) fn forget(&self, id: u64) {
        let mut open = self.open.lock();
        let client = open.clients.remove(&id);
        self.open_count.store(open.clients.len(), Ordering::Relaxed);
        drop(open);
        if let Some(client) = client {
            self.buffers.release(&mut client.buffers.lock());
        }
    }

    /// Closes the connection with this id, if it is open.
    pub(crate) fn close(&self, id: u64) {
        if let Some(client) = self.open.lock().clients.get(&id) {
            client.close();
        }
    }

    /// Closes all connections, and those that are opened later.
    pub(crate) fn close_all(&self) {
        let mut open = self.open.lock();
        open.closing = true;
        open.clients.values().for_each(|client| client.close_lingering());
    }

    /// Admits new connections again after [`close_all`](Self::close_all).
    pub(crate) fn reopen(&self) {
        self.open.lock().closing = false;
        self.closes_consumers.store(false, Ordering::SeqCst);
    }

    /// Wakes the tasks of all connections, so that they see a changed setting.
    pub(crate) fn wake_all(&self) {
        self.open.lock().clients.values().for_each(|client| client.wake());
    }

    /// Returns a connection that has not [confirmed](Client::has_confirmed_pause) a pause yet, if there is one.
    pub(crate) fn find_unconfirmed(&self, generation: u32) -> Option<Arc<Client>> {
        let open = self.open.lock();
        let mut clients = open.clients.values().chain(open.abandoned.values());
        clients.find(|it| !it.has_confirmed_pause(generation)).cloned()
    }

    /// Makes pauses wait for an open connection even after it is [forgotten](Self::forget).
    pub(crate) fn begin_abandoned_writes(&self, id: u64) {
        let mut open = self.open.lock();
        let client = open.clients.get(&id).cloned();
        open.abandoned.extend(client.map(|it| (id, it)));
    }

    /// Undoes [`Self::begin_abandoned_writes`].
    pub(crate) fn end_abandoned_writes(&self, id: u64) {
        self.open.lock().abandoned.remove(&id);
    }

    /// Returns the connection with this id, if it is open.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.open.lock().clients.get(&id).cloned()
    }

    /// Returns the address and the name (CLIENT SETNAME) of a client.
    pub(crate) fn address_and_name(&self, id: u64) -> Option<(String, Vec<u8>)> {
        let client = self.get(id)?;
        let session = client.session();
        Some((session.remote.to_string(), session.name.to_vec()))
    }

    /// All connections, oldest first.
    pub(crate) fn snapshots(&self, now_micros: u64) -> Vec<ClientSnapshot> {
        let clients: Vec<Arc<Client>> = self.open.lock().clients.values().cloned().collect();
        let snapshot = |client: &Arc<Client>| ClientSnapshot {
            is_blocked: client.is_blocked(),
            ..client.session().snapshot(now_micros)
        };
        clients.iter().map(snapshot).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
