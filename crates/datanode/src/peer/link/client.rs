//! The sending side of a peer link. It queues requests, passes each answer to the handler of its request, and enforces the
//! deadlines.
//!
//! A link belongs to one worker thread, so its state needs no lock. The state is never borrowed across an `await` or while a
//! handler takes an answer, because the handler may send another request on the same link. Only
//! [`ResponseHandler::note_overdue`], [`ResponseHandler::has_left`] and [`ResponseHandler::is_repeatable`] are called with the state
//! borrowed.

mod timeouts;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_net::clock;
use annulet_resp::{Args, Progress, RequestParser, write_request};
use annulet_ring::NodeRef;
use bytes::{Buf, BytesMut};

use super::error::{LinkError, SendError};
use super::expiry::SenderClock;
use super::fragments::{FrameAssembler, FrameWriter};
use super::handler::{LinkResponse, ResponseHandler};
use super::in_flight::InFlightRequests;
use super::large_answer::LargeAnswer;
use super::queue_delay::QueueDelay;
use super::reachability;
use super::wire::forward::{Decoded, ForwardResponse, is_binary};
use super::wire::{AnswerFrame, DelayFrame, LIMITS, LinkPurpose};
use crate::node::Node;
use crate::state::buffer_budget::{BufferBudget, BufferClass};
use crate::state::clients::reply_room::ReplyCharge;
use crate::state::stats::{CauseKind, Delays};
use crate::state::workers::Worker;
use crate::util::notify::Signal;
use crate::util::parse::number;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::time_slice;

/// When a node has left the cluster, connections to that node stay open this long, so that its last answers can arrive.
const RETIRE_GRACE: Duration = Duration::from_millis(300);
/// A connection to another node checks this often for requests whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// This node waits this many milliseconds beyond the deadline of a request, so that an answer which the other node sends at the
/// deadline can still arrive.
const ANSWER_GRACE_MS: u64 = 250;

/// A request to another node whose final answer has not arrived yet.
struct InFlightRequest {
    handler: Rc<dyn ResponseHandler>,
    /// A number that the response handler has chosen to tell its requests apart. It is passed back with each answer.
    token: usize,
    /// The time at which the request times out, in milliseconds since boot.
    deadline: u64,
    /// Each partial answer moves the deadline to this many milliseconds after its arrival.
    timeout_ms: u64,
    /// When the request was queued, in milliseconds since boot.
    sent_ms: u64,
    /// What the other node has last said about the request's wait there.
    delay: Option<Box<DelayFrame>>,
    /// Whether the answer waits at the other node until it is fetched. The deadline does not apply meanwhile.
    is_parked: bool,
    /// The room that was taken for a parked answer.
    room: Option<Box<ReplyCharge>>,
}

/// A connection on which one worker thread sends requests to one other node.
pub(crate) struct PeerLink {
    /// A small number that no other working link of this worker thread has.
    pub(crate) index: usize,
    /// How long reads have lately been queued on their way to the other node and back.
    pub(crate) queue_delay: QueueDelay,
    /// The highest tick that an answer on this link has had. It starts at 0, because the other process may be a new one.
    pub(crate) tick: Cell<u64>,
    /// Whether a request has been unanswered for 50 ms, and no forwarded command has been answered since.
    pub(crate) is_overdue: Cell<bool>,
    /// When the latest answer to forwarded commands has arrived, in milliseconds since boot.
    pub(crate) answered_ms: Cell<u64>,
    from: NodeRef,
    to: NodeRef,
    /// The connection counts as broken if the other node has unanswered requests and sends nothing for this many milliseconds. This is
    /// needed because TCP may not report a broken connection.
    timeout_ms: u64,
    /// Limits the bytes of unsent requests. At the limit, the connection rejects new requests.
    budget: Arc<BufferBudget>,
    delays: Arc<Delays>,
    state: RefCell<LinkState>,
    /// The parked answers to ask for. They are not part of `state`, because a [`LargeAnswer`] may be dropped while that is borrowed.
    fetches: RefCell<Vec<(u64, Option<ReplyCharge>)>>,
    /// Wakes the task that owns the socket when there is something to send.
    wake: Signal,
    /// Whether the connection closes as soon as all its requests are answered. Set when this node stops or rejoins the cluster, or
    /// when the other node has left the cluster, is stopping, is out of service or has been silent for too long.
    retiring: Cell<bool>,
    /// Whether the task that owns the socket has ended.
    has_ended: Cell<bool>,
}

#[derive(Default)]
struct LinkState {
    output: FrameWriter,
    clock: SenderClock,
    pending: InFlightRequests<InFlightRequest>,
    /// The total number of requests that had been queued when the send queue was last moved to the socket. If the connection breaks,
    /// all later requests are known to be unsent.
    given: u64,
    /// The time at which the other node's current silence began, in milliseconds since boot. It is reset when data arrives, and when a
    /// request is queued on an idle connection.
    heard_ms: u64,
    /// No request times out before this time, in milliseconds since boot. Each fragment of a long answer moves this time forward,
    /// because other answers may be queued behind the long answer.
    receiving_until_ms: u64,
    /// Whether this node has sent a health check (`PROBE`) on this connection and has received nothing since.
    probed: bool,
    /// Whether a request has timed out while a `PROBE` was unanswered. The connection then does not count as idle.
    is_suspect: bool,
    /// The reason why the connection takes no more requests, or `None` while it works.
    broken: Option<String>,
}

impl LinkState {
    fn heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.probed = false;
        self.is_suspect = false;
    }

    /// Queues a timestamp (a `TIME` message) unless one was queued recently. The receiving node uses it to detect requests that the
    /// network has delayed for too long.
    fn stamp(&mut self, now_ms: u64) {
        self.clock.stamp(now_ms, &mut self.output);
    }
}

/// The connections from one worker thread to the other nodes, by their indices.
#[derive(Default)]
pub(crate) struct PeerLinks(RefCell<Vec<Option<Rc<PeerLink>>>>);

impl PeerLinks {
    /// Returns this worker thread's connection to `member`, and opens a new one if none works. A new connection queues requests until
    /// it is established.
    pub(crate) fn to(
        &self,
        node: &Arc<Node>,
        worker: &Rc<Worker>,
        member: &MemberInfo,
    ) -> Rc<PeerLink> {
        let me = node.topology.me();
        let mut links = self.0.borrow_mut();
        let found =
            links.iter().flatten().find(|link| link.joins(&me, &member.node) && !link.is_broken());
        if let Some(link) = found {
            return Rc::clone(link);
        }
        let index = links.iter().position(Option::is_none).unwrap_or_else(|| {
            links.push(None);
            links.len() - 1
        });
        let link = Rc::new(PeerLink {
            index,
            queue_delay: QueueDelay::default(),
            tick: Cell::new(0),
            is_overdue: Cell::new(false),
            answered_ms: Cell::new(0),
            from: me,
            to: member.node.clone(),
            timeout_ms: node.settings.initial.peer_timeout_ms,
            budget: Arc::clone(&node.memory.budget),
            delays: Arc::clone(&node.stats.delays),
            state: RefCell::new(LinkState {
                clock: SenderClock::new(0, clock::boot_millis()),
                ..LinkState::default()
            }),
            fetches: RefCell::default(),
            wake: Signal::default(),
            retiring: Cell::new(false),
            has_ended: Cell::new(false),
        });
        links[index] = Some(Rc::clone(&link));
        let node = Arc::clone(node);
        let worker = Rc::clone(worker);
        let member = member.clone();
        let running = Rc::clone(&link);
        tokio::task::spawn_local(async move {
            let has_left =
                || format!("{} has left the cluster or is out of service", member.node.id);
            let opened = tokio::select! {
                biased;
                opened = reachability::open(&node, &member, LinkPurpose::Link) => opened.map_err(|it| it.to_string()),
                // After a failover, the queued requests must not wait for the timeout of the connection.
                () = running.retired(&node) => Err(has_left()),
                never = running.report_overdue_forever() => never,
            };
            let reason = match opened {
                Err(reason) => reason,
                Ok(socket) => match running.run(&node, socket).await {
                    Ok(()) => has_left(),
                    Err(error) => format!(
                        "the connection to {} at {} broke: {error}",
                        member.node.id, member.addresses.peer
                    ),
                },
            };
            // The link leaves the list first, so that a handler which retries its request gets a new link.
            worker.local::<PeerLinks>().0.borrow_mut()[index] = None;
            running.has_ended.set(true);
            running.fetches.take();
            running.fail(&reason, |_| false);
            debug_assert!(running.is_idle(), "a request has got no final outcome");
        });
        link
    }
}

/// Compares by address: a connection is equal only to itself.
impl PartialEq for PeerLink {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl PeerLink {
    fn joins(&self, from: &NodeRef, to: &NodeRef) -> bool {
        // Incarnations almost always differ where nodes do, and are cheap to compare.
        self.to.inc == to.inc && self.from.inc == from.inc && self.to == *to && self.from == *from
    }

    /// Returns the node at the other end of the connection.
    pub(crate) fn peer(&self) -> &NodeRef {
        &self.to
    }

    /// Returns whether every request has been answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.borrow().pending.is_empty()
    }

    fn is_broken(&self) -> bool {
        self.state.borrow().broken.is_some()
    }

    /// Returns whether the connection has ended or is about to end. [`PeerLinks::to`] may then return another one.
    #[inline]
    pub(crate) fn is_ending(&self) -> bool {
        self.retiring.get() || self.is_broken()
    }

    /// Queues a request for sending to the other node. `encode` gets the id of the request and writes the message.
    ///
    /// `handler` gets every answer, or a timeout shortly after `deadline` (in milliseconds since boot). Each partial answer restarts
    /// the timeout. `now_ms` is the current time, which a caller with many requests reads only once.
    ///
    /// The requests of all connections of the worker leave together, with one write, when those connections have had their turns.
    ///
    /// # Errors
    /// Fails if the connection is broken or has too many requests. The request is then not sent, and the handler is not called.
    pub(crate) fn ask(
        &self,
        (handler, token): (Rc<dyn ResponseHandler>, usize),
        now_ms: u64,
        deadline: u64,
        encode: impl FnOnce(u64, &mut BytesMut),
    ) -> Result<(), SendError> {
        let mut state = self.state.borrow_mut();
        if let Some(reason) = &state.broken {
            return Err(SendError::Broken(reason.clone()));
        }
        if state.output.len() as u64 >= self.budget.limit(BufferClass::PeerRequests)
            || state.pending.is_full()
        {
            return Err(SendError::Full(self.to.id.clone()));
        }
        if state.pending.is_empty() && !state.is_suspect {
            state.heard(now_ms);
        }
        let timeout_ms = deadline.saturating_sub(now_ms) + ANSWER_GRACE_MS;
        let deadline = deadline + ANSWER_GRACE_MS;
        let request = InFlightRequest {
            handler,
            token,
            deadline,
            timeout_ms,
            sent_ms: now_ms,
            delay: None,
            is_parked: false,
            room: None,
        };
        let id = state.pending.add(request);
        state.stamp(now_ms);
        state.output.add(id, |out| encode(id, out));
        drop(state);
        self.wake.raise();
        Ok(())
    }

    /// Asks the other node to end the forwarded blocking command (such as BLPOP) with this id, and to answer it at once.
    pub(crate) fn end_wait(&self, id: u64) {
        let mut state = self.state.borrow_mut();
        // A frame that was not sent completely cannot run. Any other request may take an element, so it stays pending until its
        // answer.
        let is_unsent = state.output.cancel(id);
        if !is_unsent {
            state.output.drop_request(id);
        }
        drop(state);
        self.wake.raise();
        if is_unsent {
            self.answer(id, LinkResponse::Unsent("it was cancelled"));
        }
    }

    /// Asks for the parked answer to the request with this id.
    pub(super) fn fetch(&self, id: u64, room: Option<ReplyCharge>) {
        if !self.has_ended.get() {
            self.fetches.borrow_mut().push((id, room));
            self.wake.raise();
        }
    }

    /// Sends requests and receives answers until the connection breaks or is no longer needed, for example because the other node has
    /// left the cluster.
    async fn run(self: &Rc<Self>, node: &Node, mut socket: Socket) -> Result<(), LinkError> {
        let mut parser = RequestParser::new(LIMITS);
        let mut fragments = FrameAssembler::default();
        let mut missing = 0;
        let mut reads = 0;
        // Created once per link: they cost more than one turn of the loop.
        let mut retired = pin!(self.retired(node));
        let mut sweep = pin!(tokio::time::sleep(SWEEP_INTERVAL));
        loop {
            let more = self.give(&mut socket)?;
            if self.retiring.get() && self.state.borrow().pending.is_empty() {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = self.wake.raised(), if !more => {}
                turn = socket.turn(true, missing) => {
                    let turn = turn?;
                    if !socket.input.is_empty() {
                        node.pubsub.broker.note_cached_keys_of(self.peer());
                    }
                    missing = self.take_answers(&mut socket.input, &mut parser, Some(&mut fragments))?;
                    if turn == IoOutcome::Closed {
                        return Err(LinkError::Closed);
                    }
                    time_slice::turn().await;
                }
                () = &mut sweep, if !self.is_idle() || self.state.borrow().is_suspect => {
                    self.sweep();
                    let heard = socket.traffic.reads != std::mem::replace(&mut reads, socket.traffic.reads);
                    self.check_silence(node, &mut socket, heard);
                    sweep.set(tokio::time::sleep(SWEEP_INTERVAL));
                }
                () = &mut retired => return Ok(()),
                () = tokio::task::yield_now(), if more => {}
            }
        }
    }

    /// Writes the queued requests to the socket. Returns true if requests are left and the socket would take more at once.
    fn give(&self, socket: &mut Socket) -> Result<bool, LinkError> {
        let mut state = self.state.borrow_mut();
        for (id, room) in self.fetches.take() {
            if let Some(request) = state.pending.get_mut(id) {
                (request.is_parked, request.room) = (false, room.map(Box::new));
                request.deadline = clock::boot_millis() + request.timeout_ms;
            }
            // Not through `state.output`, which a link that is given up discards while it still waits for its answers.
            write_request(&mut socket.output, [b"FETCH", id.to_string().as_bytes()]);
        }
        if state.output.has_long() {
            // A long frame may take any time: its age is that of its last fragment.
            state.stamp(clock::boot_millis());
        }
        let written = state.output.write(socket);
        // Updated even if the write has failed, because some of the bytes may have reached the other node.
        if state.output.has_given_short() {
            state.given = state.pending.issued();
        }
        Ok(written?)
    }

    /// Waits until this connection should be closed.
    ///
    /// That is when the other node has left the cluster or is out of service, or when this node stops or rejoins the cluster as a new
    /// member. Unless the other node has failed, it first gets a short time to send its last answers.
    async fn retired(&self, node: &Node) {
        let mut changes = node.slots.state_changes();
        let mut stop = node.lifecycle.stop.subscribe();
        while !*stop.borrow()
            && node.topology.me() == self.from
            && node.topology.view().is_in_service(&self.to)
        {
            tokio::select! {
                _ = changes.changed() => {}
                _ = stop.changed() => {}
            }
        }
        self.retiring.set(true);
        self.wake.raise();
        // A node that has left after a drain sends its last answers at once. One that leaves a PROBE unanswered has failed: its requests are retried.
        let has_failed = self.state.borrow().probed && node.topology.view().policy().is_sync();
        if !has_failed {
            tokio::time::sleep(RETIRE_GRACE).await;
        }
    }

    /// Handles all complete messages from the other node in `input`. Returns the minimum number of bytes that the next message still
    /// lacks.
    fn take_answers(
        self: &Rc<Self>,
        input: &mut BytesMut,
        parser: &mut RequestParser,
        mut fragments: Option<&mut FrameAssembler>,
    ) -> Result<usize, LinkError> {
        let received_ms = clock::boot_millis();
        loop {
            if is_binary(input) {
                match ForwardResponse::decode(input) {
                    Decoded::Frame { frame: response, length } => {
                        self.tick.update(|tick| tick.max(response.tick));
                        self.is_overdue.set(false);
                        self.answered_ms.set(received_ms);
                        self.answer(response.id, LinkResponse::Results { response, received_ms });
                        input.advance(length);
                    }
                    Decoded::Incomplete { missing_bytes } => return Ok(missing_bytes),
                    Decoded::Malformed => return Err(LinkError::UnexpectedFrame),
                }
                continue;
            }
            match parser.parse(input)? {
                Progress::Incomplete { missing_bytes_min } => return Ok(missing_bytes_min),
                Progress::Request { length, .. } => {
                    let args = parser.args(input);
                    if let (b"PART" | b"DROP", Some(fragments)) = (args.name(), &mut fragments) {
                        let whole = fragments.take(args).ok_or(LinkError::UnexpectedFragment)?;
                        input.advance(length);
                        self.state.borrow_mut().receiving_until_ms = received_ms + self.timeout_ms;
                        if let Some(mut whole) = whole {
                            self.take_answers(&mut whole, &mut RequestParser::new(LIMITS), None)?;
                            (whole.is_empty()).then_some(()).ok_or(LinkError::IncompleteAnswer)?;
                        }
                        continue;
                    }
                    self.take_answer(args).ok_or(LinkError::UnexpectedFrame)?;
                    input.advance(length);
                }
            }
        }
    }

    /// Handles one RESP message from the other node, usually by passing it to the handler of the request that it answers. Returns
    /// `None` if the message is invalid.
    fn take_answer(self: &Rc<Self>, args: Args<'_>) -> Option<()> {
        match args.name() {
            b"UNACKED" => {
                let reason =
                    &format!("a replica or the disk of {} has not acknowledged it", self.to.id);
                let id = number(args.get(1)?)?;
                let may_fail_over = args.get(2)? == b"1";
                self.answer(id, LinkResponse::Unknown { reason, may_fail_over });
            }
            b"TIME" => {
                let link_ms = number(args.get(1)?)?;
                self.state.borrow_mut().clock = SenderClock::new(link_ms, clock::boot_millis());
            }
            b"DELAY" => {
                let delay = DelayFrame::decode(args)?;
                if let Some(request) = self.state.borrow_mut().pending.get_mut(delay.id) {
                    request.delay = Some(Box::new(delay));
                }
            }
            b"LARGE" => {
                let id = number(args.get(1)?)?;
                let index = number(args.get(2)?)?;
                let bytes = number(args.get(3)?)?;
                let answer = LargeAnswer { link: Rc::clone(self), id, index, bytes, room: None };
                let request = self.state.borrow_mut().pending.get_mut(id).map(|request| {
                    request.is_parked = true;
                    (Rc::clone(&request.handler), request.token)
                });
                if let Some((handler, token)) = request {
                    handler.parked(token, answer);
                }
            }
            b"ALIVE" => {}
            b"GOAWAY" => {
                // The other node answers all that has been sent, and ends its process when this link has closed.
                self.retiring.set(true);
                self.fail(&format!("{} is stopping", self.to.id), |_| true);
                let polls = self.state.borrow().pending.ids(|it| it.handler.is_long_poll());
                polls.into_iter().for_each(|id| self.end_wait(id));
            }
            b"ANSWER" => {
                let part = AnswerFrame::decode(args)?;
                self.answer(part.id, LinkResponse::Answer(part));
            }
            _ => return None,
        }
        Some(())
    }

    fn answer(&self, id: u64, answer: LinkResponse<'_>) {
        let in_flight = match self.state.borrow_mut().pending.get_mut(id) {
            Some(in_flight) => {
                match answer {
                    LinkResponse::Results { received_ms, .. }
                        if !self.delays.is_long(in_flight.sent_ms, received_ms) => {}
                    _ => self.note_delay(in_flight),
                }
                (Rc::clone(&in_flight.handler), in_flight.token)
            }
            // The deadline had passed before this answer came.
            None => return,
        };
        // The state is not borrowed here, so the handler may queue further requests on this link.
        let ended = in_flight.0.answered(in_flight.1, answer);
        let mut state = self.state.borrow_mut();
        if ended {
            state.pending.remove(id);
        } else if let Some(waiting) = state.pending.get_mut(id) {
            let now_ms = clock::boot_millis();
            waiting.deadline = now_ms + waiting.timeout_ms;
            in_flight.0.note_progress(in_flight.1, now_ms);
        }
    }

    /// Notes the time that a request has waited as a delay, with the cause that the other node has named, or else with that node.
    #[inline(never)]
    fn note_delay(&self, request: &InFlightRequest) {
        if !request.handler.is_long_poll() {
            let waited_ms = clock::boot_millis().saturating_sub(request.sent_ms);
            let (kind, node) = match &request.delay {
                Some(delay) if delay.millis >= waited_ms / 2 => {
                    (delay.cause.kind, &delay.cause.node)
                }
                _ => (CauseKind::Node, &self.to.id),
            };
            self.delays.note(kind, Some(node.clone()), request.sent_ms);
        }
    }
}
