//! An administrator's rebalance: changes the weights, asks for a new plan, and describes that plan.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Slot};

use super::load_balancing::{LoadBalancer, percent, plan_swaps_now, start_swaps};
use crate::coordinator::api::{
    AdminError, LoadPlan, PlannedMigration, RebalancePlan, RequestId, SlotShare, WEIGHT_MAX,
};
use crate::coordinator::state::{BootstrapState, Cluster, Leader, Member};

/// A request for a rebalance that has not begun yet.
#[derive(Debug, Clone, Hash)]
pub(crate) struct RebalanceRequest {
    pub(crate) request: RequestId,
    pub(crate) weights: BTreeMap<NodeId, u32>,
    pub(crate) dry_run: bool,
}

/// Changes weights, and asks for a plan that does not wait for absent nodes. Migrations that were aborted are tried again at once.
/// If no weight is given and the cluster is settled, slots are swapped by their load. Returns those swaps.
pub(crate) fn begin_rebalance(
    leader: &mut Leader<'_>,
    balancer: &mut LoadBalancer,
    weights: &BTreeMap<NodeId, u32>,
    is_settled: bool,
) -> Result<LoadPlan, AdminError> {
    if leader.cluster.bootstrap != BootstrapState::Done {
        return Err(AdminError::StillForming);
    }
    for (id, weight) in weights {
        if !leader.cluster.members.contains_key(id) {
            return Err(AdminError::UnknownNode(id.clone()));
        }
        if !(1..=WEIGHT_MAX).contains(weight) {
            return Err(AdminError::InvalidWeight(*weight));
        }
    }
    for (id, &weight) in weights {
        set_weight(leader.cluster, id, weight);
    }
    let by_load = if weights.is_empty() {
        plan_swaps_now(leader.cluster, balancer, is_settled)
    } else {
        LoadPlan::default()
    };
    start_swaps(leader, balancer, &by_load.swaps);
    leader.requests.is_rebalance = true;
    leader.migrations.reset_backoffs();
    leader.invalidate_plan();
    Ok(by_load)
}

fn set_weight(cluster: &mut Cluster, id: &NodeId, weight: u32) {
    let Some(before) = cluster.members.get(id).map(|it| it.info.weight) else { return };
    cluster.update_member(id, |info| (info.weight, info.has_fixed_weight) = (weight, true));
    if before != weight {
        let node = cluster.members[id].node();
        cluster.log_info(format!("{node}: its weight is {weight} now, it was {before}"));
    }
}

/// Returns the difference between the slot table and the plan's ring.
pub(crate) fn describe_rebalance(cluster: &Cluster, by_load: LoadPlan) -> RebalancePlan {
    let total_load = cluster.members.values().map(|it| u64::from(it.load.workload.load)).sum();
    let shares = cluster.ring().shares();
    let share = |(id, member): (&NodeId, &Member)| SlotShare {
        id: id.clone(),
        weight: member.info.weight,
        slots: cluster.slots.owned(id),
        target: shares.get(id).copied().unwrap_or(0),
        load_percent: percent(member.load.workload.load.into(), total_load),
        busy_percent: member.load.workload.busy_percent,
    };
    let owner = |slot: Slot| cluster.slots.get(slot).owner.as_ref().map(|node| &node.id);
    let mut transfers: BTreeMap<(&NodeId, &NodeId), usize> = BTreeMap::new();
    for step in annulet_ring::migrations(owner, cluster.ring()) {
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
        nodes: cluster.members.iter().map(share).collect(),
        moves: transfers.into_iter().map(transfer).collect(),
        by_load,
    }
}
