//! The sending side of a hand-off. [`MigrationSource`] decides what to do and when; this module does it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::{AbortCause, AttemptId, ToNameNode};
use annulet_cluster::migration::{
    MigrationEffect, MigrationEvent, MigrationPhase, MigrationSource,
};
use annulet_net::clock;
use annulet_resp::{Progress, RequestParser, write_request};
use annulet_ring::{NodeRef, SlotSet};
use bytes::Buf;

use super::backpressure::Backpressure;
use super::export::BatchExport;
use super::frames::{Refusal, TargetResponse};
use super::freeze_queue::Admission;
use crate::peer::wire::{LIMITS, Purpose};
use crate::peer::{open, scripts};
use crate::state::lifecycle::ControlLinkState;
use crate::state::node::Node;
use crate::state::stats;
use crate::util::socket::{IoOutcome, Socket};

/// The source waits for the socket when this many bytes are unsent.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// How long a reused connection may take to answer before a new one is opened.
const IDLE_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a paused first copy checks whether it may continue.
const STAND_BACK_MS: u64 = 1;
/// How often backpressure is adjusted while the target takes nothing.
const BACKPRESSURE_INTERVAL: Duration = Duration::from_millis(10);
/// How often a busy slot is checked.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long sending CANCEL may take. The target also learns from the configuration that the batch was given up.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts to move a batch of slots to `target`, as the NameNode has asked. The target may exceed its memory limit by
/// `overcommit_bytes`.
pub(crate) fn start(
    node: &Arc<Node>,
    attempt: AttemptId,
    target: NodeRef,
    slots: SlotSet,
    overcommit_bytes: u64,
) {
    let (workers, node) = (Arc::clone(&node.workers), Arc::clone(node));
    tokio::spawn(async move {
        workers.spawn_moving(move || run(node, attempt, target, slots, overcommit_bytes)).await;
    });
}

async fn run(
    node: Arc<Node>,
    attempt: AttemptId,
    target: NodeRef,
    slots: SlotSet,
    overcommit_bytes: u64,
) {
    if !node.migration.attempts.lock().insert(attempt) {
        // The NameNode has repeated the request.
        return;
    }
    node.migration.slots_leaving.fetch_add(slots.len() as u64, Relaxed);
    let outgoing = BatchExport::new(&node, attempt, &slots);
    let backpressure = Backpressure::new(&node, &slots);
    let stream = Stream {
        node: &node,
        target,
        overcommit_bytes,
        outgoing,
        backpressure,
        socket: None,
        task: Task::Nothing,
    };
    Source { stream, slots: slots.len(), attempt, admission: Admission::default() }.run().await;
    node.migration.slots_leaving.fetch_sub(slots.len() as u64, Relaxed);
    node.migration.attempts.lock().remove(&attempt);
}

struct Source<'a> {
    stream: Stream<'a>,
    attempt: AttemptId,
    slots: usize,
    admission: Admission<'a>,
}

impl Source<'_> {
    async fn run(&mut self) {
        let node = self.stream.node;
        let mut effects = Vec::new();
        let target = self.stream.target.clone();
        let mut batch =
            MigrationSource::new(self.attempt, target, clock::boot_millis(), &mut effects);
        let (mut standing, mut changes) = (node.standing.subscribe(), node.changes());
        let mut stop = node.stop.subscribe();
        loop {
            for effect in std::mem::take(&mut effects) {
                if let Some(event) = self.perform(effect).await {
                    batch.step(clock::boot_millis(), event, &mut effects);
                }
            }
            if !effects.is_empty() {
                continue;
            }
            let is_in_doubt = match batch.phase() {
                MigrationPhase::Done => return,
                MigrationPhase::InDoubt => true,
                MigrationPhase::Connecting
                | MigrationPhase::Exporting
                | MigrationPhase::CatchingUp(_)
                | MigrationPhase::Frozen { .. }
                | MigrationPhase::Preparing => false,
            };
            changes.mark_unchanged();
            let event = if is_in_doubt && self.stream.outgoing.doubts().is_empty() {
                MigrationEvent::Decided { committed: self.stream.outgoing.is_gone() }
            } else {
                tokio::select! {
                    event = self.stream.work() => event,
                    () = self.admission.granted() => MigrationEvent::Admitted,
                    () = until(batch.wake_ms()) => MigrationEvent::Tick,
                    _ = changes.changed(), if is_in_doubt => continue,
                    // Also if the link is back already: the NameNode cancels moves whose slots are not in doubt.
                    _ = standing.changed(), if !is_in_doubt => {
                        failed("the link to the NameNode was lost".to_owned())
                    }
                    _ = stop.wait_for(|stop| *stop) => return,
                }
            };
            batch.step(clock::boot_millis(), event, &mut effects);
            debug_assert!(self.admission.is_granted() || !is_in_doubt, "in doubt out of turn");
        }
    }

    /// Carries out an effect of the state machine. Returns an event if the outcome is known at once.
    async fn perform(&mut self, effect: MigrationEffect) -> Option<MigrationEvent> {
        let (node, stream) = (self.stream.node, &mut self.stream);
        match effect {
            MigrationEffect::Connect => stream.task = Task::Connect,
            MigrationEffect::Export => {
                stream.backpressure.adjust(0);
                if let Err(reason) = stream.outgoing.start(&stream.target) {
                    return Some(failed(reason));
                }
                stream.begin(None);
            }
            MigrationEffect::SendChanges { mark } => stream.begin(Some(mark)),
            MigrationEffect::Admit => self.admission.ask(node, self.slots),
            MigrationEffect::Withdraw => self.admission.withdraw(),
            MigrationEffect::Freeze => {
                self.admission.hold_copies();
                let frozen = stream.freeze();
                #[cfg(annulet_sim)]
                if let MigrationEvent::Finished { digest } = frozen {
                    crate::state::audit::sent(self.attempt, digest);
                }
                return Some(frozen);
            }
            MigrationEffect::PrepareCommit => {
                return Some(MigrationEvent::Prepared { all: stream.outgoing.ask() });
            }
            MigrationEffect::Commit => {
                let (target, slots) = (stream.target.clone(), stream.outgoing.groups());
                // The control link sends it as soon as it is up; the node holds the receiver.
                let commit = ToNameNode::Commit { attempt: self.attempt, target, slots };
                let _ = node.control.send(commit).await;
            }
            MigrationEffect::Query => {
                // Without a link the question would only be queued; each new link begins with it anyway.
                let slots = stream.outgoing.doubts();
                if *node.standing.borrow() == ControlLinkState::Linked && !slots.is_empty() {
                    let _ =
                        node.control.try_send(ToNameNode::Query { attempt: self.attempt, slots });
                }
            }
            MigrationEffect::Abort { reason, cause } => self.give_up(reason, cause).await,
            MigrationEffect::End { committed } => self.end(committed),
        }
        None
    }

    async fn give_up(&mut self, reason: String, cause: AbortCause) {
        let (node, stream) = (self.stream.node, &mut self.stream);
        stream.outgoing.cancel();
        stream.backpressure.release();
        self.admission.withdraw();
        stats::add(&node.stats.migrations_aborted, 1);
        tracing::info!(attempt = %self.attempt, %reason, "gave up handing {} slots over to {}; this node keeps them", self.slots, stream.target);
        let _ = node.control.send(ToNameNode::Abort { attempt: self.attempt, reason, cause }).await;
        if let Some(socket) = &mut stream.socket {
            write_request(&mut socket.output, [b"CANCEL".as_slice()]);
            let cancel =
                async { while socket.unsent_bytes() > 0 && socket.turn(false, 0).await.is_ok() {} };
            let _ = tokio::time::timeout(CANCEL_TIMEOUT, cancel).await;
        }
    }

    fn end(&mut self, committed: bool) {
        let (node, stream) = (self.stream.node, &mut self.stream);
        if !committed {
            stats::add(&node.stats.migrations_aborted, 1);
            tracing::info!(attempt = %self.attempt, "the NameNode refused to commit the hand-over of {} slots to {}; this node keeps them", self.slots, stream.target);
            return;
        }
        let (keys, bytes) = stream.outgoing.sent();
        stats::add(&node.stats.slots_sent, self.slots as u64);
        stats::add(&node.stats.keys_sent, keys);
        stats::add(&node.stats.bytes_sent, bytes);
        stream.outgoing.frozen_micros().for_each(|micros| node.stats.freezes.record(micros));
        tracing::debug!(attempt = %self.attempt, keys, bytes, "handed {} slots over to {}", self.slots, stream.target);
        if let Some(socket) = stream.socket.take() {
            node.migration.sockets.put(stream.target.clone(), socket);
        }
    }
}

/// The current work of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// Waiting for the target.
    Nothing,
    Connect,
    /// Sending a round, followed by a mark if it is not the first round.
    Send(Option<u64>),
}

/// The connection to the target and the data for it.
struct Stream<'a> {
    node: &'a Node,
    target: NodeRef,
    /// Bytes by which the target may exceed its memory limit.
    overcommit_bytes: u64,
    outgoing: BatchExport<'a>,
    backpressure: Backpressure<'a>,
    /// The connection; `None` before it is established and after it has broken.
    socket: Option<Socket>,
    task: Task,
}

impl Stream<'_> {
    fn begin(&mut self, mark: Option<u64>) {
        self.outgoing.begin_round();
        self.task = Task::Send(mark);
    }

    fn freeze(&mut self) -> MigrationEvent {
        self.task = Task::Nothing;
        let Some(socket) = &mut self.socket else {
            return failed("there is no connection".to_owned());
        };
        match self.outgoing.freeze(&mut socket.output) {
            Ok(digest) => MigrationEvent::Finished { digest },
            Err(reason) => failed(reason),
        }
    }

    /// Works until there is an event. Cancel safe, except that connecting begins again.
    async fn work(&mut self) -> MigrationEvent {
        if self.task == Task::Connect {
            self.socket = None;
            let connected = self.connect().await;
            self.task = Task::Nothing;
            return connected.unwrap_or_else(failed);
        }
        if self.socket.is_none() {
            // The failure was reported already.
            std::future::pending::<()>().await;
        }
        match self.go_on().await {
            Ok(event) => event,
            Err(reason) => {
                self.socket = None;
                failed(reason)
            }
        }
    }

    /// # Errors
    /// When the connection is broken or the target has refused.
    async fn go_on(&mut self) -> Result<MigrationEvent, String> {
        let Some(socket) = &mut self.socket else {
            return Err("there is no connection".to_owned());
        };
        loop {
            if let Some(answer) = take_answer(socket)? {
                return Ok(event(answer, &self.outgoing));
            }
            self.backpressure.adjust(self.outgoing.sent().1);
            if matches!(self.task, Task::Send(_)) && self.outgoing.is_next_busy()? {
                tokio::time::sleep(BUSY_POLL_INTERVAL).await;
                // The target is not to blame for the pause.
                return Ok(MigrationEvent::Progress);
            }
            // Only first copies are slowed down, while no write waits for them. Slowed changes might never be complete.
            let wait_ms = match self.task {
                Task::Send(None) if !self.backpressure.is_applied() => copy_wait_ms(self.node),
                Task::Send(_) | Task::Connect | Task::Nothing => 0,
            };
            if let Task::Send(mark) = self.task
                && socket.unsent_bytes() < OUTPUT_BYTES_MAX
                && wait_ms == 0
            {
                let before = socket.output.len();
                let written = self.outgoing.write_data(&mut socket.output);
                let bytes = (socket.output.len() - before) as u64;
                self.node.migration.rate_limiter.take(bytes, clock::boot_millis());
                match written {
                    Ok(false) => {}
                    Ok(true) => {
                        self.task = Task::Nothing;
                        let Some(mark) = mark else { return Ok(MigrationEvent::Exported) };
                        self.outgoing.write_mark(mark, &mut socket.output);
                    }
                    Err(reason) => return Ok(failed(reason)),
                }
            }
            let unsent = socket.unsent_bytes();
            socket.write_ready().map_err(|error| error.to_string())?;
            let has_more = matches!(self.task, Task::Send(_))
                && socket.unsent_bytes() < OUTPUT_BYTES_MAX
                && wait_ms == 0;
            let turn = tokio::select! {
                biased;
                turn = socket.turn(true, 0) => turn.map_err(|error| error.to_string())?,
                () = tokio::time::sleep(Duration::from_millis(wait_ms)), if wait_ms > 0 => IoOutcome::Progress,
                // Lets other tasks run, without waiting for the target.
                () = tokio::task::yield_now(), if has_more => IoOutcome::Progress,
                () = tokio::time::sleep(BACKPRESSURE_INTERVAL), if !has_more => IoOutcome::Progress,
            };
            if turn == IoOutcome::Closed {
                return Err("the target closed the connection".to_owned());
            }
            if socket.unsent_bytes() < unsent {
                return Ok(MigrationEvent::Progress);
            }
        }
    }

    /// Connects to the target: reuses the connection of an earlier batch if it still works, or opens a new one.
    async fn connect(&mut self) -> Result<MigrationEvent, String> {
        if let Some(socket) = self.node.migration.sockets.take(&self.target) {
            let answer = tokio::time::timeout(IDLE_ANSWER_TIMEOUT, self.learn(socket)).await;
            if let Ok(Ok(event)) = answer {
                return Ok(event);
            }
        }
        let view = self.node.view();
        let member = view.members().iter().find(|member| member.node == self.target);
        let member = member.ok_or("the target is not a member (any more)")?;
        let socket = open(self.node, member, Purpose::Handoff).await?;
        self.learn(socket).await
    }

    async fn learn(&mut self, socket: Socket) -> Result<MigrationEvent, String> {
        let socket = self.socket.insert(socket);
        // Scripts go ahead of the slots, so that EVALSHA works at the target at once.
        let sent = &self.node.migration.scripts_sent;
        let mut sequence = sent.lock().get(&self.target).copied().unwrap_or_default();
        for cached in self.node.scripts.inserted_after(sequence) {
            write_request(&mut socket.output, [b"SCRIPT", &scripts::encode(&cached)[..]]);
            sequence = cached.sequence;
        }
        self.outgoing.learn(self.overcommit_bytes).encode(&mut socket.output);
        loop {
            if let Some(answer) = take_answer(socket)? {
                sent.lock().insert(self.target.clone(), sequence);
                return Ok(event(answer, &self.outgoing));
            }
            if socket.turn(true, 0).await.map_err(|error| error.to_string())? == IoOutcome::Closed {
                return Err("the target closed the connection".to_owned());
            }
        }
    }
}

/// Returns how long a first copy has to wait, because of the rate limit or of closed slots.
fn copy_wait_ms(node: &Node) -> u64 {
    let now_ms = clock::boot_millis();
    match now_ms < stats::get(&node.migration.exports_paused_until_ms) {
        true => STAND_BACK_MS,
        false => node.migration.rate_limiter.wait_ms(now_ms),
    }
}

/// Returns the next frame from the target, if all of it has arrived.
fn take_answer(socket: &mut Socket) -> Result<Option<TargetResponse>, String> {
    let mut parser = RequestParser::new(LIMITS);
    match parser.parse(&socket.input).map_err(|error| error.to_string())? {
        Progress::Request { length, .. } => {
            let args = parser.args(&socket.input);
            let answer = TargetResponse::decode(args).ok_or_else(|| {
                format!("the target answered {:?}", String::from_utf8_lossy(args.name()))
            })?;
            socket.input.advance(length);
            Ok(Some(answer))
        }
        Progress::Incomplete { .. } => Ok(None),
    }
}

fn event(answer: TargetResponse, outgoing: &BatchExport<'_>) -> MigrationEvent {
    match answer {
        TargetResponse::Learning => MigrationEvent::Accepted,
        TargetResponse::Marked(mark) => MigrationEvent::Marked {
            mark,
            sent_bytes: outgoing.round_bytes(),
            left_bytes: outgoing.unsent_bytes(),
        },
        TargetResponse::Ready(promise) => MigrationEvent::Ready(promise),
        TargetResponse::Refused(Refusal { cause, reason }) => {
            MigrationEvent::Failed { reason: format!("the target refused: {reason}"), cause }
        }
    }
}

fn failed(reason: String) -> MigrationEvent {
    MigrationEvent::Failed { reason, cause: AbortCause::Other }
}

async fn until(wake_ms: Option<u64>) {
    match wake_ms {
        Some(at) => {
            let wait_ms = at.saturating_sub(clock::boot_millis());
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
        None => std::future::pending().await,
    }
}
