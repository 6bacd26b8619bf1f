//! Serves blocked requests, such as BLPOP, when their keys have changed.
//!
//! The thread that has changed a key does this after it has unlocked the slot. It tries the requests in the order of their arrival.
//! The task of each request [waits](super::blocking) for the outcome.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use annulet_resp::Reply;
use annulet_store::KeyChange;
use bytes::BytesMut;

use super::admission::admit;
use super::call::{Call, NotRun, RequestHead, is_null};
use super::locked_slots::LockedSlots;
use crate::blocked_clients::{BlockedRequest, DbKey, Waiter, WaiterState};
use crate::exec::invoke::Invocation;
use crate::gated::Gated;
use crate::node::Node;
use crate::state::slots::paused::PauseMode;
use crate::state::stats::Completion;

/// The outcome of running a blocking request once.
pub(super) enum Attempt {
    Served(Completion),
    /// The request has found no element.
    Waiting,
    /// The request is too slow for a worker, and has had no effect.
    Offloaded,
    /// The reply needs a credit of this many bytes, so the request has had no effect.
    NeedsCredit(u32),
}

/// Runs a request once, unless it has waited and nothing has come for it.
pub(super) fn run(locked: &mut LockedSlots<'_, '_>, request: &BlockedRequest) -> Attempt {
    let call = call_of(request);
    let mut reply = BytesMut::new();
    if request.has_waited
        && (request.cancellation.is_cancelled()
            || !call.spec.ends_wait(&mut locked.context(&call), call.args))
    {
        return Attempt::Waiting;
    }
    match locked.run(&call, &mut Reply::new(&mut reply, request.version)) {
        Ok(()) if is_null(&reply) => Attempt::Waiting,
        Ok(()) => Attempt::Served(Completion {
            reply,
            report: std::mem::take(&mut locked.invocation.report),
        }),
        Err(NotRun::NeedsCredit(bytes)) => Attempt::NeedsCredit(bytes),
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
    serve_keys(node, node.blocked.awaited(changes).into());
}

/// Tries a request, after those that arrived earlier if it would take an element from them.
///
/// A request that `is_timing_out` does not wait behind one that lacks credit. Otherwise it would report that there is no element.
pub(super) fn retry(node: &Node, waiter: &Waiter, is_timing_out: bool) {
    let mut keys = VecDeque::new();
    if waiter.request.spec.takes_awaited() {
        keys.extend(waiter.request.keys());
    } else if !waiter.request.keys().all(|key| node.blocked.defer(&key)) {
        try_serve(node, waiter, None, &mut keys);
    }
    serve_keys(node, keys);
    if is_timing_out && waiter.was_skipped.swap(false, Relaxed) {
        let mut keys = VecDeque::new();
        try_serve(node, waiter, None, &mut keys);
        serve_keys(node, keys);
    }
}

pub(super) fn serve_keys(node: &Node, mut keys: VecDeque<DbKey>) {
    while let Some(key) = keys.pop_front() {
        let mut last = None;
        let mut step = QueueStep::Next;
        // Checked after each request too, which may have been offloaded.
        while !node.blocked.defer(&key)
            && step != QueueStep::Stop
            && let Some(waiter) = node.blocked.next(&key, last)
        {
            last = Some(waiter.request.since);
            match step {
                QueueStep::Next => step = try_serve(node, &waiter, Some(&key), &mut keys),
                // Later writes stay asleep, so that one large element does not send them all back to their nodes.
                QueueStep::Declined if waiter.request.spec.is_write() => {
                    waiter.was_skipped.store(true, Relaxed)
                }
                _ => waiter.wake.notify_one(),
            }
        }
    }
}

/// How to go on in the queue of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueStep {
    /// Try the next request.
    Next,
    /// Nothing is left for later requests.
    Stop,
    /// The request lacks credit, and will be sent again. When it has run, the next request is tried. If it never returns, a later
    /// request finds the element at its [regular check](super::blocking::CHECK_INTERVAL).
    Declined,
    /// The slot is unavailable: the tasks of all requests try again when that has changed.
    WakeAll,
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
    let Ok(has_more) = tried else {
        waiter.wake.notify_one();
        return QueueStep::WakeAll;
    };
    // The state has been locked throughout, so no other thread has seen it between the run and this line.
    *state = match attempt {
        Attempt::Served(done) => WaiterState::Served(Gated::new(done, invocation.take_hold())),
        Attempt::Waiting => WaiterState::Waiting,
        Attempt::Offloaded => WaiterState::Offloaded,
        Attempt::NeedsCredit(bytes) => WaiterState::NeedsCredit(bytes),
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
        WaiterState::NeedsCredit(_) => QueueStep::Declined,
        _ => QueueStep::Next,
    }
}

pub(super) fn head_of(request: &BlockedRequest) -> RequestHead {
    RequestHead { spec: request.spec, db: request.db, version: request.version }
}

pub(super) fn call_of(request: &BlockedRequest) -> Call<'_> {
    Call {
        is_blocked: request.has_waited,
        dedup: request.dedup.as_ref(),
        tracker_id: request.tracker_id,
        routed_by: request.routed_by,
        reply_credit: request.reply_credit,
        ..head_of(request).call(request.args.as_args())
    }
}

/// Returns whether the node of the client may no longer wait for the answer to a request, because it has sent a retry or has
/// not renewed its lease.
pub(super) fn is_given_up(node: &Node, request: &BlockedRequest) -> bool {
    request.lacks_lease()
        || request.dedup.as_ref().is_some_and(|it| node.durability.dedup.is_fenced(it))
}

/// Returns whether the node of the client has left the cluster, was declared dead, or is out of service.
pub(super) fn is_orphaned(node: &Node, request: &BlockedRequest) -> bool {
    request.origin.as_ref().is_some_and(|origin| !node.topology.view().is_in_service(origin))
}
