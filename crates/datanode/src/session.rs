//! One client connection. It stays on one worker, so its state needs no lock.
//!
//! The loop in this file reads, runs a [`batch`] of requests, and writes. [`dispatch`] sends each request one of three ways:
//!
//! 1. **At once**: a command without keys, or one whose slots this node owns and can use now.
//! 2. **Queued** by slot ([`order`]), while later requests on other slots go on. From there it runs here after all, is
//!    [forwarded](forward) to the owner, [split] by owner, or [offloaded](offload).
//! 3. **As a [barrier]**, a task during which no other request of the connection starts: [blocking] commands, [scan],
//!    [`scatter_gather`], [wait], [watch], and a [transaction] that needs this node, too.
//!
//! Invariants
//! - Replies leave in the order of their requests ([`replies`]).
//! - The commands of one slot run in the order in which they were sent, however often its owner changes.
//! - A write that may have run is never run again: it is [deduplicated](failover), or the client gets `-INDETERMINATE`.
//! - A reply that a failover could undo is [held](held_replies).
//! - A client may close without reading its replies: its writes still run. Once it is known to be gone they end at the first
//!   that [may pop](annulet_commands::Spec::may_pop) or has to wait for its slot.
//! - Each request is recorded in the statistics once, when its reply is final.

mod accept;
mod barrier;
mod batch;
mod commands;
mod connection;
mod dispatch;
mod retry;
mod routing;

use std::cell::RefCell;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use annulet_commands::Session;
use annulet_net::clock;
use annulet_net::tcp::TcpStream;
use annulet_resp::{Error, Limits, Reply, RequestParser};
use bytes::BytesMut;

use self::accept::AcceptedClient;
pub(crate) use self::accept::ClientAcceptor;
use self::batch::WorkerBuffers;
use self::commands::subscriptions::Subscriptions;
use self::commands::tracking::DeferredReads;
use self::commands::transaction::TransactionQueue;
use self::connection::state::ConnectionState;
use crate::state::clients::{BufferUsage, Client};
use crate::state::stats::ConnectionCounters;
use crate::state::workers::Worker;
use crate::util::socket::{IoCounters, IoOutcome, ReadTarget, Socket};

/// Commands of one connection that may wait for a slot or another node; above it no further request runs.
const WAITING_COMMANDS_MAX: usize = 1024;
/// Bytes of the commands of one connection that may wait; above it no further request runs.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Unsent replies of one connection, above which no further request runs. Requests are still read, so that a client can
/// send a long pipeline before it reads the first reply.
const OUTPUT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Unsent replies of one connection, above which no further request runs, for clients that have not authenticated, and
/// for all while the buffers of all clients take much of their limit. Before authentication requests are not read above
/// it either.
const OUTPUT_BYTES_SHORT: usize = 16 * 1024;
/// Bytes of requests that are read while a command of the connection waits for a slot or another node.
const READ_AHEAD_BYTES_MAX: usize = 1024 * 1024;
/// Replaces [`WAITING_BYTES_MAX`] and [`READ_AHEAD_BYTES_MAX`] while the buffers of all clients take much of their limit, so that
/// requests wait in the sockets and no client is closed for them.
const REQUEST_BYTES_SHORT: usize = 32 * 1024;
/// How often the buffers of a connection are measured while they share values with other holders, which may drop them.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the client may take no bytes of the last replies before a connection is closed.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(10);
/// Batches that run before other connections of the worker get their turn.
const BATCHES_PER_TURN: usize = 16;
/// The time after which other connections get their turn even after fewer batches, in microseconds.
const TURN_MICROS_MAX: u64 = 5000;

/// Serves one client until its connection ends.
pub(crate) async fn serve(acceptor: &ClientAcceptor, worker: Rc<Worker>, stream: TcpStream) {
    let node = &acceptor.node;
    // A block, because the future would keep room for its variables even after they have moved.
    let mut connection = {
        // Boxed, so that an idle connection does not keep the memory of its handshake.
        let Some(AcceptedClient { session, record, stream }) =
            Box::pin(acceptor.accept(stream)).await
        else {
            return;
        };
        let id = session.id;
        Connection {
            local: session.local.as_ref().into(),
            buffers: worker.local(),
            shared: Rc::new(ConnectionState::new(
                Arc::clone(node),
                worker,
                Arc::clone(&record),
                id,
                acceptor.mode,
            )),
            parser: RequestParser::new(limits(&session)),
            session,
            record,
            socket: Socket::new(stream),
            missing_bytes: 0,
            counters: ConnectionCounters::default(),
            subscriptions: None,
            queue: None,
            deferred_reads: None,
            blocked: false,
            full: false,
            batches: 0,
            usage: BufferUsage::default(),
            has_written: false,
            is_reset: false,
            is_fast_path: false,
            has_fed_monitors: false,
            auth_deadline_ms: None,
            idle_timeout_s: 0,
        }
    };
    let id = connection.session.id;
    connection.run().await;
    connection.shared.abandon();
    connection.discard_transaction();
    connection.end_subscriptions();
    node.clients.forget(id);
    node.pubsub.broker.remove_client(id);
}

/// Returns the limits for requests, which are lower before authentication.
fn limits(session: &Session) -> Limits {
    if session.authenticated { Limits::default() } else { Limits::unauthenticated() }
}

pub(crate) struct Connection {
    shared: Rc<ConnectionState>,
    /// The buffers of the worker.
    buffers: Rc<RefCell<WorkerBuffers>>,
    session: Session,
    record: Arc<Client>,
    /// The address the client connected to.
    local: Rc<str>,
    socket: Socket,
    parser: RequestParser,
    /// Number of bytes that are missing of the request that is being received.
    missing_bytes: usize,
    counters: ConnectionCounters,
    /// Channels and patterns to which the client has subscribed.
    subscriptions: Option<Box<Subscriptions>>,
    /// Commands queued since MULTI.
    queue: Option<Box<TransactionQueue>>,
    deferred_reads: Option<Box<DeferredReads>>,
    /// The next request has to wait until all earlier ones of this connection have finished.
    blocked: bool,
    /// There was no room for the reply to the next request at the last check.
    full: bool,
    /// Batches that have run since other connections had their turn.
    batches: usize,
    /// Size of the buffers, as the registry of clients knows it.
    usage: BufferUsage,
    /// The client has sent a write since it last had all of its replies.
    has_written: bool,
    /// The client has reset the connection, so no reply reaches it.
    is_reset: bool,
    /// The requests of this batch skip the checks of [`Self::dispatch_slow_path`].
    is_fast_path: bool,
    /// The request that is being dispatched or held has passed [`Self::feed_monitors`].
    has_fed_monitors: bool,
    /// When the connection is closed unless it has authenticated, in boot milliseconds.
    auth_deadline_ms: Option<u64>,
    /// The setting `timeout` as the connection last read it, in seconds.
    idle_timeout_s: u32,
}

impl Connection {
    /// By reference: a future that owns the connection would hold it twice.
    async fn run(&mut self) {
        // The registry wakes this task when the connection is to end.
        std::future::poll_fn(|cx| {
            self.record.wake_with(cx.waker());
            Poll::Ready(())
        })
        .await;
        self.record.confirm_pause(0);
        loop {
            // Until the next wait no other task runs on this thread, and this connection uses the worker's buffers.
            let mut buffers = self.buffers.take();
            self.socket.borrow_from(&mut buffers.pool);
            let worked = self.work(&mut buffers);
            self.socket.return_to(&mut buffers.pool);
            self.buffers.replace(buffers);
            self.count();
            self.measure();
            if self.record.is_evicted() {
                return self.close_evicted().await;
            }
            match worked {
                Ok(true) => {
                    tokio::task::yield_now().await;
                    self.batches = 0;
                    continue;
                }
                Ok(false) if !self.shared.is_abandoned() => {}
                Ok(false) | Err(_) => return,
            }
            if std::mem::take(&mut self.session.slowed_down) && !self.session.closing {
                let delay_ms = self.shared.node.settings.initial.auth_failure_delay_ms;
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                continue;
            }
            let has_room = self.has_room();
            let ending =
                self.session.closing || (self.shared.has_hung_up() && !self.blocked && has_room);
            if ending && self.has_sent_all() {
                break;
            }
            if ending && self.is_reset && !self.has_written && !self.shared.in_barrier.get() {
                // Only reads are left.
                return;
            }
            self.shared.rest();
            let read = !self.shared.has_hung_up()
                && if ending { self.discard_input() } else { self.may_read(has_room) };
            let limit = match self.shared.has_hung_up() || ending && self.shared.is_idle() {
                // A client that does not read its last replies is gone. So is, most likely, one that has closed its
                // sending side while a command runs for long.
                true => Some(LAST_REPLIES_TIMEOUT),
                false => self.auth_time_left().or_else(|| self.idle_timeout()),
            };
            let waited = match limit {
                None => self.wait(read).await,
                Some(Duration::ZERO) => return,
                Some(limit) => match tokio::time::timeout(limit, self.wait(read)).await {
                    Ok(waited) => waited,
                    Err(_) => return,
                },
            };
            match waited {
                Ok(IoOutcome::Progress) => {}
                // Requests before the end are still answered.
                Ok(IoOutcome::Closed) => self.shared.hang_up(),
                // A client that closes with unread replies resets the connection.
                Err(_) if self.has_writes_left() && self.shared.may_outlive_client() => {
                    self.is_reset = true;
                    self.shared.hang_up();
                }
                Err(_) => return,
            }
        }
        self.finish().await;
    }

    /// Returns whether requests that were received may still write. Those of a client with more unread replies than the kernel
    /// buffers do not count: backpressure may have left any number of them in the input.
    fn has_writes_left(&self) -> bool {
        self.socket.unsent_bytes() == 0 && (self.has_written || !self.socket.input.is_empty())
    }

    /// Returns whether the client is owed no reply and no message.
    fn has_sent_all(&self) -> bool {
        self.shared.is_idle() && self.socket.unsent_bytes() == 0 && !self.has_messages()
    }

    /// Closes the connection after its last reply.
    async fn finish(&mut self) {
        match self.record.lingers() {
            true => Box::pin(self.socket.linger()).await,
            false => self.socket.finish().await,
        }
        self.count();
    }

    /// Drops the requests of a closing connection that will not run. Returns whether to read on: some clients read
    /// replies only after they have sent all of their requests.
    fn discard_input(&mut self) -> bool {
        self.socket.input.clear();
        self.parser = RequestParser::new(limits(&self.session));
        self.record.lingers()
    }

    /// Returns how long the connection may still stay without authentication; `None` for an authenticated one.
    fn auth_time_left(&mut self) -> Option<Duration> {
        if self.session.authenticated {
            self.auth_deadline_ms = None;
            return None;
        }
        let now_ms = clock::boot_millis();
        let until_ms = *self
            .auth_deadline_ms
            .get_or_insert(now_ms + self.shared.node.settings.initial.auth_timeout_ms);
        Some(Duration::from_millis(until_ms.saturating_sub(now_ms)))
    }

    /// Returns how long the connection may wait without traffic. As in Redis there is no limit for subscribers and for
    /// clients that wait for a command, such as BLPOP.
    fn idle_timeout(&self) -> Option<Duration> {
        (self.idle_timeout_s > 0 && self.shared.is_idle() && self.subscriptions.is_none())
            .then(|| Duration::from_secs(self.idle_timeout_s.into()))
    }

    /// Waits until bytes were received or sent, a waiting command has finished, or the connection is to end.
    async fn wait(&mut self, read: bool) -> io::Result<IoOutcome> {
        while self.socket.is_sharing() {
            let moved = std::future::poll_fn(|cx| self.poll_wait(cx, read));
            if let Ok(moved) = tokio::time::timeout(MEASURE_INTERVAL, moved).await {
                return moved;
            }
            self.measure();
        }
        std::future::poll_fn(|cx| self.poll_wait(cx, read)).await
    }

    fn poll_wait(&mut self, cx: &mut Context<'_>, read: bool) -> Poll<io::Result<IoOutcome>> {
        self.confirm_pause();
        if self.record.is_closing() && !self.session.closing {
            // Requests under way are answered; no further one is accepted.
            self.session.closing = true;
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        let timeout_s =
            self.shared.node.settings.idle_timeout_s.load(std::sync::atomic::Ordering::Relaxed);
        if std::mem::replace(&mut self.idle_timeout_s, timeout_s) != timeout_s {
            // The wait begins again, with the new limit.
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        if self.is_user_stale()
            || self.has_messages()
            || self.has_invalidations()
            || self.shared.wake.poll_raised(cx).is_ready()
        {
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        if self.shared.held_count.get() > 0 && self.shared.poll_held(cx).is_ready() {
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        let read = match self.parser.large() {
            _ if !read => ReadTarget::Nothing,
            Some(large) => ReadTarget::Large(large),
            None => ReadTarget::Input { missing_bytes: self.missing_bytes },
        };
        let mut buffers = self.buffers.borrow_mut();
        self.socket.borrow_from(&mut buffers.pool);
        let turn = self.socket.poll_turn(cx, read);
        if turn.is_pending() {
            self.batches = 0;
            self.socket.return_to(&mut buffers.pool);
        }
        turn
    }

    /// Whether the next request may run: there is room for its reply, and for the request if it has to wait.
    #[inline(always)]
    fn has_room(&self) -> bool {
        let bytes_fit = |bytes| self.may_buffer(bytes, WAITING_BYTES_MAX);
        self.has_room_for_replies() && self.shared.has_room(WAITING_COMMANDS_MAX, bytes_fit)
    }

    /// Whether more requests may be added to `bytes` of them that cannot run yet.
    #[inline(always)]
    fn may_buffer(&self, bytes: usize, bytes_max: usize) -> bool {
        bytes < REQUEST_BYTES_SHORT
            || bytes < bytes_max && !self.shared.node.clients.is_memory_short()
    }

    fn has_room_for_replies(&self) -> bool {
        let unsent = self.socket.unsent_bytes() + self.shared.replies.borrow().ready_bytes();
        unsent < OUTPUT_BYTES_SHORT
            || unsent < OUTPUT_BYTES_MAX
                && self.session.authenticated
                && !self.shared.node.clients.is_memory_short()
    }

    /// Whether requests are read although they cannot run yet.
    fn may_read(&self, has_room: bool) -> bool {
        if has_room && !self.blocked {
            return true;
        }
        if self.shared.is_blocked.get() {
            // The end of the connection is seen only behind all of its requests. `maxmemory-clients` limits them.
            return true;
        }
        // Some clients read replies only after they have sent all of their requests.
        self.session.authenticated
            && (!self.has_room_for_replies()
                || self.may_buffer(
                    self.socket.input.len() + self.parser.memory_bytes(),
                    READ_AHEAD_BYTES_MAX,
                ))
    }

    /// Reports a change in the memory of the buffers to the registry of clients.
    fn measure(&mut self) {
        let bytes = self.socket.memory_bytes()
            + self.parser.memory_bytes()
            + self.shared.memory_bytes()
            // The registry of clients has copies of the names.
            + 2 * self.session.names_bytes()
            + self.subscriptions_bytes() + self.deferred_reads.as_ref().map_or(0, |it| it.bytes)
            + self.transaction_bytes();
        let unsent_bytes = self.socket.unsent_bytes();
        let replies = self.shared.replies.borrow();
        self.has_written &= unsent_bytes > 0 || !replies.is_empty() || self.queue.is_some();
        let reply_bytes = self.socket.output_memory_bytes() + replies.memory_bytes();
        let usage =
            BufferUsage { bytes, reply_bytes, unsent_bytes, answers_writes: self.has_written };
        if usage != self.usage {
            self.usage = usage;
            self.shared.node.clients.measured(&self.record, usage, !self.session.authenticated);
        }
    }

    /// Tells a client why its connection is closed to free memory, if possible: after a part of a reply the error would
    /// be read as its rest.
    async fn close_evicted(&mut self) {
        self.socket.input = BytesMut::new();
        if self.socket.unsent_bytes() > 0 || !self.shared.is_idle() {
            return;
        }
        let reason = "ERR connection closed: the buffers of all clients take too much memory, and those of this one the most";
        Reply::new(&mut self.socket.output, self.session.version)
            .error(&Error::Other(reason.to_owned()));
        self.socket.finish().await;
    }

    /// Runs the requests in the input, batch by batch, and writes the replies. True: there is more to do at once.
    fn work(&mut self, buffers: &mut WorkerBuffers) -> io::Result<bool> {
        self.blocked = false;
        // No request may run behind a blocking command that was cancelled without a reply.
        self.session.closing |= self.record.is_closing();
        if self.shared.held_count.get() > 0 {
            self.shared.release_held();
        }
        let mut began_micros = None;
        // The socket may have more once the input is used up.
        while self.batches < BATCHES_PER_TURN {
            self.batches += 1;
            let had_backlog = self.socket.unsent_bytes() > 0;
            if self.is_user_stale() {
                self.refresh_user();
            }
            self.take_messages();
            if self.has_invalidations() {
                self.take_invalidations();
            }
            let more = self.run_batch(buffers);
            let now_micros = self.session.active_at_micros;
            let took_micros = now_micros.saturating_sub(*began_micros.get_or_insert(now_micros));
            self.shared.start_new(self.socket.unsent_bytes());
            self.shared.replies.borrow_mut().drain_into(&mut self.socket.output);
            if let Err(error) = self.socket.write_ready() {
                if had_backlog || !matches!(error.kind(), BrokenPipe | ConnectionReset) {
                    return Err(error);
                }
                // The client is gone. Its requests run on, until a read finds the end of the connection.
                self.is_reset = true;
                self.socket.discard_output();
            }
            if self.deferred_reads.is_some() {
                self.track_deferred_reads();
            }
            self.shared.start_held_back(self.socket.unsent_bytes());
            if self.is_reset && !self.shared.may_outlive_client() {
                return Err(ConnectionReset.into());
            }
            // The request that the next one waits for may have ended at once; then nothing else would wake this task.
            let released = self.blocked && self.shared.is_idle();
            self.blocked &= !released;
            let has_room_again = std::mem::take(&mut self.full) && self.has_room();
            match more || released || has_room_again {
                false => return Ok(false),
                true if took_micros > TURN_MICROS_MAX => break,
                true => {}
            }
        }
        Ok(true)
    }

    /// Adds up the counters, and updates the fields that CLIENT LIST shows if they have changed.
    fn count(&mut self) {
        let IoCounters { reads, input_bytes, writes, output_bytes } =
            std::mem::take(&mut self.socket.traffic);
        let counters = &mut self.counters;
        (counters.reads, counters.input_bytes) = (reads, input_bytes);
        (counters.writes, counters.output_bytes) = (writes, output_bytes);
        if *counters == ConnectionCounters::default() {
            return;
        }
        if self.counters.commands > 0 {
            self.update_record();
        }
        self.shared.node.stats.add(self.shared.worker.index, &mut self.counters);
    }

    /// Updates the fields that CLIENT LIST shows.
    fn update_record(&self) {
        let mut record = self.record.session();
        let session = &self.session;
        record.active_at_micros = session.active_at_micros;
        (record.command, record.db, record.version) =
            (session.command, session.db, session.version);
        (record.no_evict, record.no_touch) = (session.no_evict, session.no_touch);
        record.subscriptions = session.subscriptions;
        record.is_monitor = session.is_monitor;
        if !Arc::ptr_eq(&record.user, &session.user) {
            record.user = Arc::clone(&session.user);
        }
        // Most names are empty, which spares the call of memcmp.
        let differs = |a: &[u8], b: &[u8]| (!a.is_empty() || !b.is_empty()) && a != b;
        if differs(&record.name, &session.name) {
            record.name.clone_from(&session.name);
        }
        if differs(&record.lib_name, &session.lib_name)
            || differs(&record.lib_version, &session.lib_version)
        {
            record.lib_name.clone_from(&session.lib_name);
            record.lib_version.clone_from(&session.lib_version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_bytes<A, B, C, F: Future>(_: fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn ten_thousand_idle_connections_take_little() {
        let each = future_bytes(serve) + size_of::<ConnectionState>() + size_of::<Client>();
        assert!(each <= 2536, "{each} bytes, without what tokio and the kernel keep");
    }
}
