//! Starts, commits and aborts slot migrations.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use annulet_ring::{Epoch, NodeId, NodeRef, Slot, SlotSet};

use super::fallback_replicas::FallbackSync;
use super::plan::MigrationBatch;
use super::{
    BATCH_BYTES, BATCHES_IN_FLIGHT_PER_SOURCE, BATCHES_IN_FLIGHT_PER_TARGET,
    BUSY_COMMANDS_PER_SECOND, Coordinator, DRAIN_BACKOFF_MAX_MS, LinkId,
    MIGRATION_BACKOFF_FIRST_MS, MIGRATION_BACKOFF_MAX_MS, MIGRATION_OVERDUE_MS, Member,
    SLOTS_PER_BATCH_MAX, SLOTS_PER_BUSY_BATCH_MAX, SLOTS_PER_HANDOVER_BATCH_MAX,
};
use crate::message::{
    AbortCause, AttemptId, Load, MigrationKind, MigrationOrder, SlotsAtEpoch, ToNode,
};
use crate::mutant::{self, Mutant};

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

impl Coordinator {
    /// Starts as many batches as the limits of sources and targets allow.
    pub(super) fn start_migrations(&mut self, now_ms: u64) {
        while let Some(pair) = self.next_pair(now_ms) {
            self.start_batch(now_ms, pair);
        }
        while let Some(FallbackSync { pair, fallback, slots }) = self.next_fallback_sync(now_ms) {
            self.plan.remove_waiting(&pair, &slots);
            let kind = MigrationKind::FullSync;
            self.order_batch(now_ms, kind, &(pair.0, fallback), slots, Some(pair.1));
        }
    }

    /// Returns whether a node may be the source of a further batch.
    pub(super) fn may_send_batch(&self, id: &NodeId) -> bool {
        let leaving = self.plan.under_way.values().filter(|batch| batch.source.id == *id);
        self.members.get(id).is_some_and(Member::can_migrate)
            && leaving.count() < BATCHES_IN_FLIGHT_PER_SOURCE
    }

    /// Returns whether a node may be the target of a further batch.
    pub(super) fn may_receive_batch(&self, id: &NodeId) -> bool {
        let arriving = self.plan.under_way.values().filter(|batch| batch.target.id == *id);
        self.members.get(id).is_some_and(Member::can_migrate)
            && arriving.count() < BATCHES_IN_FLIGHT_PER_TARGET
    }

    /// Returns the pair of nodes that moves next: the one whose source sends the fewest batches, and of those the one
    /// with the most slots to move.
    fn next_pair(&self, now_ms: u64) -> Option<(NodeId, NodeId)> {
        if self.plan.waiting.is_empty() {
            return None;
        }
        let mut leaving = BTreeMap::new();
        let mut arriving = BTreeMap::new();
        for batch in self.plan.under_way.values() {
            *leaving.entry(&batch.source.id).or_insert(0) += 1;
            *arriving.entry(&batch.target.id).or_insert(0) += 1;
        }
        let count = |of: &BTreeMap<&NodeId, usize>, id: &NodeId| of.get(id).copied().unwrap_or(0);
        let ready = |id: &NodeId| self.members.get(id).is_some_and(Member::can_migrate);
        let open = |pair: &(NodeId, NodeId)| {
            let (source, target) = pair;
            count(&leaving, source) < BATCHES_IN_FLIGHT_PER_SOURCE
                && count(&arriving, target) < BATCHES_IN_FLIGHT_PER_TARGET
                && !self.plan.is_switchover_paused(now_ms, pair)
                && (!self.plan.is_paused(now_ms, pair)
                    || self.waiting_switchovers(pair).next().is_some())
                && ready(source)
                && ready(target)
                && (self.members[source].has_share() || !self.plan.is_vacating(now_ms, target))
        };
        let pairs = self.plan.waiting.iter().filter(|(pair, _)| open(pair));
        let next =
            pairs.min_by_key(|(pair, slots)| (count(&leaving, &pair.0), Reverse(slots.len())));
        next.map(|(pair, _)| pair.clone())
    }

    /// Returns the waiting slots of a pair whose next migration is a switchover.
    fn waiting_switchovers(&self, pair: &(NodeId, NodeId)) -> impl Iterator<Item = Slot> {
        let slots = self.plan.waiting.get(pair).into_iter().flat_map(SlotSet::iter);
        slots.filter(|&slot| {
            self.next_migration(slot).is_some_and(|it| it.kind == MigrationKind::Switchover)
        })
    }

    fn start_batch(&mut self, now_ms: u64, pair: (NodeId, NodeId)) {
        let Some(source) = self.members.get(&pair.0) else { return };
        let slots_max = match source.info.is_restarting {
            true => SLOTS_PER_HANDOVER_BATCH_MAX,
            false => slots_per_batch(&source.load, self.slots.owned(&pair.0)),
        };
        let eligible = match self.plan.is_paused(now_ms, &pair) {
            true => self.waiting_switchovers(&pair).collect(),
            false => self.plan.waiting.get(&pair).cloned().unwrap_or_default(),
        };
        let mut slots = self.plan.take_waiting(&pair, &eligible, slots_max);
        // A batch is of one kind: that of its first slot.
        let kind_of = |slot| self.next_migration(slot).map(|next| next.kind);
        let Some(kind) = slots.iter().find_map(kind_of) else { return };
        let others: SlotSet = slots.iter().filter(|&slot| kind_of(slot) != Some(kind)).collect();
        if !others.is_empty() {
            slots.difference_with(&others);
            self.plan.waiting.entry(pair.clone()).or_default().union_with(&others);
        }
        self.order_batch(now_ms, kind, &pair, slots, None);
    }

    /// Tells a source to migrate slots that were taken from the waiting ones. Both nodes must have a link.
    fn order_batch(
        &mut self,
        now_ms: u64,
        kind: MigrationKind,
        pair: &(NodeId, NodeId),
        slots: SlotSet,
        fallback_for: Option<NodeId>,
    ) {
        let (Some(source), Some(target)) = (self.members.get(&pair.0), self.members.get(&pair.1))
        else {
            return;
        };
        let Some(link) = source.link else { return };
        let overcommit_bytes = self.overcommit_bytes(source, target, &slots);
        // A target whose fault is not known here yet should refuse: the next plan may have a better one.
        let is_urgent = kind == MigrationKind::Move
            && target.is_spill_unwritable()
            && slots.iter().any(|slot| self.are_all_holders_stopping(slot));
        let may_evict = kind != MigrationKind::FullSync || self.may_evict_for_replica(&pair.1);
        self.plan.attempts += 1;
        let attempt =
            AttemptId { generation: self.identity.generation, number: self.plan.attempts };
        let source = source.node().clone();
        let target = target.node().clone();
        let message = ToNode::Migrate(MigrationOrder {
            attempt,
            kind,
            target: target.clone(),
            slots: slots.clone(),
            overcommit_bytes,
            is_urgent,
            may_evict,
        });
        let batch = MigrationBatch {
            kind,
            source,
            target,
            fallback_for,
            slots,
            started_ms: now_ms,
            overdue_noted: false,
        };
        self.plan.under_way.insert(attempt, batch);
        self.send(link, message);
    }

    /// Returns whether the owner and every replica of a slot are stopping, so that it is lost unless it moves.
    fn are_all_holders_stopping(&self, slot: Slot) -> bool {
        let mut holders = self.slots.get(slot).holders().filter_map(|it| self.members.get(&it.id));
        holders.all(|member| member.load.is_stopping)
    }

    /// Handles a request to commit: all slots of the batch get the new owner or replica, or none.
    pub(super) fn commit(
        &mut self,
        now_ms: u64,
        link: LinkId,
        sender: &NodeRef,
        attempt: AttemptId,
        target: &NodeRef,
        slots: &[SlotsAtEpoch],
    ) {
        if let Err(fault) = self.check_commit(sender, attempt, target, slots) {
            self.log_info(format!(
                "migration {attempt} of {sender} to {target} is not committed: {fault}"
            ));
            return self.query(link, sender, attempt, slots);
        }
        let Some(batch) = self.plan.under_way.remove(&attempt) else { return };
        if let Some(member) = self.members.get_mut(&target.id) {
            // The import has replaced these copies from disk.
            batch.slots.iter().for_each(|slot| _ = member.restored.remove(&slot));
        }
        for slot in batch.slots.iter() {
            let mut record = self.slots.get(slot).clone();
            if batch.kind == MigrationKind::FullSync {
                record.replicas.push(target.clone());
            } else {
                // The source has everything, so the number of copies does not fall.
                record.replicas.retain(|replica| replica != target);
                record.replicas.extend(record.owner.replace(target.clone()));
                record.attempt = Some(attempt);
            }
            self.remove_surplus_replicas(slot, &mut record);
            self.decide(slot, record);
        }
        self.plan.done += batch.slots.len();
        self.balancer.note_commit(&batch.slots);
        self.plan.reset_backoff(&batch.pair());
        self.plan.failed_slots.retain(|slot, _| !batch.slots.contains(*slot));
        let took_ms = now_ms.saturating_sub(batch.started_ms);
        let done = self.plan.done;
        let total = self.plan.total;
        self.log_debug(format!(
            "slots {}: {sender} -> {target} committed by migration {attempt} after {took_ms} ms ({done} of {total})",
            batch.slots
        ));
        // The slots may need a replica next, or the plan has changed since the batch was started.
        if batch.slots.iter().any(|slot| self.next_migration(slot).is_some()) {
            self.plan_migrations();
        }
        if self.plan.done == self.plan.total {
            self.log_info(format!("all {total} slots have migrated"));
        }
    }

    /// Compares a request to commit with the record of the attempt (R1).
    fn check_commit(
        &self,
        sender: &NodeRef,
        attempt: AttemptId,
        target: &NodeRef,
        slots: &[SlotsAtEpoch],
    ) -> Result<(), CommitError> {
        let batch = self.plan.under_way.get(&attempt).ok_or(CommitError::UnknownAttempt)?;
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
        let member = self.members.get(&target.id).filter(|member| is_same(member.node()));
        let member = member.ok_or_else(|| CommitError::TargetLeft(target.clone()))?;
        // It may be dead, and its import lost, while the source still has everything.
        if !member.can_migrate() {
            return Err(CommitError::TargetUnreachable(target.clone()));
        }
        let mut named = SlotSet::new();
        for SlotsAtEpoch { slots, epoch } in slots {
            for slot in slots.iter() {
                let record = self.slots.get(slot);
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
    pub(super) fn abort(
        &mut self,
        now_ms: u64,
        sender: &NodeRef,
        attempt: AttemptId,
        reason: &str,
        cause: AbortCause,
    ) {
        let Some(batch) = self.plan.under_way.get(&attempt).filter(|batch| batch.source == *sender)
        else {
            return;
        };
        // Switchovers ignore the backoff of a full target, so a refused one needs the backoff of its pair.
        let cause = if batch.kind == MigrationKind::Switchover { AbortCause::Other } else { cause };
        let pair = batch.pair();
        let target = batch.target.clone();
        let slots = batch.slots.clone();
        let reason = reason.escape_debug().to_string();
        let max_ms = if self.is_restarting(sender) {
            HANDOVER_BACKOFF_MS
        } else if self.draining().is_empty() {
            MIGRATION_BACKOFF_MAX_MS
        } else {
            DRAIN_BACKOFF_MAX_MS
        };
        let is_fallback = batch.fallback_for.is_some();
        let backoff_ms = if is_fallback {
            self.plan.backoff_fallback(now_ms, pair, reason.clone())
        } else {
            // The short backoff of a handover does not show whether earlier migrations have failed.
            let is_repeated = self.is_restarting(sender) && self.plan.has_backoff(&pair);
            let backoff_ms = self.plan.backoff(now_ms, pair, cause, max_ms, reason.clone());
            let is_first = !is_repeated && backoff_ms <= MIGRATION_BACKOFF_FIRST_MS;
            if cause == AbortCause::Other || slots.intersects(&self.plan.placement.large) {
                self.plan.record_failure(attempt, &slots, is_first);
            }
            backoff_ms
        };
        self.log_info(format!(
            "migration {attempt} of {sender} to {target} was aborted: {reason}; retrying in {backoff_ms} ms"
        ));
        self.abort_slots_where(|number, _| number == attempt);
        match cause {
            AbortCause::TargetFull if !is_fallback => self.replan(),
            AbortCause::TargetFull | AbortCause::Other => self.plan_migrations(),
        }
        // A drain is not stuck while a fallback node can still be tried.
        if !self.draining().is_empty() && !self.are_decisions_paused() {
            self.start_migrations(now_ms);
        }
        self.cancel_stuck_drains();
    }

    /// Handles a source that is in doubt, or has aborted after the freeze. The slots that it still owns get a higher epoch, which
    /// ends the attempt. In any case, the source gets the configuration of all named slots (R3).
    pub(super) fn query(
        &mut self,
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
                let record = self.slots.get(slot);
                record.owner.as_ref() == Some(sender) && record.epoch <= *epoch
            }));
        }
        let own = self.plan.under_way.get(&attempt).is_some_and(|batch| batch.source == *sender);
        let aborted = self.abort_slots_where(|number, batch| {
            (own && number == attempt)
                || (batch.source == *sender && batch.slots.intersects(&doubtful))
        });
        doubtful.difference_with(&aborted);
        for slot in doubtful.iter().filter(|_| !mutant::is(Mutant::M5)) {
            self.raise_epoch(slot);
        }
        self.plan_migrations();
        self.send_slot_config(link, named);
    }

    /// Aborts the migrations from and to an incarnation that is gone (R9).
    pub(super) fn abort_migrations_of(&mut self, gone: &NodeRef) {
        let forgets_target = mutant::is(Mutant::M12);
        // This node may have caused the earlier failures, so no slot has to move alone any more.
        self.plan.failed_slots.clear();
        self.abort_where(|batch| {
            batch.source == *gone || (batch.target == *gone && !forgets_target)
        });
    }

    /// Aborts the migrations for which `choose` returns true. Their slots keep their owners, under higher epochs, which
    /// voids the attempt at its source and its target (R1).
    pub(super) fn abort_where(&mut self, choose: impl Fn(&MigrationBatch) -> bool) {
        self.abort_slots_where(|_, batch| choose(batch));
    }

    fn abort_slots_where(
        &mut self,
        choose: impl Fn(AttemptId, &MigrationBatch) -> bool,
    ) -> SlotSet {
        let mut slots = SlotSet::new();
        if mutant::is(Mutant::M5) {
            return slots;
        }
        self.plan.under_way.retain(|&attempt, batch| {
            let chosen = choose(attempt, batch);
            if chosen {
                slots.union_with(&batch.slots);
            }
            !chosen
        });
        self.balancer.note_abort(&slots);
        let all: Vec<Slot> = slots.iter().collect();
        for slot in all {
            self.raise_epoch(slot);
        }
        slots
    }

    pub(super) fn log_overdue_migrations(&mut self, now_ms: u64) {
        let mut overdue = Vec::new();
        for (attempt, batch) in &mut self.plan.under_way {
            if !batch.overdue_noted && now_ms >= batch.started_ms + MIGRATION_OVERDUE_MS {
                batch.overdue_noted = true;
                overdue.push(format!(
                    "migration {attempt} of {} to {} has been running for more than {} s",
                    batch.source,
                    batch.target,
                    MIGRATION_OVERDUE_MS / 1000
                ));
            }
        }
        for text in overdue {
            self.log_info(text);
        }
    }
}

/// Returns the number of slots in a batch for a source with this load and number of slots: as many as have
/// [`BATCH_BYTES`], and few while it is busy.
pub(super) fn slots_per_batch(load: &Load, owned: usize) -> usize {
    let slots_max = match load.commands_per_second > BUSY_COMMANDS_PER_SECOND {
        true => SLOTS_PER_BUSY_BATCH_MAX,
        false => SLOTS_PER_BATCH_MAX,
    };
    let slot_bytes = (load.used_bytes / owned.max(1) as u64).max(1);
    (BATCH_BYTES / slot_bytes).clamp(1, slots_max as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_slots_go_by_the_dozen_and_heavy_ones_alone() {
        let of = |used_bytes, commands_per_second, owned| {
            let load = Load { used_bytes, commands_per_second, ..Load::default() };
            slots_per_batch(&load, owned)
        };
        assert_eq!(of(0, 0, 16384), SLOTS_PER_BATCH_MAX, "nothing to copy");
        assert_eq!(of(112_000_000, 0, 16384), SLOTS_PER_BATCH_MAX);
        assert_eq!(of(112_000_000, BUSY_COMMANDS_PER_SECOND + 1, 16384), SLOTS_PER_BUSY_BATCH_MAX);
        assert_eq!(of(16384 * BATCH_BYTES / 10, 0, 16384), 10);
        assert_eq!(of(16384 * BATCH_BYTES / 10, u64::MAX, 16384), 10);
        assert_eq!(of(u64::MAX, 0, 16384), 1);
        assert_eq!(of(1000, 0, 0), SLOTS_PER_BATCH_MAX, "it has not said what it has");
    }
}
