//! The plan: the target ring for the members, and the difference between it and the slot table.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, NodeRef, Ring, Slot, SlotSet};

use super::placement::Placement;
use super::{
    Coordinator, DRAIN_BACKOFF_MAX_MS, Decision, MIGRATION_BACKOFF_FIRST_MS,
    MIGRATION_BACKOFF_MAX_MS,
};
use crate::message::{AbortCause, AttemptId, MemberState, MigrationKind, ToNode};

/// A target counts as permanently full when its backoff has grown to this length: after three refusals in a row.
const FULL_BACKOFF_MS: u64 = DRAIN_BACKOFF_MAX_MS;

/// The state of the first assignment of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum BootstrapState {
    /// No node has registered yet.
    Empty,
    /// Waiting for more nodes until this time.
    WaitingUntil(u64),
    /// The slots were assigned.
    Done,
}

impl BootstrapState {
    pub(super) fn new(is_new: bool) -> Self {
        if is_new { Self::Empty } else { Self::Done }
    }

    /// Starts the waiting time, if it has not started yet.
    pub(super) fn start(&mut self, until_ms: u64) {
        if *self == Self::Empty {
            *self = Self::WaitingUntil(until_ms);
        }
    }
}

/// Waiting migrations, migrations in progress, and their progress.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct MigrationPlan {
    /// Slots by source and target; no set is empty.
    pub(super) waiting: BTreeMap<(NodeId, NodeId), SlotSet>,
    pub(super) under_way: BTreeMap<AttemptId, MigrationBatch>,
    /// Pairs of nodes with a migration that was aborted recently.
    backoffs: BTreeMap<(NodeId, NodeId), RetryBackoff>,
    /// Targets that recently had no memory for a batch.
    full: BTreeMap<NodeId, RetryBackoff>,
    /// Sources and fallback nodes with a full sync that was aborted recently. That delays no migration of the plan.
    fallback_backoffs: BTreeMap<(NodeId, NodeId), RetryBackoff>,
    /// Slots of migrations that were aborted, with the number of the last one. They move after all others of their
    /// pair, one by one, and those that failed last at the end, so that a slot that cannot move does not delay others.
    pub(super) failed_slots: BTreeMap<Slot, u64>,
    pub(super) placement: Placement,
    /// Whether the migrations of an administrator's rebalance have not ended yet.
    pub(super) is_rebalancing: bool,
    /// Whether some slots have surplus replicas that could not be removed yet.
    pub(super) is_trimming_deferred: bool,
    /// Whether new replicas wait for the return of a node, and so take only free memory.
    pub(super) is_rebuild_delayed: bool,
    /// For each node that is restarting, the slots of which it has a copy on its disk. These copies are not replaced.
    pub(super) awaiting_restart: Vec<SlotSet>,
    /// Number of attempts of this generation.
    pub(super) attempts: u64,
    /// Number of slots moved since the plan was last empty.
    pub(super) done: usize,
    /// Number of slots to move since then, including those that have moved.
    pub(super) total: usize,
}

/// Slots that are moving from one node to another under one attempt.
#[derive(Debug, Clone, Hash)]
pub(super) struct MigrationBatch {
    pub(super) kind: MigrationKind,
    pub(super) source: NodeRef,
    pub(super) target: NodeRef,
    /// The target of the plan, if `target` is a fallback for it.
    pub(super) fallback_for: Option<NodeId>,
    pub(super) slots: SlotSet,
    pub(super) started_ms: u64,
    pub(super) overdue_noted: bool,
}

impl MigrationBatch {
    pub(super) fn pair(&self) -> (NodeId, NodeId) {
        (self.source.id.clone(), self.target.id.clone())
    }
}

/// A backoff of migrations between two nodes, or to one node.
#[derive(Debug, Clone, Hash)]
pub(super) struct RetryBackoff {
    length_ms: u64,
    until_ms: u64,
    /// Why the last migration was aborted, escaped for printing.
    pub(super) reason: String,
}

impl RetryBackoff {
    /// Returns a backoff twice as long as the one before. Migrations that are aborted during a backoff failed together,
    /// and count once.
    fn after(before: Option<&Self>, now_ms: u64, max_ms: u64, reason: String) -> Self {
        if let Some(backoff) = before.filter(|backoff| now_ms < backoff.until_ms) {
            return backoff.clone();
        }
        let length_ms = before.map_or(MIGRATION_BACKOFF_FIRST_MS, |backoff| backoff.length_ms * 2);
        let length_ms = length_ms.min(max_ms);
        Self { length_ms, until_ms: now_ms + length_ms, reason }
    }
}

impl MigrationPlan {
    /// Removes all migrations, waiting or in progress.
    pub(super) fn clear_migrations(&mut self) {
        self.under_way.clear();
        self.waiting.clear();
        self.failed_slots.clear();
    }

    /// Takes the slots of the next batch of a pair, up to `slots_max`. `waiting` has those of its waiting slots that may start now.
    pub(super) fn take_waiting(
        &mut self,
        pair: &(NodeId, NodeId),
        waiting: &SlotSet,
        slots_max: usize,
    ) -> SlotSet {
        let Placement { large, unplaced, .. } = &self.placement;
        let untroubled = || waiting.iter().filter(|slot| !self.failed_slots.contains_key(slot));
        let placed = || untroubled().filter(|slot| !unplaced.contains(*slot));
        let is_ready = |slot: &Slot| {
            waiting.contains(*slot)
                && !unplaced.contains(*slot)
                && !self.failed_slots.contains_key(slot)
        };
        let mut slots: SlotSet = large.iter().filter(is_ready).take(1).collect();
        if slots.is_empty() {
            slots.extend(placed().take(slots_max));
        }
        if slots.is_empty() {
            slots.extend(untroubled().filter(|slot| !large.contains(*slot)).take(slots_max));
        }
        if slots.is_empty() {
            slots.extend(
                waiting
                    .iter()
                    .min_by_key(|slot| (unplaced.contains(*slot), self.failed_slots.get(slot))),
            );
        }
        self.remove_waiting(pair, &slots);
        slots
    }

    /// Takes these slots out of the waiting ones of a pair.
    pub(super) fn remove_waiting(&mut self, pair: &(NodeId, NodeId), slots: &SlotSet) {
        let Some(waiting) = self.waiting.get_mut(pair) else { return };
        waiting.difference_with(slots);
        if waiting.is_empty() {
            self.waiting.remove(pair);
        }
    }

    /// Notes the slots of a migration that was aborted. `is_first` tells whether the migration before it between the same
    /// nodes had succeeded. If not, the nodes are the likely cause, and no further slot is noted.
    pub(super) fn record_failure(&mut self, attempt: AttemptId, slots: &SlotSet, is_first: bool) {
        for slot in slots.iter() {
            if is_first || self.failed_slots.contains_key(&slot) {
                self.failed_slots.insert(slot, attempt.number);
            }
        }
    }

    /// Returns the number of slots that wait to be moved.
    pub(super) fn planned(&self) -> usize {
        self.waiting.values().map(SlotSet::len).sum()
    }

    /// Returns the number of slots that are being moved.
    pub(super) fn moving(&self) -> usize {
        self.under_way.values().map(|batch| batch.slots.len()).sum()
    }

    /// Returns the slots of the migrations in progress.
    pub(super) fn moving_slots(&self) -> SlotSet {
        let mut slots = SlotSet::new();
        self.under_way.values().for_each(|batch| slots.union_with(&batch.slots));
        slots
    }

    /// Whether a migration to or from this node is in progress.
    pub(super) fn touches(&self, id: &NodeId) -> bool {
        self.under_way.values().any(|batch| batch.source.id == *id || batch.target.id == *id)
    }

    /// Begins a backoff after a migration was aborted, each time twice as long: for the pair, or for all migrations to
    /// a target that is full. Returns its duration, which is at most `max_ms`.
    pub(super) fn backoff(
        &mut self,
        now_ms: u64,
        pair: (NodeId, NodeId),
        cause: AbortCause,
        max_ms: u64,
        reason: String,
    ) -> u64 {
        let backoff = match cause {
            AbortCause::Other => {
                let backoff = RetryBackoff::after(self.backoffs.get(&pair), now_ms, max_ms, reason);
                self.backoffs.entry(pair).insert_entry(backoff).get().until_ms
            }
            AbortCause::TargetFull => {
                let backoff = RetryBackoff::after(self.full.get(&pair.1), now_ms, max_ms, reason);
                self.full.entry(pair.1).insert_entry(backoff).get().until_ms
            }
        };
        backoff - now_ms
    }

    /// Whether migrations between the two nodes are paused.
    pub(super) fn is_paused(&self, now_ms: u64, pair: &(NodeId, NodeId)) -> bool {
        self.is_switchover_paused(now_ms, pair) || self.is_full(now_ms, &pair.1)
    }

    /// Whether even switchovers between the two nodes are paused, which need no memory at the target.
    pub(super) fn is_switchover_paused(&self, now_ms: u64, pair: &(NodeId, NodeId)) -> bool {
        self.backoffs.get(pair).is_some_and(|it| now_ms < it.until_ms)
    }

    /// Whether the latest migration between the two nodes was aborted.
    pub(super) fn has_backoff(&self, pair: &(NodeId, NodeId)) -> bool {
        self.backoffs.contains_key(pair)
    }

    /// Whether a node has recently refused a migration for lack of memory.
    pub(super) fn is_full(&self, now_ms: u64, target: &NodeId) -> bool {
        self.full.get(target).is_some_and(|it| now_ms < it.until_ms)
    }

    /// Whether the last two migrations between two nodes, or more, were aborted.
    pub(super) fn is_failing(&self, pair: &(NodeId, NodeId)) -> bool {
        let mut backoffs = self.backoffs.get(pair).into_iter().chain(self.full.get(&pair.1));
        backoffs.any(|it| it.length_ms > MIGRATION_BACKOFF_FIRST_MS)
    }

    /// Begins a backoff after a full sync from a source to a fallback node was aborted. Returns its duration.
    pub(super) fn backoff_fallback(
        &mut self,
        now_ms: u64,
        pair: (NodeId, NodeId),
        reason: String,
    ) -> u64 {
        let before = self.fallback_backoffs.get(&pair);
        let backoff = RetryBackoff::after(before, now_ms, MIGRATION_BACKOFF_MAX_MS, reason);
        self.fallback_backoffs.entry(pair).insert_entry(backoff).get().until_ms - now_ms
    }

    /// Whether the last full sync from a source to a fallback node was aborted.
    pub(super) fn has_fallback_failed(&self, pair: &(NodeId, NodeId)) -> bool {
        self.fallback_backoffs.contains_key(pair)
    }

    /// Whether full syncs from a source to a fallback node are paused.
    pub(super) fn is_fallback_paused(&self, now_ms: u64, pair: &(NodeId, NodeId)) -> bool {
        self.is_paused(now_ms, pair)
            || self.fallback_backoffs.get(pair).is_some_and(|it| now_ms < it.until_ms)
    }

    /// Whether a target has just refused slots twice in a row for lack of memory, although the plan had room for all.
    pub(super) fn is_refusing(&self, now_ms: u64, target: &NodeId) -> bool {
        let lasts = |backoff: &RetryBackoff| now_ms < backoff.until_ms + FULL_BACKOFF_MS;
        self.full
            .get(target)
            .is_some_and(|backoff| backoff.length_ms > MIGRATION_BACKOFF_FIRST_MS && lasts(backoff))
            && self.placement.unplaced.is_empty()
    }

    /// Whether a node is still giving away slots to make room for those of a draining one.
    pub(super) fn is_vacating(&self, now_ms: u64, id: &NodeId) -> bool {
        self.placement.vacating.contains(id)
            && (self.under_way.values().any(|batch| batch.source.id == *id)
                || self.waiting.keys().any(|pair| pair.0 == *id && !self.is_paused(now_ms, pair)))
    }

    /// Removes the backoff of a pair after a migration between the two was committed.
    pub(super) fn reset_backoff(&mut self, pair: &(NodeId, NodeId)) {
        self.backoffs.remove(pair);
        self.fallback_backoffs.remove(pair);
        self.full.remove(&pair.1);
    }

    /// Removes all backoffs, so that failed migrations are tried again at once.
    pub(super) fn reset_backoffs(&mut self) {
        self.failed_slots.clear();
        self.backoffs.clear();
        self.fallback_backoffs.clear();
        self.full.clear();
    }

    /// Returns why a node cannot give away the slots that it owns or replicates: all of their targets have had no memory for so
    /// long that waiting does not help.
    fn blocked_reason(&self, held: &SlotSet) -> Option<&str> {
        // A fallback node that is busy with other slots may take these next.
        if self.under_way.values().any(|it| it.slots.intersects(held) || it.fallback_for.is_some())
        {
            return None;
        }
        let waiting = self.waiting.iter().filter(|(_, slots)| slots.intersects(held));
        let targets = waiting.map(|((_, to), _)| to);
        let is_full = |backoff: &&RetryBackoff| backoff.length_ms >= FULL_BACKOFF_MS;
        let mut reason = None;
        for target in targets {
            reason = Some(self.full.get(target).filter(is_full)?.reason.as_str());
        }
        reason
    }

    /// Returns the pairs with waiting slots after a migration was aborted.
    pub(super) fn blocked_pairs(&self) -> impl Iterator<Item = (&(NodeId, NodeId), &RetryBackoff)> {
        self.waiting.keys().filter_map(|pair| {
            Some((pair, self.full.get(&pair.1).or_else(|| self.backoffs.get(pair))?))
        })
    }
}

impl Coordinator {
    /// Ends the bootstrap of a new cluster when its time has come.
    pub(super) fn finish_bootstrap(&mut self, now_ms: u64, is_tick: bool) {
        let BootstrapState::WaitingUntil(until_ms) = self.bootstrap else { return };
        let nodes = self.members.values().filter(|member| member.has_share()).count();
        let enough = self.options.bootstrap_nodes > 0 && nodes >= self.options.bootstrap_nodes;
        // Only a tick ends the wait: other events may have registrations queued behind them.
        let is_over = now_ms >= until_ms && (is_tick || self.options.bootstrap_ms == 0);
        if !is_over && !enough {
            return;
        }
        if nodes == 0 {
            self.bootstrap = BootstrapState::Empty;
            return;
        }
        self.bootstrap = BootstrapState::Done;
        let plural = if nodes == 1 { "" } else { "s" };
        self.log_info(format!("the cluster is formed by {nodes} node{plural}"));
        self.replan();
    }

    /// Computes the ring for the members, assigns slots without an owner, and plans the migrations. Migrations in
    /// progress continue (R14), waiting ones are replaced.
    pub(super) fn replan(&mut self) {
        if self.bootstrap != BootstrapState::Done || self.are_decisions_paused() {
            return;
        }
        self.cancel_drains_without_target();
        let (ring, placement) = self.place(None);
        if placement.redirected > 0 && ring != self.ring {
            self.log_info(format!(
                "{} slots are not placed by the weights: the nodes for them lack memory",
                placement.redirected
            ));
        }
        self.plan.placement = placement;
        self.set_ring(ring);
        self.place_replicas();
        self.plan_rebuild();
        self.assign(&self.slots.slots_where(|record| record.holders().next().is_none()));
        self.trim_replicas();
        self.plan_migrations();
    }

    /// Returns the members that should have slots, with these weights instead of their own.
    pub(super) fn ring_members(
        &self,
        weights: &BTreeMap<NodeId, u32>,
    ) -> Vec<annulet_ring::Member> {
        let ring_members = self.members.iter().filter(|(_, member)| member.has_share());
        let sharer = |(id, member): (&NodeId, &super::Member)| annulet_ring::Member {
            id: id.clone(),
            weight: weights.get(id).copied().unwrap_or(member.info.weight),
        };
        ring_members.map(sharer).collect()
    }

    /// Returns the ring as it would be after the migrations in progress. The next plan starts from it, so that a slot
    /// does not move to the target of an earlier plan only to move on from there.
    pub(super) fn projected_ring(&self) -> Ring {
        let mut arriving: BTreeMap<Slot, &NodeId> = BTreeMap::new();
        for batch in self.plan.under_way.values().filter(|it| it.kind != MigrationKind::FullSync) {
            arriving.extend(batch.slots.iter().map(|slot| (slot, &batch.target.id)));
        }
        Ring::of_owners(|slot| {
            let owner = || self.slots.get(slot).owner.as_ref().map(|node| &node.id);
            arriving.get(&slot).copied().or_else(owner).or_else(|| self.ring.owner(slot)).cloned()
        })
    }

    pub(super) fn set_ring(&mut self, ring: Ring) {
        if self.ring != ring {
            self.persist(Decision::Ring(ring.clone()));
            self.ring = ring;
        }
    }

    /// Assigns slots, empty, to their owners on the ring, without a migration.
    pub(super) fn assign(&mut self, slots: &SlotSet) {
        for slot in slots.iter() {
            let member = self.ring.owner(slot).and_then(|id| self.members.get(id));
            let owner = member.map(|member| member.node().clone());
            if owner.is_some() || self.slots.get(slot).holders().next().is_some() {
                self.assign_empty(slot, owner);
            }
        }
    }

    /// Computes the waiting migrations: the difference between the targets and the slot table, without the migrations in progress.
    pub(super) fn plan_migrations(&mut self) {
        let was_idle = self.plan.done >= self.plan.total;
        let busy = self.plan.moving_slots();
        let mut waiting: BTreeMap<(&NodeId, &NodeId), SlotSet> = BTreeMap::new();
        for slot in Slot::all().filter(|&slot| !busy.contains(slot)) {
            if let Some(next) = self.next_migration(slot) {
                waiting.entry((next.source, next.target)).or_default().insert(slot);
            }
        }
        let waiting = waiting.into_iter();
        self.plan.waiting =
            waiting.map(|((from, to), slots)| ((from.clone(), to.clone()), slots)).collect();
        if was_idle {
            self.plan.done = 0;
            self.plan.failed_slots.clear();
        }
        self.plan.total = self.plan.done + self.plan.planned() + self.plan.moving();
        if was_idle && self.plan.total > 0 {
            let text = format!("{} slots to migrate", self.plan.total);
            self.log_info(text);
        }
        let members = &self.members;
        for backoffs in [&mut self.plan.backoffs, &mut self.plan.fallback_backoffs] {
            backoffs.retain(|(from, to), _| members.contains_key(from) && members.contains_key(to));
        }
        self.plan.full.retain(|target, _| members.contains_key(target));
    }

    /// Makes members active whose share has arrived.
    pub(super) fn activate_joined_members(&mut self) {
        if self.bootstrap != BootstrapState::Done {
            return;
        }
        let on_the_way: BTreeSet<&NodeId> = self
            .plan
            .waiting
            .keys()
            .map(|(_, target)| target)
            .chain(self.plan.under_way.values().map(|batch| &batch.target.id))
            .chain(self.plan.under_way.values().filter_map(|batch| batch.fallback_for.as_ref()))
            .collect();
        let joining = self.members.iter().filter(|(_, it)| it.info.state == MemberState::Joining);
        let arrived: Vec<NodeId> =
            joining.map(|(id, _)| id).filter(|id| !on_the_way.contains(id)).cloned().collect();
        arrived.iter().for_each(|id| self.activate(id));
    }

    /// Makes a member active, if it is joining.
    pub(super) fn activate(&mut self, id: &NodeId) {
        let joining = self.members.get_mut(id).filter(|it| it.info.state == MemberState::Joining);
        let Some(member) = joining else { return };
        member.info.state = MemberState::Active;
        let info = member.info.clone();
        self.put_member(&info, false);
        self.log_info(format!("{}: active with {} slots", info.node, self.slots.owned(id)));
    }

    /// Cancels a drain if no other node is left that could own slots, because the others have died.
    fn cancel_drains_without_target(&mut self) {
        if self.members.values().any(super::Member::has_share) {
            return;
        }
        for id in self.draining() {
            self.cancel_drain(&id, "no other DataNode is left that could take its keys");
        }
    }

    /// Cancels drains whose slots no node has memory for; the keys stay where they are. A node that is stopping
    /// would lose them, so it goes on trying.
    pub(super) fn cancel_stuck_drains(&mut self) {
        let held =
            |id: &NodeId| self.slots.slots_where(|it| it.holders().any(|node| node.id == *id));
        let stuck: Vec<(NodeId, String)> = self
            .draining()
            .into_iter()
            .filter(|id| !self.members[id].load.is_stopping)
            .filter_map(|id| Some((id.clone(), self.plan.blocked_reason(&held(&id))?.to_owned())))
            .collect();
        for (id, reason) in &stuck {
            let reason = format!("the other nodes have no memory for its keys ({reason})");
            self.cancel_drain(id, &reason);
        }
        if !stuck.is_empty() {
            self.replan();
        }
    }

    pub(super) fn draining(&self) -> Vec<NodeId> {
        let draining = |member: &super::Member| member.info.state == MemberState::Draining;
        let members = self.members.iter().filter(|(_, member)| draining(member));
        members.map(|(id, _)| id.clone()).collect()
    }

    fn cancel_drain(&mut self, id: &NodeId, reason: &str) {
        let Some(member) = self.members.get_mut(id) else { return };
        member.info.state = MemberState::Active;
        member.empty_at_version = None;
        let stay = std::mem::take(&mut member.stay);
        let info = member.info.clone();
        let link = member.link;
        self.put_member(&info, false);
        let reason = format!("the drain of {id} is cancelled: {reason}");
        self.log_warning(reason.clone());
        if let Some(link) = link {
            self.send(link, ToNode::Leaving { refused: Some(reason), stay, evicts_bytes: 0 });
        }
    }
}
