//! The decisions about slots, which only a leading NameNode can make. No other file issues an epoch.

use annulet_ring::{Epoch, NodeRef, Ring, Slot, SlotSet};

use super::backoffs::Route;
use super::cluster::Cluster;
use super::member::Member;
use super::migrations::{MigrationBatch, Migrations};
use super::plan::{Plan, PlanRequests};
use crate::coordinator::api::{Decision, SlotRecord};
use crate::message::AttemptId;
use crate::mutant::{self, Mutant};
use crate::protection::ProtectedSlots;
use crate::timeline::Timeline;

/// The state that only a leading NameNode has. It is not stored.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct LeaderState {
    pub(crate) plan: Plan,
    pub(crate) requests: PlanRequests,
    pub(crate) migrations: Migrations,
    timers: LeaderTimers,
}

/// The times at which periodic work is due, in milliseconds.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct LeaderTimers {
    /// When the copies that members have loaded from disk are looked at next.
    pub(crate) restored_check_ms: u64,
    /// When the synced positions of the members may be stored next.
    pub(crate) positions_due_ms: u64,
    /// Set while a drain lacks memory according to the plan: when the sizes are checked again.
    pub(crate) drain_check_ms: Option<u64>,
}

/// The right to decide about slots. Only [`Phase::leader`](super::Phase::leader) creates it.
pub(crate) struct Leader<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) plan: &'a mut Plan,
    pub(crate) requests: &'a mut PlanRequests,
    pub(crate) migrations: &'a mut Migrations,
    pub(crate) timers: &'a mut LeaderTimers,
    _private: (),
}

impl<'a> Leader<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, state: &'a mut LeaderState) -> Self {
        let LeaderState { plan, requests, migrations, timers } = state;
        Self { cluster, plan, requests, migrations, timers, _private: () }
    }

    /// Notes that a fact has changed which the plan's [basis](super::PlanBasis) does not cover. The step then ends with a new plan.
    pub(crate) fn invalidate_plan(&mut self) {
        self.plan.is_valid = false;
    }

    /// Returns whether the migrations on a route are aborted again and again, or cannot start because its connection is broken.
    pub(crate) fn is_failing(&self, route: &Route) -> bool {
        self.migrations.backoffs.is_failing(route)
            || self.cluster.cannot_reach(&route.source, &route.target)
    }

    /// Stores the target owners of all slots.
    pub(crate) fn set_ring(&mut self, ring: Ring) {
        if self.cluster.ring != ring {
            self.cluster.persist(Decision::Ring(ring.clone()));
            self.cluster.ring = ring;
        }
    }

    /// Returns the next epoch of a slot. No other function issues epochs.
    fn next_epoch(&mut self, slot: Slot) -> Epoch {
        // Any decision about a slot may change which migration it needs next.
        self.migrations.is_queue_outdated = true;
        let before = self.cluster.slots.get(slot).epoch;
        self.cluster.output.before.entry(slot).or_insert(before);
        before.max(self.cluster.epoch_floor).next()
    }

    /// Skips epochs that absent nodes may have received from decisions that are missing here, so that none is issued
    /// twice.
    pub(crate) fn skip_epochs(&mut self, count: u64) {
        let highest = self.cluster.slots.epoch_max().max(self.cluster.epoch_floor);
        self.cluster.epoch_floor = Epoch(highest.0 + count);
        self.cluster.persist(Decision::EpochFloor(self.cluster.epoch_floor));
    }

    /// Begins the timeline of this NameNode process, unless it has one or no node has a data directory. Called before a slot is promoted
    /// or emptied.
    pub(crate) fn begin_timeline(&mut self) {
        let instance = self.cluster.identity.instance;
        let has_disks = || {
            self.cluster.departed.back().is_some_and(|it| it.is_persistent)
                || self.cluster.members.values().any(|it| it.info.is_persistent)
        };
        if self.cluster.timelines.has_instance(instance) || !has_disks() {
            return;
        }
        // Each slot counts its own epochs, so those that lag behind have to catch up.
        self.skip_epochs(0);
        let epoch = self.cluster.epoch_floor;
        let version = self.cluster.version;
        self.cluster.timelines.insert(Timeline { epoch, version, instance });
        self.cluster.publish_timelines();
    }

    /// Sets the record of a slot, under the next epoch.
    pub(crate) fn decide(&mut self, slot: Slot, record: SlotRecord) {
        let epoch = self.next_epoch(slot);
        self.cluster.slots.set(slot, SlotRecord { epoch, waiting_since: None, ..record });
    }

    /// Raises the epoch of a slot without changing its owner, so that migrations of it are void.
    pub(crate) fn raise_epoch(&mut self, slot: Slot) {
        let record = self.cluster.slots.get(slot).clone();
        self.decide(slot, record);
    }

    /// Sets the record of a slot in which a holder was replaced or removed. The slot waits unless another holder runs with it.
    pub(crate) fn decide_holders(&mut self, slot: Slot, record: SlotRecord) {
        let is_live =
            |node: &NodeRef| self.cluster.member(node).is_some_and(|it| it.is_live_holder(slot));
        let waiting_since = (!record.holders().any(is_live)).then(|| record.effective_epoch());
        self.invalidate_plan();
        let epoch = self.next_epoch(slot);
        self.cluster.slots.set(slot, SlotRecord { epoch, waiting_since, ..record });
    }

    /// Gives a slot, empty, to `owner`: copies of it that nodes hold are void. Empty replicas are in sync at once.
    pub(crate) fn assign_empty(&mut self, slot: Slot, owner: Option<NodeRef>) {
        self.cluster.observed.key_counts.forget_slot(slot);
        // If the store is stale, a member that this NameNode has never heard may be long gone. One with a data directory may yet
        // return and store writes, which need a timeline.
        let is_absent = |node: &NodeRef| {
            self.cluster
                .members
                .get(&node.id)
                .is_some_and(|it| it.heard_ms.is_none() && !it.info.is_persistent)
        };
        let effective_epoch = self.cluster.slots.get(slot).effective_epoch();
        let waiting_since = owner.as_ref().is_none_or(is_absent).then_some(effective_epoch);
        if waiting_since.is_none() && effective_epoch > Epoch::default() {
            self.begin_timeline();
        }
        self.invalidate_plan();
        let epoch = self.next_epoch(slot);
        let targets =
            self.plan.target_replicas(slot).iter().filter_map(|id| self.cluster.members.get(id));
        // A target of the last plan may have failed earlier in this step.
        let targets = targets.filter(|it| it.has_share());
        let is_replica = |node: &&NodeRef| owner.as_ref().is_some_and(|owner| owner != *node);
        let replicas = targets.map(Member::node).filter(is_replica).cloned().collect();
        self.cluster.slots.set(
            slot,
            SlotRecord {
                epoch,
                owner,
                began: epoch,
                replicas,
                waiting_since,
                ..SlotRecord::default()
            },
        );
    }

    /// Makes an in-sync replica the owner of a slot. The former owner's copy is void.
    pub(crate) fn promote(&mut self, slot: Slot, replica: NodeRef) {
        self.begin_timeline();
        self.cluster.observed.failover_ms = self.cluster.last_tick_ms;
        self.cluster.protect(&replica.id, ProtectedSlots::ALL);
        self.invalidate_plan();
        let epoch = self.next_epoch(slot);
        let mut record = self.cluster.slots.get(slot).clone();
        record.replicas.retain(|it| *it != replica);
        self.cluster.slots.set(
            slot,
            SlotRecord {
                epoch,
                owner: Some(replica),
                attempt: None,
                failover: epoch,
                waiting_since: None,
                ..record
            },
        );
    }

    /// Takes a replica out of the in-sync set of a slot. The caller aborts the slot's migration.
    pub(crate) fn remove_replica(&mut self, slot: Slot, replica: &NodeRef) {
        let mut record = self.cluster.slots.get(slot).clone();
        record.replicas.retain(|it| it != replica);
        self.decide(slot, record);
        // The plan may have chosen this node as the next owner because it had a copy.
        if self.cluster.ring.owner(slot) == Some(&replica.id) {
            self.invalidate_plan();
        }
    }

    /// Takes a replica out of the in-sync sets of some slots, and aborts their migrations.
    pub(crate) fn remove_replicas(&mut self, replica: &NodeRef, slots: &SlotSet) {
        if !slots.is_empty() {
            slots.iter().for_each(|slot| self.remove_replica(slot, replica));
            self.abort_where(|batch| batch.slots.intersects(slots));
        }
    }

    /// Aborts the migrations from and to an incarnation that is gone (R9).
    pub(crate) fn abort_migrations_of(&mut self, gone: &NodeRef) {
        let forgets_target = mutant::is(Mutant::M12);
        // This node may have caused the earlier failures, so no slot has to move alone any more.
        self.migrations.failed_slots.clear();
        self.abort_where(|batch| {
            batch.source == *gone || (batch.target == *gone && !forgets_target)
        });
    }

    /// Aborts the migrations for which `choose` returns true. Their slots keep their owners, under higher epochs, which
    /// voids the attempt at its source and its target (R1).
    pub(crate) fn abort_where(&mut self, choose: impl Fn(&MigrationBatch) -> bool) {
        self.abort_slots_where(|_, batch| choose(batch));
    }

    /// Aborts the attempts for which `choose` returns true, and returns their slots.
    pub(crate) fn abort_slots_where(
        &mut self,
        choose: impl Fn(AttemptId, &MigrationBatch) -> bool,
    ) -> SlotSet {
        let mut slots = SlotSet::new();
        if mutant::is(Mutant::M5) {
            return slots;
        }
        self.migrations.under_way.retain(|&attempt, batch| {
            let chosen = choose(attempt, batch);
            if chosen {
                slots.union_with(&batch.slots);
            }
            !chosen
        });

        for slot in slots.iter() {
            self.raise_epoch(slot);
        }
        slots
    }
}
