//! Runs the queued commands that have one slot. Such a command runs on this node if it owns the slot, and is forwarded to the
//! owner otherwise. It is retried until it has a reply or its deadline has passed.
//!
//! One rule gives the deadline of every queued command: the timeout counts from the command's arrival, or from the last progress of what
//! the command waits for if that is later. A reply to an earlier command is progress, and so is a wait that will end by itself. An owner that
//! cannot be reached has made no progress since its outage began.

use std::rc::Rc;

use annulet_cluster::slot::SlotState;
use annulet_net::clock;
use annulet_resp::{Error, Progress, RequestParser};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::backpressure::{self, SendWindow};
use super::owners::check_outages;
use super::pipeline;
use super::response::change;
use super::{offload, outbox, split};
use crate::exec::call::{Call, NotRun};
use crate::exec::run;
use crate::exec::wait_reason::WaitReason;
use crate::info::server_view::cluster_host_and_port;
use crate::peer::PeerLink;
use crate::peer::wire::LIMITS;
use crate::session::connection::order::{AttemptOutcome, Executor, PendingCommand};
use crate::session::connection::state::ConnectionState;
use crate::state::stall::Stall;
use crate::util::notify;

/// The delay before a command is forwarded again to a slot owner that was unreachable or overloaded, in milliseconds. A change of the
/// cluster topology ends the delay early.
const RETRY_PAUSE_MS: u64 = 20;
/// How long a Redis Cluster client's command waits for a slot whose migration to this node is almost complete, in milliseconds. After
/// that, the client gets `-MOVED` to the slot's old owner. The wait avoids a redirect loop, because the old owner may have just
/// redirected the client to this node.
const REDIRECT_DELAY_MS: u64 = 100;

/// Runs the connection's queued commands that can run now, and moves the frames for other nodes to the [outbox].
pub(super) fn start(shared: &Rc<ConnectionState>) {
    if shared.routing.is_paused.get() {
        backpressure::resume(shared);
    }
    if shared.routing.is_retrying.get() {
        backpressure::resume_local(shared);
    }
    advance(shared);
    let window = SendWindow::of(shared);
    shared.routing.is_paused.set(window != SendWindow::Open);
    if shared.order().has_unsent_frames() {
        outbox::add_frames(shared, window);
        // `send_alone` has queued its frame's other commands again. They go into new frames, because the end of a pause
        // counts as progress only for frames.
        if window != SendWindow::Open {
            advance(shared);
        }
    }
    shared.count();
}

/// Tries to run the first queued command of each slot. If a command cannot run yet, this starts or wakes the task that
/// [retries](retry) it.
fn advance(shared: &Rc<ConnectionState>) {
    let mut order = shared.order();
    loop {
        if order.is_ready() {
            // The counter is read before the attempts, so that a change during an attempt causes a retry.
            shared.tried_at(change(&shared.node));
            order.advance(&mut LocalExecutor { shared });
        }
        if !order.is_backlog_due() || shared.held_write().is_some() {
            break;
        }
        pipeline::start_next(shared, &mut order, |command| spawn(shared, command, 0));
    }
    let newly_stalled = order.take_newly_stalled();
    drop(order);
    if newly_stalled {
        match shared.routing.is_retrying.replace(true) {
            true => shared.routing.stalled.raise(),
            false => drop(tokio::task::spawn_local(retry(Rc::clone(shared)))),
        }
    }
}

/// Starts the task of a command that is slow or uses several slots.
/// `progress_ms` is when the commands before it last made progress, or 0.
pub(super) fn spawn(shared: &Rc<ConnectionState>, command: Rc<PendingCommand>, progress_ms: u64) {
    match command.slots[..] {
        [] | [_] if !command.needs_other_slots.get() => offload::spawn(shared, command),
        _ => split::spawn(shared, command, progress_ms),
    }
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
        shared.order().resume_stalled(|_, _| true);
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
    let tries = order.wait_reasons().map(|(wait_reason, since_ms)| match wait_reason {
        // The attempts are close enough together that time is left for a new owner when a stall ends.
        WaitReason::Stalled(_) | WaitReason::StalledAtOwner(_) | WaitReason::Unavailable => shared
            .deadline(since_ms)
            .min(soon + shared.node.settings.initial.forward_timeout_ms / 4),
        WaitReason::NoOwner | WaitReason::NeedsOtherSlots => shared.deadline(since_ms),
        WaitReason::AwaitingCommit => since_ms + REDIRECT_DELAY_MS,
        WaitReason::Overloaded | WaitReason::UnreadReplies | WaitReason::Unreachable(_) => {
            shared.deadline(since_ms).min(soon)
        }
    });
    tries.min()
}

/// Tries to run a connection's queued commands on this node. Slow commands and commands on several slots are started as tasks.
struct LocalExecutor<'a> {
    shared: &'a Rc<ConnectionState>,
}

impl Executor<Rc<PeerLink>> for LocalExecutor<'_> {
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        last: Option<&WaitReason>,
        progress_ms: &mut u64,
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
        if command.needs_other_slots.get() {
            return AttemptOutcome::NeedsTask;
        }
        // An unreachable owner was noted when the command failed to reach it. The slot may have another owner by now.
        if let Some(reason) = last.filter(|it| !matches!(it, WaitReason::Unreachable(_))) {
            reason.note_delay(node, node.topology.view().owner(slot), command.arrival_ms);
        }
        let fail = |error: &Error| {
            shared.fail(command.reply_index, command.head.spec, &command.request, error);
            AttemptOutcome::Settled
        };
        // The client has probably timed out, and what the command pops would be lost.
        if let Some(reason @ (WaitReason::Stalled(Stall::ReplyRoom) | WaitReason::Overloaded)) =
            last
            && command.head.spec.may_pop()
            && shared.has_hung_up()
        {
            return fail(&reason.error(&node.network, slot));
        }
        if !shared.has_room_at(command.reply_index)
            && node.topology.view().owner(slot) == Some(&node.topology.me())
        {
            // The command waits for as long as the client needs to read its replies.
            *progress_ms = now;
            return AttemptOutcome::Stalled(WaitReason::UnreadReplies);
        }
        if last == Some(&WaitReason::UnreadReplies) {
            *progress_ms = now;
        }
        let is_late = |progress_ms| now >= shared.deadline(command.waiting_since_ms(progress_ms));
        let redirects = shared.redirects(command.head.db, slot);
        let wait_reason = match run_local(shared, slot, command) {
            Ok(()) => return AttemptOutcome::Settled,
            Err(NotRun::NeedsOffload) => return AttemptOutcome::NeedsTask,
            Err(NotRun::NeedsOtherSlots) => {
                command.needs_other_slots.set(true);
                return AttemptOutcome::NeedsTask;
            }
            Err(NotRun::Stalled(stall)) => {
                if stall.ends_by_itself(node.network.has_namenode()) {
                    *progress_ms = now;
                }
                WaitReason::Stalled(stall)
            }
            // The owner has redirected the client here, and this node has not received that configuration yet.
            Err(NotRun::NotOwner)
                if redirects
                    && is_about_to_be_ours(shared, slot)
                    && now < command.waiting_since_ms(*progress_ms) + REDIRECT_DELAY_MS =>
            {
                WaitReason::AwaitingCommit
            }
            Err(NotRun::NotOwner) if redirects => match address(shared, slot) {
                Some(address) => {
                    let slot = cluster_slot(command).unwrap_or(slot);
                    return fail(&Error::Moved { slot: slot.get(), address });
                }
                None => WaitReason::NoOwner,
            },
            Err(NotRun::NotOwner) => {
                if let Err(error) = check_outages(shared, command, progress_ms, now) {
                    return fail(&error);
                }
                match shared.route(&shared.node.topology.view(), slot) {
                    Some(route) if !is_late(*progress_ms) => {
                        return AttemptOutcome::NotOwner(route);
                    }
                    Some(_) => last.cloned().unwrap_or_else(overdue),
                    None => WaitReason::NoOwner,
                }
            }
        };
        if !is_late(*progress_ms) {
            return AttemptOutcome::Stalled(wait_reason);
        }
        fail(&wait_reason.error(&node.network, slot))
    }

    fn start(&mut self, command: Rc<PendingCommand>, progress_ms: u64) {
        spawn(self.shared, command, progress_ms);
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

/// Returns the slot by which a cluster client routes a command: the hash slot of its first key, also in an unsharded database. `-MOVED`
/// has to name this slot, because some clients correct only the named slot in their map before they send the command again.
fn cluster_slot(command: &PendingCommand) -> Option<Slot> {
    let mut parser = RequestParser::new(LIMITS);
    parser.parse(&command.request).ok()?;
    let args = parser.args(&command.request);
    command.head.spec.keys.positions(args).next().map(|at| Slot::of_key(args.at(at)))
}

/// Returns the reason to report when a command has timed out before it could be forwarded, because the slot's owner had not answered
/// the connection's earlier commands.
fn overdue() -> WaitReason {
    WaitReason::Unreachable("it has not answered the commands before this one".to_owned())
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
        priority: shared.priority(command.reply_index),
        ..command.head.call(parser.args(&command.request))
    };
    let executed =
        run::execute_buffered(&shared.node, &call, &[slot], &mut out, command.head.version)?;
    shared.answer_executed(command, &executed, &out);
    Ok(())
}
