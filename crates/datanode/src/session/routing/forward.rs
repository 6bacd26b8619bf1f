//! Runs the queued commands that have one slot. Such a command runs on this node if it owns the slot, and is forwarded to the
//! owner otherwise. It is retried until it has a reply or its deadline has passed.

use std::cell::LazyCell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use annulet_cluster::slot::SlotState;
use annulet_commands::Mode;
use annulet_net::clock;
use annulet_resp::{Error, Progress, RequestParser};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::{offload, split};
use crate::durability::dedup::SendTime;
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{Call, NotRun, outcome_unknown};
use crate::exec::run;
use crate::info::server_view::cluster_host_and_port;
use crate::node::Node;
use crate::peer::wire::LIMITS;
use crate::peer::wire::forward::{ForwardRequest, ForwardResult};
use crate::peer::{LinkResponse, PeerLink, ResponseHandler};
use crate::session::connection::failover::InDoubtRequest;
use crate::session::connection::features::{CORKED_BYTES_MAX, Cork};
use crate::session::connection::order::{
    AttemptOutcome, Executor, FrameId, FrameOutcome, PendingCommand,
};
use crate::session::connection::state::ConnectionState;
use crate::session::retry::WaitReason;
use crate::state::stats;
use crate::state::stats::CallReport;
use crate::util::notify;

/// The delay before a command is forwarded again to a slot owner that was unreachable or overloaded, in milliseconds. A change of the
/// cluster topology ends the delay early.
const RETRY_PAUSE_MS: u64 = 20;
/// How long a Redis Cluster client's command waits for a slot whose migration to this node is almost complete, in milliseconds. After
/// that, the client gets `-MOVED` to the slot's old owner. The wait avoids a redirect loop, because the old owner may have just
/// redirected the client to this node.
const REDIRECT_DELAY_MS: u64 = 100;
/// No further commands of a client are forwarded to other nodes while the client has this many bytes of unread replies. Replies to
/// commands that were already forwarded can exceed this limit.
const OWED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The range of the limit on the frames of one connection that wait for a response at once. The limit is the number of nodes, so that a
/// short pipeline needs only one round trip, but it is kept within this range.
const FRAMES_IN_FLIGHT: RangeInclusive<usize> = 16..=64;

/// Runs the connection's queued commands that can run now, and sends the batches of commands that have to be forwarded to other nodes.
pub(super) fn start(shared: &Rc<ConnectionState>) {
    advance(shared);
    // The clock and the topology are read once for all frames.
    let departure = LazyCell::new(|| Departure::now(shared));
    let mut forwarded = 0;
    // Replies behind a missing reply do not count. The missing reply may depend on the very frame that is to be sent.
    while shared.order().has_unsent_frames() && shared.owed_bytes() < OWED_BYTES_MAX {
        let Some(id) = shared.order().next_to_send(departure.in_flight_max) else { break };
        forwarded += send(shared, id, &departure);
    }
    if forwarded > 0 {
        stats::add(&shared.node.stats.forwarded, forwarded as u64);
    }
    shared.routing.has_postponed_frames.set(shared.owed_bytes() >= OWED_BYTES_MAX);
    shared.count();
}

/// Tries to run the first queued command of each slot. If a command cannot run yet, this starts or wakes the task that
/// [retries](retry) it.
fn advance(shared: &Rc<ConnectionState>) {
    let mut order = shared.order();
    let mut executor = LocalExecutor { shared, started: Vec::new() };
    if order.is_ready() {
        // The counter is read before the attempts, so that a change during an attempt causes a retry.
        shared.tried_at(change(&shared.node));
        order.advance(&mut executor);
    }
    let newly_stalled = order.take_newly_stalled();
    drop(order);
    executor.started.into_iter().for_each(|command| spawn(shared, command));
    if newly_stalled {
        match shared.routing.is_retrying.replace(true) {
            true => shared.routing.stalled.raise(),
            false => drop(tokio::task::spawn_local(retry(Rc::clone(shared)))),
        }
    }
}

/// Starts the task of a command that is slow or has several slots.
pub(super) fn spawn(shared: &Rc<ConnectionState>, command: Rc<PendingCommand>) {
    match command.slots.len() {
        0 | 1 => offload::spawn(shared, command),
        _ => split::spawn(shared, command),
    }
}

/// Returns a counter that rises whenever the state of a slot on this node or the cluster topology changes.
fn change(node: &Node) -> u64 {
    *node.slots.changes().borrow()
}

/// Retries a connection's queued commands that could not run. A retry happens when this node's slots or the topology change, or when a
/// retry delay ends. Returns when no command waits for a retry any more.
async fn retry(shared: Rc<ConnectionState>) {
    let mut changes = shared.node.slots.changes();
    let mut tried_ms = clock::boot_millis();
    let mut has_seen_end = false;
    while let Some(until) = next_try(&shared, tried_ms + RETRY_PAUSE_MS) {
        let now = *changes.borrow_and_update();
        // The next try drops the commands of a connection that has ended. It must not be delayed: no limit counts their memory any more.
        let has_just_ended = shared.is_abandoned() && !std::mem::replace(&mut has_seen_end, true);
        if !has_just_ended
            && now == shared.routing.tried_at_change.get()
            && clock::boot_millis() < until
        {
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(notify::until(until)) => {}
                () = shared.routing.stalled.raised() => {}
            }
            continue;
        }
        tried_ms = clock::boot_millis();
        shared.routing.tried_at_change.set(now);
        shared.order().resume_stalled();
        start(&shared);
        shared.wake.raise();
    }
    shared.routing.tried_at_change.set(u64::MAX);
    shared.routing.is_retrying.set(false);
}

/// Returns when the commands that could not run must be retried even if no slot changes, in milliseconds since this machine booted.
/// Returns `None` if no command waits for a retry. `soon` is the time at which to retry an unreachable or overloaded node.
fn next_try(shared: &ConnectionState, soon: u64) -> Option<u64> {
    let order = shared.order();
    let tries = order.wait_reasons().map(|(wait_reason, deadline)| match wait_reason {
        // The attempt has to come early enough to renew the deadline.
        WaitReason::Stalled(_) | WaitReason::StalledAtOwner(_) | WaitReason::Unavailable => {
            deadline.min(soon + shared.node.settings.initial.forward_timeout_ms / 4)
        }
        WaitReason::NoOwner => deadline,
        WaitReason::AwaitingCommit => redirect_deadline(shared, deadline),
        WaitReason::Overloaded | WaitReason::Unreachable(_) => deadline.min(soon),
    });
    tries.min()
}

/// Returns the time at which a command stops waiting for its slot to finish migrating to this node, and gets `-MOVED` instead.
/// `deadline` is the time at which the command would time out.
fn redirect_deadline(shared: &ConnectionState, deadline: u64) -> u64 {
    deadline.saturating_sub(shared.node.settings.initial.forward_timeout_ms) + REDIRECT_DELAY_MS
}

/// Tries to run a connection's queued commands on this node. Slow commands and commands on several slots are collected in `started`,
/// for the caller to start as tasks.
struct LocalExecutor<'a> {
    shared: &'a Rc<ConnectionState>,
    started: Vec<Rc<PendingCommand>>,
}

impl Executor<Rc<PeerLink>> for LocalExecutor<'_> {
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        last: Option<&WaitReason>,
    ) -> AttemptOutcome<Rc<PeerLink>> {
        let shared = self.shared;
        let now = clock::boot_millis();
        let node = &shared.node;
        if shared.is_abandoned() {
            // Dropped like the unread input of the connection: what it popped would be lost, and what it wrote might overwrite a
            // later write of the same client on a new connection.
            shared.replies.borrow_mut().fill(command.reply_index, &[]);
            return AttemptOutcome::Settled;
        }
        if !shared.has_room_at(command.reply_index)
            && node.topology.view().owner(slot) == Some(&node.topology.me())
        {
            // This is backpressure. The command is tried again after a delay, for as long as the client needs to read its replies.
            command.deadline.set(now + node.settings.initial.forward_timeout_ms);
            return AttemptOutcome::Stalled(WaitReason::Unreachable(
                "earlier replies are unread".to_owned(),
            ));
        }
        let deadline = command.deadline.get();
        let is_late = now >= deadline;
        if let Some(reason) = shared.pending_failover_reason(slot) {
            let wait_reason = WaitReason::Unreachable(reason);
            if !is_late {
                return AttemptOutcome::Stalled(wait_reason);
            }
            shared.fail(
                command.reply_index,
                command.head.spec,
                &wait_reason.error(&node.network, slot),
            );
            return AttemptOutcome::Settled;
        }
        let wait_reason = match (run_local(shared, slot, command), shared.mode) {
            (Ok(()), _) => return AttemptOutcome::Settled,
            (Err(NotRun::NeedsOffload), _) => return AttemptOutcome::NeedsOffload,
            (Err(NotRun::Stalled(stall)), _) => {
                let timeout_ms = node.settings.initial.forward_timeout_ms;
                // The deadline is renewed early enough that there is time left to ask a new owner.
                if now + timeout_ms / 2 >= deadline
                    && stall.ends_by_itself(node.network.has_namenode())
                {
                    command.deadline.set(now + timeout_ms);
                }
                WaitReason::Stalled(stall)
            }
            // The owner has redirected the client here, and this node has not received that configuration yet.
            (Err(NotRun::NotOwner), Mode::Cluster)
                if is_about_to_be_ours(shared, slot)
                    && now < redirect_deadline(shared, deadline) =>
            {
                WaitReason::AwaitingCommit
            }
            (Err(NotRun::NotOwner), Mode::Cluster) => match address(shared, slot) {
                Some(address) => {
                    let error = Error::Moved { slot: slot.get(), address };
                    shared.fail(command.reply_index, command.head.spec, &error);
                    return AttemptOutcome::Settled;
                }
                None => WaitReason::NoOwner,
            },
            (Err(NotRun::NotOwner), Mode::Standalone | Mode::Unsharded) => {
                match shared.route(&shared.node.topology.view(), slot) {
                    Some(route) if !is_late => return AttemptOutcome::NotOwner(route),
                    Some(_) => last.cloned().unwrap_or_else(|| overdue(shared, slot)),
                    None => WaitReason::NoOwner,
                }
            }
        };
        if now < command.deadline.get() {
            return AttemptOutcome::Stalled(wait_reason);
        }
        shared.fail(
            command.reply_index,
            command.head.spec,
            &wait_reason.error(&node.network, slot),
        );
        AttemptOutcome::Settled
    }

    fn start(&mut self, command: Rc<PendingCommand>) {
        self.started.push(command);
    }
}

/// Returns the `host:port` of a slot's owner, for a `-MOVED` reply. Returns `None` if the slot has no owner, or if this node owns it.
pub(crate) fn address(shared: &ConnectionState, slot: Slot) -> Option<String> {
    let view = shared.node.topology.view();
    let me = shared.node.topology.me();
    let owner = view.owner_member(slot).filter(|member| member.node != me)?;
    let (host, port) = cluster_host_and_port(&owner.addresses);
    Some(format!("{host}:{port}"))
}

/// Returns the reason to report when a command has timed out before it could be forwarded, because the slot's owner had not answered
/// the connection's earlier commands.
fn overdue(shared: &ConnectionState, slot: Slot) -> WaitReason {
    let view = shared.node.topology.view();
    let reason = view.owner(slot).and_then(|owner| shared.node.network.unreachable.reason(owner));
    let silent = || "it has not answered the commands before this one".to_owned();
    WaitReason::Unreachable(reason.unwrap_or_else(silent))
}

/// Returns whether this node has received all keys of a migrating slot, and only waits for the NameNode (the cluster's coordinator) to
/// make this node the owner.
fn is_about_to_be_ours(shared: &ConnectionState, slot: Slot) -> bool {
    let guard = shared.node.slots.keyspace().lock(slot);
    matches!(guard.companion().state(), SlotState::Importing { sealed: true, .. })
}

/// Runs a queued command on this node and stores its reply, or returns why the command has not run.
fn run_local(shared: &ConnectionState, slot: Slot, command: &PendingCommand) -> Result<(), NotRun> {
    let mut parser = RequestParser::new(LIMITS);
    let mut out = BytesMut::new();
    let Ok(Progress::Request { .. }) = parser.parse(&command.request) else {
        debug_assert!(false, "only requests that were understood wait");
        return Err(NotRun::NotOwner);
    };
    let dedup = shared.local_retry(command.reply_index);
    let call = Call {
        dedup: dedup.as_ref(),
        tracker_id: shared.tracker_id.get(),
        ..command.head.call(parser.args(&command.request))
    };
    let executed =
        run::execute_buffered(&shared.node, &call, &[slot], &mut out, command.head.version)?;
    shared.answer_executed(command, &executed, &out);
    Ok(())
}

/// What all frames have in common that a connection sends at one time.
struct Departure {
    now_ms: u64,
    /// The send time for the ids of the commands, or `None` if they would not be retried after a failover.
    retryable_since: Option<SendTime>,
    in_flight_max: usize,
}

impl Departure {
    fn now(shared: &ConnectionState) -> Self {
        let nodes = shared.routing.worker.routes.borrow().member_count();
        Self {
            now_ms: clock::boot_millis(),
            retryable_since: shared.retryable_send_time(),
            in_flight_max: nodes.clamp(*FRAMES_IN_FLIGHT.start(), *FRAMES_IN_FLIGHT.end()),
        }
    }
}

/// Forwards the batch of commands `id` to the node that owns their slots, and returns the number of commands. If the connection to that
/// node cannot take the batch, the commands are queued again for a retry.
fn send(shared: &Rc<ConnectionState>, id: FrameId, departure: &Departure) -> usize {
    let order = shared.order();
    let Some(frame) = order.frame(id) else { return 0 };
    let count = frame.commands.len();
    // Reads are simply repeated, so a frame without a write needs no ids, unless it repeats a command that is in doubt.
    frame.retryable_since.set(departure.retryable_since.filter(|_| {
        frame.commands.iter().any(|it| it.spec.is_write()) || shared.in_doubt.borrow().is_some()
    }));
    let commands = frame.commands.iter().map(|it| it.reply_index);
    let ids = frame.retryable_since.get().map(|sent| shared.encode_ids(sent, commands.clone()));
    let ids = ids.as_deref().unwrap_or_default();
    shared.debug_assert_retries_have_ids(commands, ids);
    let handler = Rc::clone(shared) as Rc<dyn ResponseHandler>;
    let sent = frame.owner.ask((handler, id), departure.now_ms, frame.deadline, |id, out| {
        ForwardRequest {
            id,
            db: frame.db,
            version: frame.version,
            budget_ms: frame.deadline.saturating_sub(departure.now_ms),
            topology: frame.topology,
            count: count as u32,
            requests: &frame.requests,
            tracker_id: shared.tracker_id.get(),
            ids,
        }
        .encode(out);
    });
    drop(order);
    if let Err(error) = sent {
        shared.send_back(id, &error.to_string());
        advance(shared);
    }
    count
}

impl ResponseHandler for ConnectionState {
    fn answered(&self, id: usize, answer: LinkResponse<'_>) -> bool {
        match answer {
            LinkResponse::Results { response, received_ms } => {
                if response.has_replies() {
                    // The owner makes progress: the rest of a pipeline that it slows down must not time out.
                    self.waits_until(
                        id,
                        received_ms + self.node.settings.initial.forward_timeout_ms,
                    );
                }
                self.settle(id, response.results());
            }
            LinkResponse::Unsent(reason) => self.send_back(id, reason),
            LinkResponse::Unknown { reason, may_fail_over } => {
                self.give_up(id, reason, may_fail_over)
            }
            LinkResponse::Answer(_) => self.give_up(id, "unexpected response", true),
        }
        let order = self.order();
        let has_ended = order.frame(id).is_none();
        let stays_corked = self.output.cork.get() == Cork::On
            && has_ended
            && order.only_awaits_responses()
            && self.replies.borrow().ready_bytes() < CORKED_BYTES_MAX;
        drop(order);
        if !stays_corked {
            self.output.cork.set(Cork::Off);
            self.wake.raise();
            self.count();
        }
        has_ended
    }

    fn waits_until(&self, id: usize, deadline: u64) {
        self.order().extend_frame(id, deadline);
    }

    fn note_overdue(&self) {
        if self.output.cork.replace(Cork::Off) == Cork::On {
            self.wake.raise();
            self.count();
        }
    }
}

impl ConnectionState {
    /// Records the value that this node's counter of slot and topology changes had when a command was tried. The lowest value is kept,
    /// so that [`retry`] notices every change since the oldest failed attempt.
    fn tried_at(&self, change: u64) {
        self.routing.tried_at_change.set(self.routing.tried_at_change.get().min(change));
    }

    /// Handles another node's response to a batch of forwarded commands. Stores the replies, and queues the commands that did not run
    /// for a retry.
    fn settle<'a>(&self, id: FrameId, results: impl Iterator<Item = ForwardResult<'a>>) {
        let mut order = self.order();
        let mut replies = self.replies.borrow_mut();
        for (index, result) in results.enumerate() {
            if let ForwardResult::Deferred = result {
                continue;
            }
            let Some(sent) = order.unsettled(id, index) else { continue };
            let settled = match result {
                ForwardResult::Reply { reply, report } => {
                    let request = order
                        .frame(id)
                        .filter(|_| !report.is_empty())
                        .map_or(&[][..], |frame| frame.request(index));
                    self.record(
                        sent.spec,
                        RequestArgs::Encoded(request),
                        &CallReport::decode(report).unwrap_or_default(),
                        reply,
                    );
                    replies.fill(sent.reply_index, reply);
                    FrameOutcome::Answered
                }
                ForwardResult::Deferred | ForwardResult::Again => FrameOutcome::Again,
                ForwardResult::NotOwner | ForwardResult::Stalled(_) => {
                    // The change counter is read before the topology. A change between the two reads then causes one more
                    // attempt, and is never missed.
                    self.tried_at(change(&self.node));
                    match order.frame(id).map(|frame| frame.topology) {
                        Some(topology) if topology == self.node.topology.view().version() => {
                            FrameOutcome::Stalled(match result {
                                ForwardResult::Stalled(stall) => WaitReason::StalledAtOwner(stall),
                                _ => WaitReason::Unavailable,
                            })
                        }
                        Some(_) | None => FrameOutcome::Again,
                    }
                }
                ForwardResult::Overloaded | ForwardResult::Malformed => {
                    self.tried_at(change(&self.node));
                    let reason = match result {
                        ForwardResult::Overloaded => {
                            // Backpressure: the owner is up, and the commands that wait there end.
                            let timeout_ms = self.node.settings.initial.forward_timeout_ms;
                            order.extend_frame(id, clock::boot_millis() + timeout_ms);
                            WaitReason::Overloaded
                        }
                        _ => WaitReason::Unreachable("it does not know the command".to_owned()),
                    };
                    FrameOutcome::Stalled(reason)
                }
            };
            order.settle(id, index, settled);
        }
    }

    /// Queues the commands of a batch for a retry, after the batch could not be sent to the node that owns their slots. None of the
    /// commands has run.
    fn send_back(&self, id: FrameId, reason: &str) {
        self.tried_at(change(&self.node));
        let mut order = self.order();
        for (index, _) in order.all_unsettled(id) {
            order.settle(
                id,
                index,
                FrameOutcome::Stalled(WaitReason::Unreachable(reason.to_owned())),
            );
        }
    }

    /// Handles a batch of forwarded commands whose response was lost, so that the commands may have run. Reads that are safe to repeat
    /// are tried again. The other commands are retried after a failover if that is possible, and fail otherwise.
    fn give_up(&self, id: FrameId, reason: &str, may_fail_over: bool) {
        self.tried_at(change(&self.node));
        let mut order = self.order();
        let retryable = order
            .frame(id)
            .filter(|_| may_fail_over)
            .and_then(|it| Some((it.owner.peer().clone(), it.retryable_since.get()?)));
        for (index, command, again) in order.all_unknown(id) {
            let stalled = FrameOutcome::Stalled(WaitReason::Unreachable(reason.to_owned()));
            let settled = match retryable.clone() {
                _ if again => stalled,
                Some((owner, sent)) => {
                    self.note_in_doubt(
                        command.reply_index,
                        InDoubtRequest {
                            spec: command.spec,
                            slot: command.slot,
                            owner,
                            sent,
                            reason: reason.to_owned(),
                        },
                    );
                    stalled
                }
                None => {
                    self.fail(
                        command.reply_index,
                        command.spec,
                        &outcome_unknown(&self.node.network, command.spec, reason),
                    );
                    FrameOutcome::Answered
                }
            };
            order.settle(id, index, settled);
        }
    }
}
