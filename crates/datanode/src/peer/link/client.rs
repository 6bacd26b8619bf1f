//! The sending side of a peer link. It queues requests, passes each answer to the handler of its request, and enforces the
//! deadlines.
//!
//! A link belongs to one worker thread, so its state needs no lock. The state is never borrowed across an `await` or while a
//! handler takes an answer, because the handler may send another request on the same link.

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
use super::in_flight::InFlightRequests;
use super::reachability;
use super::wire::{AnswerFrame, ForwardResponse, LIMITS, LinkPurpose};
use crate::node::Node;
use crate::state::buffer_budget::{BufferBudget, BufferClass};
use crate::state::workers::Worker;
use crate::util::notify::Signal;
use crate::util::parse::number;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::time_slice;

/// When the other node has left the cluster, the link waits this long for its last answers.
const RETIRE_GRACE: Duration = Duration::from_millis(300);
/// A link checks this often for requests whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// The link sends a `PROBE` when the other node owes an answer and has been silent for `peer_timeout_ms` divided by this number.
const PROBE_AFTER_SHARE: u64 = 6;
/// The sender waits this many milliseconds beyond the deadline of a request, so that an answer sent at the deadline can still
/// arrive.
const ANSWER_GRACE_MS: u64 = 250;

/// An answer to a request, or the reason why no answer will come.
pub(crate) enum LinkResponse<'a> {
    /// A `RES` frame has arrived. It has the outcome of each forwarded command, followed by the replies of the commands that ran.
    Results(ForwardResponse<'a>, &'a [u8]),
    /// An `ANSWER` frame has arrived. It has the response to a typed request, a blocking command or a batch of messages.
    Answer(AnswerFrame<'a>),
    /// The request did not run, because it was never sent completely. The text explains that to a client.
    Unsent(&'a str),
    /// The request may have run. The link broke after the request was sent, no answer came in time, or a replica has not
    /// acknowledged it.
    ///
    /// `may_fail_over` says whether the other node may be replaced by a replica. Only then is it worth waiting to retry the
    /// request.
    Unknown { reason: &'a str, may_fail_over: bool },
}

/// Receives the answers to requests that were sent on a link.
pub(crate) trait ResponseHandler {
    /// Takes an answer to the request that was sent with this `token`. Returns true if the request has ended, and false if more
    /// answers will come.
    fn answered(&self, token: usize, answer: LinkResponse<'_>) -> bool;

    /// Tells the handler the new deadline of a request, after a partial answer has extended it.
    fn waits_until(&self, _token: usize, _deadline: u64) {}

    /// Returns whether the handler no longer needs the answer. The link then tells the other node to stop working on the request.
    fn has_left(&self) -> bool {
        false
    }
}

/// A request whose last answer has not arrived.
struct InFlightRequest {
    handler: Rc<dyn ResponseHandler>,
    /// The handler has chosen this number to tell its requests apart.
    token: usize,
    /// The link stops waiting for an answer at this time, in milliseconds since boot.
    deadline: u64,
    /// Each partial answer moves the deadline to this many milliseconds after its arrival.
    timeout_ms: u64,
}

/// A connection on which one worker thread sends requests to one other node.
pub(crate) struct PeerLink {
    from: NodeRef,
    to: NodeRef,
    /// The link fails if the other node owes an answer and is silent for this many milliseconds. A connection can break without any
    /// error.
    timeout_ms: u64,
    /// Limits the unsent bytes. At the limit, the link takes no more requests.
    budget: Arc<BufferBudget>,
    state: RefCell<LinkState>,
    /// This signal wakes the task of the link when there is something to send.
    wake: Signal,
    /// Whether the link ends as soon as all of its requests are answered. That is so when either node stops being a member.
    retiring: Cell<bool>,
}

#[derive(Default)]
struct LinkState {
    output: FrameWriter,
    clock: SenderClock,
    pending: InFlightRequests<InFlightRequest>,
    /// The number of requests that had been queued when the queue was last moved to the socket. Later requests were certainly not
    /// sent.
    given: u64,
    /// The time since which the other node counts as silent, in milliseconds since boot. Time in which it owes no answer does not
    /// count.
    heard_ms: u64,
    /// No request times out before this time, in milliseconds since boot. A long answer is arriving, and other answers may be
    /// queued behind it.
    receiving_until_ms: u64,
    /// Whether the link has sent a `PROBE` and has received nothing since.
    probed: bool,
    /// The reason why the link has ended, or `None` while it works.
    broken: Option<String>,
}

impl LinkState {
    fn heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.probed = false;
    }

    /// Queues a `TIME` frame if one is due. That frame tells the receiver when the following requests were sent.
    fn stamp(&mut self, now_ms: u64) {
        self.clock.stamp(now_ms, &mut self.output);
    }
}

/// The links from one worker thread to the other nodes.
#[derive(Default)]
pub(crate) struct PeerLinks(RefCell<Vec<Rc<PeerLink>>>);

impl PeerLinks {
    /// Returns the link to `member`. If there is no working link, it creates one, which queues requests until it has connected.
    pub(crate) fn to(
        &self,
        node: &Arc<Node>,
        worker: &Rc<Worker>,
        member: &MemberInfo,
    ) -> Rc<PeerLink> {
        let me = node.topology.me();
        let mut links = self.0.borrow_mut();
        let found = links.iter().find(|link| link.joins(&me, &member.node) && !link.is_broken());
        if let Some(link) = found {
            return Rc::clone(link);
        }
        let link = Rc::new(PeerLink {
            from: me,
            to: member.node.clone(),
            timeout_ms: node.settings.initial.peer_timeout_ms,
            budget: Arc::clone(&node.memory.budget),
            state: RefCell::new(LinkState {
                clock: SenderClock::new(0, clock::boot_millis()),
                ..LinkState::default()
            }),
            wake: Signal::default(),
            retiring: Cell::new(false),
        });
        links.push(Rc::clone(&link));
        let node = Arc::clone(node);
        let worker = Rc::clone(worker);
        let member = member.clone();
        let running = Rc::clone(&link);
        tokio::task::spawn_local(async move {
            let reason = match reachability::open(&node, &member, LinkPurpose::Link).await {
                Err(error) => error.to_string(),
                Ok(socket) => match running.run(&node, socket).await {
                    Ok(()) => {
                        format!("{} has left the cluster or is out of service", member.node.id)
                    }
                    Err(error) => format!(
                        "the connection to {} at {} broke: {error}",
                        member.node.id, member.addresses.peer
                    ),
                },
            };
            // The link leaves the list first, so that a handler which retries its request gets a new link.
            worker.local::<PeerLinks>().0.borrow_mut().retain(|link| !Rc::ptr_eq(link, &running));
            running.fail(&reason);
        });
        link
    }
}

/// Two links are equal only if they are the same connection.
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

    /// Returns the node at the other end of the link.
    pub(crate) fn peer(&self) -> &NodeRef {
        &self.to
    }

    fn is_broken(&self) -> bool {
        self.state.borrow().broken.is_some()
    }

    /// Queues a request for sending. `encode` gets the id of the request and writes its frame.
    ///
    /// `handler` gets all answers. It gets the last one shortly after `deadline` at the latest, which is in milliseconds since
    /// boot. Each partial answer extends the deadline by the time that was left when the request was queued.
    ///
    /// # Errors
    /// Fails if the link is broken or full. The request was not sent then, and the handler is not called.
    pub(crate) fn ask(
        &self,
        (handler, token): (Rc<dyn ResponseHandler>, usize),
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
        let now_ms = clock::boot_millis();
        if state.pending.is_empty() {
            state.heard(now_ms);
        }
        let timeout_ms = deadline.saturating_sub(now_ms) + ANSWER_GRACE_MS;
        let deadline = deadline + ANSWER_GRACE_MS;
        let id = state.pending.add(InFlightRequest { handler, token, deadline, timeout_ms });
        state.stamp(now_ms);
        state.output.add(id, |out| encode(id, out));
        drop(state);
        self.wake.raise();
        Ok(())
    }

    /// Asks the other node to stop waiting in the blocking command with this id, and to answer it at once.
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

    /// Sends requests and receives answers until the link breaks or one of the nodes stops being a member.
    async fn run(&self, node: &Node, mut socket: Socket) -> Result<(), LinkError> {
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
                    missing = self.take_answers(&mut socket.input, &mut parser, Some(&mut fragments))?;
                    if turn == IoOutcome::Closed {
                        return Err(LinkError::Closed);
                    }
                    time_slice::turn().await;
                }
                () = &mut sweep, if !self.state.borrow().pending.is_empty() => {
                    self.sweep();
                    let heard = socket.traffic.reads != std::mem::replace(&mut reads, socket.traffic.reads);
                    self.check_silence(&mut socket, heard)?;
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

    /// Returns when the link should be closed.
    ///
    /// That is when the other node is no longer in service, or when this node stops or rejoins under a new identity. The other node
    /// then gets a short time for its last answers.
    async fn retired(&self, node: &Node) {
        let mut changes = node.slots.changes();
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
        let has_failed = self.state.borrow().probed && node.topology.view().replication().is_sync();
        if !has_failed {
            tokio::time::sleep(RETIRE_GRACE).await;
        }
    }

    /// Handles all complete frames in `input`. Returns how many more bytes the next frame needs at least.
    fn take_answers(
        &self,
        input: &mut BytesMut,
        parser: &mut RequestParser,
        mut fragments: Option<&mut FrameAssembler>,
    ) -> Result<usize, LinkError> {
        loop {
            match parser.parse(input)? {
                Progress::Incomplete { missing_bytes_min } => return Ok(missing_bytes_min),
                Progress::Request { length, .. } => {
                    let (frame, behind) = input.split_at(length);
                    let args = parser.args(frame);
                    if let (b"PART" | b"DROP", Some(fragments)) = (args.name(), &mut fragments) {
                        let whole = fragments.take(args).ok_or(LinkError::UnexpectedFragment)?;
                        input.advance(length);
                        self.state.borrow_mut().receiving_until_ms =
                            clock::boot_millis() + self.timeout_ms;
                        if let Some(mut whole) = whole {
                            self.take_answers(&mut whole, &mut RequestParser::new(LIMITS), None)?;
                            (whole.is_empty()).then_some(()).ok_or(LinkError::IncompleteAnswer)?;
                        }
                        continue;
                    }
                    match self.take_answer(args, behind).ok_or(LinkError::UnexpectedFrame)? {
                        ParseProgress::Missing(bytes) => return Ok(bytes),
                        ParseProgress::Whole { behind } => input.advance(length + behind),
                    }
                }
            }
        }
    }

    /// Passes one frame to the handler of its request. `behind` is the input after the frame. Returns `None` if the frame is not a
    /// valid answer.
    fn take_answer(&self, args: Args<'_>, behind: &[u8]) -> Option<ParseProgress> {
        match args.name() {
            b"RES" => {
                let (id, table) = ForwardResponse::decode(args)?;
                let bytes = table.replies_bytes();
                let Some(replies) = behind.get(..bytes) else {
                    return Some(ParseProgress::Missing(bytes - behind.len()));
                };
                self.answer(id, LinkResponse::Results(table, replies));
                Some(ParseProgress::Whole { behind: bytes })
            }
            b"UNACKED" => {
                let reason =
                    &format!("a replica or the disk of {} has not acknowledged it", self.to.id);
                let id = number(args.get(1)?)?;
                let may_fail_over = args.get(2)? == b"1";
                self.answer(id, LinkResponse::Unknown { reason, may_fail_over });
                Some(ParseProgress::Whole { behind: 0 })
            }
            b"TIME" => {
                let link_ms = number(args.get(1)?)?;
                self.state.borrow_mut().clock = SenderClock::new(link_ms, clock::boot_millis());
                Some(ParseProgress::Whole { behind: 0 })
            }
            b"ALIVE" => Some(ParseProgress::Whole { behind: 0 }),
            b"ANSWER" => {
                let part = AnswerFrame::decode(args)?;
                self.answer(part.id, LinkResponse::Answer(part));
                Some(ParseProgress::Whole { behind: 0 })
            }
            _ => None,
        }
    }

    fn answer(&self, id: u64, answer: LinkResponse<'_>) {
        let in_flight = match self.state.borrow_mut().pending.get_mut(id) {
            Some(in_flight) => (Rc::clone(&in_flight.handler), in_flight.token),
            // The deadline had passed before this answer came.
            None => return,
        };
        // The state is not borrowed here, so the handler may queue further requests on this link.
        let ended = in_flight.0.answered(in_flight.1, answer);
        let mut state = self.state.borrow_mut();
        if ended {
            state.pending.remove(id);
        } else if let Some(waiting) = state.pending.get_mut(id) {
            waiting.deadline = clock::boot_millis() + waiting.timeout_ms;
            in_flight.0.waits_until(in_flight.1, waiting.deadline - ANSWER_GRACE_MS);
        }
    }

    /// Ends the requests whose deadline has passed, and the requests whose handler no longer needs an answer.
    fn sweep(&self) {
        let now = clock::boot_millis();
        let left = self.state.borrow().pending.ids(|in_flight| in_flight.handler.has_left());
        for id in left {
            let mut state = self.state.borrow_mut();
            state.pending.remove(id);
            if !state.output.cancel(id) {
                state.output.drop_request(id);
            }
            self.wake.raise();
        }
        if now < self.state.borrow().receiving_until_ms {
            return;
        }
        let late = self.state.borrow().pending.ids(|in_flight| in_flight.deadline <= now);
        for id in late {
            let (in_flight, unsent) = {
                let mut state = self.state.borrow_mut();
                (state.pending.remove(id), state.output.cancel(id))
            };
            if let Some(in_flight) = in_flight {
                let reason = format!("{} does not answer", self.to.id);
                // The other node runs only complete frames, so a request whose frame was cancelled did not run.
                let answer = if unsent {
                    LinkResponse::Unsent(&reason)
                } else {
                    LinkResponse::Unknown { reason: &reason, may_fail_over: true }
                };
                in_flight.handler.answered(in_flight.token, answer);
            }
        }
    }

    /// Sends a `PROBE` if the other node has been silent for a while, and fails if the silence lasts too long.
    ///
    /// A request may rightly wait for its slot, but a healthy node answers a `PROBE` at once. `heard` says whether bytes have
    /// arrived since the last check.
    fn check_silence(&self, socket: &mut Socket, heard: bool) -> Result<(), LinkError> {
        let mut state = self.state.borrow_mut();
        let now_ms = clock::boot_millis();
        if heard {
            state.heard(now_ms);
        }
        let silent_ms = now_ms.saturating_sub(state.heard_ms);
        if silent_ms >= self.timeout_ms {
            return Err(LinkError::Silent { ms: silent_ms });
        }
        if silent_ms >= self.timeout_ms / PROBE_AFTER_SHARE && !state.probed {
            state.probed = true;
            write_request(&mut socket.output, [b"PROBE".as_slice()]);
        }
        Ok(())
    }

    /// Ends the link and all of its requests. Requests that were moved to the socket may have run, and the others have not run.
    fn fail(&self, reason: &str) {
        let (ids, unsent, mut output) = {
            let mut state = self.state.borrow_mut();
            // Set before any handler runs, so that no handler can add a request which would never get an outcome.
            state.broken = Some(reason.to_owned());
            let output = std::mem::take(&mut state.output);
            (
                state.pending.ids(|_| true),
                InFlightRequests::<InFlightRequest>::first_id(state.given),
                output,
            )
        };
        for id in ids {
            let in_flight = self.state.borrow_mut().pending.remove(id);
            if let Some(in_flight) = in_flight {
                let answer = match id >= unsent || output.cancel(id) {
                    true => LinkResponse::Unsent(reason),
                    false => LinkResponse::Unknown { reason, may_fail_over: true },
                };
                in_flight.handler.answered(in_flight.token, answer);
            }
        }
        debug_assert!(self.state.borrow().pending.is_empty(), "a request has got no final outcome");
    }
}

/// Says whether the input has all replies that belong to an answer frame.
enum ParseProgress {
    /// This many bytes of the replies have not arrived yet.
    Missing(usize),
    /// The answer is complete. Its replies take `behind` bytes after the frame.
    Whole { behind: usize },
}
