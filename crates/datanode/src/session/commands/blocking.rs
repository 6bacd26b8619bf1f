//! Runs the blocking commands, such as BLPOP, which wait until one of their keys has an element.
//!
//! The command waits at the owner of its slot, which may be this node. It waits in turns of limited length, and the owner is
//! looked up again for each turn. The command therefore follows its slot through a migration or a failover.
//!
//! A command with keys in several slots waits at [all their owners](spread).

mod spread;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use annulet_commands::{BlockingSpec, DatabaseAccess, Mode, Run, Spec};
use annulet_net::{clock, random};
use annulet_resp::{Args, Error, OwnedArgs, Reply};
use annulet_ring::Slot;
use annulet_store::Db;
use bytes::BytesMut;

use crate::blocked_clients::{ArrivalOrder, BlockedRequest, SHARED_REPLY_BYTES_MIN};
use crate::durability::dedup::LONG_POLL_MS_MAX;
use crate::exec::blocking;
use crate::exec::blocking::{CHECK_INTERVAL, WaitOutcome};
use crate::exec::call::{RequestHead, crosses_hash_slots, has_key, slots_of};
use crate::exec::wait_reason::WaitReason;
use crate::peer::wire::blocking::{BlockRequest, decode_outcome};
use crate::peer::{POP_LEASE_END_MS, PeerResponse, long_poll};
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::features::{BlockedCall, RemoteWait};
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::session::routing::large_reply;
use crate::state::clients::BlockingCommand;
use crate::state::clients::reply_room::LARGE_REPLY_BYTES;
use crate::state::slots::fence::NOT_FORWARDED;
use crate::state::stall::Stall;
use crate::state::stats::CauseKind;
use crate::util::encode;
use crate::util::notify::{self, Cancellation};

/// A blocking command such as BLPOP may name at most this many keys. Each key takes memory on the node that owns it. The client may be
/// connected to another node, so the owner cannot disconnect it to free that memory.
pub(crate) const KEYS_MAX: usize = 4096;
/// The estimated bytes that a blocked command such as BLPOP takes per key, on the node that owns the keys.
const WAITING_KEY_BYTES: usize = 512;

/// Returns the timeout of a blocking command in milliseconds, where 0 means no limit. Returns `None` if the command does not
/// block.
pub(crate) fn timeout(spec: &Spec, args: Args<'_>) -> Result<Option<u64>, Error> {
    match spec.run {
        Run::Blocking(BlockingSpec { timeout, .. }) => timeout(args),
        _ => Ok(None),
    }
}

/// Runs a blocking command such as BLPOP as a barrier, so the connection's later requests wait until it ends. The caller has
/// checked that [`timeout`] returns `Some` for the request.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    let keys = request.spec.keys.positions(request.args).len();
    shared.blocking.is_blocked.set(true);
    let call = BlockedCall { spec: request.spec, args: request.args.to_owned(), denial: None };
    let call_bytes = call.args.memory_bytes();
    shared.blocking.call.set(Some(Box::new(call)));
    barrier::spawn(shared, request, async move |shared, command, out| {
        let lease_end_ms = Cell::new(0);
        let ended = run(shared, command, &lease_end_ms, out).await;
        if ended.is_err() && lease_end_ms.get() > 0 {
            // A poll whose response was lost may still wait at its owner, and must not take an element after the error (R31).
            tokio::time::sleep(notify::until(lease_end_ms.get())).await;
        }
        shared.blocking.is_blocked.set(false);
        shared.blocking.call.take();
        let spec = command.head.spec;
        let args = command.args.as_args();
        if shared.tracker_id.get() != 0 && !spec.is_write() && ended.is_ok() {
            let keys: Vec<_> = spec.keys.positions(args).map(|at| args.at(at)).collect();
            shared.node.pubsub.broker.track_reported(shared.client_id, Some(&keys));
        }
        match ended? {
            Some(reply) if reply.len() < SHARED_REPLY_BYTES_MIN => out.extend_from_slice(&reply),
            Some(reply) => attach(shared, command.reply_index, reply).await,
            None => {}
        }
        Ok(())
    });
    shared.add_barrier_bytes(call_bytes + keys.min(KEYS_MAX) * WAITING_KEY_BYTES);
}

/// Gives a reply to the socket without a copy, because other clients may be sending the same reply.
async fn attach(shared: &ConnectionState, reply_index: ReplyIndex, reply: Arc<Vec<u8>>) {
    let attached = shared.on_connection(move |connection| {
        let mut replies = connection.shared.replies.borrow_mut();
        if replies.is_awaited(reply_index) {
            replies.drain_into(&mut connection.socket.output);
            connection.socket.reply(connection.session.version).shared_raw(&reply, 0..reply.len());
        }
    });
    attached.await;
}

/// Runs a blocking command until it has a reply, times out or is cancelled. The command is tried at least once, however short
/// its timeout is. Returns the reply of the owner, or else writes a null to `out` if the command has timed out.
///
/// If the response to a poll is lost, `lease_end_ms` is set to the time since boot from which that poll can take no element.
async fn run(
    shared: &Rc<ConnectionState>,
    command: &BarrierCommand,
    lease_end_ms: &Cell<u64>,
    out: &mut BytesMut,
) -> Result<Option<Arc<Vec<u8>>>, Error> {
    let RequestHead { spec, mut db, .. } = command.head;
    let (mut slot, mut is_spread) = slot_of(shared, command, db)?;
    let since = (clock::unix_micros(), random::u64());
    let deadline = match timeout(spec, command.args.as_args())? {
        None | Some(0) => u64::MAX,
        Some(timeout_ms) => clock::boot_millis().saturating_add(timeout_ms),
    };
    let blocking = shared.node.clients.begin_blocking(&shared.client);
    if shared.has_hung_up() {
        // As in Redis, the command gets an element that is there already, and waits for none.
        shared.cancel_wait();
    }
    let mut args = command.args.clone();
    let mut retry = Retry::new(&shared.node);
    let mut is_failing = false;
    // Only a turn that lasts until the deadline proves that no element has come: an earlier one may have ended at a replaced owner.
    let mut has_run = false;
    let mut is_timed_out = false;
    loop {
        let now = clock::boot_millis();
        // This is checked after `begin_blocking`. An earlier close shows here, and a later close cancels the wait.
        if shared.client.is_closing() {
            // No reply: a null would say that the timeout is over, which cannot be for a command without one.
            return Ok(None);
        }
        // The wait goes on after a switch of the database, unless a lost attempt may have taken an element in the old slot.
        let current = shared.node.memory.commands.databases.current(db);
        if !current.is_identical(db) && shared.local_retry(command.reply_index).is_none() {
            (db, (slot, is_spread)) = (current, slot_of(shared, command, current)?);
            shared.writes.include_all_slots();
        }
        if ends_with_null(shared, command, &blocking, is_timed_out)? {
            Reply::new(out, command.head.version).null_array();
            return Ok(None);
        }
        let turn_ms = match spec.run {
            // A retry returns at once, so that the command is no longer in doubt while it waits.
            _ if shared.local_retry(command.reply_index).is_some() => 0,
            // The first poll returns at once with the ID that `$` stands for. A retry after a broken link or a failover needs it.
            Run::Blocking(BlockingSpec { pin: Some(_), .. }) if !has_run => 0,
            _ => LONG_POLL_MS_MAX,
        };
        let budget_ms = deadline.saturating_sub(now).min(turn_ms);
        let turn =
            LongPoll { db, slot, since, has_waited: has_run, only_reports: false, budget_ms };
        let cancellation = &blocking.cancellation;
        let outcome = match is_spread {
            true => spread::poll(shared, command, turn, args.clone(), cancellation).await,
            false => {
                ask(shared, command, turn, args.clone(), cancellation, &mut retry, lease_end_ms)
                    .await
            }
        };
        match exclude_blocked_time(shared, outcome, slot, now)? {
            WaitOutcome::Reply(done) => {
                *command.report.borrow_mut() = done.report;
                return Ok(Some(done.reply));
            }
            WaitOutcome::Again(_) | WaitOutcome::NotRun if shared.has_hung_up() => {
                shared.client.close()
            }
            WaitOutcome::NotRun
                if cancellation.is_cancelled()
                    && shared.local_retry(command.reply_index).is_none() => {}
            WaitOutcome::Again(pinned) => {
                shared.take_in_doubt(command.reply_index);
                (has_run, is_failing, args) = (true, false, pinned);
                is_timed_out = clock::boot_millis() >= deadline
                    && may_time_out(shared, command, (db, slot), cancellation).await?;
                if clock::boot_millis() < now + budget_ms && !cancellation.is_cancelled() {
                    // The slot has migrated; this node may learn the new owner later than the old one did.
                    Retry::new(&shared.node).wait(slot, &WaitReason::Unavailable).await?;
                }
            }
            WaitOutcome::NotRun => {
                if !std::mem::replace(&mut is_failing, true) {
                    // The owner may have kept the request for long before its first failure.
                    retry.renew();
                }
                let reason = WaitReason::Unreachable("it does not serve the slot".to_owned());
                retry.wait(slot, &reason).await?;
            }
        }
    }
}

/// Leaves the time for which a command has waited for an element out of its latency, and returns the `outcome` of the poll that has
/// begun at `began_ms`. A poll without a reply counts as such a wait as a whole.
fn exclude_blocked_time(
    shared: &ConnectionState,
    outcome: Result<WaitOutcome, Error>,
    slot: Slot,
    began_ms: u64,
) -> Result<WaitOutcome, Error> {
    let Ok(WaitOutcome::Reply(done)) = &outcome else {
        shared.times.exclude_wait(u64::MAX);
        return outcome;
    };
    let blocked_micros = u64::from(done.report.blocked_micros);
    shared.times.exclude_wait(blocked_micros * 1000);
    if shared.node.topology.is_remote(slot) {
        let owner = shared.node.topology.view().owner(slot).map(|it| it.id.clone());
        shared.node.stats.delays.note(CauseKind::Node, owner, began_ms + blocked_micros / 1000);
    }
    outcome
}

/// Returns whether a command ends without another attempt, because it has timed out or was ended by CLIENT UNBLOCK.
///
/// # Errors
/// Fails if the user has lost the permission for the command, if the node is in a second cluster, or if CLIENT UNBLOCK has asked for an error.
fn ends_with_null(
    shared: &ConnectionState,
    command: &BarrierCommand,
    blocking: &BlockingCommand<'_>,
    is_timed_out: bool,
) -> Result<bool, Error> {
    // The attempt that was lost may have taken an element.
    if shared.local_retry(command.reply_index).is_some() {
        return Ok(false);
    }
    let suspension = &shared.node.lifecycle.suspension;
    let refusal = suspension.is_refused().then(|| suspension.reason()).flatten();
    match shared.blocking.denial().or(refusal.map(|reason| Error::ClusterDown { reason })) {
        Some(error) => Err(error),
        None => Ok(blocking.end_if_unblocked()? || is_timed_out),
    }
}

/// Returns whether a command that has found no element until its deadline may end. It may not if a switch has moved one of its
/// keys, because an element may have come in time to the new slot. During a switch, this function waits for the outcome.
async fn may_time_out(
    shared: &ConnectionState,
    command: &BarrierCommand,
    (db, slot): (Db, Slot),
    cancellation: &Cancellation,
) -> Result<bool, Error> {
    let mut retry = Retry::new(&shared.node);
    // A cancelled command makes no further attempt, because its client may be gone.
    while !cancellation.is_cancelled() {
        match shared
            .node
            .memory
            .commands
            .databases
            .access(db, |test| has_key(command.head.spec, command.args.as_args(), test))
        {
            // No node opens the new slot of a key before this node has closed the old one (K1). So the new slot has no element.
            DatabaseAccess::Open => break,
            DatabaseAccess::Switched => return Ok(false),
            DatabaseAccess::Closed => {
                retry.wait(slot, &WaitReason::Stalled(Stall::ModeSwitch)).await?
            }
        }
    }
    Ok(true)
}

/// Returns the first slot of a blocking command in `db`, and whether it has further ones. Fails if its keys are too many.
fn slot_of(
    shared: &ConnectionState,
    command: &BarrierCommand,
    db: Db,
) -> Result<(Slot, bool), Error> {
    let spec = command.head.spec;
    let args = command.args.as_args();
    if spec.keys.positions(args).len() > KEYS_MAX {
        let name = spec.name.to_ascii_uppercase();
        return Err(Error::Other(format!("ERR {name} takes at most {KEYS_MAX} keys")));
    }
    let slots = slots_of(spec, db, args);
    match slots.first() {
        Some(&first)
            if shared.mode == Mode::Standalone || !crosses_hash_slots(spec, db, args, &slots) =>
        {
            Ok((first, slots.len() > 1))
        }
        Some(_) | None => Err(Error::CrossSlot),
    }
}

/// The parameters of one long poll: a period of limited length in which a command such as BLPOP waits for data on the node that owns
/// its slot. The command repeats such polls until its own timeout.
#[derive(Clone, Copy)]
struct LongPoll {
    db: Db,
    slot: Slot,
    since: ArrivalOrder,
    /// True if the blocking command has already waited for data in an earlier long poll.
    has_waited: bool,
    /// See [`BlockedRequest::only_reports`].
    only_reports: bool,
    budget_ms: u64,
}

/// Runs one long poll: lets a command such as BLPOP wait for data for at most `budget_ms` milliseconds, on the node that owns its
/// slot. That may be this node.
async fn ask(
    shared: &Rc<ConnectionState>,
    command: &BarrierCommand,
    LongPoll { db, slot, since, has_waited, only_reports, budget_ms }: LongPoll,
    args: OwnedArgs,
    cancellation: &Cancellation,
    retry: &mut Retry<'_>,
    lease_end_ms: &Cell<u64>,
) -> Result<WaitOutcome, Error> {
    let head = RequestHead { db, ..command.head };
    let view = shared.node.topology.view();
    if view.owner(slot) == Some(&shared.node.topology.me()) {
        let RequestHead { spec, db, version } = head;
        let cancellation = cancellation.clone();
        let blocked = BlockedRequest {
            spec,
            db,
            version,
            args,
            since,
            has_waited,
            only_reports,
            origin: None,
            routed_by: NOT_FORWARDED,
            tracker_id: shared.tracker_id.get(),
            dedup: shared.local_retry(command.reply_index),
            cancellation,
            lease: None,
        };
        return Ok(blocking::wait(&shared.node, slot, blocked, budget_ms).await);
    }
    // A node without a lease may not have heard that the client's user has lost its permissions.
    let route = shared.route(&view, slot).filter(|_| shared.node.network.lease.is_valid());
    let Some(route) = route else { return Ok(WaitOutcome::NotRun) };
    let request = encode::request(args.as_args());
    // Each sign of life of the owner extends this deadline.
    let keepalive_ms = budget_ms.min(CHECK_INTERVAL.as_millis() as u64);
    let deadline =
        clock::boot_millis() + keepalive_ms + shared.node.settings.initial.forward_timeout_ms;
    let mut request_id = 0;
    let sent = shared.send_time();
    let may_take = head.spec.is_write() && !only_reports;
    let ids =
        (!only_reports).then(|| shared.encode_ids(sent, std::iter::once(command.reply_index)));
    let is_repeatable = shared.retries_writes_on_silence() || !may_take;
    // The command may wait for hours, while more clients come and keys take the free memory. So its window is small.
    shared.update_window();
    let window_bytes = shared.frame_window(1).min(LARGE_REPLY_BYTES as u32);
    let client = Rc::clone(shared);
    let reply_index = command.reply_index;
    let on_parked = move |answer| large_reply::fetch(&client, reply_index, 1, answer);
    let answer = long_poll(&route.owner, deadline, is_repeatable, on_parked, |id, out| {
        request_id = id;
        BlockRequest {
            id,
            db: head.db,
            version: head.version,
            since,
            has_waited,
            only_reports,
            budget_ms,
            topology: route.topology,
            window_bytes,
            request: &request,
            ids: ids.as_deref().unwrap_or_default(),
            tracker_id: shared.tracker_id.get(),
        }
        .encode(out);
    });
    let wait = RemoteWait { link: route.owner, id: request_id };
    let response = match only_reports {
        true => spread::await_report(wait, answer.response()).await,
        false => await_remote(shared, wait, answer.response(), cancellation).await,
    };
    match response {
        PeerResponse::Answer(parts) => {
            Ok(match parts.first().and_then(|result| decode_outcome(result)) {
                Some(WaitOutcome::Reply(done)) => {
                    WaitOutcome::Reply(shared.node.blocked.share(head.spec, done))
                }
                outcome => outcome.unwrap_or(WaitOutcome::NotRun),
            })
        }
        PeerResponse::Unknown { reason, .. } if may_take => {
            // The link is closed, or has queued a `DROP` for the poll, which its later timestamps cannot overtake.
            lease_end_ms.set(clock::boot_millis() + POP_LEASE_END_MS);
            shared.note_in_doubt(command.reply_index, head.spec, sent, &reason);
            // The retry gets the whole timeout, even if an earlier poll has failed too.
            retry.renew();
            Ok(WaitOutcome::NotRun)
        }
        PeerResponse::NotRun(_) | PeerResponse::Unknown { .. } | PeerResponse::Reply(_) => {
            Ok(WaitOutcome::NotRun)
        }
    }
}

/// Waits for another node's response to a long poll. A cancellation or a lost response ends the poll on that node too.
async fn await_remote(
    shared: &ConnectionState,
    wait: RemoteWait,
    response: impl Future<Output = PeerResponse>,
    cancellation: &Cancellation,
) -> PeerResponse {
    shared.blocking.remote_wait.set(Some(Box::new(wait)));
    let mut response = pin!(response);
    let response = tokio::select! {
        biased;
        response = &mut response => response,
        () = cancellation.cancelled() => {
            // The owner answers at once: it may have taken an element meanwhile.
            shared.cancel_wait();
            response.await
        }
    };
    if let (Some(wait), PeerResponse::Unknown { .. }) =
        (shared.blocking.remote_wait.take(), &response)
    {
        // The owner is late, and must take no element when it goes on.
        wait.link.end_wait(wait.id);
    }
    response
}
