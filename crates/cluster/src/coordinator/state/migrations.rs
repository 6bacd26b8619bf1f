//! The migrations that wait and those that are in progress.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, NodeRef, Slot, SlotSet};

use super::backoffs::{Backoffs, Route};
use super::plan::{Placement, Reason};
use crate::message::{AttemptId, MigrationKind};

/// Waiting migrations, migrations in progress, and their progress.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Migrations {
    /// The queue: the slots by the route and the reason of their next migration. No set is empty.
    pub(crate) waiting: BTreeMap<(Route, Reason), SlotSet>,
    /// Whether `waiting` has to be computed again at the end of this step.
    pub(crate) is_queue_outdated: bool,
    pub(crate) under_way: BTreeMap<AttemptId, MigrationBatch>,
    pub(crate) backoffs: Backoffs,
    /// Slots of migrations that were aborted, with the number of the last attempt. They move after all others of their
    /// route, one by one, and those that failed last at the end, so that a slot that cannot move does not delay others.
    pub(crate) failed_slots: BTreeMap<Slot, u64>,
    /// Whether a source has aborted a migration during a drain, since that was last checked.
    pub(crate) may_drain_be_stuck: bool,
    /// Whether a target has refused a migration for lack of memory, since the last tick.
    pub(crate) has_new_refusal: bool,
    /// Whether some slots have surplus replicas that could not be removed yet.
    pub(crate) is_trimming_deferred: bool,
    /// Whether the migrations that [can wait](Reason::can_wait) are aborted and held back, because a key group has to be spread before its node is full.
    pub(crate) yields_to_switch: bool,
    /// The reasons that the log has named since the queue was last empty.
    pub(crate) logged_reasons: BTreeSet<Reason>,
    /// Number of slots moved since the queue was last empty.
    pub(crate) done: usize,
    /// Number of slots to move since then, including those that have moved.
    pub(crate) total: usize,
}

/// Slots that are moving from one node to another under one attempt.
#[derive(Debug, Clone, Hash)]
pub(crate) struct MigrationBatch {
    pub(crate) kind: MigrationKind,
    pub(crate) reason: Reason,
    pub(crate) source: NodeRef,
    pub(crate) target: NodeRef,
    /// The target of the plan, if `target` is a fallback for it.
    pub(crate) fallback_for: Option<NodeId>,
    pub(crate) slots: SlotSet,
    pub(crate) started_ms: u64,
    pub(crate) overdue_noted: bool,
}

impl MigrationBatch {
    pub(crate) fn route(&self) -> Route {
        Route { source: self.source.id.clone(), target: self.target.id.clone(), kind: self.kind }
    }
}

impl Migrations {
    /// Returns whether all migrations have ended.
    pub(crate) fn is_idle(&self) -> bool {
        self.done >= self.total
    }

    /// Returns the routes that have waiting slots, with those slots. A route appears once for each reason.
    pub(crate) fn waiting_routes(&self) -> impl Iterator<Item = (&Route, &SlotSet)> + Clone {
        self.waiting.iter().map(|((route, _), slots)| (route, slots))
    }

    /// Chooses between one and `slots_max` of the `waiting` slots. Large slots go first, and slots without room or with a failure go last.
    pub(crate) fn choose_batch(
        &self,
        waiting: &SlotSet,
        placement: &Placement,
        slots_max: usize,
    ) -> SlotSet {
        let Placement { large, unplaced, .. } = placement;
        let failed = &self.failed_slots;
        let is_ready = |slot: &Slot| {
            waiting.contains(*slot) && !unplaced.contains(*slot) && !failed.contains_key(slot)
        };
        let mut slots: SlotSet = large.iter().filter(is_ready).take(1).collect();
        if slots.is_empty() {
            slots.extend(waiting.iter().filter(is_ready).take(slots_max));
        }
        if slots.is_empty() {
            let is_ordinary = |slot: &Slot| !large.contains(*slot) && !failed.contains_key(slot);
            slots.extend(waiting.iter().filter(is_ordinary).take(slots_max));
        }
        if slots.is_empty() {
            slots.extend(
                waiting.iter().min_by_key(|slot| (unplaced.contains(*slot), failed.get(slot))),
            );
        }
        slots
    }

    /// Notes the slots of a migration that was aborted. `is_first` tells whether the migration before it on the same route had
    /// succeeded. If not, the nodes are the likely cause, and no further slot is noted.
    pub(crate) fn record_failure(&mut self, attempt: AttemptId, slots: &SlotSet, is_first: bool) {
        for slot in slots.iter() {
            if is_first || self.failed_slots.contains_key(&slot) {
                self.failed_slots.insert(slot, attempt.number);
            }
        }
    }

    /// Takes slots out of the queue.
    pub(crate) fn remove_waiting(&mut self, key: &(Route, Reason), slots: &SlotSet) {
        let Some(waiting) = self.waiting.get_mut(key) else { return };
        waiting.difference_with(slots);
        if waiting.is_empty() {
            self.waiting.remove(key);
        }
    }

    /// Returns the number of slots that wait to be moved.
    pub(crate) fn planned(&self) -> usize {
        self.waiting.values().map(SlotSet::len).sum()
    }

    /// Returns the number of slots that are being moved.
    pub(crate) fn moving(&self) -> usize {
        self.under_way.values().map(|batch| batch.slots.len()).sum()
    }

    /// Returns for each reason the number of slots that wait or are being moved.
    pub(crate) fn slots_by_reason(&self) -> BTreeMap<Reason, usize> {
        let waiting = self.waiting.iter().map(|((_, reason), slots)| (*reason, slots));
        let mut counts = BTreeMap::new();
        for (reason, slots) in
            waiting.chain(self.under_way.values().map(|it| (it.reason, &it.slots)))
        {
            *counts.entry(reason).or_default() += slots.len();
        }
        counts
    }

    /// Returns the slots of the migrations in progress.
    pub(crate) fn moving_slots(&self) -> SlotSet {
        let mut slots = SlotSet::new();
        self.under_way.values().for_each(|batch| slots.union_with(&batch.slots));
        slots
    }

    /// Whether a migration to or from this node is in progress.
    pub(crate) fn touches(&self, id: &NodeId) -> bool {
        self.under_way.values().any(|batch| batch.source.id == *id || batch.target.id == *id)
    }

    /// Forgets all failures, so that aborted migrations are tried again at once.
    pub(crate) fn reset_backoffs(&mut self) {
        self.failed_slots.clear();
        self.backoffs = Backoffs::default();
    }
}
