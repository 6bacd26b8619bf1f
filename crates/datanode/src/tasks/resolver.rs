//! Finishes the attempts of [transactions](annulet_cluster::transaction) whose coordinators have failed or are too slow.
//!
//! The task looks at the intents and decisions in the slots that this node owns. It also removes the places in the queues for key locks and
//! the workspaces that nobody renews, and serves the blocked clients behind one that was told of an element and has not taken it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::transaction::{CommitPhase, StepOutcome};
use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{CommitAttempt, TransactionId, Workspace};

use crate::exec::key_locks::wake_queue;
use crate::exec::step::FinishAction;
use crate::exec::unblock;
use crate::node::Node;
use crate::peer::steps::{DECISION_TRUSTED_MS, StepSender};
use crate::state::slots::transactions::WORKSPACE_LEASE_MS;
use crate::state::workers::Worker;
use crate::util::time_slice::TimeSlice;

/// How often the ledgers are examined.
const INTERVAL: Duration = Duration::from_millis(100);

/// The heat of the slots is halved after this many intervals.
const INTERVALS_PER_COOL_DOWN: u64 = 10;

/// A decision whose origin has not removed it is kept for this many milliseconds, because the origin may still ask for it.
const DECISION_KEPT_MS: u64 = 2 * DECISION_TRUSTED_MS;

/// `annulet status` names the anchor of an intent that has been in doubt for this many milliseconds beyond its patience.
const REPORTED_AFTER_MS: u64 = 1000;

/// An attempt that has records in this node's slots. All times are in milliseconds since boot.
struct OpenAttempt {
    seen_ms: u64,
    /// The time before which the attempt is not resolved again. It is the highest number while a task resolves it.
    next_ms: Cell<u64>,
    /// Whether the anchor has answered.
    is_known: Cell<bool>,
}

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>, worker: Rc<Worker>) {
    let work = async {
        let mut open = BTreeMap::new();
        let mut round = 0;
        loop {
            round += 1;
            tokio::time::sleep(INTERVAL).await;
            if node.slots.has_keyspace() {
                open = examine(&node, &worker, open).await;
                unblock::serve_unclaimed(&node);
            }
            if round % INTERVALS_PER_COOL_DOWN == 0 {
                node.slots.transactions.cool_down();
            }
        }
    };
    node.lifecycle.until_stopped(work).await;
}

/// Starts to resolve the attempts that are due. `before` is the result of the previous call.
async fn examine(
    node: &Arc<Node>,
    worker: &Rc<Worker>,
    mut before: BTreeMap<TransactionId, Rc<OpenAttempt>>,
) -> BTreeMap<TransactionId, Rc<OpenAttempt>> {
    let attempts = collect(node).await;
    let now_ms = clock::boot_millis();
    let view = node.topology.view();
    let mut open = BTreeMap::new();
    let mut intents = 0;
    let mut silent_anchor = None;
    for (id, (attempt, slots)) in attempts {
        let state = before.remove(&id).unwrap_or_else(|| {
            Rc::new(OpenAttempt { seen_ms: now_ms, next_ms: Cell::new(0), is_known: false.into() })
        });
        let own_intents = slots.iter().filter(|slot| **slot != attempt.anchor).count();
        intents += own_intents as u64;
        let due_ms = state.seen_ms + u64::from(attempt.patience_ms);
        if own_intents > 0 && !state.is_known.get() && now_ms >= due_ms + REPORTED_AFTER_MS {
            silent_anchor = Some(attempt.anchor);
        }
        let has_origin = view.members_in_service().any(|it| it.node.inc.0 as u64 == id.origin);
        if now_ms >= state.next_ms.get() && (now_ms >= due_ms || !has_origin) {
            state.next_ms.set(u64::MAX);
            let node = Arc::clone(node);
            let worker = Rc::clone(worker);
            let state = Rc::clone(&state);
            tokio::task::spawn_local(async move {
                let sender = StepSender { node: &node, worker: &worker, tracker_id: 0 };
                state.next_ms.set(resolve(sender, &attempt, slots, &state).await);
            });
        }
        open.insert(id, state);
    }
    let transactions = &node.slots.transactions;
    transactions.open_intents.store(intents, Relaxed);
    *transactions.silent_anchor.lock() = silent_anchor;
    open
}

/// Sweeps the queues and the workspaces, and returns the attempts that have records in this node's slots, each with those slots in ascending order.
async fn collect(node: &Node) -> BTreeMap<TransactionId, (CommitAttempt, Vec<Slot>)> {
    let mut attempts = BTreeMap::new();
    let mut has_queue = false;
    let is_abandoned = |workspace: &Workspace| {
        workspace.used_ms + WORKSPACE_LEASE_MS <= clock::boot_millis()
            && node.slots.transactions.renewal(workspace.record.attempt.id).is_none()
    };
    let mut time_slice = TimeSlice::new();
    for slot in node.slots.keyspace().slots_with_ledger() {
        if let Some(mut guard) = node.slots.lock(slot) {
            has_queue |= guard.entries().has_queue();
            if guard.entries().drop_workspaces(is_abandoned) | guard.entries().sweep_queue() {
                wake_queue(node, &guard.entries());
            }
            if guard.companion().serves() {
                for attempt in guard.entries().ledger_records().iter().map(|it| it.attempt) {
                    attempts.entry(attempt.id).or_insert((attempt, Vec::new())).1.push(slot);
                }
            }
        }
        time_slice.step().await;
    }
    if has_queue {
        // The requests that still wait renew their places.
        node.slots.wake_waiting();
    }
    attempts
}

/// Tries once to finish an attempt that has records in this node's `slots`. Returns when to try again.
async fn resolve(
    sender: StepSender<'_>,
    attempt: &CommitAttempt,
    mut slots: Vec<Slot>,
    state: &OpenAttempt,
) -> u64 {
    let Ok(decision) = sender.ask(attempt).await else { return 0 };
    state.is_known.set(true);
    let outcome = if decision.is_some() { StepOutcome::Accepted } else { StepOutcome::Refused };
    let (CommitPhase::Applying, Some(mut decision)) =
        (CommitPhase::Asking.after(outcome), decision)
    else {
        // A failure leaves the intents, so the next round finds them again.
        let _ = sender.finish(FinishAction::Release, attempt, &mut slots).await;
        return 0;
    };
    if sender.finish(FinishAction::Apply, attempt, &mut decision.participants).await.is_err() {
        return 0;
    }
    let kept_until_ms = state.seen_ms + DECISION_KEPT_MS;
    if slots.contains(&attempt.anchor) && clock::boot_millis() >= kept_until_ms {
        sender.forget(attempt);
    }
    kept_until_ms
}
