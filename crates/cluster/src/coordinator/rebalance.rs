//! A new plan on request: shows what would move, perhaps with other weights, or moves it.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Ring, Slot, migrations};
use serde::{Deserialize, Serialize};

use super::load_balancing::{LoadPlan, percent, with_swaps};
use super::plan::BootstrapState;
use super::{AdminError, AdminReply, Coordinator, Effect, RequestId, WEIGHT_MAX};

/// The migrations of a rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RebalancePlan {
    /// Every member, by id.
    pub nodes: Vec<SlotShare>,
    /// Number of slots for each source and target, including migrations that are in progress.
    pub moves: Vec<PlannedMigration>,
    /// The swaps that even out the load. Their slots are counted in `moves`.
    #[serde(flatten)]
    pub by_load: LoadPlan,
}

/// A member's slots before and after a rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotShare {
    /// The member.
    pub id: NodeId,
    /// The node's weight, or the new one.
    pub weight: u32,
    /// Number of slots that the member owns now.
    pub slots: usize,
    /// Number of slots that the member will own afterwards.
    pub target: usize,
    /// The member's percentage of the cluster's load in the last seconds.
    #[serde(default)]
    pub load_percent: u64,
    /// [How busy](crate::message::Workload::busy_percent) the member was in the last seconds.
    #[serde(default)]
    pub busy_percent: u8,
}

/// Slots that move from one member to another.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PlannedMigration {
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// Number of slots.
    pub slots: usize,
}

impl Coordinator {
    pub(super) fn rebalance_requested(
        &mut self,
        request: RequestId,
        weights: &BTreeMap<NodeId, u32>,
        dry_run: bool,
    ) {
        let answer = self.rebalance(weights, dry_run);
        self.then(Effect::AdminReply { request, answer: AdminReply::Rebalance(answer) });
    }

    /// Changes weights and computes a new plan from the present owners. Migrations that were aborted are tried again at
    /// once. If no weight is given and every node has its share, slots are swapped by their load. A dry run changes nothing.
    fn rebalance(
        &mut self,
        weights: &BTreeMap<NodeId, u32>,
        dry_run: bool,
    ) -> Result<RebalancePlan, AdminError> {
        if let Some(reason) = self.pause_reason() {
            return Err(AdminError::DecisionsPaused(reason));
        }
        if self.bootstrap != BootstrapState::Done {
            return Err(AdminError::StillForming);
        }
        for (id, weight) in weights {
            if !self.members.contains_key(id) {
                return Err(AdminError::UnknownNode(id.clone()));
            }
            if !(1..=WEIGHT_MAX).contains(weight) {
                return Err(AdminError::InvalidWeight(*weight));
            }
        }
        let (ring, _) = self.place(Some(weights));
        let has_shares = weights.is_empty() && ring == self.ring;
        let by_load = if has_shares { self.plan_swaps_now() } else { LoadPlan::default() };
        let rebalance = self.changes(&with_swaps(&ring, &by_load.swaps), weights, by_load);
        if !dry_run {
            for (id, &weight) in weights {
                self.set_weight(id, weight);
            }
            self.set_ring(ring);
            self.plan.reset_backoffs();
            self.plan.is_rebalancing |= !has_shares;
            self.replan();
            self.start_swaps(&rebalance.by_load.swaps);
        }
        Ok(rebalance)
    }

    fn set_weight(&mut self, id: &NodeId, weight: u32) {
        let Some(member) = self.members.get_mut(id) else { return };
        let before = std::mem::replace(&mut member.info.weight, weight);
        if before != weight {
            let info = member.info.clone();
            let stay = member.stay;
            self.put_member(&info, stay);
            self.log_info(format!("{}: its weight is {weight} now, it was {before}", info.node));
        }
    }

    /// Returns the difference between the slot table and `ring`.
    fn changes(
        &self,
        ring: &Ring,
        weights: &BTreeMap<NodeId, u32>,
        by_load: LoadPlan,
    ) -> RebalancePlan {
        let total_load = self.members.values().map(|it| u64::from(it.load.workload.load)).sum();
        let shares = ring.shares();
        let share = |(id, member): (&NodeId, &super::Member)| SlotShare {
            id: id.clone(),
            weight: weights.get(id).copied().unwrap_or(member.info.weight),
            slots: self.slots.owned(id),
            target: shares.get(id).copied().unwrap_or(0),
            load_percent: percent(member.load.workload.load.into(), total_load),
            busy_percent: member.load.workload.busy_percent,
        };
        let owner = |slot: Slot| self.slots.get(slot).owner.as_ref().map(|node| &node.id);
        let mut transfers: BTreeMap<(&NodeId, &NodeId), usize> = BTreeMap::new();
        for step in migrations(owner, ring) {
            if let Some(from) = step.from {
                *transfers.entry((from, step.to)).or_default() += 1;
            }
        }
        let transfer = |((from, to), slots): ((&NodeId, &NodeId), usize)| PlannedMigration {
            from: from.clone(),
            to: to.clone(),
            slots,
        };
        RebalancePlan {
            nodes: self.members.iter().map(share).collect(),
            moves: transfers.into_iter().map(transfer).collect(),
            by_load,
        }
    }
}
