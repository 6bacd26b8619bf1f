//! Blocking commands such as BLPOP, at the node that owns the slot.
//!
//! A request that finds no element joins the queues of its keys while its slot is locked, and the slot records from
//! then on which keys change. After a command has changed such a key and unlocked the slot, the blocked requests are
//! tried in order of arrival, until the key has no element left. Only then is the command answered.
//!
//! A request waits as long as this node owns the slot. Then the node of the client sends it again with its original time
//! of arrival, to the node that owns the slot by then.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use annulet_commands::{BlockingSpec, Run};
use annulet_net::clock;
use annulet_resp::encoded::is_null;
use annulet_resp::{Error, OwnedArgs, Reply, Version};
use annulet_ring::Slot;
use annulet_store::SpilledValue;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Sleep;

use super::admission::{Refusal, admit};
use super::call::{Call, NotRun, OwnedCall, Slots};
use super::load::PinnedValues;
use super::locked_slots::LockedSlots;
use super::offload;
use super::unblock::{
    Attempt, call_of, head_of, is_given_up, is_orphaned, priority_of, retry, run, serve_keys,
};
use crate::blocked_clients::{BlockedRequest, SharedCompletion, Waiter, WaiterState};
use crate::exec::invocation::Invocation;
use crate::gated::{Gated, Hold};
use crate::memory::spill;
use crate::node::Node;
use crate::state::slots::paused::PauseMode;
use crate::state::stats::{CallReport, Completion};

/// How often a request is tried although no command has changed its keys: they may have expired or been flushed. The node of the
/// client is told as often that the request still waits.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// The outcome of one turn of waiting.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WaitOutcome<R = SharedCompletion> {
    /// The command has its reply.
    Reply(R),
    /// No element has come yet, or the slot has migrated: repeat the request with these arguments.
    Again(OwnedArgs),
    /// The command has not run: the slot is in doubt, or another node owns it.
    NotRun,
}

/// Runs a request whose keys are all in `slot`. If its reply is null, waits for another one, for `budget_ms` at most and
/// until it is cancelled.
pub(crate) async fn wait(
    node: &Arc<Node>,
    slot: Slot,
    request: BlockedRequest,
    budget_ms: u64,
) -> WaitOutcome {
    let spec = request.spec;
    let end_ms = clock::boot_millis().saturating_add(budget_ms);
    let mut blocked_micros = 0;
    match wait_for_element(node, slot, request, budget_ms, &mut blocked_micros).await {
        WaitOutcome::Reply(done) => {
            let opened = done.open(&node.pubsub, &node.network, spec.is_write()).await;
            let failed = |error| Completion::error(&error, CallReport::default()).into();
            let mut done = opened.unwrap_or_else(failed);
            done.report.blocked_micros = blocked_micros;
            WaitOutcome::Reply(done)
        }
        // The client may be told next that there is no element, which only the owner can know.
        WaitOutcome::Again(args)
            if node.durability.replication.is_gating() || node.durability.log().is_some() =>
        {
            match node.durability.confirm_read(&node.slots, slot).await {
                // A former owner has no replicas to ask, so its answer must not pass for a timeout.
                Ok(()) if node.slots.holds(slot) || clock::boot_millis() < end_ms => {
                    WaitOutcome::Again(args)
                }
                Ok(()) | Err(_) => WaitOutcome::NotRun,
            }
        }
        WaitOutcome::Again(args) => WaitOutcome::Again(args),
        WaitOutcome::NotRun => WaitOutcome::NotRun,
    }
}

/// Does the work of [`wait`], but returns a reply that may still have to wait for replicas. Sets `blocked_micros` to the time for
/// which the request has waited for an element.
async fn wait_for_element(
    node: &Arc<Node>,
    slot: Slot,
    request: BlockedRequest,
    budget_ms: u64,
    blocked_micros: &mut u32,
) -> WaitOutcome<Gated<SharedCompletion>> {
    let mut changes = node.slots.changes();
    let mut turn = None;
    let mut pinned = PinnedValues::default();
    let is_retry = request.dedup.is_some_and(|dedup| dedup.lost.is_some());
    let mut timeout = pin!(tokio::time::sleep(Duration::from_millis(budget_ms)));
    let waiter = loop {
        if request.lacks_lease() {
            return WaitOutcome::NotRun;
        }
        let refuses_writes = (has_disk_fault(node)
            || node.durability.replication.lacks_replicas(slot))
            && node.slots.holds(slot);
        // A retry is not refused: `-OOM` or `-BUSY` would say that it did not run.
        let mut call = call_of(&request);
        call.is_blocked |= is_retry;
        let mut invocation = Invocation::new(node);
        let admitted =
            admit(&mut invocation, &call, &[slot], |locked| match locked.replay(&call) {
                Some(reply) => {
                    Arrival::Served(Completion { reply, report: CallReport::default() }.into())
                }
                None => run_or_enqueue(locked, request.clone()),
            });
        let hold = invocation.finish();
        match admitted {
            Ok(Arrival::Served(done)) => return WaitOutcome::Reply(Gated::new(done, hold)),
            Ok(Arrival::Stalled) => {}
            Ok(Arrival::Enqueued(waiter)) => break waiter,
            Ok(Arrival::Missing(values)) => {
                pinned.add(node, values, true).await;
                match request.cancellation.is_cancelled() {
                    true => return WaitOutcome::NotRun,
                    false => continue,
                }
            }
            Err(Refusal::NotRun(NotRun::Stalled(stall)))
                if refuses_writes || stall.ends_by_itself(node.network.has_namenode()) => {}
            // The node of the client sends the request again, to its new slot.
            Err(Refusal::ModeSwitched) => return WaitOutcome::NotRun,
            Err(refusal) => return refuse(refusal, &call, request.version, hold),
        }
        pinned = PinnedValues::default();
        tokio::select! {
            biased;
            () = request.cancellation.cancelled() => return WaitOutcome::NotRun,
            () = &mut timeout, if refuses_writes => {
                // Only a request that has found its keys empty before may end with a null.
                return if request.has_waited && !is_retry { WaitOutcome::Again(request.args) } else { WaitOutcome::NotRun };
            }
            // Requests that wait for the slot get it in their order of arrival.
            first = node.blocked.arrivals(slot).lock_owned(), if turn.is_none() => turn = Some(first),
            _ = changes.changed(), if turn.is_some() => {}
        }
    };
    drop((request, turn, pinned));
    let _guard = WaiterGuard { node, waiter: &waiter };
    let began_nanos = clock::boot_nanos();
    let is_due = wait_in_queue(node, &waiter, timeout).await;
    *blocked_micros = u32::try_from((clock::boot_nanos() - began_nanos) / 1000).unwrap_or(u32::MAX);
    let outcome = end_wait(node, slot, &waiter).await;
    if is_due && matches!(outcome, WaitOutcome::Again(_)) {
        // The requests behind this one may have waited only for it.
        let _ = retry(node, &waiter);
    }
    outcome
}

/// Waits until a queued request has been served, has timed out, or cannot be served at this node any more. Returns whether
/// another try was due.
async fn wait_in_queue(node: &Node, waiter: &Waiter, mut timeout: Pin<&mut Sleep>) -> bool {
    let Waiter { ref request, slot, .. } = *waiter;
    let mut changes = node.slots.changes();
    let mut state_changes = node.slots.state_changes();
    let mut is_due = false;
    let mut is_woken = false;
    let mut next_check = pin!(tokio::time::sleep(CHECK_INTERVAL));
    while matches!(*waiter.state.lock(), WaiterState::Waiting)
        && node.slots.holds(slot)
        && !node.slots.fence.rejects(slot, request.routed_by)
        && !is_orphaned(node, request)
        && !is_given_up(node, request)
    {
        // An unavailable slot becomes available with a change, which ends the wait below.
        let mut will_be_admitted = false;
        if is_due {
            let admitted = admit(&mut Invocation::new(node), &call_of(request), &[slot], |_| ());
            match admitted.and_then(|()| retry(node, waiter)) {
                Ok(()) => (is_due, is_woken) = (false, false),
                Err(Refusal::NotRun(NotRun::Stalled(stall))) => {
                    will_be_admitted = stall.ends_by_itself(node.network.has_namenode())
                }
                Err(_) => {}
            }
        }
        // An element may have come in time, and backpressure has kept it from this request. A faulty disk's backpressure may never end.
        let is_delayed = is_woken && will_be_admitted && !has_disk_fault(node);
        tokio::select! {
            biased;
            () = waiter.wake.notified() => (is_due, is_woken) = (true, true),
            () = &mut timeout, if !is_delayed => break,
            () = request.cancellation.cancelled() => break,
            _ = state_changes.changed() => {}
            // The request may wait for read leases too, if it was not admitted.
            _ = changes.changed(), if is_due => {}
            () = &mut next_check => {
                is_due = true;
                next_check.set(tokio::time::sleep(CHECK_INTERVAL));
            }
        }
        if predates_replica(node, slot, request) {
            break;
        }
    }
    is_due
}

fn has_disk_fault(node: &Node) -> bool {
    node.durability.log().is_some_and(|log| log.fault().is_some())
}

/// Returns the outcome of a request that was not admitted: an error reply if the refusal is final, and otherwise no reply.
fn refuse(
    refusal: Refusal,
    call: &Call<'_>,
    version: Version,
    hold: Hold,
) -> WaitOutcome<Gated<SharedCompletion>> {
    let mut done = Completion::default();
    let answered =
        refusal.answer(&mut done.report, call, &mut Reply::new(&mut done.reply, version));
    answered.map_or(WaitOutcome::NotRun, |()| WaitOutcome::Reply(Gated::new(done.into(), hold)))
}

/// Returns the outcome of a wait that is over. Runs the request if its element has come, but it could not run on a worker.
async fn end_wait(
    node: &Arc<Node>,
    slot: Slot,
    waiter: &Waiter,
) -> WaitOutcome<Gated<SharedCompletion>> {
    let request = &waiter.request;
    {
        // The lock waits for a try that is under way on another thread, and no further one follows.
        let mut state = waiter.state.lock();
        match std::mem::replace(&mut *state, WaiterState::Ended) {
            WaiterState::Served(done) => return WaitOutcome::Reply(done),
            WaiterState::Offloaded => *state = WaiterState::Offloaded,
            WaiterState::Waiting | WaiterState::Ended => {
                return WaitOutcome::Again(request.args.clone());
            }
        }
    }
    let head = head_of(request);
    let args = request.args.clone();
    let dedup = request.dedup.map(Box::new);
    let call = OwnedCall {
        step: None,
        head,
        args,
        is_blocked: true,
        dedup,
        tracker_id: request.tracker_id,
        routed_by: request.routed_by,
        priority: priority_of(request),
    };
    let deadline =
        || if request.cancellation.is_cancelled() || request.lacks_lease() { 0 } else { u64::MAX };
    match offload::run(node, call, Slots::from([slot]), deadline).await {
        // An offloaded command has waited for its hold already.
        Ok(done) if !is_null(&done.reply) => WaitOutcome::Reply(Gated::already_released(
            node.blocked.share(request.spec, done.into()),
        )),
        Ok(_) => WaitOutcome::Again(request.args.clone()),
        Err(_) => WaitOutcome::NotRun,
    }
}

/// The outcome of the first attempt to run a blocking request.
enum Arrival {
    Served(SharedCompletion),
    Enqueued(Arc<Waiter>),
    /// The request has had no effect, and has to wait for room for its reply.
    Stalled,
    /// The request has had no effect, and needs these spilled values.
    Missing(Vec<SpilledValue>),
}

/// Runs a request that has just arrived, or else adds it to the queues of its keys.
fn run_or_enqueue(locked: &mut LockedSlots<'_, '_>, mut request: BlockedRequest) -> Arrival {
    let node = locked.invocation.node;
    let slot = locked.guards[0].slot();
    if node.memory.spill.is_some() {
        // Loaded first: an offload would pause the slot for the time of the read.
        let mut context = locked.context(&call_of(&request));
        context.limit_cost();
        context.set_limits(&node.memory.commands);
        if !request.has_waited && spill::is_overdrawn(&node.memory) {
            context.refuse_loads();
        }
        match context.load_values(request.spec, request.args.as_args()) {
            Ok(()) => {}
            Err(Error::NeedsOffload) => return Arrival::Missing(context.take_missing_values()),
            Err(error) => {
                return Arrival::Served(Completion::error(&error, CallReport::rejected()).into());
            }
        }
    }
    if let Run::Blocking(BlockingSpec { pin: Some(pin), .. }) = request.spec.run {
        request.args = pin(&mut locked.context(&call_of(&request)), request.args.as_args());
    }
    // An element may belong to a client that has waited for longer, and is just about to get it.
    let has_earlier =
        |key| node.blocked.next(&key, None).is_some_and(|it| it.request.since < request.since);
    let is_behind = request.spec.takes_awaited()
        && request.keys().any(has_earlier)
        && request.spec.ends_wait(&mut locked.context(&call_of(&request)), request.args.as_args());
    let state = match if is_behind { Attempt::Waiting } else { run(locked, &request) } {
        Attempt::Served(done) => return Arrival::Served(done),
        Attempt::Reported(_) => return Arrival::Served(Completion::default().into()),
        Attempt::Stalled => return Arrival::Stalled,
        Attempt::Waiting => WaiterState::Waiting,
        Attempt::Offloaded => WaiterState::Offloaded,
    };
    request.has_waited = true;
    let waiter = Arc::new(Waiter { request, slot, state: Mutex::new(state), wake: Notify::new() });
    node.blocked.insert(&waiter);
    locked.collect_changes();
    if is_behind {
        waiter.wake.notify_one();
    }
    Arrival::Enqueued(waiter)
}

/// Returns whether a forwarded request was sent before the slot got its newest replica, which could not answer a retry of it. Such a
/// request is sent anew.
fn predates_replica(node: &Node, slot: Slot, request: &BlockedRequest) -> bool {
    let sent_at = request.dedup.map_or(0, |dedup| dedup.sent.topology);
    request.origin.is_some()
        && node.durability.replication.is_gating()
        && sent_at < node.durability.replication.attached_at(slot)
}

/// Removes a request from the queues when its wait ends, also if its task is dropped.
struct WaiterGuard<'a> {
    node: &'a Node,
    waiter: &'a Arc<Waiter>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        let state = std::mem::replace(&mut *self.waiter.state.lock(), WaiterState::Ended);
        self.node.blocked.remove(self.waiter);
        if let WaiterState::Offloaded = state {
            let mut keys = self.node.blocked.end_offload(self.waiter.slot);
            keys.extend(self.waiter.request.keys());
            let _ = serve_keys(self.node, keys.into_iter().collect(), 0);
            self.node.slots.resume(self.waiter.slot, PauseMode::All);
        }
    }
}
