//! The planner: one pure function that says where each slot should be, and why (docs/internals/migration.md#the-planner).
//!
//! A slot migrates for the first of these reasons that applies to it. A node also starts its migrations in this order.
//!
//! | [`Reason`] | the slot migrates because | it goes to |
//! |---|---|---|
//! | `Handover` | its owner is stopping for a planned restart | one of its replicas |
//! | `Return` | a node that had the slot before its absence is back | that node |
//! | `Drain` | a node with a copy is draining | a node below its share |
//! | `Unhealthy` | a node with a copy is demoted or has failed | a replica while the cluster waits for that node, else a node below its share |
//! | `Memory` | a node with a copy has to make room for a copy that fits nowhere else | a node with room |
//! | `MissingReplica` | it has fewer replicas than it should | the node that is most isolated from its other copies |
//! | `HotSlot` | it is the hot or the cold slot of a swap that relieves an overloaded node | the other node of the swap |
//! | `LargeDatabase` | it holds a large database, and its node has several | a new node |
//! | `Weight` | its node has more than its share, or a replica can be better isolated | a node below its share |
//!
//! A node's *share* is the number of slots that its [weight](weights) gives it. Three limits can redirect a slot, or keep it where it is:
//! - While the cluster waits for an [absent](absence) node, only a join, a drain or a rebalance evens out the shares.
//! - A node gets only the slots and replicas that fit into its [`memory`].
//! - A node with a wrong [clock](clocks) keeps its slots, and gets others only if no other node can take them.
//!
//! [`plan`] chooses the nodes, and the reason for each owner. [`next_migration`] adds the reason for each new replica.
//! A failover is not planned. It promotes a replica at once, and the next plan starts from the result.

pub(super) mod absence;
mod bin_packing;
mod clocks;
pub(super) mod facts;
mod handover;
mod large_databases;
pub(super) mod memory;
mod replicas;
pub(super) mod weights;

use std::collections::BTreeMap;

use annulet_ring::{NodeId, Ring, Slot, SlotSet};

use self::facts::{Facts, Layout, Owners, with_owners};
use crate::coordinator::state::{Cluster, Placement, Plan, PlanBasis, Reason, Route, Standing};
use crate::message::MigrationKind;

/// The most rounds of the planner. A plan that has not converged by then is still safe, but its shares may be uneven.
const ROUNDS_MAX: usize = 16;

/// Returns the target owners of all slots, and the rest of the plan.
pub(super) fn plan(facts: &Facts<'_>) -> (Ring, Plan) {
    let cluster = facts.cluster;
    let (layout, reasons, mut placement) = match facts.is_limited_plan_current() {
        // With little memory to spare, a new packing could differ much from the last one, and undo its moves.
        true => {
            let Plan { replicas, reasons, placement, .. } = facts.previous.clone();
            (Layout { ring: cluster.ring().clone(), replicas }, reasons, placement)
        }
        false => place_all(facts),
    };

    // While a node restarts as planned, no new replicas are made. After a crash, they take only free memory.
    let is_rebuild_delayed = cluster.is_rebuild_delayed();
    let awaited = cluster.absent_nodes().map(|(_, it)| it).filter(|_| is_rebuild_delayed);
    let (restarts, crashes): (Vec<_>, Vec<_>) = awaited.partition(|it| it.is_restart);
    if !crashes.is_empty() {
        // The replica of a database that cannot be evicted does not wait for free memory, so it needs a batch of its own.
        placement.large.extend((0..).map_while(Slot::of_database));
    }
    let plan = Plan {
        reasons,
        replicas: layout.replicas,
        placement,
        is_rebalancing: facts.is_rebalancing(),
        is_rebuild_delayed,
        is_drain_room_unknown: cluster.is_drain_room_unknown(),
        awaiting_restart: restarts.iter().map(|it| it.held.clone()).collect(),
        basis: PlanBasis::of(cluster),
        is_valid: true,
    };
    (layout.ring, plan)
}

/// Returns the nodes for all copies, the reasons of the slots, and what memory means for the migrations.
fn place_all(facts: &Facts<'_>) -> (Layout, BTreeMap<Slot, Reason>, Placement) {
    let mut reasons = BTreeMap::new();
    let (mut layout, mut placement) = plan_round(facts, None, &mut reasons);
    // Copies that are redirected for memory make the shares uneven. Further rounds even them out as far as the memory allows, so that
    // the next plan finds nothing to move.
    let rounds = if placement.is_limited { ROUNDS_MAX } else { 1 };
    for _ in 1..rounds {
        let (next, Placement { vacating, .. }) = plan_round(facts, Some(&layout), &mut reasons);
        if next == layout {
            break;
        }
        (layout, placement.vacating) = (next, vacating);
    }
    (layout, reasons, placement)
}

/// Places all copies, starting from where they are, or from the layout of an `earlier` round. Adds the reasons of the slots.
fn plan_round(
    facts: &Facts<'_>,
    earlier: Option<&Layout>,
    reasons: &mut BTreeMap<Slot, Reason>,
) -> (Layout, Placement) {
    let cluster = facts.cluster;
    let handovers = handover::successors(cluster);
    let swaps = facts.swaps();
    // The shares are computed as if the migrations in progress, the swaps and the handovers had ended.
    let start = earlier.map_or_else(|| facts.projected_ring(), |it| it.ring.clone());
    let start = with_owners(with_owners(start, &swaps), &handovers);
    let balanced = large_databases::with_large_databases(
        facts,
        &start,
        weights::preferred_ring(cluster, &start),
        earlier.is_none(),
    );
    let (shares, returns) =
        absence::during_absences(facts, &balanced).unwrap_or((balanced, Owners::new()));

    let by_shares = |slots: SlotSet| {
        shares.owners().filter(|(slot, _)| slots.contains(*slot)).collect::<Owners<'_>>()
    };
    let leaving = |standings| by_shares(facts.slots_on(&start, standings));
    let large = large_databases::large_databases(cluster).map(|(slot, _)| slot).collect();
    let rules = [
        (Reason::Handover, &handovers),
        (Reason::Return, &returns),
        (Reason::Drain, &leaving(&[Standing::Leaving])),
        (Reason::Unhealthy, &leaving(&[Standing::Demoted, Standing::Failed])),
        (Reason::HotSlot, &swaps),
        (Reason::LargeDatabase, &by_shares(large)),
    ];
    debug_assert!(rules.is_sorted_by_key(|(reason, _)| *reason));
    // The first rule that claims a slot keeps it. The slots that no rule claims go by the shares.
    let mut claimed = Owners::new();
    for (reason, owners) in rules {
        for (&slot, &owner) in owners {
            reasons.entry(slot).or_insert(reason);
            claimed.entry(slot).or_insert(owner);
        }
    }
    let wanted = with_owners(shares.clone(), &claimed);

    // The limits correct the result. A wrong clock does not stop a handover, because there is no time to copy its slots elsewhere.
    let ring = with_owners(clocks::with_right_clocks(cluster, wanted), &handovers);
    let mut layout = Layout { replicas: replicas::target_replicas(facts, earlier, &ring), ring };
    let placement = memory::fit(facts, earlier, &mut layout);
    for slot in placement.displaced.iter() {
        reasons.entry(slot).or_insert(Reason::Memory);
    }
    (layout, placement)
}

/// The next migration that brings a slot closer to its target owner and replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NextMigration<'a> {
    pub(super) source: &'a NodeId,
    pub(super) target: &'a NodeId,
    pub(super) kind: MigrationKind,
    pub(super) reason: Reason,
}

impl NextMigration<'_> {
    /// Returns the key under which the migration waits in the queue.
    pub(super) fn queue_key(self) -> (Route, Reason) {
        (
            Route { source: self.source.clone(), target: self.target.clone(), kind: self.kind },
            self.reason,
        )
    }
}

/// Returns the migration that a slot needs next, if it has an owner. A slot first gets its target owner, and then its target replicas.
pub(super) fn next_migration<'a>(
    cluster: &'a Cluster,
    plan: &'a Plan,
    slot: Slot,
) -> Option<NextMigration<'a>> {
    let record = cluster.slots.get(slot);
    let source = &record.owner.as_ref()?.id;
    let owner = cluster.ring().owner(slot)?;
    let is_replica = |id: &NodeId| record.replicas.iter().any(|replica| replica.id == *id);
    let owner_reason = || plan.reasons.get(&slot).copied().unwrap_or(Reason::Weight);
    if source != owner {
        let kind = if is_replica(owner) { MigrationKind::Switchover } else { MigrationKind::Move };
        return Some(NextMigration { source, target: owner, kind, reason: owner_reason() });
    }

    let awaited = plan.awaiting_restart.iter().filter(|it| it.contains(slot)).count();
    let is_awaited = awaited > 0 && record.replicas.len() + awaited >= cluster.policy().replicas;
    // A node that has returned does not wait for one that is still away.
    let may_start = |id: &&NodeId| !is_awaited || cluster.absences.contains_key(*id);
    let targets = plan.target_replicas(slot);
    // A replica that its owner cannot reach counts as missing. So a fallback replica is made while the old one is still in sync.
    let is_missing =
        |id: &NodeId| id != source && (!is_replica(id) || cluster.cannot_reach(source, id));
    let target = targets.iter().filter(may_start).find(|id| is_missing(id))?;
    let replicas_with = |standing| {
        record.replicas.iter().filter(|it| cluster.standing(&it.id) == Some(standing)).count()
    };
    let reason = if cluster.absences.get(target).is_some_and(|it| it.absence.held.contains(slot)) {
        Reason::Return
    } else if replicas_with(Standing::Leaving) > 0 {
        Reason::Drain
    } else if replicas_with(Standing::Demoted) + replicas_with(Standing::Failed) > 0 {
        Reason::Unhealthy
    } else if replicas_with(Standing::Serving) < targets.len() || is_replica(target) {
        Reason::MissingReplica
    } else if let reason @ (Reason::Memory | Reason::HotSlot | Reason::LargeDatabase) =
        owner_reason()
    {
        reason
    } else {
        Reason::Weight
    };
    Some(NextMigration { source, target, kind: MigrationKind::FullSync, reason })
}
