//! The part of admission that concerns transactions across slots: makes commands and steps wait for the keys that intents and workspaces have locked.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::transaction::{AnchorView, LockRequester, LockRival, LockVerdict};
use annulet_commands::{CommandTable, UNWATCH_KEYS, visit_keys};
use annulet_net::clock;
use annulet_store::{CommitAttempt, Entries, KeyLock, KeyLocks, TransactionId};
use tokio::sync::watch;

use super::call::{Call, NotRun};
use super::invocation::Invocation;
use super::step::{FinishAction, Step, StepRefusal, arrival_at};
use crate::node::Node;
use crate::state::slots::SlotLock;
use crate::state::slots::transactions::Renewal;
use crate::state::stall::Stall;
use crate::util::notify;

/// Why the key locks or the anchor do not admit a call.
pub(super) enum LockRefusal {
    NotRun(NotRun),
    /// The holder of a key runs a script that has exceeded `busy-reply-threshold`.
    BusyScript,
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

/// Checks a call against the ledgers of its locked slots, and gives it a place in their queues if it is going to wait. If it may run, the
/// invocation gets the locks that EXECUTE or PREPARE takes, and the place that the call [leaves](leave_queues) when it has run.
#[inline(never)]
pub(super) fn check(
    invocation: &mut Invocation<'_>,
    call: &Call<'_>,
    guards: &mut [SlotLock<'_>],
) -> Result<(), LockRefusal> {
    let node = invocation.node;
    let Some((requester, arrival, own)) = requester(node, call, guards)? else { return Ok(()) };
    let is_command = requester == LockRequester::Command;
    let takes_locks = matches!(call.step, Some(Step::Execute { .. } | Step::Prepare { .. }));
    if !takes_locks && !guards.iter().any(SlotLock::has_ledger)
        || is_command && mutant::is(Mutant::M100)
    {
        return Ok(());
    }
    let mut locks = needed_locks(call, guards);
    for (guard, locks) in guards.iter().zip(&mut locks) {
        own.and_then(|id| guard.workspace(id)).inspect(|it| it.retain_missing(locks));
    }
    // A holder that renews its workspaces is slow but alive, so it is awaited like a slow command.
    let holders =
        guards.iter().zip(&locks).flat_map(|(guard, locks)| guard.rival_workspaces(locks));
    let others = holders.filter(|id| Some(*id) != own);
    let stall = match others.filter_map(|id| node.slots.transactions.renewal(id)).max() {
        Some(Renewal::BusyScript) if !call.is_blocked => return Err(LockRefusal::BusyScript),
        Some(_) => LockRefusal::NotRun(NotRun::Stalled(Stall::Busy)),
        None => LockRefusal::NotRun(NotRun::Stalled(Stall::KeyLock)),
    };
    // DECIDE keeps no key for any time, so it starves nobody. If it gave way, the queue of a hot anchor would never end.
    let ignores_queue = matches!(call.step, Some(Step::Decide { .. }));
    let verdict = |guard: &SlotLock<'_>, locks| {
        let rivals =
            guard.rivals(locks, own).map(|(arrival, is_holder)| LockRival { arrival, is_holder });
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
    // A command has no lasting arrival, so the commands that need the same locks share a place.
    let place = || match is_command {
        true => BuildHasherDefault::<DefaultHasher>::new().hash_one(&locks),
        false => arrival,
    };
    if must_wait {
        // The holder is likely to change the key, and a read that waited on each of its nodes might never get its turn on all of them.
        if matches!(call.step, Some(Step::Read { since, .. }) if *since != u64::MAX) {
            return Err(LockRefusal::Step(StepRefusal::Changed));
        }
        if !call.waits_for_locks {
            return Err(stall);
        }
        let id = place();
        // Under the slots' locks, which the end of an intent takes too. So that end sees this place, and wakes the request. A step has a
        // place in all its slots, or small transactions could overtake a large one for ever.
        for (guard, locks) in
            guards.iter_mut().zip(&locks).filter(|(it, _)| !is_command || it.has_ledger())
        {
            guard.entries().join_queue(id, arrival, locks);
        }
        return Err(stall);
    }
    // AWAIT keeps its places for the next attempt of its transaction.
    if requester != LockRequester::Waiter && guards.iter_mut().any(|it| it.entries().has_queue()) {
        invocation.deferred.get_or_insert_default().queue_place = Some(place());
    }
    if takes_locks {
        invocation.deferred.get_or_insert_default().locks = locks;
    }
    Ok(())
}

/// Returns how a call asks for its locks: as what, with which arrival, and as which attempt. Returns `None` if it needs no further lock.
fn requester(
    node: &Node,
    call: &Call<'_>,
    guards: &[SlotLock<'_>],
) -> Result<Option<(LockRequester, u64, Option<TransactionId>)>, LockRefusal> {
    let (attempt, workspaces) = match call.step {
        Some(Step::Finish { action: FinishAction::Ask, attempt, .. })
            if !anchor_view(node, attempt).may_answer() =>
        {
            return Err(LockRefusal::NotRun(NotRun::NotOwner));
        }
        Some(Step::Finish { .. }) => return Ok(None),
        Some(Step::Decide { attempt, .. })
            if !anchor_view(node, attempt).may_decide() && !mutant::is(Mutant::M101) =>
        {
            return Err(LockRefusal::Step(StepRefusal::Denied));
        }
        Some(
            Step::Execute { attempt, workspaces, .. }
            | Step::Prepare { attempt, workspaces, .. }
            | Step::Decide { attempt, workspaces, .. },
        ) => (attempt, workspaces),
        Some(Step::Await { arrival }) => return Ok(Some((LockRequester::Waiter, *arrival, None))),
        Some(Step::Read { .. }) | None => {
            return Ok(Some((LockRequester::Command, arrival_at(call.now.0 * 1000, 0), None)));
        }
    };
    // A node that has lost a slot and got it back may still have the workspace, whose locks did not hold meanwhile (R39).
    let is_intact = |guard: &SlotLock<'_>| {
        guard.workspace(attempt.id).is_some()
            && node.slots.fence.owned_since(guard.slot()) <= attempt.topology
    };
    let mut known = guards.iter().filter(|it| workspaces.binary_search(&it.slot()).is_ok());
    if !known.all(is_intact) && !mutant::is(Mutant::M104) {
        return Err(LockRefusal::Step(StepRefusal::Denied));
    }
    // A later call may have missed a key with the same deadline (R41).
    let mut own = guards.iter().filter_map(|it| it.workspace(attempt.id));
    if own.any(|it| it.is_outdated(call.now)) {
        return Err(LockRefusal::Step(StepRefusal::Expired));
    }
    let has_command = call.step.is_some_and(|it| it.slots().is_none());
    Ok(has_command.then_some((LockRequester::Holder, attempt.arrival, Some(attempt.id))))
}

/// Ends the places of a request that has run.
#[cold]
pub(super) fn leave_queues(node: &Node, id: u64, guards: &mut [SlotLock<'_>]) {
    for mut entries in guards.iter_mut().filter(|it| it.has_ledger()).map(SlotLock::entries) {
        if entries.leave_queue(id) {
            wake_queue(node, &entries);
        }
    }
}

/// Wakes the requests that may go on, after an intent or a place in the queue of a slot has ended.
pub(crate) fn wake_queue(node: &Node, entries: &Entries<'_>) {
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
    if std::ptr::eq(spec, &UNWATCH_KEYS) {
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
