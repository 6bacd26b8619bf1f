//! Runs the [steps](Step) of a request with keys in several slots, after admission has checked the [key locks](super::key_locks).

use std::mem::take;

use annulet_commands::{CommandTable, Context, Outcome, Trial, visit_keys};
use annulet_resp::Error;
use annulet_resp::Reply;
use annulet_resp::encoded::is_null;
use annulet_store::{CommitAttempt, KeyLocks, LedgerRecord};

use super::call::Call;
use super::invocation::Invocation;
use super::key_locks::wake_queue;
use super::step::{Decision, FinishAction, Step, StepRefusal};
use super::supervisor::{self, RunMode};
use super::{messages, workspaces};
use crate::node::Node;

/// A decision stores a reply of up to this many bytes. If a longer one is lost, the client gets `-INDETERMINATE`.
const STORED_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// Runs one step. After an error it has had no effect.
#[inline(never)]
pub(super) fn run(
    invocation: &mut Invocation<'_>,
    (call, step): (&Call<'_>, &Step),
    context: &mut Context<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let start = reply.position();
    // A null reply says that a watched key has changed.
    let is_aborted = |reply: &Reply<'_>| reply.whole_since(start).is_some_and(is_null);
    match step {
        Step::Read { since, .. } => {
            let outcome = match call.spec.runs_other_commands() {
                true => supervisor::run(invocation, call, context, reply, RunMode::Commit),
                false => annulet_commands::run(context, call.spec, call.args, reply),
            };
            if outcome.as_ref().is_err_and(Error::is_interruption) {
                return outcome;
            }
            step.check_reply(reply.bytes_since(start))?;
            // After the read, which stamps the keys that it finds expired. An error such as WRONGTYPE is a result too.
            if has_changed(invocation.node, call, context, *since) {
                return Err(StepRefusal::Changed.into());
            }
            outcome?;
        }
        Step::Await { .. } => reply.ok(),
        Step::Execute { attempt, mode, time, .. } => {
            workspaces::execute(invocation, (call, *attempt, *mode, *time), context, reply)?
        }
        Step::Prepare { attempt, workspaces, .. } if !workspaces.is_empty() => {
            workspaces::prepare(invocation, (call, attempt), context)?;
            reply.ok();
        }
        Step::Prepare { attempt, .. } => {
            let mut trial = Trial::default();
            supervisor::run(invocation, call, context, reply, RunMode::Trial(&mut trial))?;
            if !is_aborted(reply) {
                store_intents(invocation, context, *attempt, trial);
            }
        }
        Step::Decide { attempt, participants, workspaces, .. } => {
            if workspaces.is_empty() {
                supervisor::run(invocation, call, context, reply, RunMode::Commit)?;
            } else {
                workspaces::apply(invocation, (call, attempt.id), context)?;
                reply.ok();
            }
            let mut slots = context.slots().iter_mut();
            if let Some(anchor) = slots.find(|it| it.slot() == attempt.anchor && !is_aborted(reply))
            {
                let stored =
                    reply.whole_since(start).filter(|it| it.len() <= STORED_REPLY_BYTES_MAX);
                anchor.open_ledger_record(LedgerRecord {
                    attempt: *attempt,
                    is_slow: false,
                    locks: KeyLocks::new(),
                    payload: Decision::encode(participants, stored.unwrap_or_default()),
                    effects: Vec::new(),
                });
            }
        }
        Step::Finish { action, attempt, .. } => {
            finish(invocation, *action, attempt, context, reply)?
        }
    }
    Ok(())
}

/// Returns whether a key of a read may have changed since this node's tick reached `since`.
fn has_changed(node: &Node, call: &Call<'_>, context: &mut Context<'_>, since: u64) -> bool {
    let stamps = node.slots.keyspace().stamps();
    let mut has_changed = false;
    if context.slots().iter().any(|it| stamps.has_changed(since, it.slot(), None)) {
        visit_keys(&CommandTable, call.spec, call.args, |key, _, uses_others| {
            let slot = call.db.slot_of(key);
            has_changed |= stamps.has_changed(since, slot, (!uses_others).then_some(key));
        });
    }
    has_changed
}

/// Stores an intent in each slot, with the locks that admission has checked. The first intent keeps all messages, in their order.
fn store_intents(
    invocation: &mut Invocation<'_>,
    context: &mut Context<'_>,
    attempt: CommitAttempt,
    trial: Trial,
) {
    let deferred = invocation.deferred.get_or_insert_default();
    let mut messages = take(&mut deferred.messages);
    deferred.has_published = false;
    messages.append(&mut invocation.node.pubsub.key_events.messages(trial.events));
    let mut payload = messages::encode(&messages);
    let is_slow = invocation.offloaded.is_some();
    let locks = take(&mut deferred.locks);
    assert_eq!(locks.len(), trial.effects.len(), "a slot of a transaction has no locks");
    for ((entries, locks), effects) in context.slots().iter_mut().zip(locks).zip(trial.effects) {
        let payload = take(&mut payload);
        entries.open_ledger_record(LedgerRecord { attempt, is_slow, locks, payload, effects });
    }
}

fn finish(
    invocation: &mut Invocation<'_>,
    action: FinishAction,
    attempt: &CommitAttempt,
    context: &mut Context<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let node = invocation.node;

    match action {
        FinishAction::Ask => {
            match context.slots().first().and_then(|it| it.ledger_record(attempt.id)) {
                Some(decision) => reply.bulk(&decision.payload),
                None => {
                    node.slots.transactions.deny(attempt.id);
                    reply.null();
                }
            }
            return Ok(());
        }
        FinishAction::Apply => {
            for payload in context.apply_intents(attempt.id)? {
                messages::publish(invocation, &payload);
            }
        }
        FinishAction::Release => {
            for entries in context.slots() {
                entries.close_ledger_record(attempt.id);
                entries.take_workspace(attempt.id);
                // The place may be that of a step of the next attempt. That step has to take a new one, or nothing would wake it.
                if entries.leave_queue(attempt.arrival) {
                    node.slots.transactions.turn(attempt.arrival).send_modify(|_| ());
                    node.slots.wake_waiting();
                }
            }
        }
    }
    context.slots().iter().for_each(|entries| wake_queue(node, entries));
    reply.ok();
    Ok(())
}
