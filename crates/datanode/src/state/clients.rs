//! The registry of client connections: for CLIENT LIST and CLIENT KILL, and for the limits on their number and memory.

pub(crate) mod graceful_close;
mod output_limit_exemptions;
mod parking;
pub(crate) mod pause;
pub(crate) mod request_admission;
mod unblock;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;

use annulet_commands::{ClientSnapshot, Session};
use annulet_net::{LogRateLimiter, clock, random};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::graceful_close::GracefulClose;
pub(crate) use self::output_limit_exemptions::BufferUsage;
use self::request_admission::RequestAdmission;
use self::unblock::BlockState;
use super::buffer_budget::{BufferBudget, BufferClass};
use super::stats;

/// A client that has not read its replies for this long is closed before others.
const STUCK_MS: u64 = 500;
/// How often all clients are examined while their buffers take too much.
const CHECK_INTERVAL_MS: u64 = 50;
/// Buffers that grow by this much at a time hold a large request.
const LARGE_GROWTH_BYTES: usize = 64 * 1024;
/// Large requests are signalled once they add up to 1/128 of the node's memory limit: a wake-up takes as long as a SET of 64 KiB.
const LARGE_REQUESTS_SHARE: usize = 128;
/// Ids begin at a random number, so that one does not name a client of another node. They stay exact as numbers of JavaScript.
const FIRST_ID_MAX: u64 = 1 << 49;
static EVICTED: LogRateLimiter = LogRateLimiter::new();
/// The buffers of all clients may take 1/4 of the node's memory limit.
const MEMORY_SHARE: u64 = 4;
/// The buffers of all clients that have not authenticated may take 1/8 of what all clients may.
const UNAUTHENTICATED_SHARE: usize = 8;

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
    /// The [generation](super::acl::Acl::generation) of the users that the connection has adopted.
    pub(crate) acl_generation: AtomicU32,
    /// The generation of the pause that the connection has confirmed; the maximum until it begins to read requests.
    pause_generation: AtomicU32,
}

/// The memory of one connection's buffers.
#[derive(Debug, Default)]
struct ClientBuffers {
    /// Bytes of the buffers when the connection last measured them, without `protected_bytes`.
    bytes: usize,
    /// Bytes of [protected](protected_replies) replies.
    protected_bytes: usize,
    /// The part of `bytes` that is not for replies.
    request_bytes: usize,
    /// Some of the unread replies answer writes.
    answers_writes: bool,
    /// The client has unread replies.
    has_unread: bool,
    /// When the client last read replies or its buffers changed, in boot milliseconds.
    changed_ms: u64,
    /// The client has not authenticated.
    is_unauthenticated: bool,
    /// The connection was closed to free its buffers.
    is_evicted: bool,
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
    /// Makes large requests wait in their sockets while there is no memory for them.
    pub(crate) request_admission: Arc<RequestAdmission>,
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
    /// Buffers of clients that have authenticated or need no password.
    authenticated: BufferAccount,
    /// Buffers of the other clients.
    unauthenticated: BufferAccount,
    /// Bytes of the [protected](protected_replies) replies of all clients.
    protected_bytes: AtomicU64,
    /// The share of the buffer budget for protected replies, in bytes.
    protected_budget_bytes: AtomicUsize,
    /// Number of connections closed to free their buffers.
    evicted: AtomicU64,
    /// When all clients may be examined again because of the limit, in boot milliseconds.
    next_check_ms: AtomicU64,
    /// Bytes of large requests since `large_requests` was last raised.
    large_request_bytes: AtomicUsize,
    large_requests: Notify,
}

/// The memory of the buffers of many connections.
#[derive(Debug)]
struct BufferAccount {
    bytes: AtomicU64,
    bytes_max: AtomicUsize,
    /// The part of the node's memory limit that is for buffers, in bytes.
    ceiling: AtomicUsize,
}

impl BufferAccount {
    fn new(bytes_max: usize) -> Self {
        let ceiling = AtomicUsize::new(usize::MAX);
        Self { bytes: AtomicU64::new(0), bytes_max: AtomicUsize::new(bytes_max), ceiling }
    }

    fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed).min(self.ceiling.load(Ordering::Relaxed))
    }

    /// Whether the limit is exceeded by so much that clients are closed although they may be about to read.
    fn is_urgent(&self) -> bool {
        stats::get(&self.bytes) > self.bytes_max() as u64 / 4 * 5
    }

    fn is_over(&self) -> bool {
        stats::get(&self.bytes) > self.bytes_max() as u64
    }
}

#[derive(Debug, Default)]
struct OpenClients {
    clients: BTreeMap<u64, Arc<Client>>,
    /// The node stops: new connections end at once.
    closing: bool,
    /// New connections from these addresses are [held](graceful_close::ClientHold).
    held_addresses: BTreeSet<IpAddr>,
}

impl Clients {
    /// Creates an empty registry for `clients_max` clients, or `ceiling` if that is less. Their buffers may take
    /// `buffers_max` bytes together, those of clients that have not authenticated a part of it.
    pub(crate) fn new(clients_max: usize, ceiling: usize, buffers_max: usize) -> Self {
        if clients_max > ceiling {
            tracing::warn!(
                "at most {ceiling} clients instead of {clients_max}: the system allows this process no more open files (ulimit -n, LimitNOFILE)"
            );
        }
        Self {
            pause: pause::PauseState::default(),
            request_admission: Arc::default(),
            issued: AtomicU64::new(random::u64() % FIRST_ID_MAX),
            max: AtomicUsize::new(clients_max.min(ceiling)),
            ceiling,
            open: Mutex::default(),
            open_count: AtomicUsize::new(0),
            blocked: AtomicUsize::new(0),
            closes_consumers: AtomicBool::new(false),
            authenticated: BufferAccount::new(buffers_max),
            unauthenticated: BufferAccount::new(buffers_max / UNAUTHENTICATED_SHARE),
            protected_bytes: AtomicU64::new(0),
            protected_budget_bytes: AtomicUsize::new(usize::MAX),
            evicted: AtomicU64::new(0),
            next_check_ms: AtomicU64::new(0),
            large_request_bytes: AtomicUsize::new(0),
            large_requests: Notify::new(),
        }
    }

    /// Bytes of the buffers of all clients.
    pub(crate) fn buffer_bytes(&self) -> u64 {
        stats::get(&self.authenticated.bytes)
            + stats::get(&self.unauthenticated.bytes)
            + stats::get(&self.protected_bytes)
    }

    /// The limit in bytes for the buffers of all clients.
    pub(crate) fn buffer_bytes_max(&self) -> usize {
        self.authenticated.bytes_max()
    }

    /// Takes the limits for buffers from the budget, unless the setting `maxmemory_clients` is above 0. Clients above a limit are
    /// closed when buffers are measured next.
    pub(crate) fn follow_budget(&self, budget: &BufferBudget, maxmemory_clients: u64) {
        let (buffers_max, protected_max) = match maxmemory_clients {
            0 => (budget.limit(BufferClass::Clients), budget.limit(BufferClass::ProtectedReplies)),
            bytes => (bytes, u64::MAX),
        };
        let buffers_max = buffers_max as usize;
        self.protected_budget_bytes.store(protected_max as usize, Ordering::Relaxed);
        self.authenticated.bytes_max.store(buffers_max, Ordering::Relaxed);
        self.unauthenticated
            .bytes_max
            .store(buffers_max / UNAUTHENTICATED_SHARE, Ordering::Relaxed);
    }

    /// Whether buffers take more than half of their limit, so that clients should get fewer replies ahead of their
    /// reading.
    pub(crate) fn is_memory_short(&self) -> bool {
        stats::get(&self.authenticated.bytes) + stats::get(&self.protected_bytes)
            > self.authenticated.bytes_max() as u64 / 2
    }

    /// Limits buffers to a part of the node's memory limit. 0: there is no limit.
    pub(crate) fn follow_memory_limit(&self, memory_max: u64) {
        let ceiling = match memory_max {
            0 => usize::MAX,
            max => (max / MEMORY_SHARE) as usize,
        };
        self.authenticated.ceiling.store(ceiling, Ordering::Relaxed);
        self.unauthenticated.ceiling.store(ceiling / UNAUTHENTICATED_SHARE, Ordering::Relaxed);
    }

    /// The number of connections that were closed to free their buffers.
    pub(crate) fn evicted(&self) -> u64 {
        stats::get(&self.evicted)
    }

    /// Notes how many bytes a client's buffers take now, and whether it has unread replies. If all clients' buffers
    /// take too much together, connections are closed: see [`keep_to_limit`](Self::keep_to_limit).
    pub(crate) fn measured(&self, client: &Client, usage: BufferUsage, is_unauthenticated: bool) {
        let has_grown;
        let account = {
            let mut buffers = client.buffers.lock();
            if buffers.is_evicted {
                return;
            }
            if buffers.is_unauthenticated && !is_unauthenticated {
                self.release(&mut buffers);
                *buffers = ClientBuffers::default();
            }
            let account = self.account(buffers.is_unauthenticated);
            let protected_bytes = self.bytes_to_protect(&buffers, usage);
            has_grown = protected_bytes >= buffers.protected_bytes + LARGE_GROWTH_BYTES;
            stats::adjust(&self.protected_bytes, buffers.protected_bytes, protected_bytes);
            buffers.protected_bytes = protected_bytes;
            buffers.answers_writes = usage.answers_writes;
            if !buffers.is_unauthenticated {
                self.set_request_bytes(&mut buffers, usage.bytes - usage.reply_bytes);
            }
            let bytes = usage.bytes - protected_bytes;
            stats::adjust(&account.bytes, buffers.bytes, bytes);
            if bytes >= buffers.bytes + LARGE_GROWTH_BYTES {
                self.note_large_request(bytes - buffers.bytes);
            }
            (buffers.bytes, buffers.has_unread) = (bytes, usage.unsent_bytes > 0);
            buffers.changed_ms = clock::boot_millis();
            account
        };
        if has_grown {
            self.limit_protected();
        }
        // Examining all clients takes long: not for each measurement, unless a client has to be closed at once.
        let now_ms = clock::boot_millis();
        if account.is_over()
            && (account.is_urgent() || now_ms >= self.next_check_ms.load(Ordering::Relaxed))
        {
            self.next_check_ms.store(now_ms + CHECK_INTERVAL_MS, Ordering::Relaxed);
            self.keep_to_limit();
        }
    }

    fn set_request_bytes(&self, buffers: &mut ClientBuffers, bytes: usize) {
        stats::adjust(&self.request_admission.request_bytes, buffers.request_bytes, bytes);
        buffers.request_bytes = bytes;
    }

    fn note_large_request(&self, bytes: usize) {
        let ceiling = self.authenticated.ceiling.load(Ordering::Relaxed);
        let step = ceiling / LARGE_REQUESTS_SHARE * MEMORY_SHARE as usize;
        if self.large_request_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= step {
            // What another worker adds just now is not counted, and is covered by this wake-up.
            self.large_request_bytes.store(0, Ordering::Relaxed);
            self.large_requests.notify_one();
        }
    }

    /// Waits until large values are arriving that will need a noticeable part of the node's memory. For one task only.
    pub(crate) async fn large_requests(&self) {
        self.large_requests.notified().await;
    }

    fn account(&self, is_unauthenticated: bool) -> &BufferAccount {
        if is_unauthenticated { &self.unauthenticated } else { &self.authenticated }
    }

    /// Closes clients while the buffers of all take too much: those that have not read for a while, the largest first.
    /// Others are closed only when the limit is exceeded by a quarter.
    pub(crate) fn keep_to_limit(&self) {
        self.limit_protected();
        for unauthenticated in [false, true] {
            while self.account(unauthenticated).is_over() && self.evict_largest(unauthenticated) {}
        }
    }

    /// Closes the connection with the largest buffers among those that may be closed now. False: there is none.
    fn evict_largest(&self, unauthenticated: bool) -> bool {
        let account = self.account(unauthenticated);
        let is_urgent = account.is_urgent();
        let open = self.open.lock();
        let now_ms = clock::boot_millis();
        let candidates = open.clients.values().filter_map(|client| {
            let buffers = client.buffers.lock();
            let is_stuck = buffers.has_unread
                && buffers.protected_bytes == 0
                && now_ms >= buffers.changed_ms + STUCK_MS;
            let counts = buffers.is_unauthenticated == unauthenticated && !buffers.is_evicted;
            let may_go = counts && buffers.bytes > 0 && (is_stuck || is_urgent);
            may_go.then_some((is_stuck, buffers.bytes, client))
        });
        let largest = candidates.max_by_key(|(is_stuck, bytes, _)| (*is_stuck, *bytes));
        let Some((_, _, largest)) = largest else { return false };
        let largest = Arc::clone(largest);
        // Heartbeats take this lock to count the clients: a slow log must not hold them up.
        drop(open);
        self.evict_and_log(&largest, account.bytes_max())
    }

    /// Closes a connection because buffers exceed `limit` bytes. False: its buffers were freed already.
    fn evict_and_log(&self, largest: &Client, limit: usize) -> bool {
        let bytes = self.evict(largest);
        if bytes > 0 {
            let client = largest.session().remote.clone();
            EVICTED.log(|others| tracing::warn!(
                %client,
                bytes,
                limit,
                others,
                "closed the client with the largest buffers: all clients together have too many unread replies or unfinished requests"
            ));
        }
        bytes > 0
    }

    /// Closes a connection at once; returns how many bytes its buffers take.
    fn evict(&self, client: &Client) -> usize {
        let bytes = {
            let mut buffers = client.buffers.lock();
            buffers.is_evicted = true;
            self.release(&mut buffers)
        };
        stats::add(&self.evicted, 1);
        client.close();
        bytes
    }

    /// Removes the buffers of a connection from the totals; returns their bytes.
    fn release(&self, buffers: &mut ClientBuffers) -> usize {
        stats::adjust(&self.account(buffers.is_unauthenticated).bytes, buffers.bytes, 0);
        stats::adjust(&self.protected_bytes, buffers.protected_bytes, 0);
        self.set_request_bytes(buffers, 0);
        std::mem::take(&mut buffers.bytes) + std::mem::take(&mut buffers.protected_bytes)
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

    /// The number of connections with a subscription.
    pub(crate) fn count_subscribed(&self) -> usize {
        self.open.lock().clients.values().filter(|client| client.session().is_subscribed()).count()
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
            buffers: Mutex::new(ClientBuffers {
                is_unauthenticated: !session.authenticated,
                ..ClientBuffers::default()
            }),
            unblock: Mutex::default(),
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
            self.release(&mut client.buffers.lock());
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

    /// Returns whether all connections [have confirmed](Client::has_confirmed_pause) a pause.
    pub(crate) fn have_confirmed_pause(&self, generation: u32) -> bool {
        self.open.lock().clients.values().all(|client| client.has_confirmed_pause(generation))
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
mod tests;
