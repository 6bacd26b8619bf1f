//! A batch of requests: parsed together, their memory prefetched in stages, then run in order.
//!
//! ```text
//! parse, row, slot -> prefetch slot | hash -> prefetch bucket | prefetch entry | run, append reply
//! ```
//! Each column is done for the whole batch before the next begins, so that a batch waits for its cache misses together.
//! Prefetching for a later request just before an earlier one runs was tried, and is slower.

use std::sync::Arc;

use annulet_commands::{
    CrossDbTransfer, Flags, Group, Mode, PubSub, Run, ScanArgs, Spec, Transaction,
};
use annulet_net::{LogRateLimiter, clock};
use annulet_resp::{
    Args, Batch, Error, ForeignProtocol, Limits, Progress, ProtocolError, Reply, RequestParser,
};
use annulet_ring::Slot;
use annulet_store::{KeyHash, UnixMillis};
use bytes::{Buf, BytesMut};

use super::chunked::Size;
use super::shared::Request;
use super::{Connection, chunked, info, scan, scatter_gather, scripts, transaction, transfer};
use crate::exec::call::Slots;
use crate::exec::run;
use crate::exec::run::{KeysCommand, Ran};
use crate::state::node::Node;
use crate::util::socket::BufferPool;

/// The size of a batch. It is limited so that the first replies of a long pipeline are sent early.
const BATCH_REQUESTS_MAX: usize = 64;

/// After this time the rest of a batch waits for other connections of the worker, in microseconds.
const BATCH_MICROS_MAX: u64 = 500;
/// Requests and replies of this many bytes may have taken long.
const LONG_BYTES_MIN: usize = 64 * 1024;

/// Buffers that a connection uses while it works. Each worker has one set.
#[derive(Default)]
pub(crate) struct WorkerBuffers {
    pub(super) pool: BufferPool,
    batch: Batch,
    requests: Vec<ParsedRequest>,
}

/// A parsed request.
struct ParsedRequest {
    /// The command's row; `None` when its name or number of arguments is wrong.
    spec: Option<&'static Spec>,
    /// The slot of the command's first key, and the key's hash.
    place: Option<(Slot, KeyHash)>,
    /// Length of the encoded request in bytes.
    length: usize,
}

impl ParsedRequest {
    /// Returns whether the clock should be read after the request has run. `replies_bytes` is the length of the batch's
    /// replies so far.
    fn may_take_long(&self, replies_bytes: usize) -> bool {
        self.length >= LONG_BYTES_MIN
            || replies_bytes >= LONG_BYTES_MIN
            || !self.spec.is_none_or(Spec::is_short)
    }

    /// Whether it begins or ends subscriptions. As in Redis, these are confirmed by messages, which are sent in any case.
    fn is_subscription(&self) -> bool {
        let command = self.spec.map(|spec| spec.run);
        matches!(command, Some(Run::PubSub(PubSub::Subscribe(_) | PubSub::Unsubscribe(_))))
    }

    /// Whether only an authenticated client may send it. Others get no other error about a known command.
    fn needs_password(&self) -> bool {
        self.spec.is_some_and(|spec| !spec.flags.contains(Flags::NO_AUTH))
    }
}

/// A request in the input.
#[derive(Clone, Copy)]
struct ReceivedRequest<'a> {
    args: Args<'a>,
    /// The request's encoding, if it can be forwarded unchanged.
    encoded: Option<&'a [u8]>,
    now_micros: u64,
}

/// Why no further request was parsed.
enum BatchEnd {
    /// The batch is full, or the last request changes how the next one has to be parsed.
    Batch,
    /// The input ends within a request, of which this many bytes are missing.
    Input { missing_bytes: usize },
    /// The next bytes are not a request.
    Error(ProtocolError),
}

/// What the loop over a batch has to do after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchFlow {
    /// Continue with the next request.
    Continue,
    /// Leave this request in the input until all earlier ones have finished.
    Hold,
}

impl Connection {
    /// Runs up to one batch of requests from the input. True: there may be more in it.
    pub(super) fn run_batch(&mut self, buffers: &mut WorkerBuffers) -> bool {
        if self.session.closing || self.session.slowed_down || self.is_held() {
            if let Some(callback) = self.shared.callback.take() {
                callback(self);
            }
            return false;
        }
        let now_micros = clock::unix_micros();
        let node = Arc::clone(&self.shared.node);
        // Taken out, since requests borrow it while the rest of the connection changes.
        let mut input = std::mem::take(&mut self.socket.input);
        let end = self.read_batch(&input, buffers);
        prefetch(&node, buffers);
        let (mut used_bytes, mut ran, mut is_over) = (0, 0, false);
        let unsent_bytes = self.socket.unsent_bytes();
        // The batch ends when a request changes it.
        let authenticated = self.session.authenticated;
        for (index, request) in buffers.requests.iter().enumerate() {
            // For the first request this was checked by the caller.
            if index > 0 && (self.session.closing || self.is_held()) {
                break;
            }
            let args = buffers.batch.args(index, &input);
            let bytes = used_bytes..used_bytes + request.length;
            let encoded = buffers.batch.is_encoded(index).then(|| &input[bytes]);
            let arrived = ReceivedRequest { args, encoded, now_micros };
            if !authenticated && request.needs_password() {
                self.tally.commands += 1;
                self.reject(request.spec, &Error::NoAuth);
            } else if !args.is_empty() && self.answer(&node, request, arrived) == BatchFlow::Hold {
                self.blocked = true;
                break;
            }
            used_bytes += request.length;
            ran += 1;
            if !request.may_take_long(self.socket.unsent_bytes().saturating_sub(unsent_bytes)) {
                continue;
            }
            let took_micros = clock::unix_micros().abs_diff(now_micros);
            if took_micros >= BATCH_MICROS_MAX {
                // Other connections get their turn before the next request.
                self.batches = super::BATCHES_PER_TURN;
                is_over = true;
                break;
            }
        }
        let all_ran = ran == buffers.requests.len();
        if !all_ran {
            buffers.batch.put_back(&mut input);
        }
        buffers.batch.clear();
        buffers.requests.clear();
        input.advance(used_bytes);
        if ran > 0 {
            self.session.active_at_micros = now_micros;
        }
        let more = if all_ran { self.after_batch(end, &mut input) } else { is_over };
        if !all_ran || self.session.authenticated != authenticated {
            // The parser is ahead of the first request that is left, or has to use other limits.
            self.parser = RequestParser::new(super::limits(&self.session));
        }
        self.socket.input = input;
        more
    }

    /// Whether the next request has to wait, or there is no room for its reply.
    fn is_held(&mut self) -> bool {
        if self.shared.everywhere.get() {
            self.blocked = true;
        }
        self.full = !self.has_room();
        self.blocked || self.full
    }

    /// First stage: parses requests, finds their rows and slots.
    fn read_batch(&mut self, input: &[u8], buffers: &mut WorkerBuffers) -> BatchEnd {
        let keyspace = self.shared.node.keyspace();
        let db = self.session.db;
        let mut start = 0;
        while buffers.requests.len() < BATCH_REQUESTS_MAX {
            let length = match self.parser.parse(&input[start..]) {
                Ok(Progress::Request { length, .. }) => length,
                Ok(Progress::Incomplete { missing_bytes_min }) => {
                    return BatchEnd::Input { missing_bytes: missing_bytes_min };
                }
                Err(error) => return BatchEnd::Error(error),
            };
            buffers.batch.push(&mut self.parser, start);
            start += length;
            let args = buffers.batch.args(buffers.requests.len(), input);
            let spec = annulet_commands::resolve(args).ok();
            let key = spec.and_then(|spec| spec.keys.first(args)).map(|at| args.at(at));
            let place = key.map(|key| {
                let slot = db.slot_of(key);
                keyspace.prefetch_slot(slot);
                (slot, keyspace.hash(slot, db, key))
            });
            buffers.requests.push(ParsedRequest { spec, place, length });
            if buffers.batch.is_closed() || spec.is_some_and(Spec::ends_batch) {
                return BatchEnd::Batch;
            }
        }
        BatchEnd::Batch
    }

    /// Handles the end of a batch. True: there may be more requests in the input.
    fn after_batch(&mut self, end: BatchEnd, input: &mut BytesMut) -> bool {
        match end {
            BatchEnd::Batch => return !self.session.closing,
            BatchEnd::Input { missing_bytes } => self.missing_bytes = missing_bytes,
            BatchEnd::Error(_) if self.session.closing => {}
            BatchEnd::Error(ProtocolError::Foreign(foreign)) => self.turn_away(foreign),
            BatchEnd::Error(error) => {
                let error = self.told(error, input);
                self.reply(|reply| reply.error(&error));
                self.session.closing = true;
            }
        }
        // A large value is read into its final buffer, if the command may store it.
        if let Some((name, _)) = self.parser.large_argument(input)
            && annulet_commands::find(name).and_then(KeysCommand::of).is_some()
        {
            self.parser.set_apart(input);
        }
        false
    }

    /// Runs a request, and discards its reply if the client does not want it (CLIENT REPLY).
    fn answer(
        &mut self,
        node: &Arc<Node>,
        parsed: &ParsedRequest,
        arrived: ReceivedRequest<'_>,
    ) -> BatchFlow {
        // Nothing to discard while every reply is wanted: CLIENT REPLY OFF and SKIP write no reply themselves.
        let before = (!self.session.wants_every_reply())
            .then(|| (self.socket.output.len(), self.shared.replies.borrow().mark()));
        let next = self.request(node, parsed, arrived);
        if next == BatchFlow::Continue
            && !self.session.wants_reply()
            && !parsed.is_subscription()
            && let Some((length, mark)) = before
        {
            self.socket.truncate_output(length);
            self.shared.replies.borrow_mut().silence(mark);
        }
        next
    }

    /// Returns the error that the client gets. The limits before authentication are mentioned only if the client has
    /// not authenticated.
    fn told(&self, error: ProtocolError, input: &[u8]) -> Error {
        let is_good_otherwise = !self.session.authenticated
            && RequestParser::new(Limits::default()).parse(input).is_ok();
        let what = match error {
            ProtocolError::InvalidMultibulkLength if is_good_otherwise => "multibulk",
            ProtocolError::InvalidBulkLength if is_good_otherwise => "bulk",
            error => return Error::Protocol(error),
        };
        Error::Other(format!("ERR Protocol error: unauthenticated {what} length"))
    }

    fn request(
        &mut self,
        node: &Arc<Node>,
        parsed: &ParsedRequest,
        arrived: ReceivedRequest<'_>,
    ) -> BatchFlow {
        let ReceivedRequest { args, encoded, now_micros } = arrived;
        let Some(spec) = parsed.spec else {
            if annulet_resp::is_http(args.name()) {
                self.turn_away(ForeignProtocol::Http);
                return BatchFlow::Continue;
            }
            // Resolved again to get the text of the error.
            if let Err(error) = annulet_commands::resolve(args) {
                self.refuse(&error);
            }
            return BatchFlow::Continue;
        };
        self.session.command = spec.name;
        self.has_written |= spec.is_write();
        let (db, version) = (self.session.db, self.session.version);
        let request = Request { spec, args, encoded, db, version };
        if self.subscriptions.is_some()
            && let Err(error) = self.check_subscribed(spec)
        {
            self.reject(Some(spec), &error);
            return BatchFlow::Continue;
        }
        if self.shared.published.get() > 0 && self.waits_for_messages(request) {
            return BatchFlow::Hold;
        }
        if let Run::Transaction(step) = spec.run {
            self.tally.commands += 1;
            // EXEC and WATCH are counted where they run.
            if !matches!(step, Transaction::Exec | Transaction::Watch) {
                node.stats.calls.count(annulet_commands::number(spec), 1);
            }
            return self.transaction(node, step, request, now_micros);
        }
        if self.queue.is_some() && !transaction::runs_at_once(spec) {
            self.tally.commands += 1;
            self.enqueue(request);
            return BatchFlow::Continue;
        }
        if spec.group == Group::Scripting {
            match spec.run {
                // SCRIPT FLUSH must not overtake the requests before it, which may need the scripts.
                Run::Session(_) if !self.shared.is_idle() => return BatchFlow::Hold,
                _ => scripts::cache(node, request),
            }
        }
        let transfers = db.is_unsharded() && CrossDbTransfer::parse(spec, args, db).is_some();
        if let Some(command) = KeysCommand::of(spec).filter(|_| !transfers) {
            let command = command.sent_by(self.session.id);
            let now = UnixMillis(now_micros / 1000);
            match parsed.place {
                Some((slot, _)) if spec.keys.is_single() => {
                    self.keys_command(node, command, request, &[slot], now);
                }
                _ => return self.multi_key_command(node, command, request, parsed.length, now),
            }
        } else if matches!(spec.run, Run::Session(_)) && !info::needs_other_nodes(&request) {
            self.session_command(node, request, now_micros);
        } else if self.spread(node, request) == BatchFlow::Hold {
            return BatchFlow::Hold;
        }
        self.tally.commands += 1;
        BatchFlow::Continue
    }

    /// Runs a command that takes any number of keys. `length` is that of the encoded request in bytes.
    fn multi_key_command(
        &mut self,
        node: &Node,
        command: KeysCommand,
        request: Request<'_>,
        length: usize,
        now: UnixMillis,
    ) -> BatchFlow {
        let Request { spec, args, db, .. } = request;
        match Size::of(spec, args, length) {
            Size::TooLarge => self.fail(&chunked::too_large(spec)),
            _ if matches!(spec.run, Run::Blocking(_)) => {
                return self.blocking_command(node, command, request, now);
            }
            Size::Small => {
                let slots = run::slots_of(spec, db, args);
                // No slot keeps a script without keys, and so its messages, behind earlier commands.
                if slots.is_empty() && !self.shared.is_idle() {
                    return BatchFlow::Hold;
                }
                self.keys_command(node, command, request, &slots, now);
            }
            Size::Large if !self.shared.is_idle() => return BatchFlow::Hold,
            Size::Large => chunked::spawn(&self.shared, request),
        }
        self.tally.commands += 1;
        BatchFlow::Continue
    }

    /// Runs a command that involves other nodes or takes long, exclusively.
    fn spread(&mut self, node: &Arc<Node>, request: Request<'_>) -> BatchFlow {
        let Request { spec, args, .. } = request;
        if let Run::Slots { check, .. } = spec.run {
            if let Err(error) = check(args) {
                self.fail(&error);
            } else if !self.shared.is_idle() {
                return BatchFlow::Hold;
            } else {
                scatter_gather::spawn(&self.shared, request);
            }
        } else if let Run::Keys(_) = spec.run {
            if !self.shared.is_idle() {
                return BatchFlow::Hold;
            }
            transfer::spawn(&self.shared, request);
        } else if let Run::Session(_) = spec.run {
            if !self.shared.is_idle() {
                return BatchFlow::Hold;
            }
            info::spawn(&self.shared, request, &self.local);
        } else if let Run::PubSub(command) = spec.run {
            if !self.shared.is_idle() {
                return BatchFlow::Hold;
            }
            return self.pub_sub(node, command, request);
        } else if let Run::Scan = spec.run {
            if let Err(error) = ScanArgs::parse(args) {
                self.fail(&error);
            } else if !self.shared.is_idle() {
                return BatchFlow::Hold;
            } else {
                scan::spawn(&self.shared, request);
            }
        }
        BatchFlow::Continue
    }

    /// Runs a command on keys at once if possible, else queues it for its slots.
    pub(super) fn keys_command(
        &mut self,
        node: &Node,
        command: KeysCommand,
        request: Request<'_>,
        slots: &[Slot],
        now: UnixMillis,
    ) {
        let Request { spec, args, db, version, .. } = request;
        let splits = matches!(spec.run, Run::Split { .. }) && self.shared.mode != Mode::Cluster;
        if slots.len() > 1 && !splits {
            return self.reject(Some(spec), &Error::CrossSlot);
        }
        if !self.shared.is_busy(slots) {
            let mut replies = self.shared.replies.borrow_mut();
            let at = (db, now);
            let ran = match replies.is_empty() {
                true => {
                    let mut reply = self.socket.reply(version);
                    run::run_keys(node, command, at, args, slots, &mut reply)
                }
                false => replies.push_with(|out| {
                    run::run_keys_apart(node, command, at, args, slots, (out, version))
                }),
            };
            if let Ran::Done(lookups) = ran {
                self.tally.hits += u64::from(lookups.hits);
                self.tally.misses += u64::from(lookups.misses);
                drop(replies);
                if lookups.published > 0 {
                    self.shared.note_published(lookups.published);
                }
                return;
            }
        }
        self.shared.queue(Slots::from_slice(slots), request);
    }

    /// Closes the connection of a client that speaks another protocol. It gets no reply.
    fn turn_away(&mut self, protocol: ForeignProtocol) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        if let Some(suppressed) = LOG.check() {
            tracing::warn!(client = %self.session.remote, suppressed, "closed a connection to a client port: {protocol}");
        }
        self.session.closing = true;
    }

    pub(super) fn fail(&mut self, error: &Error) {
        self.shared.node.stats.errors.add(error);
        self.reply(|reply| reply.error(error));
    }

    pub(super) fn reply(&mut self, write: impl FnOnce(&mut Reply<'_>)) {
        let mut replies = self.shared.replies.borrow_mut();
        if replies.is_empty() {
            return write(&mut Reply::new(&mut self.socket.output, self.session.version));
        }
        let mut aside = BytesMut::new();
        write(&mut Reply::new(&mut aside, self.session.version));
        replies.push(&aside);
    }
}

/// Second and third stage: prefetches the buckets, then the entries.
fn prefetch(node: &Node, buffers: &WorkerBuffers) {
    let keyspace = node.keyspace();
    for (slot, hash) in buffers.requests.iter().filter_map(|request| request.place) {
        keyspace.prefetch_bucket(slot, hash);
    }
    // A single request would only wait for its bucket here instead of later.
    if buffers.requests.len() == 1 {
        return;
    }
    for (slot, hash) in buffers.requests.iter().filter_map(|request| request.place) {
        keyspace.prefetch_entry(slot, hash);
    }
}
