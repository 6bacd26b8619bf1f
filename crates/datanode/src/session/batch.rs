//! Runs the requests that a connection has received in batches. A batch is parsed first, then the memory of its keys is
//! prefetched, and then its requests run in order.
//!
//! ```text
//! parse, row, slot -> prefetch slot | hash -> prefetch bucket | prefetch entry | run, append reply
//! ```
//! Each stage is done for the whole batch before the next stage begins, so that the cache misses of all requests overlap.
//! Prefetching for a later request just before an earlier one runs was measured, and is slower.

use std::sync::Arc;

use annulet_commands::{Flags, PubSub, Run, Spec};
use annulet_net::{LogRateLimiter, clock};
use annulet_resp::{
    Args, Batch, Error, ForeignProtocol, Limits, Progress, ProtocolError, RequestParser,
};
use annulet_ring::Slot;
use annulet_store::KeyHash;
use bytes::BytesMut;

use super::commands::{tracking, user_refresh};
use super::connection::Connection;
use super::connection::features::{CORKED_BYTES_MAX, Cork};
use super::connection::latency::{FinishedRuns, RequestRun};
use super::connection::request::{BatchFlow, Request};
use super::dispatch::RequestDispatcher;
use super::loop_state::{NextRequest, Phase};
use super::routing::start;
use super::{ConnectionLoop, barrier};
use crate::exec::run;
use crate::node::Node;
use crate::util::socket::{self, BufferPool};

/// At most this many pipelined requests are parsed and run as one batch. The limit lets the first replies of a long pipeline leave
/// early.
pub(super) const BATCH_REQUESTS_MAX: usize = 64;

/// A batch of pipelined requests is cut short after this many microseconds, so that the other connections on the thread can run.
const BATCH_MICROS_MAX: u64 = 500;
/// The size in bytes from which a request, or the replies of its batch so far, may have taken long to process. After such a request
/// the connection checks the clock, to see whether it should yield to other connections.
const LONG_BYTES_MIN: usize = 64 * 1024;

/// The buffers that a connection borrows while it runs requests. Each worker thread has one set, so an idle connection needs none.
#[derive(Default)]
pub(crate) struct WorkerBuffers {
    pub(super) pool: BufferPool,
    batch: Batch,
    requests: Vec<ParsedRequest>,
    /// The runs of the current batch, except for the last one.
    runs: Vec<RequestRun>,
}

/// A request that has been parsed but has not run yet: its command, the slot and hash of its first key, and its length.
struct ParsedRequest {
    /// The command's entry in the command table. It is `None` if the name or the number of arguments is wrong, or if the request is a
    /// read that is [skipped](skip_reads) because the client has disconnected.
    spec: Option<&'static Spec>,
    /// The slot of the command's first key, if it has a key.
    slot: Option<Slot>,
    /// The hash of the command's first key. It is `None` if there is no key, or if another node owns the key's slot.
    hash: Option<KeyHash>,
    /// The length of the encoded request, in bytes.
    length: usize,
}

impl ParsedRequest {
    /// Returns whether the request may have been slow to run. If so, the caller checks the clock and may yield to other connections.
    /// `replies_bytes` is the size of the replies that the current batch of requests has produced so far.
    fn may_take_long(&self, replies_bytes: usize) -> bool {
        self.length >= LONG_BYTES_MIN
            || replies_bytes >= LONG_BYTES_MIN
            || !self.spec.is_none_or(Spec::is_short)
    }

    /// Returns whether the request subscribes or unsubscribes. As in Redis, such a request is answered even under CLIENT REPLY OFF.
    fn is_subscription(&self) -> bool {
        let command = self.spec.map(|spec| spec.run);
        matches!(command, Some(Run::PubSub(PubSub::Subscribe(_) | PubSub::Unsubscribe(_))))
    }
}

/// The reason why the parser stopped adding pipelined requests to a batch.
enum BatchEnd {
    /// The batch is full, or its last request may change how the next one has to be parsed, as AUTH does.
    Batch,
    /// The input ends. If that is in the middle of a request, at least `missing_bytes` more bytes are needed to complete it.
    Input { missing_bytes: usize },
    /// The next bytes of the input violate the protocol.
    Error(ProtocolError),
}

/// Marks the read-only requests of a disconnected client as skipped. Stops at the first request that may remove data and return it,
/// such as LPOP, and returns its index. That request must not run, because the data would be lost.
#[cold]
fn skip_reads(requests: &mut [ParsedRequest]) -> Option<usize> {
    for (index, request) in requests.iter_mut().enumerate() {
        if request.spec.is_some_and(Spec::may_pop) {
            return Some(index);
        }
        request.spec.take_if(|spec| spec.flags.contains(Flags::READ));
    }
    None
}

impl ConnectionLoop {
    /// Runs the requests whose replies leave with one write. That is one batch, or several short ones: a command such as SELECT or
    /// WATCH ends its batch, and a write would cost far more than that command.
    pub(super) fn run_batches(&mut self, buffers: &mut WorkerBuffers) -> NextRequest {
        let first = self.counters.commands;
        let mut began_micros = None;
        loop {
            // No request may run behind a blocking command that was cancelled without a reply.
            self.connection.session.closing |= self.connection.record.is_closing();
            if user_refresh::is_user_stale(&self.connection) {
                let RequestDispatcher { subscriber, transaction, .. } = &mut self.dispatcher;
                user_refresh::refresh_user(&mut self.connection, subscriber, transaction);
            }
            self.dispatcher.subscriber.take_messages(&mut self.connection);
            let has_invalidations = tracking::has_invalidations(&self.connection);
            if has_invalidations {
                tracking::take_invalidations(&mut self.connection);
            }
            let before = self.counters.commands;
            let mut next = self.run_batch(buffers);
            start::start_queued(&self.connection.shared, self.connection.socket.unsent_bytes());
            if barrier::start(&mut self.connection) && next == NextRequest::BehindEarlier {
                next = NextRequest::Ready;
            }
            if self.connection.shared.output.cork.get() == Cork::Off
                || !self.keeps_cork(next.can_start() || has_invalidations)
            {
                let mut replies = self.connection.shared.replies.borrow_mut();
                replies.drain_into(&mut self.connection.socket.output);
            }
            let began_micros =
                *began_micros.get_or_insert(self.connection.session.active_at_micros);
            if next != NextRequest::Ready
                || self.counters.commands == before
                || self.counters.commands - first >= BATCH_REQUESTS_MAX as u64
                || self.connection.socket.unsent_bytes() >= LONG_BYTES_MIN
            {
                return next;
            } else if clock::unix_micros().abs_diff(began_micros) >= BATCH_MICROS_MAX {
                return NextRequest::AfterOthers;
            }
        }
    }

    /// Runs at most one batch of requests from the input buffer.
    fn run_batch(&mut self, buffers: &mut WorkerBuffers) -> NextRequest {
        self.time_input();
        if let Some(next) = self.first_obstacle() {
            return next;
        }
        let now_micros = clock::unix_micros();
        let node = Arc::clone(&self.connection.shared.node);
        // The pause is read before the mode, because the commit of a switch changes both at once.
        let is_paused = node.memory.commands.databases.is_paused();
        self.refresh_database(&node);
        // The input buffer is taken out, because the requests borrow it while the rest of the connection changes.
        let mut input = std::mem::take(&mut self.connection.socket.input);
        let end = self.read_batch(&input, buffers);
        run::prefetch(&node, buffers.requests.iter().filter_map(|it| it.slot.zip(it.hash)));
        let mut used_bytes = 0;
        let mut ran = 0;
        let mut next = NextRequest::Missing;
        let unsent_bytes = self.connection.socket.unsent_bytes();
        // These checks hold for the whole batch, because a request that changes the user ends its batch.
        let authenticated = self.connection.session.authenticated;
        self.dispatcher.is_fast_path =
            !is_paused && self.dispatcher.allows_fast_path(&self.connection, &node, now_micros);
        let first_pop =
            (self.phase == Phase::Reset).then(|| skip_reads(&mut buffers.requests)).flatten();
        let runnable = &buffers.requests[..first_pop.unwrap_or(buffers.requests.len())];
        let mut run_spec = runnable.first().and_then(|it| it.spec);
        let mut run_start = 0;
        for (index, request) in runnable.iter().enumerate() {
            // For the first request this was checked by the caller.
            if index > 0
                && let Some(obstacle) = self.obstacle()
            {
                next = obstacle;
                break;
            }
            if request.spec.map(std::ptr::from_ref) != run_spec.map(std::ptr::from_ref) {
                buffers.runs.extend(self.connection.shared.end_run(run_spec, index - run_start));
                (run_spec, run_start) = (request.spec, index);
            }
            let args = buffers.batch.args(index, &input);
            let bytes = used_bytes..used_bytes + request.length;
            let encoded = buffers.batch.is_encoded(index).then(|| &input[bytes]);
            if self.answer(&node, request, args, encoded, (now_micros, index + 1 < runnable.len()))
                == BatchFlow::Hold
            {
                next = NextRequest::BehindEarlier;
                break;
            }
            used_bytes += request.length;
            ran += 1;
            if !request
                .may_take_long(self.connection.socket.unsent_bytes().saturating_sub(unsent_bytes))
            {
                continue;
            }
            if clock::unix_micros().abs_diff(now_micros) >= BATCH_MICROS_MAX {
                next = NextRequest::AfterOthers;
                break;
            }
        }
        // Nothing is popped for a client that is gone, and no later request runs without the pop.
        self.connection.session.closing |= first_pop == Some(ran);
        let all_ran = ran == buffers.requests.len();
        let last_run = self.connection.shared.end_run(run_spec, ran - run_start);
        self.time_batch(buffers, last_run, &input);
        // The rest of an incomplete request has not been read yet.
        let is_read_out = all_ran && matches!(end, BatchEnd::Input { .. });
        self.connection.shared.times.consume(if is_read_out { usize::MAX } else { used_bytes });
        if !all_ran {
            buffers.batch.put_back(&mut input);
        }
        buffers.batch.clear();
        buffers.requests.clear();
        socket::consume(&mut input, used_bytes);
        if ran > 0 {
            self.counters.commands += ran as u64;
            self.connection.session.active_at_micros = now_micros;
        }
        // The requests behind a slow command or a barrier are parsed again, so few are parsed while such commands follow each other.
        self.batch_len_max = match next {
            _ if is_read_out => BATCH_REQUESTS_MAX,
            NextRequest::AfterOthers => ran,
            _ if self.connection.shared.barrier.is_running.get() => ran.max(1),
            _ => BATCH_REQUESTS_MAX.min(2 * self.batch_len_max),
        };
        if all_ran && self.after_batch(end, &mut input) && next == NextRequest::Missing {
            next = NextRequest::Ready;
        }
        if !all_ran || self.connection.session.authenticated != authenticated {
            // The parser is ahead of the first request that is left, or has to use other limits.
            self.parser = RequestParser::new(super::limits(&self.connection.session));
        }
        self.connection.socket.input = input;
        next
    }

    /// Returns why no batch can begin now, or `None` if one can. A barrier that is in the way gets its callback run.
    #[inline(always)]
    fn first_obstacle(&mut self) -> Option<NextRequest> {
        let is_delayed = self.connection.session.slowed_down.then_some(NextRequest::Missing);
        if let Some(next) = is_delayed.or_else(|| self.obstacle()) {
            if let Some(callback) = self.connection.shared.barrier.callback.take() {
                callback(&mut self.connection);
            }
            return Some(next);
        }
        self.connection.socket.input.is_empty().then_some(NextRequest::Missing)
    }

    /// Learns the mode and the key group of the connection's database, whose number stays the same in a switch.
    #[inline(always)]
    fn refresh_database(&mut self, node: &Node) {
        let db = node.memory.commands.databases.current(self.connection.session.db);
        if !db.is_identical(self.connection.session.db) {
            self.connection.session.db = db;
            self.dispatcher.transaction.note_mode_switch();
        }
    }

    /// Notes when the requests in the input were read. Time that the client itself causes does not count as latency.
    #[inline(always)]
    fn time_input(&self) {
        let Connection { shared, session, socket, .. } = &self.connection;
        if let Some(since_ms) = self.unread_since_ms {
            shared.times.exclude_unread_time(since_ms);
        }
        if !socket.input.is_empty() {
            // A client that has sent wrong passwords is delayed on purpose.
            let restarts = self.unread_since_ms.is_some() || !session.authenticated;
            shared.times.note_input(socket.input.len(), restarts);
        }
    }

    /// Counts the latencies of a batch that has run, and reports the batch if its requests were fast but had to wait for their turn.
    #[inline(always)]
    fn time_batch(&self, buffers: &mut WorkerBuffers, last_run: Option<RequestRun>, input: &[u8]) {
        let shared = &self.connection.shared;
        let mut finished = FinishedRuns::default();
        if !buffers.runs.is_empty() {
            buffers.runs.drain(..).for_each(|run| shared.finish_or_keep(run, &mut finished));
        }
        if let Some(run) = last_run {
            shared.finish_or_keep(run, &mut finished);
        }
        if finished.nanos / 1000 >= shared.node.stats.slow_micros_min()
            && let Some(spec) = buffers.requests.first().and_then(|it| it.spec)
        {
            shared.report_batch(spec, buffers.batch.args(0, input), finished.count);
        }
    }

    /// Decides after a batch whether the connection is [corked](Cork), so that its ready replies wait for the responses of other nodes.
    /// `must_send` is true if the caller has a reason to send the replies now.
    #[inline(never)]
    fn keeps_cork(&mut self, must_send: bool) -> bool {
        let Connection { shared, socket, .. } = &mut self.connection;
        let mut replies = shared.replies.borrow_mut();
        // Messages go through the same buffers as replies, and must not wait. Their receivers are not on the fast path.
        let is_corked = !must_send
            && self.dispatcher.is_fast_path
            && socket.unsent_bytes() == socket.output.len()
            && socket.output.len() + replies.ready_bytes() < CORKED_BYTES_MAX
            && shared.has_any_queued()
            && shared.order().only_awaits_responses();
        if is_corked && !socket.output.is_empty() {
            replies.take_back(&mut socket.output);
        }
        shared.output.cork.set(if is_corked { Cork::On } else { Cork::Off });
        is_corked
    }

    /// Returns why the next request cannot start now, or `None` if it can.
    #[inline(always)]
    fn obstacle(&self) -> Option<NextRequest> {
        if self.connection.session.closing {
            Some(NextRequest::Missing)
        } else if self.connection.shared.barrier.is_running.get() {
            Some(NextRequest::BehindEarlier)
        } else {
            (!self.has_room()).then_some(NextRequest::WithoutRoom)
        }
    }

    /// Parses a batch of pipelined requests from `input` into `buffers`, and looks up the command and the slot of each. Returns why
    /// parsing stopped.
    fn read_batch(&mut self, input: &[u8], buffers: &mut WorkerBuffers) -> BatchEnd {
        let keyspace = self.connection.shared.node.slots.keyspace();
        let db = self.connection.session.db;
        let mut start = 0;
        while buffers.requests.len() < self.batch_len_max {
            let length = match buffers.batch.read(&mut self.parser, input, start) {
                Ok(Progress::Request { length, .. }) => length,
                Ok(Progress::Incomplete { missing_bytes_min }) => {
                    return BatchEnd::Input { missing_bytes: missing_bytes_min };
                }
                Err(error) => return BatchEnd::Error(error),
            };
            start += length;
            let args = buffers.batch.args(buffers.requests.len(), input);
            let spec = annulet_commands::resolve(args).ok();
            let key = spec.and_then(|spec| spec.keys.first(args)).map(|at| args.at(at));
            let slot = key.map(|key| db.slot_of(key));
            let hash = key.zip(slot).and_then(|(key, slot)| {
                let shared = &self.connection.shared;
                if shared.node.topology.is_remote(slot) {
                    shared.routing.worker.routes.borrow().prefetch(slot);
                    return None;
                }
                keyspace.prefetch_slot(slot);
                Some(keyspace.hash(slot, db, key))
            });
            buffers.requests.push(ParsedRequest { spec, slot, hash, length });
            if start == input.len() {
                return BatchEnd::Input { missing_bytes: 0 };
            } else if buffers.batch.is_closed() || spec.is_some_and(Spec::ends_batch) {
                return BatchEnd::Batch;
            }
        }
        BatchEnd::Batch
    }

    /// Handles the reason why parsing stopped, such as an incomplete request or a protocol error, after the parsed requests have run.
    /// Returns true if the input buffer may hold more requests.
    fn after_batch(&mut self, end: BatchEnd, input: &mut BytesMut) -> bool {
        match end {
            BatchEnd::Batch => return !self.connection.session.closing,
            BatchEnd::Input { missing_bytes } => {
                self.missing_bytes = missing_bytes;
                if !input.is_empty() {
                    self.limit_request(input.len() + missing_bytes);
                }
            }
            BatchEnd::Error(_) if self.connection.session.closing => {}
            BatchEnd::Error(ProtocolError::Foreign(foreign)) => self.refuse_connection(foreign),
            BatchEnd::Error(error) => {
                let error = self.protocol_error_reply(error, input);
                self.dispatcher.reject(&mut self.connection, None, &error);
                self.connection.session.closing = true;
            }
        }
        // A large value is read into its final buffer, if the command may store it.
        if let Some((name, _)) = self.parser.large_argument(input)
            && annulet_commands::find(name)
                .is_some_and(|spec| spec.runs_on_locked_slots(self.connection.session.db))
        {
            self.parser.set_apart(input);
        }
        false
    }

    /// Closes the connection with an error if the request that is being received is too large for this node's buffer memory. The
    /// request's size is at least `bytes` plus what the parser has already buffered.
    #[inline(never)]
    fn limit_request(&mut self, bytes: usize) {
        // An argument that is being read into a buffer of its own was checked when it began.
        if self.connection.session.closing || self.parser.large().is_some() {
            return;
        }
        let budget = &self.connection.shared.node.memory.budget;
        let bytes_max = budget.request_bytes_max();
        if (bytes + self.parser.memory_bytes()) as u64 > bytes_max {
            let remedy = match budget.is_request_limit_configured() {
                true => "or raise 'maxmemory-clients'",
                false => "give the node more memory, or lower 'maxmemory'",
            };
            let text = format!(
                "ERR the request exceeds {bytes_max} bytes, which is the most that the node has memory for. Send less at a time, {remedy}. See INFO buffers"
            );
            self.dispatcher.reject(&mut self.connection, None, &Error::Other(text));
            // Most clients read the error only after they have sent the whole request.
            self.connection.record.close_lingering();
            self.connection.session.closing = true;
        }
    }

    /// Dispatches one request. Its reply is discarded if the client has turned replies off with CLIENT REPLY.
    #[inline(always)]
    fn answer(
        &mut self,
        node: &Node,
        parsed: &ParsedRequest,
        args: Args<'_>,
        encoded: Option<&[u8]>,
        (now_micros, is_followed): (u64, bool),
    ) -> BatchFlow {
        if args.is_empty() {
            return BatchFlow::Continue;
        }
        // Nothing to discard while every reply is wanted: CLIENT REPLY OFF and SKIP write no reply themselves.
        let before = (!self.connection.session.wants_every_reply()).then(|| {
            (self.connection.socket.output.len(), self.connection.shared.replies.borrow().mark())
        });
        let next = match parsed.spec {
            Some(spec) => {
                let db = self.connection.session.db;
                let version = self.connection.session.version;
                let is_remote = parsed.slot.is_some() && parsed.hash.is_none();
                let request = &Request {
                    spec,
                    args,
                    encoded,
                    db,
                    version,
                    now_micros,
                    is_remote,
                    is_followed,
                };
                if self.dispatcher.is_fast_path {
                    self.dispatcher.dispatch(&mut self.connection, node, request, parsed.slot)
                } else {
                    self.dispatcher.dispatch_slow_path(
                        &mut self.connection,
                        node,
                        request,
                        parsed.slot,
                    )
                }
            }
            None => self.reject_invalid(args),
        };
        if next == BatchFlow::Continue
            && !self.connection.session.wants_reply()
            && !parsed.is_subscription()
            && let Some((length, mark)) = before
        {
            self.connection.socket.truncate_output(length);
            self.connection.shared.replies.borrow_mut().silence(mark);
        }
        next
    }

    /// Returns the reply to a protocol error. If the request only exceeds the lower limits that apply before authentication, the
    /// reply says so.
    fn protocol_error_reply(&self, error: ProtocolError, input: &[u8]) -> Error {
        let is_good_otherwise = !self.connection.session.authenticated
            && RequestParser::new(Limits::default()).parse(input).is_ok();
        let what = match error {
            ProtocolError::InvalidMultibulkLength if is_good_otherwise => "multibulk",
            ProtocolError::InvalidBulkLength if is_good_otherwise => "bulk",
            error => return Error::Protocol(error),
        };
        Error::Other(format!("ERR Protocol error: unauthenticated {what} length"))
    }

    /// Replies with an error to a request that has an unknown command, or a wrong number of arguments.
    #[cold]
    fn reject_invalid(&mut self, args: Args<'_>) -> BatchFlow {
        // Resolved again to get the text of the error.
        match annulet_commands::resolve(args) {
            _ if annulet_resp::is_http(args.name()) => {
                self.refuse_connection(ForeignProtocol::Http)
            }
            Err(error @ Error::WrongArity { command }) => self.dispatcher.reject(
                &mut self.connection,
                annulet_commands::find(command.as_bytes()),
                &error,
            ),
            Err(error) => self.dispatcher.reject(&mut self.connection, None, &error),
            // A skipped read.
            Ok(_) => {}
        }
        BatchFlow::Continue
    }

    /// Closes the connection of a client that speaks another protocol, such as HTTP. The client gets no reply.
    fn refuse_connection(&mut self, protocol: ForeignProtocol) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        if let Some(suppressed) = LOG.check() {
            tracing::warn!(client = %self.connection.session.remote, suppressed, "closed a connection to a client port: {protocol}");
        }
        self.connection.session.closing = true;
    }
}
