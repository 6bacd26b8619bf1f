//! The calling side of the peer link.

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
use crate::state::workers::Worker;
use crate::util::notify::Signal;
use crate::util::parse::number;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::time_slice;

/// How long the link to a node that has left the cluster waits for the last answers.
const RETIRE_GRACE: Duration = Duration::from_millis(300);
/// How often a link checks for requests whose deadline has passed.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// A peer that owes a response is sent a PROBE when it has been silent for 1/6 of `peer_timeout_ms`.
const PROBE_AFTER_SHARE: u64 = 6;
/// How much longer than the owner's time limit the sender waits for its answer, in milliseconds.
const ANSWER_GRACE_MS: u64 = 250;
/// Unsent bytes of one link, above which it takes no more requests.
const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The outcome of a request to another node.
pub(crate) enum LinkResponse<'a> {
    /// The outcome of each forwarded request, and the replies of those that ran.
    Results(ForwardResponse<'a>, &'a [u8]),
    /// The slots on which a cluster-wide command ran, and its result.
    Answer(AnswerFrame<'a>),
    /// The request did not run: the link broke before it was sent.
    Unsent(&'a str),
    /// The request may have run: the link broke after it was sent, no answer came in time, or a replica has not acknowledged it.
    /// Only if the other node `may_fail_over` is it worth waiting for a retry.
    Unknown { reason: &'a str, may_fail_over: bool },
}

/// Receives the answers to requests on a link.
pub(crate) trait ResponseHandler {
    /// Takes an answer to the request with this `token`. Returns false if more answers are to come.
    fn answered(&self, token: usize, answer: LinkResponse<'_>) -> bool;

    /// Notes that a part of the answer has extended the deadline.
    fn waits_until(&self, _token: usize, _deadline: u64) {}

    /// Whether the answer is not needed any more, so that the other node may stop working on the request.
    fn has_left(&self) -> bool {
        false
    }
}

/// A request that is not answered completely.
struct InFlightRequest {
    handler: Rc<dyn ResponseHandler>,
    token: usize,
    /// When to stop waiting, in boot milliseconds.
    deadline: u64,
    /// Each part of the answer extends the deadline to this long from then, in milliseconds.
    timeout_ms: u64,
}

/// One connection to one other node, owned by one worker.
pub(crate) struct PeerLink {
    from: NodeRef,
    to: NodeRef,
    /// How long the peer may be silent while it owes a response: a connection can break without notice.
    timeout_ms: u64,
    state: RefCell<LinkState>,
    /// Raised when there is something to send.
    wake: Signal,
    /// The other node has left, or this node stops or starts over: the link takes no more requests.
    retiring: Cell<bool>,
}

#[derive(Default)]
struct LinkState {
    output: FrameWriter,
    clock: SenderClock,
    pending: InFlightRequests<InFlightRequest>,
    /// The number of requests at the last time that bytes were moved to the socket.
    given: u64,
    /// When the last bytes arrived, or when there was last no request to answer, in boot milliseconds.
    heard_ms: u64,
    /// No request times out before this boot time in milliseconds: its answer may be, or wait behind, a long one that is arriving.
    receiving_until_ms: u64,
    /// A PROBE was sent and is not answered.
    probed: bool,
    broken: Option<String>,
}

impl LinkState {
    fn heard(&mut self, now_ms: u64) {
        self.heard_ms = now_ms;
        self.probed = false;
    }

    /// Tells the receiver when the next frames were sent.
    fn stamp(&mut self, now_ms: u64) {
        self.clock.stamp(now_ms, &mut self.output);
    }
}

/// The links of one worker.
#[derive(Default)]
pub(crate) struct PeerLinks(RefCell<Vec<Rc<PeerLink>>>);

impl PeerLinks {
    /// Returns the link to `member`, and opens one if there is none.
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
            worker.local::<PeerLinks>().0.borrow_mut().retain(|link| !Rc::ptr_eq(link, &running));
            running.fail(&reason);
        });
        link
    }
}

/// Compares identity: each link is a connection of its own.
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

    /// Returns the node at the other end.
    pub(crate) fn peer(&self) -> &NodeRef {
        &self.to
    }

    fn is_broken(&self) -> bool {
        self.state.borrow().broken.is_some()
    }

    /// Sends a request. `encode` writes it with the id that it is given. `handler` gets the answers, the last one soon
    /// after `deadline` (boot milliseconds) at the latest; a part of an answer extends the deadline by the time that
    /// was left at first.
    ///
    /// # Errors
    /// When the link takes no requests, with the reason for the client. Nothing was sent, and no answer comes.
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
        if state.output.len() >= OUTPUT_BYTES_MAX || state.pending.is_full() {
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

    /// Asks the other node to end the wait of a blocking command, and to answer at once.
    pub(crate) fn end_wait(&self, id: u64) {
        let mut state = self.state.borrow_mut();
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

    /// Writes queued requests, many at a time. True: more can be written at once.
    fn give(&self, socket: &mut Socket) -> Result<bool, LinkError> {
        let mut state = self.state.borrow_mut();
        if state.output.has_long() {
            // A long frame may take any time: its age is that of its last fragment.
            state.stamp(clock::boot_millis());
        }
        let written = state.output.write(socket);
        if state.output.has_given_short() {
            state.given = state.pending.issued();
        }
        Ok(written?)
    }

    /// Waits until the other node has left the cluster or is out of service, or this node stops or starts over, and then for the
    /// last answers.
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

    /// Gives a frame, with the replies that follow it, to the sender of the request. `None`: it is not an answer.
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
        let ended = in_flight.0.answered(in_flight.1, answer);
        let mut state = self.state.borrow_mut();
        if ended {
            state.pending.remove(id);
        } else if let Some(waiting) = state.pending.get_mut(id) {
            waiting.deadline = clock::boot_millis() + waiting.timeout_ms;
            in_flight.0.waits_until(in_flight.1, waiting.deadline - ANSWER_GRACE_MS);
        }
    }

    /// Ends requests whose deadline has passed, and those whose answer is not needed any more.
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
                let answer = if unsent {
                    LinkResponse::Unsent(&reason)
                } else {
                    LinkResponse::Unknown { reason: &reason, may_fail_over: true }
                };
                in_flight.handler.answered(in_flight.token, answer);
            }
        }
    }

    /// Sends a PROBE to a node that has been silent: answers may wait for a slot, but a PROBE is answered at once.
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

    /// Ends the link. Requests that were moved to the socket may have run, the others have not.
    fn fail(&self, reason: &str) {
        let (ids, unsent, mut output) = {
            let mut state = self.state.borrow_mut();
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
    }
}

/// The outcome of looking for an answer in the input.
enum ParseProgress {
    /// The number of bytes of the replies that have not arrived.
    Missing(usize),
    /// The answer is complete, with `behind` bytes of replies after the frame.
    Whole { behind: usize },
}
