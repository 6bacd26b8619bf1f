//! Serves the connections of clients. Each connection stays on one worker thread, so its state needs no lock.
//!
//! The loop in this file reads requests, runs a [`batch`] of them, and writes the replies. [`dispatch`] starts each request in
//! one of three ways:
//!
//! 1. **At once.** This is the common case: a command without keys, or a command whose slots this node owns and can use now.
//! 2. **Queued by slot** ([`connection::order`]), while later requests on other slots go on. A queued command later runs on this
//!    node, is forwarded to the owner of its slot, is split between several owners, or is offloaded to a background thread
//!    ([`routing`]).
//! 3. **As a [barrier]**, which is a future during which no other request of the connection starts. Examples are BLPOP, SCAN, WAIT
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
mod loop_state;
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
use self::dispatch::RequestDispatcher;
use self::large_request::LargeRequest;
use self::loop_state::{LoopStep, NextRequest, Phase};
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
/// A connection yields to the other connections on its thread after it has written the replies to this many batches of requests.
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
    if main_loop.phase == Phase::Parking {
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
    phase: Phase,
    /// What the latest batch has found out about the request behind it.
    next: NextRequest,
    /// The most requests that the next batch parses.
    batch_len_max: usize,
    /// The number of request batches that this connection has run since it last yielded to the other connections on its thread.
    batches: usize,
    /// The size of the connection's buffers, as last reported to the registry of clients.
    usage: BufferUsage,
    /// Since when the socket has taken none of the unsent replies, in milliseconds since boot. It is `None` if all replies are sent.
    unread_since_ms: Option<u64>,
    /// The time at which the connection is closed unless the client has authenticated, in milliseconds since boot.
    auth_deadline_ms: Option<u64>,
    /// The connection's cached copy of the setting `timeout`: the seconds after which an idle client is disconnected, or 0 for never.
    idle_timeout_s: u32,
}

impl ConnectionLoop {
    /// Reads requests, runs them and writes their replies until the connection ends or is to be parked.
    ///
    /// It borrows `self`, because a future that owned `self` would need room for two copies of it.
    async fn run(&mut self) {
        while self.phase != Phase::Parking {
            match self.step() {
                LoopStep::Yield => {
                    tokio::task::yield_now().await;
                    self.batches = 0;
                }
                LoopStep::Delay => {
                    let settings = &self.connection.shared.node.settings.initial;
                    tokio::time::sleep(Duration::from_millis(settings.auth_failure_delay_ms)).await;
                }
                LoopStep::Wait { read, delay, limit } => {
                    let waited = match limit {
                        None => self.wait(read, delay).await,
                        Some(limit) => {
                            let waited = tokio::time::timeout(limit, self.wait(read, delay)).await;
                            let Ok(waited) = waited else { return };
                            waited
                        }
                    };
                    match waited {
                        Ok(IoOutcome::Progress) => {}
                        // Requests before the end are still answered.
                        Ok(IoOutcome::Closed) => self.connection.shared.hang_up(),
                        // A client that closes with unread replies resets the connection.
                        Err(_)
                            if self.has_writes_left()
                                && self.connection.shared.may_outlive_client() =>
                        {
                            self.phase = Phase::Reset;
                            self.connection.shared.hang_up();
                        }
                        Err(_) => return,
                    }
                }
                LoopStep::Finish => return self.finish().await,
                LoopStep::Evict => return self.close_evicted().await,
                LoopStep::Drop => return,
            }
        }
    }

    /// Runs the requests that have arrived, writes their replies, and decides what the loop does next.
    #[inline]
    fn step(&mut self) -> LoopStep {
        // No other task runs on this thread meanwhile, so this connection can use the worker's buffers.
        let buffers = Rc::clone(&self.buffers);
        let buffers = &mut *buffers.borrow_mut();
        self.connection.socket.borrow_from(&mut buffers.pool);
        let worked = self.work(buffers);
        self.connection.socket.return_to(&mut buffers.pool);
        self.count();
        // This comes first, so that buffers which return to the worker do not count as this client's memory.
        self.connection.shared.return_spare_buffers();
        self.measure();
        match worked {
            _ if self.connection.record.is_evicted() => return LoopStep::Evict,
            Err(_) => return LoopStep::Drop,
            Ok(()) if self.next.can_start() => return LoopStep::Yield,
            Ok(()) if self.connection.shared.is_abandoned() => return LoopStep::Drop,
            Ok(()) => {}
        }
        let session = &mut self.connection.session;
        if std::mem::take(&mut session.slowed_down) && !session.closing {
            return LoopStep::Delay;
        }
        let has_room = self.has_room();
        let shared = &self.connection.shared;
        let has_hung_up = shared.has_hung_up();
        let is_ending = self.connection.session.closing
            || has_hung_up && has_room && self.next != NextRequest::BehindEarlier;
        if is_ending && self.may_close() {
            return LoopStep::Finish;
        }
        let has_only_reads = || !shared.has_written.get() && !shared.barrier.is_running.get();
        if is_ending && self.phase == Phase::Reset && has_only_reads() {
            return LoopStep::Drop;
        }
        // A client that does not read its last replies is gone. So is, most likely, one that has closed its sending side while a
        // command runs for long.
        let limit = match has_hung_up || is_ending && shared.is_idle() {
            true => Some(LAST_REPLIES_TIMEOUT),
            false => self.auth_time_left().or_else(|| self.idle_timeout()),
        };
        if limit == Some(Duration::ZERO) {
            return LoopStep::Drop;
        }
        let delay = self.read_ahead_delay();
        let read = !has_hung_up
            && if is_ending { self.discard_input() } else { self.may_read(has_room, delay) };
        LoopStep::Wait { read, delay, limit }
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
                self.phase = Phase::Parking;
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
        if has_room && self.next != NextRequest::BehindEarlier {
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

    /// Runs the requests in the input buffer batch by batch, and writes their replies. If the next request
    /// [can start](NextRequest::can_start) afterwards, the connection must first yield to the other connections on its thread.
    fn work(&mut self, buffers: &mut WorkerBuffers) -> io::Result<()> {
        if self.connection.shared.held_count.get() > 0 {
            self.connection.shared.release_held();
        }
        self.next = NextRequest::Ready;
        let mut began_micros = None;
        // The socket may have more once the input is used up.
        while self.next == NextRequest::Ready && self.batches < BATCHES_PER_TURN {
            self.batches += 1;
            let had_backlog = self.connection.socket.unsent_bytes() > 0;
            self.next = self.run_batches(buffers);
            if let Err(error) = self.connection.socket.write_ready() {
                if had_backlog || !matches!(error.kind(), BrokenPipe | ConnectionReset) {
                    return Err(error);
                }
                // The client is gone. Its requests run on, until a read finds the end of the connection.
                self.phase = Phase::Reset;
                self.connection.socket.discard_output();
            }
            self.dispatcher.tracker.after_write(&self.connection);
            let shared = &self.connection.shared;
            start::resume_after_write(shared, self.connection.socket.unsent_bytes());
            if self.phase == Phase::Reset && !shared.may_outlive_client() {
                return Err(ConnectionReset.into());
            }
            // The obstacle may have ended at once. Then nothing else would wake this task.
            if self.next == NextRequest::BehindEarlier && shared.is_idle()
                || self.next == NextRequest::WithoutRoom && self.has_room()
            {
                self.next = NextRequest::Ready;
            }
            let now_micros = self.connection.session.active_at_micros;
            if now_micros.saturating_sub(*began_micros.get_or_insert(now_micros)) > TURN_MICROS_MAX
            {
                break;
            }
        }
        Ok(())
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
