//! The part of admission that concerns transactions across slots: makes commands and steps wait for the keys that intents have locked.

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::transaction::{AnchorView, LockRequester, LockRival, LockVerdict};
use annulet_commands::{CommandTable, Flags, UNWATCH_KEYS, visit_keys};
use annulet_net::clock;
use annulet_store::{CommitAttempt, Entries, KeyLock, KeyLocks, WaiterKind};
use tokio::sync::watch;

use super::call::{Call, NotRun};
use super::step::{FinishAction, Step, StepRefusal, arrival_at};
use crate::node::Node;
use crate::state::slots::SlotLock;
use crate::state::stall::Stall;
use crate::util::notify;

/// Why the key locks or the anchor do not admit a call.
pub(super) enum LockRefusal {
    NotRun(NotRun),
    Step(StepRefusal),
}

/// AWAIT looks at its keys at least this often, in milliseconds. That renews its places before they are swept, and notices a new owner.
const RENEWAL_MS: u64 = 80;

/// What a stalled request waits for. It has to be created before the request is tried, so that no change is missed.
///
/// Thousands of transactions may wait for one key, so AWAIT is woken only when its turn has come.
pub(crate) struct Wakeups {
    changes: watch::Receiver<u64>,
    turn: Option<watch::Receiver<u64>>,
}

impl Wakeups {
    pub(crate) fn new(node: &Node, step: Option<&Step>) -> Self {
        let turn = match step {
            Some(Step::Await { arrival }) => {
                Some(node.slots.transactions.turn(*arrival).subscribe())
            }
            _ => None,
        };
        Self { changes: node.slots.changes(), turn }
    }

    /// Forgets the changes so far, because the request is about to be tried.
    pub(crate) fn reset(&mut self) {
        self.changes.mark_unchanged();
        self.turn.iter_mut().for_each(watch::Receiver::mark_unchanged);
    }

    /// Waits until a request that has met `stall` should be tried again, or until a boot time in milliseconds.
    pub(crate) async fn wait(&mut self, stall: Option<Stall>, deadline: u64) {
        match &mut self.turn {
            Some(turn) if stall == Some(Stall::KeyLock) => {
                notify::for_change(turn, deadline.min(clock::boot_millis() + RENEWAL_MS)).await
            }
            _ => notify::for_change(&mut self.changes, deadline).await,
        };
    }
}

/// Checks a call against the ledgers of its locked slots, and gives it a place in their queues if it has to wait. Returns the locks that
/// it needs in each slot.
#[inline(never)]
pub(super) fn check(
    node: &Node,
    call: &Call<'_>,
    is_readmitted: bool,
    guards: &mut [SlotLock<'_>],
) -> Result<Vec<KeyLocks>, LockRefusal> {
    let (requester, arrival) = match call.step {
        Some(Step::Finish { action: FinishAction::Ask, attempt, .. })
            if !anchor_view(node, attempt).may_answer() =>
        {
            return Err(LockRefusal::NotRun(NotRun::NotOwner));
        }
        Some(Step::Finish { .. }) => return Ok(Vec::new()),
        Some(Step::Decide { attempt, .. })
            if !anchor_view(node, attempt).may_decide() && !mutant::is(Mutant::M101) =>
        {
            return Err(LockRefusal::Step(StepRefusal::Denied));
        }
        Some(Step::Prepare { attempt, .. } | Step::Decide { attempt, .. }) => {
            (LockRequester::Holder, attempt.arrival)
        }
        Some(Step::Await { arrival }) => (LockRequester::Waiter, *arrival),
        Some(Step::Read { .. }) | None => {
            (LockRequester::Command, arrival_at(call.now.0 * 1000, 0))
        }
    };
    let is_command = requester == LockRequester::Command;
    let kind = match (is_command, is_readmitted) {
        (false, _) => WaiterKind::Step,
        (true, false) => WaiterKind::Command,
        (true, true) => WaiterKind::Readmitted,
    };
    let takes_locks = matches!(call.step, Some(Step::Prepare { .. }));
    if !takes_locks && !guards.iter().any(SlotLock::has_ledger)
        || is_command && mutant::is(Mutant::M100)
    {
        return Ok(Vec::new());
    }
    let locks = needed_locks(call, guards);
    // DECIDE keeps no key for any time, so it starves nobody. If it gave way, the queue of a hot anchor would never end.
    let ignores_queue = matches!(call.step, Some(Step::Decide { .. }));
    let verdict = |guard: &SlotLock<'_>, locks| {
        let rivals =
            guard.rivals(locks).map(|(arrival, is_holder)| LockRival { arrival, is_holder });
        requester.verdict(arrival, rivals.filter(|it| it.is_holder || !ignores_queue))
    };
    let mut must_wait = false;
    for (guard, locks) in guards.iter().zip(&locks).filter(|(it, _)| it.has_ledger()) {
        match verdict(guard, locks) {
            LockVerdict::Proceed => {}
            LockVerdict::Die => return Err(LockRefusal::Step(StepRefusal::Conflict(guard.slot()))),
            LockVerdict::Wait => must_wait = true,
        }
    }
    if must_wait {
        // Under the slots' locks, which the end of an intent takes too. So that end sees this place, and wakes the request. A step has a
        // place in all its slots, or small transactions could overtake a large one for ever.
        for (guard, locks) in
            guards.iter_mut().zip(&locks).filter(|(it, _)| !is_command || it.has_ledger())
        {
            guard.entries().join_queue(arrival, kind, locks);
        }
        return Err(LockRefusal::NotRun(NotRun::Stalled(Stall::KeyLock)));
    }
    // A step keeps its places until it has run or is released, because it may have to be admitted again.
    if is_command {
        for (guard, locks) in guards.iter_mut().zip(&locks).filter(|(it, _)| it.has_ledger()) {
            let mut entries = guard.entries();
            if entries.leave_queue(arrival, kind, locks) {
                wake_queue(node, &entries);
            }
        }
    }
    Ok(locks)
}

/// Wakes the requests that may go on, after an intent or a place in the queue of a slot has ended.
pub(super) fn wake_queue(node: &Node, entries: &Entries<'_>) {
    if entries.has_queue() {
        node.slots.wake_waiting();
        entries
            .next_in_queue()
            .for_each(|arrival| node.slots.transactions.turn(arrival).send_modify(|_| ()));
    }
}

/// Returns what this node knows about an attempt. The answer is final while the anchor is locked, because ASK and a change of the
/// owner take that lock, and because a topology reaches the slots before it is published.
fn anchor_view(node: &Node, attempt: &CommitAttempt) -> AnchorView {
    AnchorView {
        attempt_version: attempt.topology,
        known_version: node.topology.view().version(),
        owned_since: node.slots.fence.owned_since(attempt.anchor),
        has_denied: node.slots.transactions.has_denied(attempt.id),
    }
}

/// Returns the locks that a call needs in each of its slots.
fn needed_locks(call: &Call<'_>, guards: &[SlotLock<'_>]) -> Vec<KeyLocks> {
    let mut locks = vec![KeyLocks::new(); guards.len()];
    let spec = call.spec;
    // Only keys of sharded databases are ever locked.
    if call.db.is_unsharded() && !spec.flags.contains(Flags::ALL_DATABASES)
        || std::ptr::eq(spec, &UNWATCH_KEYS)
    {
        return locks;
    }
    if spec.is_flush() {
        locks.iter_mut().for_each(|it| it.push(KeyLock::new(None, true)));
    }
    visit_keys(&CommandTable, spec, call.args, |key, may_change, uses_others| {
        if let Ok(index) = guards.binary_search_by_key(&call.db.slot_of(key), SlotLock::slot) {
            locks[index].push(KeyLock::new((!uses_others).then_some(key), may_change));
        }
    });
    for locks in locks.iter_mut().filter(|it| it.len() > 1) {
        locks.sort_unstable();
        locks.dedup();
    }
    locks
}
