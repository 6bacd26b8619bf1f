//! The steps of an interactive transaction at the owner of its keys, which keeps a [`Workspace`] in each of their slots.
//!
//! Admission has checked that the workspaces which the coordinator knows of still exist, and that the new locks have no rival.

use std::mem::take;

use annulet_commands::{CallMode, CommandTable, Context, Outcome, Trial, exec_abort, visit_keys};
use annulet_net::clock;
use annulet_resp::{Error, Reply};
use annulet_store::{CommitAttempt, Entries, TransactionId, Workspace};

use super::call::{Call, disk_error, no_replicas};
use super::invocation::Invocation;
use super::key_locks::wake_queue;
use super::messages;
use super::step::FixedTime;
use super::supervisor::{self, RunMode};
use crate::durability::log_queue::LogQueue;

/// Applying more bytes of effects is too slow for a worker, because they may stem from very many small commands.
const FAST_EFFECTS_BYTES_MAX: usize = 256 * 1024;

/// Runs EXECUTE. After an error, the workspaces have gained no lock and no write.
pub(super) fn execute(
    invocation: &mut Invocation<'_>,
    (call, attempt, mode, time): (&Call<'_>, CommitAttempt, CallMode, Option<FixedTime>),
    context: &mut Context<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut trial = Trial { mode, is_single: call.keys().len() == 1, ..Trial::default() };
    let mut needs_keys = false;
    let now = time.map_or(call.now, |it| it.for_owner(call.now));
    // Outside the ledger, the locks of a workspace do not keep its own keys from expiring.
    for entries in context.slots() {
        let workspace = entries.take_workspace(attempt.id);
        let mut workspace = workspace.unwrap_or_else(|| Workspace::new(attempt, now));
        workspace.has_fixed_time = time.is_some();
        needs_keys |= !workspace.record.effects.is_empty() || entries.spilled_bytes() > 0;
        trial.workspaces.push(workspace);
    }
    let slots = context.slots();
    visit_keys(&CommandTable, call.spec, call.args, |key, _, _| {
        // Only earlier writes and spilled values leave something to install.
        trial.keys.extend(needs_keys.then(|| key.to_vec()));
        if let Ok(index) = slots.binary_search_by_key(&call.db.slot_of(key), Entries::slot) {
            trial.workspaces[index].note_deadline(&slots[index], call.db, key);
        }
    });
    trial.keys.sort_unstable();
    trial.keys.dedup();
    let outcome = supervisor::run(invocation, call, context, reply, RunMode::Trial(&mut trial));
    if outcome.is_ok() {
        let locks = take(&mut invocation.deferred.get_or_insert_default().locks);
        trial.workspaces.iter_mut().zip(locks).for_each(|(it, locks)| it.add_locks(locks));
        trial.events.retain(|event| match mode {
            CallMode::Write { .. } => true,
            // A key that a read has found expired is removed later.
            CallMode::Read => event.name == "keymiss",
            CallMode::Probe | CallMode::Committed => false,
        });
        // An event leaves with the writes of its slot, which keeps the order of each key's events.
        for event in trial.events {
            let slot = call.db.slot_of(&event.key);
            let index = context.slots().binary_search_by_key(&slot, Entries::slot).unwrap_or(0);
            let messages = invocation.node.pubsub.key_events.messages(vec![event]);
            trial.workspaces[index].record.payload.append(&mut messages::encode(&messages));
        }
        trial
            .workspaces
            .iter_mut()
            .for_each(|it| it.record.is_slow |= invocation.offloaded.is_some());
    }
    for (entries, mut workspace) in context.slots().iter_mut().zip(trial.workspaces) {
        workspace.used_ms = clock::boot_millis();
        entries.put_workspace(workspace);
    }
    outcome
}

/// Runs PREPARE: turns each workspace with writes into an intent. The others end here, because their transaction needs no further lock.
pub(super) fn prepare(
    invocation: &mut Invocation<'_>,
    (call, attempt): (&Call<'_>, &CommitAttempt),
    context: &mut Context<'_>,
) -> Outcome {
    let id = attempt.id;
    let is_slow = check_writes(invocation, (call, id), context.slots())?;
    for entries in context.slots() {
        let Some(Workspace { mut record, .. }) = entries.take_workspace(id) else { continue };
        if record.effects.is_empty() {
            messages::publish(invocation, &record.payload);
            wake_queue(invocation.node, entries);
        } else {
            // Only now is the anchor known.
            (record.attempt, record.is_slow) = (*attempt, record.is_slow || is_slow);
            entries.open_ledger_record(record);
        }
    }
    Ok(())
}

/// Applies the workspaces of DECIDE, and publishes the messages of the transaction.
pub(super) fn apply(
    invocation: &mut Invocation<'_>,
    (call, id): (&Call<'_>, TransactionId),
    context: &mut Context<'_>,
) -> Outcome {
    if check_writes(invocation, (call, id), context.slots())? && invocation.offloaded.is_none() {
        return Err(Error::NeedsOffload);
    }
    context.apply_intents(id)?.iter().for_each(|payload| messages::publish(invocation, payload));
    messages::publish(invocation, call.args.get(1).unwrap_or_default());
    context.slots().iter().for_each(|entries| wake_queue(invocation.node, entries));
    Ok(())
}

/// Fails if the workspaces have writes that this node has to refuse by now. Returns whether applying them is slow.
fn check_writes(
    invocation: &Invocation<'_>,
    (call, id): (&Call<'_>, TransactionId),
    slots: &[Entries<'_>],
) -> Result<bool, Error> {
    let durability = &invocation.node.durability;
    let mut bytes = 0;
    for entries in slots {
        let Some(record) = entries.intent(id).filter(|it| !it.effects.is_empty()) else { continue };
        if let Some(fault) = durability.log().and_then(LogQueue::fault) {
            return Err(disk_error(call, fault));
        }
        if durability.replication.lacks_replicas(entries.slot()) {
            return Err(exec_abort(&no_replicas()));
        }
        bytes += record.effects.len();
    }
    Ok(bytes > FAST_EFFECTS_BYTES_MAX)
}
