//! Commits and aborts the migrations whose sources ask for that.

use annulet_ring::{Epoch, NodeRef, Slot, SlotSet};

use super::surplus_replicas::Trimmer;
use crate::coordinator::api::LinkId;
use crate::coordinator::planner::next_migration;
use crate::coordinator::state::{
    BackoffScope, DRAIN_BACKOFF_MAX_MS, Leader, MIGRATION_BACKOFF_MAX_MS,
};
use crate::message::{AbortCause, AttemptId, MigrationKind, SlotsAtEpoch};
use crate::mutant::{self, Mutant};
use crate::protection::ProtectedSlots;

/// The pause after an aborted switchover of a restarting node, in milliseconds. Its whole handover has only a few seconds.
const HANDOVER_BACKOFF_MS: u64 = 50;

/// Why a request to commit a migration is void. The message continues a log line that names the migration.
#[derive(Debug, thiserror::Error)]
enum CommitError {
    #[error("no such migration is in progress")]
    UnknownAttempt,
    #[error("its source is {0}")]
    OtherSource(NodeRef),
    #[error("its target is {0}")]
    OtherTarget(NodeRef),
    #[error("{0} is not a member")]
    TargetLeft(NodeRef),
    #[error("{0} has no link or does not answer")]
    TargetUnreachable(NodeRef),
    #[error("slot {slot} is at epoch {current}, not {named}, or not its own")]
    SlotChanged { slot: Slot, current: Epoch, named: Epoch },
    #[error("it names slots {named} instead of {planned}")]
    OtherSlots { named: Box<SlotSet>, planned: Box<SlotSet> },
}

/// Handles a request to commit: all slots of the batch get the new owner or replica, or none.
pub(crate) fn commit(
    leader: &mut Leader<'_>,
    now_ms: u64,
    link: LinkId,
    sender: &NodeRef,
    attempt: AttemptId,
    target: &NodeRef,
    slots: &[SlotsAtEpoch],
) {
    if let Err(fault) = check_commit(leader, sender, attempt, target, slots) {
        leader.cluster.log_info(format!(
            "migration {attempt} of {sender} to {target} is not committed: {fault}"
        ));
        return query(leader, link, sender, attempt, slots);
    }
    debug_assert!(
        !leader.migrations.is_queue_outdated,
        "a commit is the first decision of its step"
    );
    let Some(batch) = leader.migrations.under_way.remove(&attempt) else { return };
    if let Some(member) = leader.cluster.members.get_mut(&target.id) {
        // The import has replaced these copies from disk.
        batch.slots.iter().for_each(|slot| _ = member.restored.remove(&slot));
    }
    let of_source = leader.cluster.members.get(&sender.id).map(|it| it.protection.slots);
    let passed_on = batch.slots.iter().map(|it| of_source.unwrap_or_default().passed_on_with(it));
    leader.cluster.protect(&target.id, passed_on.fold(ProtectedSlots::NONE, ProtectedSlots::union));
    let trimmer = Trimmer::new(leader);
    for slot in batch.slots.iter() {
        let mut record = leader.cluster.slots.get(slot).clone();
        if batch.kind == MigrationKind::FullSync {
            record.replicas.push(target.clone());
        } else {
            // The source has everything, so the number of copies does not fall.
            record.replicas.retain(|replica| replica != target);
            record.replicas.extend(record.owner.replace(target.clone()));
            record.attempt = Some(attempt);
        }
        let record = trimmer.trim(leader, slot, record);
        leader.decide(slot, record);
    }
    leader.migrations.done += batch.slots.len();
    leader.migrations.backoffs.reset(batch.route());
    leader.migrations.failed_slots.retain(|slot, _| !batch.slots.contains(*slot));
    let took_ms = now_ms.saturating_sub(batch.started_ms);
    let done = leader.migrations.done;
    let total = leader.migrations.total;
    leader.cluster.log_debug(format!(
        "slots {}: {sender} -> {target} committed by migration {attempt} after {took_ms} ms ({done} of {total}), because {}",
        batch.slots, batch.reason
    ));
    // The slots may need a replica next, or the plan has changed since the batch was started. Otherwise the queue is still right.
    let needs_more =
        batch.slots.iter().any(|slot| next_migration(leader.cluster, leader.plan, slot).is_some());
    leader.migrations.is_queue_outdated = needs_more;
    if !needs_more && leader.migrations.is_idle() {
        leader.cluster.log_info(format!("all {total} slots have migrated"));
    }
}

/// Compares a request to commit with the record of the attempt (R1).
fn check_commit(
    leader: &Leader<'_>,
    sender: &NodeRef,
    attempt: AttemptId,
    target: &NodeRef,
    slots: &[SlotsAtEpoch],
) -> Result<(), CommitError> {
    let batch = leader.migrations.under_way.get(&attempt).ok_or(CommitError::UnknownAttempt)?;
    if batch.source != *sender {
        return Err(CommitError::OtherSource(batch.source.clone()));
    }
    let is_same = |node: &NodeRef| match mutant::is(Mutant::M12) {
        true => node.id == target.id,
        false => node == target,
    };
    if !is_same(&batch.target) {
        return Err(CommitError::OtherTarget(batch.target.clone()));
    }
    let member = leader.cluster.members.get(&target.id).filter(|member| is_same(member.node()));
    let member = member.ok_or_else(|| CommitError::TargetLeft(target.clone()))?;
    // It may be dead, and its import lost, while the source still has everything.
    if !member.is_reachable() {
        return Err(CommitError::TargetUnreachable(target.clone()));
    }
    let mut named = SlotSet::new();
    for SlotsAtEpoch { slots, epoch } in slots {
        for slot in slots.iter() {
            let record = leader.cluster.slots.get(slot);
            if record.owner.as_ref() != Some(sender) || record.epoch != *epoch {
                return Err(CommitError::SlotChanged {
                    slot,
                    current: record.epoch,
                    named: *epoch,
                });
            }
        }
        named.union_with(slots);
    }
    if named != batch.slots {
        return Err(CommitError::OtherSlots {
            named: named.into(),
            planned: batch.slots.clone().into(),
        });
    }
    Ok(())
}

/// Handles a migration that its source has aborted; none of its slots is in doubt.
pub(crate) fn abort(
    leader: &mut Leader<'_>,
    now_ms: u64,
    sender: &NodeRef,
    attempt: AttemptId,
    error: &str,
    cause: AbortCause,
) {
    let Leader { cluster, plan, migrations, .. } = leader;
    let Some(batch) = migrations.under_way.get(&attempt).filter(|it| it.source == *sender) else {
        return;
    };
    let is_planned = batch.fallback_for.is_none();
    // Switchovers ignore the back-off of a full target, so a refused one needs the back-off of its route.
    let is_target_full =
        cause == AbortCause::TargetFull && is_planned && batch.kind != MigrationKind::Switchover;
    let scope = match is_target_full {
        true => BackoffScope::FullTarget(batch.target.id.clone()),
        false if is_planned => BackoffScope::Route(batch.route()),
        false => BackoffScope::Fallback(batch.route()),
    };
    let has_drain = !cluster.draining().is_empty();
    let max_ms = if cluster.is_restarting(sender) && is_planned {
        HANDOVER_BACKOFF_MS
    } else if has_drain && is_planned {
        DRAIN_BACKOFF_MAX_MS
    } else {
        MIGRATION_BACKOFF_MAX_MS
    };
    let error = error.escape_debug().to_string();
    let backoff = migrations.backoffs.begin(now_ms, scope, max_ms, &error);
    let is_first = backoff.failures == 1;
    cluster.log_info(format!(
        "migration {attempt} of {sender} to {} was aborted: {error}; retrying in {} ms",
        batch.target,
        backoff.until_ms - now_ms
    ));
    if is_planned && (!is_target_full || batch.slots.intersects(&plan.placement.large)) {
        migrations.record_failure(attempt, &batch.slots.clone(), is_first);
    }
    migrations.may_drain_be_stuck = has_drain;
    migrations.has_new_refusal |= is_target_full;
    leader.abort_slots_where(|number, _| number == attempt);
}

/// Handles a source that is in doubt, or has aborted after the freeze. The slots that it still owns get a higher epoch, which
/// ends the attempt. In any case, the source gets the configuration of all named slots (R3).
pub(crate) fn query(
    leader: &mut Leader<'_>,
    link: LinkId,
    sender: &NodeRef,
    attempt: AttemptId,
    asked: &[SlotsAtEpoch],
) {
    let mut named = SlotSet::new();
    let mut doubtful = SlotSet::new();
    for SlotsAtEpoch { slots, epoch } in asked {
        named.union_with(slots);
        doubtful.extend(slots.iter().filter(|&slot| {
            let record = leader.cluster.slots.get(slot);
            record.owner.as_ref() == Some(sender) && record.epoch <= *epoch
        }));
    }
    let own =
        leader.migrations.under_way.get(&attempt).is_some_and(|batch| batch.source == *sender);
    let aborted = leader.abort_slots_where(|number, batch| {
        (own && number == attempt) || (batch.source == *sender && batch.slots.intersects(&doubtful))
    });
    doubtful.difference_with(&aborted);
    for slot in doubtful.iter().filter(|_| !mutant::is(Mutant::M5)) {
        leader.raise_epoch(slot);
    }
    leader.cluster.send_slot_config(link, named);
}
