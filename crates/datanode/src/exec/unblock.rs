//! Serves blocked requests, such as BLPOP, when their keys have changed.
//!
//! The thread that has changed a key does this after it has unlocked the slot. It tries the requests in the order of their arrival.
//! The task of each request [waits](super::blocking) for the outcome.

use std::collections::VecDeque;

use annulet_cluster::mutant::{self, Mutant};
use annulet_resp::Reply;
use annulet_resp::encoded::is_null;
use annulet_store::KeyChange;
use bytes::BytesMut;

use super::admission::{Refusal, admit};
use super::call::{Call, NotRun, RequestHead};
use super::locked_slots::LockedSlots;
use crate::blocked_clients::{BlockedRequest, DbKey, SharedCompletion, Waiter, WaiterState};
use crate::exec::invocation::Invocation;
use crate::gated::Gated;
use crate::node::Node;
use crate::state::clients::reply_room::{ReplyClass, ReplyPriority};
use crate::state::slots::paused::PauseMode;
use crate::state::stats::Completion;

/// The outcome of running a blocking request once.
pub(super) enum Attempt {
    Served(SharedCompletion),
    /// The request only reports elements, and has found enough for this many clients.
    Reported(usize),
    /// The request has found no element.
    Waiting,
    /// The request is too slow for a worker, and has had no effect.
    Offloaded,
    /// The request has just arrived, and has to wait for room for its reply.
    Stalled,
}

/// Runs a request once, unless it has waited and nothing has come for it.
pub(super) fn run(locked: &mut LockedSlots<'_, '_>, request: &BlockedRequest) -> Attempt {
    let call = call_of(request);
    if request.only_reports {
        let available = call.spec.available(&mut locked.context(&call), call.args);
        let is_wanted = available > 0 && !request.cancellation.is_cancelled();
        return if is_wanted { Attempt::Reported(available) } else { Attempt::Waiting };
    }
    let mut reply = BytesMut::new();
    if request.has_waited
        && (request.cancellation.is_cancelled()
            || !call.spec.ends_wait(&mut locked.context(&call), call.args))
    {
        return Attempt::Waiting;
    }
    match locked.run(&call, &mut Reply::new(&mut reply, request.version)) {
        Ok(()) if is_null(&reply) => Attempt::Waiting,
        Ok(()) => {
            let done = Completion { reply, report: std::mem::take(&mut locked.invocation.report) };
            Attempt::Served(locked.invocation.node.blocked.share(request.spec, done.into()))
        }
        Err(NotRun::Stalled(_)) => Attempt::Stalled,
        Err(_) => {
            // No other client may see the elements before the offload begins. `WaiterGuard` ends the pause.
            let node = locked.invocation.node;
            let slot = locked.guards[0].slot();
            node.slots.pause(slot, PauseMode::All);
            node.blocked.begin_offload(slot);
            Attempt::Offloaded
        }
    }
}

/// Serves the requests that are blocked on keys that have changed. No slot may be locked.
#[inline(never)]
pub(super) fn serve(node: &Node, changes: Vec<KeyChange>) {
    let _ = serve_keys(node, node.blocked.awaited(changes).into(), 0);
}

/// Serves the requests behind those that were told of an element, in case that element is still there. No slot may be locked.
pub(crate) fn serve_unclaimed(node: &Node) {
    let _ = serve_keys(node, node.blocked.take_unclaimed().into_iter().collect(), 0);
}

/// Tries a request, after those that arrived earlier if it would take an element from them. Fails if one of them is not admitted.
pub(super) fn retry(node: &Node, waiter: &Waiter) -> Result<(), Refusal> {
    let mut keys = VecDeque::new();
    if waiter.request.spec.takes_awaited() {
        keys.extend(waiter.request.keys());
    }
    let retried = keys.len();
    if retried == 0 && !waiter.request.keys().all(|key| node.blocked.defer(&key)) {
        try_serve(node, waiter, None, &mut keys);
    }
    serve_keys(node, keys, retried)
}

/// Serves the queues of `keys`. If a request is not admitted, wakes those behind it, and returns the reason.
///
/// The first `retried` keys have not changed. Their requests were woken before, and waking them on each try would never end.
pub(super) fn serve_keys(
    node: &Node,
    mut keys: VecDeque<DbKey>,
    mut retried: usize,
) -> Result<(), Refusal> {
    let mut outcome = Ok(());
    while let Some(key) = keys.pop_front() {
        let mut last = None;
        let mut step = QueueStep::Next;
        let mut reported = 0;
        // Checked after each request too, which may have been offloaded.
        while !node.blocked.defer(&key)
            && step != QueueStep::Stop
            && (step == QueueStep::Next || retried == 0)
            && let Some(waiter) = node.blocked.next(&key, last)
        {
            last = Some(waiter.request.since);
            match step {
                QueueStep::Next => step = try_serve(node, &waiter, Some(&key), &mut keys),
                _ => waiter.wake.notify_one(),
            }
            if let QueueStep::Reported(available) = step {
                reported += 1;
                step = if reported < available { QueueStep::Next } else { QueueStep::Stop };
                if !mutant::is(Mutant::M105) {
                    node.blocked.note_unclaimed(&key);
                }
            }
        }
        if let QueueStep::WakeAll(refusal) = step {
            outcome = Err(refusal);
        }
        retried = retried.saturating_sub(1);
    }
    outcome
}

/// How to go on in the queue of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueStep {
    /// Try the next request.
    Next,
    /// The request was told that the key has enough for this many clients, and has taken nothing yet.
    Reported(usize),
    /// Nothing is left for later requests.
    Stop,
    /// The slot is unavailable: the tasks of all requests try again when that has changed.
    WakeAll(Refusal),
}

/// Tries to serve a request in the queue of `key`. Adds the keys that it changes to `keys`.
fn try_serve(
    node: &Node,
    waiter: &Waiter,
    key: Option<&DbKey>,
    keys: &mut VecDeque<DbKey>,
) -> QueueStep {
    let mut state = waiter.state.lock();
    let call = call_of(&waiter.request);
    match *state {
        WaiterState::Waiting if is_given_up(node, &waiter.request) => {
            // Its task ends the wait. The node of the client sends the request again if it still needs it.
            waiter.wake.notify_one();
            return QueueStep::Next;
        }
        WaiterState::Waiting if !is_orphaned(node, &waiter.request) => {}
        WaiterState::Offloaded => return QueueStep::Stop,
        _ => return QueueStep::Next,
    }
    let mut invocation = Invocation::new(node);
    let mut attempt = Attempt::Waiting;
    let tried = admit(&mut invocation, &call, &[waiter.slot], |locked| {
        // Offloads begin under this lock, so another thread may have begun one since the caller has checked.
        if key.is_some_and(|key| node.blocked.defer(key)) {
            return false;
        }
        attempt = run(locked, &waiter.request);
        key.is_some_and(|(_, key)| locked.context(&call).exists(key))
    });
    let has_more = match tried {
        Ok(has_more) => has_more,
        Err(refusal) => {
            waiter.wake.notify_one();
            return QueueStep::WakeAll(refusal);
        }
    };
    // The state has been locked throughout, so no other thread has seen it between the run and this line.
    *state = match attempt {
        Attempt::Reported(available) => {
            *state = WaiterState::Served(Gated::already_released(Completion::default().into()));
            waiter.wake.notify_one();
            return QueueStep::Reported(available);
        }
        Attempt::Served(done) => WaiterState::Served(Gated::new(done, invocation.take_hold())),
        Attempt::Waiting | Attempt::Stalled => WaiterState::Waiting,
        Attempt::Offloaded => WaiterState::Offloaded,
    };
    if let WaiterState::Waiting = *state {
        // Reading as a consumer changes a stream, but gives the other requests nothing new.
        return if has_more { QueueStep::Next } else { QueueStep::Stop };
    }
    // Served by the caller's loop: `finish` would recurse, with this request locked.
    let deferred = invocation.deferred.take().unwrap_or_default();
    keys.extend(node.blocked.awaited(deferred.changes));
    node.memory.free_large(deferred.garbage);
    waiter.wake.notify_one();
    match *state {
        WaiterState::Offloaded => QueueStep::Stop,
        _ => QueueStep::Next,
    }
}

pub(super) fn head_of(request: &BlockedRequest) -> RequestHead {
    RequestHead { spec: request.spec, db: request.db, version: request.version }
}

/// Returns the priority of a request. A blocking command begins only when all earlier replies of its connection are ready.
pub(super) fn priority_of(request: &BlockedRequest) -> ReplyPriority {
    ReplyPriority::Next(ReplyClass::of(request.spec.is_write()))
}

pub(super) fn call_of(request: &BlockedRequest) -> Call<'_> {
    Call {
        is_blocked: request.has_waited,
        dedup: request.dedup.as_ref(),
        tracker_id: request.tracker_id,
        routed_by: request.routed_by,
        priority: priority_of(request),
        ..head_of(request).call(request.args.as_args())
    }
}

/// Returns whether the node of the client may no longer wait for the answer to a request, because it has sent a retry, has
/// not renewed its lease, or is about to follow a switch of the database.
pub(super) fn is_given_up(node: &Node, request: &BlockedRequest) -> bool {
    request.lacks_lease()
        || !node.memory.commands.databases.current(request.db).is_identical(request.db)
        || request.dedup.as_ref().is_some_and(|it| node.durability.dedup.is_fenced(it))
}

/// Returns whether the node of the client has left the cluster, was declared dead, or is out of service.
pub(super) fn is_orphaned(node: &Node, request: &BlockedRequest) -> bool {
    request.origin.as_ref().is_some_and(|origin| !node.topology.view().is_in_service(origin))
}
