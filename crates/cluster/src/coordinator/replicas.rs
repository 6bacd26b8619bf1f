//! Keeps the replicas of each slot where they should be: adds missing ones by full syncs, and removes surplus and lagging ones.
//!
//! A copy is added before another one is removed, so joins and drains do not lower the number of copies.

use std::collections::BTreeSet;

use annulet_ring::{NodeId, NodeRef, ReplicaCandidate, Slot, SlotSet, place_replicas};
use serde::{Deserialize, Serialize};

use super::restored_copies::ForgetOutcome;
use super::{Coordinator, DRAIN_BACKOFF_MAX_MS, Member, SlotRecord};
use crate::message::{AbortCause, MigrationKind};
use crate::policy::{ClusterPolicy, ReplicationMode};

/// The next migration that brings a slot closer to its target owner and replicas.
pub(super) struct NextMigration<'a> {
    pub(super) kind: MigrationKind,
    pub(super) source: &'a NodeId,
    pub(super) target: &'a NodeId,
}

/// The state of replication, as `STATUS` shows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReplicationStatus {
    /// The number of replicas that each slot should have.
    pub replicas: usize,
    /// When writes are acknowledged.
    pub mode: ReplicationMode,
    /// The lowest number of in-sync replicas that a slot has.
    pub in_sync_min: usize,
    /// Number of slots with fewer in-sync replicas than `replicas`.
    pub under_replicated_slots: usize,
    /// Number of slots that are not served: their owner has failed or cannot serve, and no replica has taken over.
    pub unavailable_slots: usize,
    /// The most bytes of changes that a replica has not acknowledged, by the last heartbeats.
    pub lag_bytes: u64,
    /// Whether the mode is sync, and some replicas may still lack writes that were acknowledged before it was.
    pub is_catching_up: bool,
}

/// Returns over how many zones, machines and nodes these members can spread `copies` copies of a slot.
fn independence<'a>(
    members: impl Iterator<Item = &'a Member> + Clone,
    copies: usize,
) -> [usize; 3] {
    let domains: BTreeSet<_> = members.clone().map(|it| &it.info.domain).collect();
    let zones: BTreeSet<_> = domains.iter().map(|it| &it.zone).collect();
    [zones.len(), domains.len(), members.count()].map(|count| count.min(copies))
}

impl Coordinator {
    /// Returns the cluster's policy: the NameNode's options, with the changes of CONFIG SET.
    pub fn policy(&self) -> ClusterPolicy {
        ClusterPolicy::SETTINGS.into_iter().fold(self.options.replication, |policy, name| {
            self.settings
                .get(name)
                .and_then(|value| policy.with(name, value).ok())
                .unwrap_or(policy)
        })
    }

    /// Computes the target replicas for the ring.
    pub(super) fn place_replicas(&mut self) {
        let candidate = |member: &Member| ReplicaCandidate {
            member: annulet_ring::Member {
                id: member.node().id.clone(),
                weight: member.info.weight,
            },
            domain: member.info.domain.clone(),
        };
        let sharing = self.members.values().filter(|member| member.has_share());
        let replicas = self.policy().replicas;
        // A node that has joined with a wrong clock gets replicas only if they have no equally safe place, since a replica may be promoted.
        let is_preferred = |it: &&Member| !it.clock.is_wrong || self.slots.owned(&it.node().id) > 0;
        let needs_all = independence(sharing.clone().filter(is_preferred), replicas + 1)
            < independence(sharing.clone(), replicas + 1);
        let candidates: Vec<ReplicaCandidate> =
            sharing.filter(|it| needs_all || is_preferred(it)).map(candidate).collect();
        let returned: Vec<_> = self.returned_nodes().collect();
        let large: SlotSet = self.large_databases().map(|(slot, _)| slot).collect();
        let holders = |slot| {
            let arriving = self.plan.under_way.values().filter(move |it| it.slots.contains(slot));
            let present = self.slots.get(slot).holders().chain(arriving.map(|it| &it.target));
            let former = returned.iter().filter(move |(_, it)| it.held.contains(slot));
            let mut present: Vec<&NodeId> = present.map(|node| &node.id).collect();
            if large.contains(slot) {
                // The last plan decides which copy is surplus, so that no full sync is in vain.
                present.sort_by_key(|id| !self.target_replicas(slot).contains(id));
            }
            former.map(|(id, _)| *id).chain(present)
        };
        let targets = (replicas > 0).then(|| {
            let mut targets = place_replicas(&self.ring, &candidates, replicas, &large, holders);
            self.relieve_replicas(&mut targets);
            targets
        });
        self.replica_targets = targets;
    }

    /// Returns the nodes that should hold the replicas of a slot.
    pub(super) fn target_replicas(&self, slot: Slot) -> &[NodeId] {
        self.replica_targets.as_ref().map_or(&[], |targets| &targets[slot])
    }

    /// Returns the migration that a slot needs next, if it has an owner.
    pub(super) fn next_migration(&self, slot: Slot) -> Option<NextMigration<'_>> {
        let record = self.slots.get(slot);
        let source = &record.owner.as_ref()?.id;
        let owner = self.ring.owner(slot)?;
        let is_replica = |id: &NodeId| record.replicas.iter().any(|replica| replica.id == *id);
        let (kind, target) = if source == owner {
            let awaited = self.plan.awaiting_restart.iter().filter(|it| it.contains(slot)).count();
            let is_awaited =
                awaited > 0 && record.replicas.len() + awaited >= self.policy().replicas;
            // A node that has returned does not wait for one that is still away.
            let may_start = |id: &&NodeId| !is_awaited || self.absences.contains_key(*id);
            let mut targets = self.target_replicas(slot).iter().filter(may_start);
            (MigrationKind::FullSync, targets.find(|id| !is_replica(id) && *id != source)?)
        } else if is_replica(owner) {
            (MigrationKind::Switchover, owner)
        } else {
            (MigrationKind::Move, owner)
        };
        Some(NextMigration { kind, source, target })
    }

    /// Removes surplus replicas. Slots that migrate now, or whose owner does not answer, are left to [`Self::resume_trimming`].
    pub(super) fn trim_replicas(&mut self) {
        let moving = self.plan.moving_slots();
        let has_surplus =
            |&slot: &Slot| self.slots.get(slot).replicas.len() > self.target_replicas(slot).len();
        let slots: SlotSet = Slot::all().filter(has_surplus).collect();
        self.plan.is_trimming_deferred = false;
        for slot in slots.iter() {
            let mut record = self.slots.get(slot).clone();
            let owner = record.owner.as_ref().and_then(|it| self.members.get(&it.id));
            // Without an owner that answers, the replicas may be the only copies that are left.
            let is_owner_up = owner.is_some_and(|it| it.can_migrate() && !it.info.is_restarting);
            if moving.contains(slot) || !is_owner_up {
                self.plan.is_trimming_deferred = true;
                continue;
            }
            self.remove_surplus_replicas(slot, &mut record);
            if record != *self.slots.get(slot) {
                self.decide(slot, record);
            }
        }
    }

    /// Removes the surplus replicas that had to stay when the plan was made.
    pub(super) fn resume_trimming(&mut self) {
        if self.plan.is_trimming_deferred && !self.are_decisions_paused() {
            self.trim_replicas();
        }
    }

    /// Removes replicas that the targets do not name, those on draining nodes first, while the slot has more than it should.
    pub(super) fn remove_surplus_replicas(&self, slot: Slot, record: &mut SlotRecord) {
        let member = |node: &NodeRef| self.members.get(&node.id);
        let targets = self.target_replicas(slot);
        let next_owner = self.ring.owner(slot).filter(|_| self.replica_targets.is_some());
        while record.replicas.len() > targets.len() {
            let is_target = |id| targets.contains(id) || next_owner == Some(id);
            let surplus = record.replicas.iter().enumerate().filter(|(_, it)| !is_target(&it.id));
            // The copy of a restarting node has to follow the slot until the node stops.
            let surplus = surplus.filter(|(_, it)| !self.is_restarting(it));
            match surplus.min_by_key(|(_, it)| member(it).is_some_and(Member::has_share)) {
                Some((index, _)) => _ = record.replicas.remove(index),
                None => return,
            }
        }
    }

    /// Handles the request of an owner, or of the replica itself, to take a replica out of the in-sync set of some slots (R6).
    pub(super) fn replica_removal_requested(
        &mut self,
        now_ms: u64,
        sender: &NodeRef,
        replica: &NodeRef,
        slots: &SlotSet,
        reason: &str,
    ) {
        if sender != replica && self.is_replica_protected(now_ms, &sender.id, &replica.id) {
            return;
        }
        let reason = reason.escape_debug().to_string();
        let mut removed = SlotSet::new();
        for slot in slots.iter() {
            let record = self.slots.get(slot);
            let Some(owner) = record.owner.as_ref().filter(|_| record.replicas.contains(replica))
            else {
                continue;
            };
            let is_owner_up = self.members.get(&owner.id).is_some_and(Member::can_migrate);
            if owner == sender || sender == replica && is_owner_up {
                // The full sync that follows would meet the same problem at once.
                let pair = (owner.id.clone(), replica.id.clone());
                self.plan.backoff(
                    now_ms,
                    pair,
                    AbortCause::Other,
                    DRAIN_BACKOFF_MAX_MS,
                    reason.clone(),
                );
                removed.insert(slot);
            }
        }
        if !removed.is_empty() {
            self.begin_absence(&replica.id);
            self.plan_rebuild();
            let count = removed.len();
            self.log_warning(format!("{replica}: out of sync for {count} slots: {reason}"));
            self.remove_replicas(replica, &removed);
        }
    }

    /// Takes a replica out of the in-sync sets of some slots, and aborts their migrations.
    pub(super) fn remove_replicas(&mut self, replica: &NodeRef, slots: &SlotSet) {
        if !slots.is_empty() {
            slots.iter().for_each(|slot| self.remove_replica(slot, replica));
            self.abort_where(|batch| batch.slots.intersects(slots));
            self.plan_migrations();
        }
    }

    /// Takes a replica out of the in-sync set of a slot. The caller aborts the slot's migration.
    pub(super) fn remove_replica(&mut self, slot: Slot, replica: &NodeRef) {
        let mut record = self.slots.get(slot).clone();
        record.replicas.retain(|it| it != replica);
        self.decide(slot, record);
    }

    /// Returns the numbers of copies, and their lag.
    pub fn replication_status(&self) -> ReplicationStatus {
        let ClusterPolicy { replicas, mode, .. } = self.policy();
        // While decisions are paused, the stored members and slots may not be those of the cluster.
        let is_lost = |id| !self.are_decisions_paused() && self.is_lost_without_successor(id);
        let failed = self.members.values().filter(|it| {
            it.failure_checked_ms.is_some() || it.health.has_outage() || is_lost(&it.node().id)
        });
        let failed: BTreeSet<&NodeRef> = failed.map(Member::node).collect();
        let mut in_sync_min = 0;
        let mut under_replicated_slots = 0;
        let mut unavailable_slots = 0;
        // This runs for each topology version, so a cluster without replicas must not pay for it.
        if replicas > 0 || self.slots.has_replicas() || !failed.is_empty() {
            in_sync_min = usize::MAX;
            for record in Slot::all().map(|slot| self.slots.get(slot)) {
                let copies = record.holders().filter(|it| !failed.contains(it)).count();
                in_sync_min = in_sync_min.min(copies.saturating_sub(1));
                under_replicated_slots += usize::from(copies.saturating_sub(1) < replicas);
                unavailable_slots += usize::from(match &record.owner {
                    Some(owner) => failed.contains(&owner),
                    None => !record.replicas.is_empty(),
                });
            }
        }
        let lags = self.members.values().map(|member| member.load.replication_lag_bytes);
        ReplicationStatus {
            replicas,
            mode,
            in_sync_min,
            under_replicated_slots,
            unavailable_slots,
            lag_bytes: lags.max().unwrap_or(0),
            is_catching_up: self.policy().is_sync()
                && self.members.values().any(|it| !it.load.replicates_synchronously),
        }
    }

    /// Returns why replication is not settled, apart from the full syncs that are planned.
    pub(super) fn replication_unsettled_reasons(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        let is_sync = self.policy().is_sync();
        for (id, member) in &self.members {
            // A failure is not handled while most members are silent, as after a power loss.
            if member.failure_checked_ms.is_some()
                || self.is_lost_without_successor(id) && member.info.is_persistent
            {
                let is_held =
                    |&slot: &Slot| self.latest_record(slot).holders().any(|it| it.id == *id);
                let slots = Slot::all().filter(is_held).count();
                let ForgetOutcome { stale_slots, empty_slots, shared_slots } =
                    self.forget_outcome(id);
                let shared = match shared_slots {
                    0 => String::new(),
                    _ => format!(
                        "; {shared_slots} more would if the other failed nodes are forgotten too"
                    ),
                };
                reasons.push(format!(
                    "{id} has failed, and {slots} slots wait for it or for another failed node; if its data is gone for good, run \"annulet forget {id}\": {empty_slots} slots would start empty, and {stale_slots} go back to an older copy{shared}"
                ));
            } else if is_sync && !member.load.replicates_synchronously {
                reasons.push(format!("the replicas of {id} have not caught up for sync mode"));
            }
        }
        reasons
    }

    /// Returns a warning if the cluster has too few nodes for its number of replicas.
    pub(super) fn too_few_nodes_warning(&self) -> Option<String> {
        let replicas = self.policy().replicas;
        let nodes = self
            .members
            .values()
            .filter(|member| member.has_share() || member.demotion.is_some())
            .count();
        (1..=replicas).contains(&nodes).then(|| {
            let absent = self.absent_nodes().map(|(id, _)| format!(", or start {id} again")).next();
            let absent = absent.unwrap_or_default();
            format!(
                "replicas = {replicas} needs {} DataNodes, and the cluster has {nodes}; start more{absent}",
                replicas + 1
            )
        })
    }
}
