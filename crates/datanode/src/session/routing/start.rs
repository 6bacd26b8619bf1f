//! Starts a command with keys. It runs at once if this node can use its slots, and is queued for those slots otherwise.

use std::rc::Rc;

use annulet_commands::{Flags, Mode};
use annulet_resp::encoded::is_null;
use annulet_resp::{Error, reply_too_large};
use annulet_ring::Slot;
use annulet_store::UnixMillis;
use bytes::BytesMut;
use smallvec::SmallVec;

use super::{forward, near_cache};
use crate::exec::accounting::RequestArgs;
use crate::exec::call::{Call, NotRun, crosses_hash_slots, slots_of};
use crate::exec::latency::Execution;
use crate::exec::run;
use crate::gated::{Hold, ReplyState};
use crate::node::Node;
use crate::session::connection::Connection;
use crate::session::connection::held_replies::HeldRequest;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::request::Request;
use crate::session::connection::routes::SlotOwner;
use crate::session::connection::state::ConnectionState;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::stats::CallReport;

/// Runs a command with keys at once if possible, and otherwise queues it to be run or forwarded later. It runs at once if this node
/// can serve the command's slots now, and the connection has no unfinished command on those slots.
#[inline(always)]
pub(crate) fn run_or_queue(
    connection: &mut Connection,
    node: &Node,
    request: &Request<'_>,
    slots: &[Slot],
) {
    let Request { spec, args, db, .. } = *request;
    if connection.shared.mode == Mode::Cluster && crosses_hash_slots(spec, db, args, slots) {
        return connection.reply_error(Some(spec), &Error::CrossSlot);
    }
    let mut needs_other_slots = false;
    if !request.is_remote && !connection.shared.has_queued(slots) {
        let shared = &connection.shared;
        // The log has the writes of all slots in their order, but each slot has its own replicas.
        let may_overtake = || {
            spec.is_write()
                && node.durability.replication.is_enabled()
                && shared.held_write().is_some_and(|held| slots != [held])
        };
        let outcome = if shared.replies.borrow().is_empty() {
            Some(run_now(connection, node, request, slots, |_| true).map(drop))
        } else {
            (!may_overtake()).then(|| run_behind_replies(connection, node, request, slots))
        };
        match outcome {
            Some(Ok(())) => return,
            outcome => needs_other_slots = outcome == Some(Err(NotRun::NeedsOtherSlots)),
        }
    }
    if node.network.near_cache.bytes_max() > 0
        && request.is_remote
        && near_cache::answer(connection, node, request, slots)
    {
        return;
    }
    queue(&connection.shared, slots, request, needs_other_slots);
}

/// Runs a blocking write such as BLPOP like any other command, if this node has its keys and no client is blocked in their slots.
/// Returns false if the command has found no element or has not run. The connection must be idle.
pub(crate) fn pop_at_once(connection: &mut Connection, node: &Node, request: &Request<'_>) -> bool {
    let Request { spec, args, db, .. } = *request;
    let slots = slots_of(spec, db, args);
    // A client that blocks after this check has arrived later than this one.
    let is_free = |slot: &Slot| !node.topology.is_remote(*slot) && !node.blocked.has(*slot);
    // A blocked command follows a switch of its database.
    let is_final = |reply: &[u8]| !is_null(reply) && !reply.starts_with(b"-TRYAGAIN");
    spec.is_write()
        && connection.shared.replies.borrow().is_empty()
        && (connection.shared.mode != Mode::Cluster || !crosses_hash_slots(spec, db, args, &slots))
        && slots.iter().all(is_free)
        && run_now(connection, node, request, &slots, is_final) == Ok(true)
}

/// Returns the call of a request that runs while its batch is dispatched.
#[inline(always)]
fn call_of<'a>(shared: &ConnectionState, request: &Request<'a>) -> Call<'a> {
    Call {
        // It may go on as a transaction, or as a part of one.
        waits_for_locks: false,
        tracker_id: shared.tracker_id.get(),
        priority: ReplyPriority::Next(shared.reply_class()),
        ..request.head().call_at(UnixMillis(request.now_micros / 1000), request.args)
    }
}

/// Runs a command whose reply comes next, and writes that reply to the socket's buffer. Returns whether the reply `is_final`.
/// Otherwise it is dropped, and the command is not recorded.
#[inline(always)]
fn run_now(
    connection: &mut Connection,
    node: &Node,
    request: &Request<'_>,
    slots: &[Slot],
    is_final: impl FnOnce(&[u8]) -> bool,
) -> Result<bool, NotRun> {
    let Request { spec, args, version, .. } = *request;
    let shared = &connection.shared;
    let mut reply = connection.socket.reply(version);
    let start = reply.position();
    // The result stays where it is, because it is large.
    let outcome = &run::execute(node, &call_of(shared, request), slots, &mut reply);
    let executed = outcome.as_ref().map_err(|reason| *reason)?;
    if !is_final(reply.since(start)) {
        reply.truncate(start);
        return Ok(false);
    }
    match shared.reply_state(executed) {
        ReplyState::Ready(report) => {
            shared.record_at_once(node, spec, args, report, reply.since(start));
        }
        ReplyState::Held(report, hold) => {
            shared.record(spec, report, reply.since(start));
            hold_output(connection, (request, slots), report, hold, start);
        }
    }
    Ok(true)
}

/// Runs a command at once, and queues its reply behind earlier replies that are not ready.
#[inline(never)]
fn run_behind_replies(
    connection: &Connection,
    node: &Node,
    request: &Request<'_>,
    slots: &[Slot],
) -> Result<(), NotRun> {
    let call = &Call { priority: ReplyPriority::Early, ..call_of(&connection.shared, request) };
    let mut held: Option<(HeldRequest<'_>, Hold, SmallVec<u8, 64>)> = None;
    let result = connection.shared.replies.borrow_mut().push_with(|out| {
        let start = out.len();
        let executed = run::execute_buffered(node, call, slots, out, connection.session.version)?;
        match connection.shared.reply_state(&executed) {
            ReplyState::Ready(report) => {
                connection.shared.record_at_once(node, call.spec, call.args, report, &out[start..]);
            }
            ReplyState::Held(report, hold) => {
                connection.shared.record(call.spec, report, &out[start..]);
                let request = held_request(&connection.shared, request, slots, report);
                held = Some((request, hold.clone(), SmallVec::from(&out[start..])));
                out.truncate(start);
            }
        }
        Ok(())
    });
    if let Some((request, hold, reply)) = &held {
        let reply_index = connection.shared.reserve_reply();
        connection.shared.hold(reply_index, *request, hold, reply);
    }
    result
}

/// Describes a request of the current batch whose reply is held.
fn held_request<'a>(
    shared: &ConnectionState,
    request: &Request<'a>,
    slots: &[Slot],
    report: &CallReport,
) -> HeldRequest<'a> {
    HeldRequest {
        slot: slots.first().copied(),
        spec: request.spec,
        args: request.encoded.map_or(RequestArgs::Parsed(request.args), RequestArgs::Encoded),
        execution: Execution::of(report),
        ran_ms: shared.times.batch_nanos.get() / 1_000_000,
    }
}

/// Takes the reply that begins at offset `start` back out of the socket's output buffer. The reply is held back until the
/// acknowledgements that `hold` names have arrived from replicas, the disk or other nodes.
#[inline(never)]
fn hold_output(
    connection: &mut Connection,
    (request, slots): (&Request<'_>, &[Slot]),
    report: &CallReport,
    hold: &Hold,
    start: usize,
) {
    // A write has checked the size of its reply before it changed anything.
    let bytes_max = if request.spec.is_write() {
        usize::MAX
    } else {
        connection.shared.node.memory.read_reply_bytes_max()
    };
    if !connection.socket.copy_attachments(start, bytes_max) {
        connection.socket.truncate_output(start);
        connection.socket.reply(connection.session.version).error(&reply_too_large());
    }
    let reply_index = connection.shared.reserve_reply();
    let request = held_request(&connection.shared, request, slots, report);
    connection.shared.hold(reply_index, request, hold, &connection.socket.output[start..]);
    connection.socket.truncate_output(start);
}

/// Queues a command that cannot run at once, and reserves the position of its reply. [`start_queued`] later runs the command or
/// forwards it to another node.
#[inline(never)]
fn queue(
    shared: &Rc<ConnectionState>,
    slots: &[Slot],
    request: &Request<'_>,
    needs_other_slots: bool,
) {
    let reply_index = shared.reserve_reply();
    let head = request.head();
    let routing = &shared.routing;
    let arrival_ms = begin_batch(shared);
    let mut order = shared.order();
    let had_pop = routing.has_queued_pop.get() && !order.is_empty();
    routing.has_queued_pop.set(had_pop || head.spec.may_pop());
    let length = request.length();
    // The chunks of a backup show one moment, in whatever order they are read.
    let is_ordered = shared.is_ordered() && !head.spec.flags.contains(Flags::READS_UNNAMED_KEYS);
    // The first command of a pipeline waits for the others too, so that they can form a batch. In the slot of a key group or of an
    // unsharded database, the others are likely to have the same slot, and then need no batch.
    let needs_backlog = order.needs_backlog(slots, is_ordered)
        || head.spec.is_write() && shared.held_write().is_some()
        || is_ordered && request.is_followed && slots.len() == 1 && slots[0] != head.db.own_slot();
    if let [slot] = slots[..]
        && !needs_backlog
        && !shared.redirects(head.db, slot)
    {
        let route =
            || match routing.worker.routes.borrow_mut().owner(&shared.node, &shared.worker, slot) {
                SlotOwner::Remote(route) => Some(route),
                SlotOwner::Local | SlotOwner::Missing => None,
            };
        if order
            .join(slot, (reply_index, head, length), arrival_ms, route, |out| request.write(out))
        {
            return;
        }
    }
    let mut bytes = BytesMut::with_capacity(length);
    request.write(&mut bytes);
    let command = PendingCommand {
        reply_index,
        head,
        slots: slots.into(),
        request: bytes.into(),
        arrival_ms,
        needs_other_slots: needs_other_slots.into(),
    };
    if needs_backlog {
        order.backlog.push(command);
    } else if let Some(command) = order.wait(command) {
        forward::spawn(shared, command, 0);
    }
}

/// Returns the arrival time of a command that is queued now, in milliseconds since this machine booted. The first call for a batch of
/// pipelined requests reads the topology and the window, and the whole batch uses them.
#[inline]
fn begin_batch(shared: &ConnectionState) -> u64 {
    let routing = &shared.routing;
    if routing.arrival_ms.get() == 0 {
        // The simulator's clock begins at 0.
        routing.arrival_ms.set((shared.times.batch_nanos.get() / 1_000_000).max(1));
        routing.worker.routes.borrow_mut().refresh(&shared.node);
        shared.update_window();
    }
    routing.arrival_ms.get()
}

/// Runs or forwards the queued commands that no longer wait for an earlier command on their slots. The connection's loop calls this
/// after each batch of pipelined requests, and whenever the loop is woken. `unsent_bytes` is the length of the socket's output buffer.
pub(crate) fn start_queued(shared: &Rc<ConnectionState>, unsent_bytes: usize) {
    shared.output.unsent_bytes.set(unsent_bytes);
    if shared.has_any_queued() {
        forward::start(shared);
    }
    shared.routing.arrival_ms.set(0);
    // The loop sends the ready replies next.
    shared.finish_runs();
}

/// Resumes the commands that were paused because the client had too many unread replies. The connection's loop calls this after each
/// write to the socket, because no other event is certain to wake the connection.
pub(crate) fn resume_after_write(shared: &Rc<ConnectionState>, unsent_bytes: usize) {
    shared.output.unsent_bytes.set(unsent_bytes);
    shared.output.progress.raise();
    if shared.routing.is_paused.get() || shared.routing.is_retrying.get() {
        forward::start(shared);
    }
}
