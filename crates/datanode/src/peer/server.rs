//! The receiving side of a peer link. It reads the frames of another node, starts the work that they ask for, and sends the
//! answers.

mod calls;

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::mutant::{self, Mutant};
use annulet_net::clock;
use annulet_resp::{Args, Progress, RequestParser, write_request};
use annulet_ring::NodeRef;
use bytes::Buf;
use tokio::sync::watch;
use tracing::Instrument;

use super::forwarded::deferred_replies::{
    DeferredReplies, TIMEOUT_MS_MIN, fills_link, release_held, spawn,
};
use super::forwarded::{WAITING_FRAMES_MAX, run_frames};
use super::link::error::LinkError;
use super::link::expiry::ReceiverClock;
use super::link::fragments::FrameAssembler;
use super::link::wire::blocking::{BlockRequest, encode_outcome};
use super::link::wire::dedup::decode_id;
use super::link::wire::forward::{Decoded, ForwardRequest, is_binary};
use super::link::wire::{AnswerFrame, CallFrame, LIMITS, parse_request};
use super::requests::probe::answer_probe;
use crate::blocked_clients::{BlockedRequest, PopLease};
use crate::durability::dedup::LONG_POLL_MS_MAX;
use crate::exec::blocking::{self, CHECK_INTERVAL, WaitOutcome};
use crate::exec::call::slots_of;
use crate::node::Node;
use crate::pubsub::broker::MessageBatch;
use crate::state::clients::reply_room::{ReplyClass, ReplyPlace, ReplyPriority};
use crate::util::parse::number;
use crate::util::socket::{IoOutcome, Socket};
use crate::util::{notify, time_slice};

/// The time slice, in microseconds, for running the requests from one connection of another node. After it, the answers are sent and
/// other connections get to run.
const TURN_MICROS_MAX: u64 = 2000;
/// A connection from another node is closed if that node reads none of the answers for this long.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// It is also closed if answers are parked, and that node is silent for this many milliseconds. The answers may be the only copies
/// of popped jobs, so they outlast a pause of that node.
const UNFETCHED_TIMEOUT_MS: u64 = 60_000;
/// While this many requests from one connection of another node are unfinished, this node stops reading from that connection.
const FRAMES_MAX: usize = 2 * WAITING_FRAMES_MAX;

/// Answers the requests on a connection that the node `caller` has opened to this node, until the connection ends. `accepted_ms` is
/// the time of the handshake, in milliseconds since boot. When `is_closing` is set, the caller is asked to close the connection.
pub(crate) async fn serve_link(
    node: &Arc<Node>,
    socket: Socket,
    caller: NodeRef,
    accepted_ms: u64,
    is_closing: watch::Receiver<bool>,
) {
    let span = tracing::debug_span!("peer_link", peer = %caller.id);
    let deferred = Rc::new(DeferredReplies::new(caller, node));
    let link_clock = ReceiverClock::new(accepted_ms, node.settings.initial.peer_timeout_ms);
    // A task of its own, so that the loop of the link has nothing more to poll.
    let closing = announce_closing(Arc::clone(node), is_closing, Rc::clone(&deferred));
    let closing = tokio::task::spawn_local(closing);
    let ended = answer_link(node, socket, link_clock, &deferred).instrument(span.clone()).await;
    closing.abort();
    // The tasks of this link run on this thread, so none of them begins a waiting command after this call.
    deferred.close();
    if let Err(reason) = ended {
        tracing::debug!(parent: &span, %reason, "a link from another node ended");
    }
}

/// Sends GOAWAY when `is_closing` is set, and then keeps that receiver until the link ends or the caller fails.
/// A stopping node waits, within a time limit, until all such receivers are dropped.
async fn announce_closing(
    node: Arc<Node>,
    mut is_closing: watch::Receiver<bool>,
    deferred: Rc<DeferredReplies>,
) {
    // This cannot fail, because `node` holds the sender.
    let _ = is_closing.wait_for(|is_closing| *is_closing).await;
    deferred.ready.borrow_mut().add(0, |out| write_request(out, [b"GOAWAY".as_slice()]));
    deferred.wake.raise();
    // A caller that has failed would not close its link.
    let is_awaited = || deferred.caller().is_some_and(|it| node.topology.view().is_in_service(it));
    node.slots.wait_while(is_awaited).await;
}

async fn answer_link(
    node: &Arc<Node>,
    mut socket: Socket,
    mut link_clock: ReceiverClock,
    deferred: &Rc<DeferredReplies>,
) -> Result<(), LinkError> {
    let mut parser = RequestParser::new(LIMITS);
    let mut deposed = node.lifecycle.deposed.subscribe();
    // After a failover some answers would wait for a disk that hangs. The end of the link makes the sender retry all its requests.
    let mut stopped = pin!(async {
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => {}
            _ = deposed.changed(), if !mutant::is(Mutant::M30) => {}
        }
    });
    let mut missing = None;
    let mut fragments = FrameAssembler::default();
    let mut keepalive = pin!(tokio::time::sleep(Duration::ZERO));
    loop {
        let full = is_full(node, socket.output.len(), deferred);
        if !full {
            missing = take_requests(
                node,
                &mut socket,
                (&mut parser, &mut fragments),
                &mut link_clock,
                deferred,
            )?;
        }
        time_slice::turn().await;
        let has_more = deferred.ready.borrow_mut().write(&mut socket)?;
        deferred.follow(socket.output.len());
        let has_room_again = full && !is_full(node, socket.output.len(), deferred);
        let more = has_more || has_room_again || !full && missing.is_none();
        let has_held = deferred.held.borrow().len() > 0;
        tokio::select! {
            biased;
            // The held answers come before the socket, which may always be ready.
            () = poll_fn(|context| deferred.held.borrow_mut().poll(&node.durability, context)) => {
                release_held(node, deferred);
            }
            () = &mut keepalive, if has_held => {
                release_held(node, deferred);
                let oldest_ms = deferred.held.borrow().oldest_ms().unwrap_or_else(clock::boot_millis);
                keepalive.set(tokio::time::sleep(notify::until(oldest_ms + TIMEOUT_MS_MIN)));
            }
            turn = socket.turn(!full, missing.unwrap_or(0)) => {
                if turn? == IoOutcome::Closed {
                    return Ok(());
                }
            }
            () = deferred.wake.raised(), if !more => {}
            () = &mut stopped => return Ok(()),
            () = tokio::task::yield_now(), if more => {}
            // In a block, so that the timer is not created while the condition is false.
            () = async { tokio::time::sleep(UNREAD_TIMEOUT).await }, if !socket.output.is_empty() => {
                return Err(LinkError::NotReading(UNREAD_TIMEOUT));
            }
            // A node that waits for an answer sends timestamps. One that is silent would never fetch its answers.
            () = until_silent(&link_clock), if !full && !deferred.parked.is_empty() => {
                return Err(LinkError::NotReading(Duration::from_millis(UNFETCHED_TIMEOUT_MS)));
            }
        }
        deferred.follow(socket.output.len());
    }
}

/// Waits until the other node has been silent for too long. The caller cancels the wait when a message arrives.
async fn until_silent(link_clock: &ReceiverClock) {
    tokio::time::sleep(notify::until(link_clock.heard_at_ms() + UNFETCHED_TIMEOUT_MS)).await;
    // The link may have been idle, or this node may have been paused.
    tokio::time::sleep(Duration::from_secs(1)).await;
}

/// Returns whether this node must stop reading from another node's connection, because too many answers are unsent or too many
/// requests are unfinished. `output_bytes` is the length of the socket's output buffer.
fn is_full(node: &Node, output_bytes: usize, deferred: &DeferredReplies) -> bool {
    let unsent_bytes = output_bytes + deferred.ready.borrow().len() + deferred.held_bytes.get();
    fills_link(node, unsent_bytes) || deferred.unfinished() >= FRAMES_MAX
}

/// Handles the complete messages from another node that are in the input buffer of the socket.
///
/// Returns the minimum number of bytes that the next message still lacks. Returns `None` if it has stopped early, because its time
/// slice is over or the connection has too many unsent answers or unfinished requests.
fn take_requests(
    node: &Arc<Node>,
    socket: &mut Socket,
    (parser, fragments): (&mut RequestParser, &mut FrameAssembler),
    link_clock: &mut ReceiverClock,
    deferred: &Rc<DeferredReplies>,
) -> Result<Option<usize>, LinkError> {
    let input = &mut socket.input;
    let is_full = || is_full(node, socket.output.len(), deferred);
    let mut began_micros = None;
    while !input.is_empty() {
        let now_micros = clock::unix_micros();
        if is_full()
            || now_micros.abs_diff(*began_micros.get_or_insert(now_micros)) >= TURN_MICROS_MAX
        {
            return Ok(None);
        }
        let now_ms = clock::boot_millis();
        if is_binary(input) {
            if let Decoded::Incomplete { missing_bytes } = ForwardRequest::decode(input) {
                return Ok(Some(missing_bytes));
            }
            link_clock.note_frame(now_ms);
            let length =
                take_forwarded(node, input, link_clock.has_expired(), now_ms, deferred, is_full);
            input.advance(length.ok_or(LinkError::UnexpectedFrame)?);
            continue;
        }
        let length = match parser.parse(input)? {
            Progress::Incomplete { missing_bytes_min } => return Ok(Some(missing_bytes_min)),
            Progress::Request { length, .. } => length,
        };
        let args = parser.args(input);
        // This frame may be the one that ends a silence, so it is noted before its age is checked.
        link_clock.note_frame(now_ms);
        let taken = match args.name() {
            b"TIME" => args.get(1).and_then(number).map(|sent_ms| {
                link_clock.take_time(sent_ms, now_ms, &mut deferred.ready.borrow_mut());
            }),
            b"DROP" => {
                if let Some(id) = number(args.get(1).unwrap_or_default()) {
                    deferred.drop_request(id);
                }
                fragments.take(args).map(drop)
            }
            b"FETCH" => args.get(1).and_then(number).map(|id| {
                deferred
                    .ready
                    .borrow_mut()
                    .add_vectored(id, deferred.parked.take(id).unwrap_or_default());
            }),
            b"PART" => fragments.take(args).and_then(|whole| match whole {
                Some(whole) => take_whole(node, &whole, link_clock, now_ms, deferred),
                None => Some(()),
            }),
            _ => take_request(node, args, link_clock, deferred),
        };
        taken.ok_or(LinkError::UnexpectedFrame)?;
        input.advance(length);
    }
    Ok(Some(0))
}

/// Runs the `FWD` frames at the start of `input`. If the network [has delayed them](super::link::expiry) for too long (`has_expired`),
/// declines the first frame instead. Returns the number of bytes that were used, or `None` if the first frame is malformed or incomplete.
fn take_forwarded(
    node: &Arc<Node>,
    input: &[u8],
    has_expired: bool,
    now_ms: u64,
    deferred: &Rc<DeferredReplies>,
    is_full: impl Fn() -> bool,
) -> Option<usize> {
    let Decoded::Frame { frame, length } = ForwardRequest::decode(input) else { return None };
    if has_expired {
        deferred.decline_expired(frame.id, frame.count);
        return Some(length);
    }
    Some(run_frames(node, input, now_ms, deferred, is_full))
}

/// Handles a long request from another node, after it was reassembled from its fragments. Returns `None` if the request is malformed.
fn take_whole(
    node: &Arc<Node>,
    whole: &[u8],
    link_clock: &ReceiverClock,
    now_ms: u64,
    deferred: &Rc<DeferredReplies>,
) -> Option<()> {
    if is_binary(whole) {
        // The buffer may have only one frame, so the link counts as full after it.
        let length =
            take_forwarded(node, whole, link_clock.has_expired(), now_ms, deferred, || true)?;
        return (length == whole.len()).then_some(());
    }
    let mut parser = RequestParser::new(LIMITS);
    match parser.parse(whole) {
        Ok(Progress::Request { length, .. }) if length == whole.len() => {
            take_request(node, parser.args(whole), link_clock, deferred)
        }
        Ok(_) | Err(_) => None,
    }
}

/// Runs a RESP request from another node. If the network [has delayed the request](super::link::expiry) for too long,
/// declines it instead, unless it is harmless when late. Returns `None` if the request is malformed.
fn take_request(
    node: &Arc<Node>,
    args: Args<'_>,
    link_clock: &ReceiverClock,
    deferred: &Rc<DeferredReplies>,
) -> Option<()> {
    let has_expired = link_clock.has_expired();
    match args.name() {
        b"CALL" => calls::serve(node, CallFrame::decode(args)?, has_expired, deferred)?,
        b"BLOCK" | b"MESSAGES" if has_expired => deferred.decline_expired(number(args.get(1)?)?, 1),
        // Checked now, because the timestamps behind the request may have been sent after its `DROP`.
        b"BLOCK" if link_clock.lease.has_ended() => {
            deferred.decline_expired(number(args.get(1)?)?, 1)
        }
        b"BLOCK" => block(node, args, link_clock.lease.clone(), deferred)?,
        b"MESSAGES" => messages(node, args, deferred)?,
        b"PROBE" => deferred.ready.borrow_mut().add(0, |out| answer_probe(node, out)),
        _ => return None,
    }
    Some(())
}

/// Starts a blocking command such as BLPOP that another node has forwarded. The command waits on this node until one of its keys has
/// an element. Returns `None` if the request is malformed.
fn block(
    node: &Arc<Node>,
    args: Args<'_>,
    lease: PopLease,
    deferred: &Rc<DeferredReplies>,
) -> Option<()> {
    let BlockRequest {
        id,
        db,
        version,
        since,
        has_waited,
        only_reports,
        budget_ms,
        topology,
        window_bytes,
        request,
        ids,
        tracker_id,
    } = BlockRequest::decode(args)?;
    let db = node.memory.commands.databases.resolve(db);
    let args = parse_request(request)?;
    let spec = annulet_commands::resolve(args.as_args()).ok()?;
    let slots = slots_of(spec, db, args.as_args());
    // The keys are in several slots only by patterns that this node does not know, and then admission refuses the request.
    let &slot =
        slots.first().filter(|_| slots.len() == 1 || db.is_identical(db.with_unknown_group()))?;
    let node = Arc::clone(node);
    let budget_ms = budget_ms.min(LONG_POLL_MS_MAX);
    let origin = deferred.caller().filter(|caller| node.topology.view().knows(caller)).cloned();
    let dedup = decode_id(ids, deferred.origin(), 0, 1);
    // The sender waits for the budget and its timeout, and backpressure can keep the request here for longer.
    let keepalive = Duration::from_millis(budget_ms + node.settings.initial.forward_timeout_ms / 2);
    // A DROP ends the wait, and is answered: an element may have been taken just before.
    let cancellation = deferred.dropped(id);
    spawn(deferred, async move |deferred| {
        let blocked = BlockedRequest {
            spec,
            db,
            version,
            args,
            since,
            has_waited,
            only_reports,
            origin,
            dedup,
            tracker_id,
            routed_by: topology,
            cancellation,
            lease: Some(lease),
        };
        let wait = async {
            let mut wait = pin!(blocking::wait(&node, slot, blocked, budget_ms));
            loop {
                tokio::select! {
                    biased;
                    waited = &mut wait => return waited,
                    // An empty part of the answer, after which the sender waits on.
                    () = tokio::time::sleep(keepalive.min(CHECK_INTERVAL)) => deferred.add_part(id, b""),
                }
            }
        };
        let Some(waited) = deferred.while_open(id, wait).await else { return };
        let answer = AnswerFrame::last_with(id, encode_outcome(&waited));
        let mut ready = deferred.ready.borrow_mut();
        match waited {
            WaitOutcome::Reply(done) if done.reply.len() > window_bytes as usize => {
                // The readers of one entry count its copy in equal parts. This task has two references to it.
                let bytes = done.reply.len() / (Arc::strong_count(&done.reply) - 1);
                let priority = ReplyPriority::Next(ReplyClass::of(spec.is_write()));
                let charge = node.clients.charge(ReplyPlace::Parked, priority, bytes);
                ready.add(id, |out| deferred.parked.park((id, 0), answer, charge, out));
            }
            _ => ready.add_vectored(id, answer),
        }
    });
    Some(())
}

/// Delivers a batch of pub/sub messages from another node to the subscribers on this node, and acknowledges the batch. Returns `None`
/// if the request is malformed.
fn messages(node: &Node, args: Args<'_>, deferred: &DeferredReplies) -> Option<()> {
    let id = number(args.get(1)?)?;
    let batch = MessageBatch::decode(args)?;
    let acknowledgement =
        node.pubsub.broker.receive(&node.topology.me(), deferred.caller()?, &batch);
    let result = acknowledgement.map(|it| it.encode()).unwrap_or_default();
    deferred.respond(id, &result);
    Some(())
}
