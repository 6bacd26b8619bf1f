//! Serves the connections of clients. Each connection stays on one worker thread, so its state needs no lock.
//!
//! The loop in this file reads requests, runs a [`batch`] of them, and writes the replies. [`dispatch`] starts each request in
//! one of three ways:
//!
//! 1. **At once.** This is the common case: a command without keys, or a command whose slots this node owns and can use now.
//! 2. **Queued by slot** ([`connection::order`]), while later requests on other slots go on. A queued command later runs on this
//!    node, is forwarded to the owner of its slot, is split between several owners, or is offloaded to a background thread
//!    ([`routing`]).
//! 3. **As a [barrier]**, which is a task during which no other request of the connection starts. Examples are BLPOP, SCAN, WAIT
//!    and WATCH ([`commands`]).
//!
//! A connection that stays idle is [parked](parking), which frees most of its memory.
//!
//! The modules import in one direction: [`batch`], [`dispatch`], [`commands`], [`routing`], [`barrier`], [`connection`],
//! [`retry`].
//!
//! # Invariants
//!
//! - Replies leave in the order of their requests ([`connection::replies`]).
//! - The commands of one slot run in the order in which they were sent, however often the slot changes its owner.
//! - A write that may have run never runs again. Either its retry is [deduplicated](connection::failover), or the client gets
//!   `-INDETERMINATE`.
//! - A reply that a failover could undo is [held](connection::held_replies) until that is no longer possible.
//! - A client may close its connection without reading its replies, and its writes still run. Once the client is known to be
//!   gone, its requests end at the first one that [may pop](annulet_commands::Spec::may_pop) or that has to wait for its slot or for room.
//! - Each request is recorded in the statistics once, when its reply is final.

mod accept;
mod barrier;
mod batch;
mod commands;
mod connection;
mod dispatch;
mod large_request;
mod parking;
mod retry;
mod routing;

use std::cell::RefCell;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use annulet_commands::Session;
use annulet_net::clock;
use annulet_net::tcp::TcpStream;
use annulet_resp::{Error, Limits, Reply, RequestParser};
use bytes::BytesMut;

pub(crate) use self::accept::ClientAcceptor;
use self::batch::WorkerBuffers;
use self::commands::{client_pause, tracking, user_refresh};
use self::connection::Connection;
use self::connection::features::Cork;
use self::dispatch::RequestDispatcher;
use self::large_request::LargeRequest;
use self::parking::ParkedConnection;
use self::routing::start;
use crate::state::clients::admission::SMALL_REQUEST_BYTES;
use crate::state::clients::buffers::BufferUsage;
use crate::state::clients::graceful_close::CloseProgress;
use crate::state::stats::ConnectionCounters;
use crate::state::workers::Worker;
use crate::util::socket::{IoCounters, IoOutcome, ReadTarget};

/// A connection starts no further request while this many of its commands are unfinished, for example because they wait for a slot to
/// become available or for another node's reply.
const WAITING_COMMANDS_MAX: usize = 1024;
/// A connection starts no further request while its unfinished commands take this many bytes. Those commands wait for a slot to become
/// available, or for another node's reply.
const WAITING_BYTES_MAX: usize = 32 * 1024 * 1024;
/// While a connection cannot start its next request, it reads ahead at most this many bytes of further requests.
const READ_AHEAD_BYTES_MAX: usize = 1024 * 1024;
/// How often a connection with unsent replies tries to write again, and measures its memory. Without that write, a slow reader would look
/// stalled. The memory grows when the store drops a value that a reply shares with it.
const UNSENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A client that has read none of its replies for this many milliseconds probably wants to send all of its requests first.
const READ_AHEAD_DELAY_MS: u64 = 500;
/// A closing connection is dropped when its client has read nothing of the remaining replies for this long.
const LAST_REPLIES_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection yields to the other connections on its thread after it has run this many batches of requests.
const BATCHES_PER_TURN: usize = 4;
/// A connection yields to the other connections on its thread after it has run requests for this many microseconds.
const TURN_MICROS_MAX: u64 = 5000;

/// Serves one client until its connection ends.
pub(crate) async fn serve(acceptor: &ClientAcceptor, worker: Rc<Worker>, stream: TcpStream) {
    // The handshake and the loop are boxed, so that a parked connection keeps the memory of neither.
    let Some(mut parked) = Box::pin(ParkedConnection::accept(acceptor, stream)).await else {
        return;
    };
    while let Some(next) = Box::pin(serve_until_idle(acceptor, &worker, parked)).await {
        parked = next;
        parking::until_woken().await;
    }
}

/// Serves a client until its connection is [parked](parking), and returns what is kept of it. Returns `None` if the connection has ended.
async fn serve_until_idle(
    acceptor: &ClientAcceptor,
    worker: &Rc<Worker>,
    parked: Box<ParkedConnection>,
) -> Option<Box<ParkedConnection>> {
    let mut main_loop = ConnectionLoop::resume(acceptor, worker, *parked);
    main_loop.run().await;
    if main_loop.is_parking {
        return Some(main_loop.park());
    }
    let connection = &mut main_loop.connection;
    client_pause::note_end(connection);
    connection.shared.abandon();
    main_loop.dispatcher.reset(connection);
    acceptor.node.clients.forget(connection.session.id);
    acceptor.node.pubsub.broker.remove_client(connection.session.id);
    None
}

/// Returns the limits on the size of a request. They are lower for a client that has not authenticated.
fn limits(session: &Session) -> Limits {
    if session.authenticated { Limits::default() } else { Limits::unauthenticated() }
}

/// The loop that reads the requests of one connection, runs them, and writes their replies.
struct ConnectionLoop {
    connection: Connection,
    dispatcher: RequestDispatcher,
    /// The buffers of this worker thread. Each connection on the thread borrows them while it runs requests.
    buffers: Rc<RefCell<WorkerBuffers>>,
    parser: RequestParser,
    /// The number of bytes that are still missing from the request that is being received.
    missing_bytes: usize,
    large_request: LargeRequest,
    counters: ConnectionCounters,
    /// True if the next request has to wait for earlier requests of this connection.
    must_wait: bool,
    /// True if the next request could not start because the connection had too many unfinished commands or unsent replies.
    full: bool,
    /// The number of request batches that this connection has run since it last yielded to the other connections on its thread.
    batches: usize,
    /// The size of the connection's buffers, as last reported to the registry of clients.
    usage: BufferUsage,
    /// Since when the socket has taken none of the unsent replies, in milliseconds since boot. It is `None` if all replies are sent.
    unread_since_ms: Option<u64>,
    /// True once the client has reset the TCP connection, so that no reply can reach it.
    is_reset: bool,
    /// True if the current batch of requests needs no checks for ACL, the node lease, CLIENT PAUSE, MONITOR or CLIENT TRACKING, and so
    /// skips [`RequestDispatcher::dispatch_slow_path`].
    is_fast_path: bool,
    /// The time at which the connection is closed unless the client has authenticated, in milliseconds since boot.
    auth_deadline_ms: Option<u64>,
    /// The connection's cached copy of the setting `timeout`: the seconds after which an idle client is disconnected, or 0 for never.
    idle_timeout_s: u32,
    /// True if the loop has ended in order to [park](parking) the connection, which stays open.
    is_parking: bool,
}

impl ConnectionLoop {
    /// Reads requests, runs them and writes their replies until the connection ends or is to be parked.
    ///
    /// It borrows `self`, because a future that owned `self` would need room for two copies of it.
    async fn run(&mut self) {
        loop {
            // Until the next wait no other task runs on this thread, and this connection uses the worker's buffers.
            let buffers = Rc::clone(&self.buffers);
            self.connection.socket.borrow_from(&mut buffers.borrow_mut().pool);
            let worked = self.work(&mut buffers.borrow_mut());
            self.connection.socket.return_to(&mut buffers.borrow_mut().pool);
            self.count();
            // This comes first, so that buffers which return to the worker do not count as this client's memory.
            self.connection.shared.return_spare_buffers();
            self.measure();
            if self.connection.record.is_evicted() {
                return self.close_evicted().await;
            }
            match worked {
                Ok(true) => {
                    tokio::task::yield_now().await;
                    self.batches = 0;
                    continue;
                }
                Ok(false) if !self.connection.shared.is_abandoned() => {}
                Ok(false) | Err(_) => return,
            }
            if std::mem::take(&mut self.connection.session.slowed_down)
                && !self.connection.session.closing
            {
                let delay_ms = self.connection.shared.node.settings.initial.auth_failure_delay_ms;
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                continue;
            }
            let has_room = self.has_room();
            let ending = self.connection.session.closing
                || (self.connection.shared.has_hung_up() && !self.must_wait && has_room);
            if ending && self.may_close() {
                break;
            }
            if ending
                && self.is_reset
                && !self.connection.shared.has_written.get()
                && !self.connection.shared.barrier.is_running.get()
            {
                // Only reads are left.
                return;
            }
            let delay = self.read_ahead_delay();
            let read = !self.connection.shared.has_hung_up()
                && if ending { self.discard_input() } else { self.may_read(has_room, delay) };
            let limit = match self.connection.shared.has_hung_up()
                || ending && self.connection.shared.is_idle()
            {
                // A client that does not read its last replies is gone. So is, most likely, one that has closed its
                // sending side while a command runs for long.
                true => Some(LAST_REPLIES_TIMEOUT),
                false => self.auth_time_left().or_else(|| self.idle_timeout()),
            };
            let waited = match limit {
                None => self.wait(read, delay).await,
                Some(Duration::ZERO) => return,
                Some(limit) => match tokio::time::timeout(limit, self.wait(read, delay)).await {
                    Ok(waited) => waited,
                    Err(_) => return,
                },
            };
            match waited {
                Ok(IoOutcome::Progress) if self.is_parking => return,
                Ok(IoOutcome::Progress) => {}
                // Requests before the end are still answered.
                Ok(IoOutcome::Closed) => self.connection.shared.hang_up(),
                // A client that closes with unread replies resets the connection.
                Err(_) if self.has_writes_left() && self.connection.shared.may_outlive_client() => {
                    self.is_reset = true;
                    self.connection.shared.hang_up();
                }
                Err(_) => return,
            }
        }
        self.finish().await;
    }

    /// Returns whether a client whose connection has failed may have sent writes that should still run. Returns false if replies are
    /// stuck in the output buffer, because backpressure may then have left any number of old requests in the input.
    fn has_writes_left(&self) -> bool {
        self.connection.socket.unsent_bytes() == 0
            && (self.connection.shared.has_written.get()
                || !self.connection.socket.input.is_empty())
    }

    /// Returns whether a connection that starts no more requests may close now: it has sent all replies and all pub/sub messages, and it
    /// is not held open. Reports its progress to the registry of clients.
    #[cold]
    fn may_close(&self) -> bool {
        let Connection { shared, record, socket, .. } = &self.connection;
        if !shared.is_idle() {
            return false;
        }
        record.note_close_progress(CloseProgress::Finished);
        if socket.unsent_bytes() > 0 || self.dispatcher.subscriber.has_messages(&self.connection) {
            return false;
        }
        record.note_close_progress(CloseProgress::Answered);
        !record.is_held() || shared.has_hung_up()
    }

    /// Returns whether the connection has finished all requests that it has received, or waits in a blocking command. The caller has
    /// found no further bytes in the socket.
    #[cold]
    fn is_between_pipelines(&self) -> bool {
        let Connection { shared, socket, .. } = &self.connection;
        shared.blocking.is_blocked.get() || shared.is_idle() && socket.input.is_empty()
    }

    /// Closes the connection after its last reply has been sent.
    async fn finish(&mut self) {
        self.discard_input();
        match self.connection.record.lingers() {
            true => Box::pin(self.connection.socket.linger()).await,
            false => self.connection.socket.finish().await,
        }
        self.count();
    }

    /// Discards the requests that a closing connection has received and will not run. Returns true if the socket should still be read:
    /// some clients read their replies only after they have sent all of their requests.
    fn discard_input(&mut self) -> bool {
        self.connection.socket.input = BytesMut::new();
        self.dispatcher.transaction.drop_queue();
        self.large_request = LargeRequest::default();
        self.missing_bytes = 0;
        self.parser = RequestParser::new(limits(&self.connection.session));
        self.connection.record.lingers()
    }

    /// Returns how much time the client has left to authenticate, or `None` if it has authenticated.
    fn auth_time_left(&mut self) -> Option<Duration> {
        if self.connection.session.authenticated {
            self.auth_deadline_ms = None;
            return None;
        }
        let now_ms = clock::boot_millis();
        let until_ms = *self
            .auth_deadline_ms
            .get_or_insert(now_ms + self.connection.shared.node.settings.initial.auth_timeout_ms);
        Some(Duration::from_millis(until_ms.saturating_sub(now_ms)))
    }

    /// Returns how long the connection may stay without traffic before it is closed, or `None` for no limit. As in Redis, there
    /// is no limit for subscribers, or for clients that wait for a command such as BLPOP.
    fn idle_timeout(&self) -> Option<Duration> {
        (self.idle_timeout_s > 0
            && self.connection.shared.is_idle()
            && !self.dispatcher.subscriber.is_active()
            && !self.large_request.is_waiting())
        .then(|| Duration::from_secs(self.idle_timeout_s.into()))
    }

    /// Waits until bytes were received or sent, a command of this connection has finished, or the connection has to close. The socket
    /// is read only if `read` is true. Otherwise the wait also ends after the [`delay`](Self::read_ahead_delay).
    async fn wait(&mut self, read: bool, delay: Option<Duration>) -> io::Result<IoOutcome> {
        if !read && let Some(delay) = delay.filter(|it| !it.is_zero()) {
            let moved = std::future::poll_fn(|cx| self.poll_wait(cx, read));
            let moved = Box::pin(tokio::time::timeout(delay, moved)).await;
            return moved.unwrap_or(Ok(IoOutcome::Progress));
        }
        while self.connection.socket.unsent_bytes() > 0 {
            let moved = std::future::poll_fn(|cx| self.poll_wait(cx, read));
            if let Ok(moved) = tokio::time::timeout(UNSENT_CHECK_INTERVAL, moved).await {
                return moved;
            } else if self.connection.socket.write_ready()? > 0 {
                return Ok(IoOutcome::Progress);
            }
            self.measure();
        }
        std::future::poll_fn(|cx| self.poll_wait(cx, read)).await
    }

    fn poll_wait(&mut self, cx: &mut Context<'_>, mut read: bool) -> Poll<io::Result<IoOutcome>> {
        client_pause::confirm(&self.connection);
        // This comes before every early return, because the large requests of other connections may queue behind this one.
        if self.usage.bytes >= SMALL_REQUEST_BYTES || self.large_request.is_active() {
            let was_waiting = self.large_request.is_waiting();
            read = self.poll_admission(cx, read);
            if was_waiting != self.large_request.is_waiting() {
                // The wait begins again, because the idle timeout does not apply to the wait for a turn.
                return Poll::Ready(Ok(IoOutcome::Progress));
            }
        }
        if self.connection.record.is_closing() && !self.connection.session.closing {
            // Requests under way are answered; no further one is accepted.
            self.connection.session.closing = true;
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        if self.connection.session.closing && self.may_close() {
            // A hold has ended.
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        let timeout_s = self
            .connection
            .shared
            .node
            .settings
            .idle_timeout_s
            .load(std::sync::atomic::Ordering::Relaxed);
        if std::mem::replace(&mut self.idle_timeout_s, timeout_s) != timeout_s {
            // The wait begins again, with the new limit.
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        if user_refresh::is_user_stale(&self.connection)
            || self.dispatcher.subscriber.has_messages(&self.connection)
            || tracking::has_invalidations(&self.connection)
            || self.connection.shared.wake.poll_raised(cx).is_ready()
        {
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        if self.connection.shared.held_count.get() > 0
            && self.connection.shared.poll_held(cx).is_ready()
        {
            return Poll::Ready(Ok(IoOutcome::Progress));
        }
        let read = match self.parser.large() {
            _ if !read => ReadTarget::Nothing,
            Some(large) => ReadTarget::Large(large),
            None => ReadTarget::Input { missing_bytes: self.missing_bytes },
        };
        let mut buffers = self.buffers.borrow_mut();
        self.connection.socket.borrow_from(&mut buffers.pool);
        let turn = self.connection.socket.poll_turn(cx, read);
        if turn.is_pending() {
            self.batches = 0;
            self.connection.socket.return_to(&mut buffers.pool);
            if self.connection.record.should_stop() && self.is_between_pipelines() {
                self.connection.record.close_lingering();
                return Poll::Ready(Ok(IoOutcome::Progress));
            }
            if self.connection.record.may_park() && self.can_park() {
                self.is_parking = true;
                return Poll::Ready(Ok(IoOutcome::Progress));
            }
        }
        turn
    }

    /// Returns whether the connection may start another request: its unsent replies and its unfinished commands are both within their
    /// limits.
    #[inline(always)]
    fn has_room(&self) -> bool {
        let bytes_fit = |bytes| self.may_buffer(bytes, WAITING_BYTES_MAX);
        self.connection.is_far_from_limits()
            || self.connection.has_room_for_replies()
                && self.connection.shared.has_room(WAITING_COMMANDS_MAX, bytes_fit)
    }

    /// Returns whether the connection may buffer more requests that cannot run yet. `bytes` is the size of those already buffered. The
    /// limit is `bytes_max`, or a much lower one while this node is short of memory for client buffers. The requests then stay in the socket.
    #[inline(always)]
    fn may_buffer(&self, bytes: usize, bytes_max: usize) -> bool {
        bytes < SMALL_REQUEST_BYTES
            || bytes < bytes_max && !self.connection.shared.node.clients.is_memory_short()
    }

    /// Returns whether the socket should be read now. Within limits, requests are read even while they cannot start.
    fn may_read(&self, has_room: bool, delay: Option<Duration>) -> bool {
        if has_room && !self.must_wait {
            return true;
        }
        if self.connection.shared.blocking.is_blocked.get() {
            // The end of the connection is seen only behind all of its requests. `maxmemory-clients` limits them.
            return true;
        }
        let buffered_bytes = self.connection.socket.input.len() + self.parser.memory_bytes();
        self.connection.session.authenticated
            && (delay == Some(Duration::ZERO)
                || self.may_buffer(buffered_bytes, READ_AHEAD_BYTES_MAX))
    }

    /// Returns the time until requests are read without a limit. Returns `None` if no request waits for the client to read replies.
    ///
    /// Some clients read only after they have sent all of their requests. While memory is short, that is assumed only after a delay.
    #[inline]
    fn read_ahead_delay(&self) -> Option<Duration> {
        let since_ms = self.unread_since_ms.filter(|_| !self.connection.has_room_for_replies())?;
        let is_short = self.connection.shared.node.clients.is_memory_short();
        let until_ms = if is_short { since_ms + READ_AHEAD_DELAY_MS } else { 0 };
        Some(Duration::from_millis(until_ms.saturating_sub(clock::boot_millis())))
    }

    /// Measures the memory of the connection's buffers, and reports a change to the registry of clients.
    fn measure(&mut self) {
        // Measured only once, because another thread may drop a shared value, which raises this connection's share of it.
        let output_bytes = self.connection.socket.output_memory_bytes();
        let bytes = self.connection.socket.input.capacity()
            + output_bytes
            + self.parser.memory_bytes()
            + self.connection.shared.memory_bytes()
            // The registry of clients has copies of the names.
            + 2 * self.connection.session.names_bytes()
            + self.dispatcher.memory_bytes(&self.connection);
        let unsent_bytes = self.connection.socket.unsent_bytes();
        let replies = self.connection.shared.replies.borrow();
        let has_written = &self.connection.shared.has_written;
        has_written.update(|it| {
            it && (unsent_bytes > 0 || !replies.is_empty() || self.dispatcher.transaction.is_open())
        });
        let reply_bytes =
            output_bytes + replies.memory_bytes() + self.connection.shared.held_bytes();
        let mut usage = BufferUsage {
            bytes,
            reply_bytes,
            output_bytes,
            admitted_bytes: 0,
            unsent_bytes,
            progress: 0,
            awaits_client: unsent_bytes > 0,
            answers_writes: has_written.get(),
        };
        if bytes >= SMALL_REQUEST_BYTES {
            self.measure_large_request(&mut usage);
        }
        if usage != self.usage {
            self.usage = usage;
            self.connection.shared.node.clients.measured(
                &self.connection.record,
                usage,
                !self.connection.session.authenticated,
            );
        }
    }

    /// Closes a connection that was evicted to free memory, and tells the client why. The error is left out while replies are
    /// outstanding, because the client would take it for a part of them.
    async fn close_evicted(&mut self) {
        self.discard_input();
        if self.connection.socket.unsent_bytes() > 0 || !self.connection.shared.is_idle() {
            return;
        }
        let reason = "ERR connection closed: the buffers of all clients take too much memory, and this client does not read its replies or does not finish its request. Read replies promptly, or give the node more memory. See INFO buffers";
        Reply::new(&mut self.connection.socket.output, self.connection.session.version)
            .error(&Error::Other(reason.to_owned()));
        if self.connection.session.authenticated {
            // Most clients read the error only after they have sent their whole request.
            self.connection.record.close_lingering();
        }
        self.finish().await;
    }

    /// Runs the requests in the input buffer batch by batch, and writes their replies. Returns true if work is left, but the
    /// connection must first yield to the other connections on its thread.
    fn work(&mut self, buffers: &mut WorkerBuffers) -> io::Result<bool> {
        self.must_wait = false;
        // No request may run behind a blocking command that was cancelled without a reply.
        self.connection.session.closing |= self.connection.record.is_closing();
        if self.connection.shared.held_count.get() > 0 {
            self.connection.shared.release_held();
        }
        let mut began_micros = None;
        // The socket may have more once the input is used up.
        while self.batches < BATCHES_PER_TURN {
            self.batches += 1;
            let had_backlog = self.connection.socket.unsent_bytes() > 0;
            if user_refresh::is_user_stale(&self.connection) {
                let RequestDispatcher { subscriber, transaction, .. } = &mut self.dispatcher;
                user_refresh::refresh_user(&mut self.connection, subscriber, transaction);
            }
            self.dispatcher.subscriber.take_messages(&mut self.connection);
            let has_invalidations = tracking::has_invalidations(&self.connection);
            if has_invalidations {
                tracking::take_invalidations(&mut self.connection);
            }
            let more = self.run_batch(buffers);
            let now_micros = self.connection.session.active_at_micros;
            let took_micros = now_micros.saturating_sub(*began_micros.get_or_insert(now_micros));
            start::start_queued(&self.connection.shared, self.connection.socket.unsent_bytes());
            if self.connection.shared.output.cork.get() == Cork::Off
                || !self.keeps_cork(more || has_invalidations)
            {
                let mut replies = self.connection.shared.replies.borrow_mut();
                replies.drain_into(&mut self.connection.socket.output);
            }
            if let Err(error) = self.connection.socket.write_ready() {
                if had_backlog || !matches!(error.kind(), BrokenPipe | ConnectionReset) {
                    return Err(error);
                }
                // The client is gone. Its requests run on, until a read finds the end of the connection.
                self.is_reset = true;
                self.connection.socket.discard_output();
            }
            self.dispatcher.tracker.after_write(&self.connection);
            start::resume_after_write(
                &self.connection.shared,
                self.connection.socket.unsent_bytes(),
            );
            if self.is_reset && !self.connection.shared.may_outlive_client() {
                return Err(ConnectionReset.into());
            }
            // The request that the next one waits for may have ended at once; then nothing else would wake this task.
            let released = self.must_wait && self.connection.shared.is_idle();
            self.must_wait &= !released;
            let has_room_again = std::mem::take(&mut self.full) && self.has_room();
            match more || released || has_room_again {
                false => return Ok(false),
                true if took_micros > TURN_MICROS_MAX => break,
                true => {}
            }
        }
        Ok(true)
    }

    /// Adds the connection's counters to the node's statistics, and updates the fields that CLIENT LIST shows.
    fn count(&mut self) {
        let IoCounters { reads, input_bytes, writes, output_bytes } =
            std::mem::take(&mut self.connection.socket.traffic);
        self.unread_since_ms = (self.connection.socket.unsent_bytes() > 0).then(|| {
            self.unread_since_ms.filter(|_| output_bytes == 0).unwrap_or_else(clock::boot_millis)
        });
        let counters = &mut self.counters;
        (counters.reads, counters.input_bytes) = (reads, input_bytes);
        (counters.writes, counters.output_bytes) = (writes, output_bytes);
        if *counters == ConnectionCounters::default() {
            return;
        }
        if self.counters.commands > 0 {
            self.connection.update_record();
        }
        self.connection
            .shared
            .node
            .stats
            .add(self.connection.shared.worker.index, &mut self.counters);
    }
}
