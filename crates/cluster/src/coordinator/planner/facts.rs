//! The input of the planner.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, Ring, Slot, SlotMap, SlotSet};

use crate::coordinator::state::{Cluster, Migrations, Plan, PlanRequests, Standing};
use crate::message::MigrationKind;

/// Everything that the planner reads.
pub(crate) struct Facts<'a> {
    pub(crate) cluster: &'a Cluster,
    /// The migrations in progress, and the targets that have refused some.
    pub(crate) migrations: &'a Migrations,
    pub(crate) requests: &'a PlanRequests,
    /// The plan that the new one replaces.
    pub(crate) previous: &'a Plan,
}

/// The target owners and the target replicas of all slots.
#[derive(PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) ring: Ring,
    /// `None` if slots should have no replicas.
    pub(super) replicas: Option<SlotMap<Vec<NodeId>>>,
}

impl Layout {
    /// Returns the owner of a slot, and then its replicas.
    pub(super) fn holders(&self, slot: Slot) -> impl Iterator<Item = &NodeId> {
        self.ring.owner(slot).into_iter().chain(self.replicas.iter().flat_map(move |it| &it[slot]))
    }
}

/// The target owners of some slots.
pub(crate) type Owners<'a> = BTreeMap<Slot, &'a NodeId>;

/// Returns `ring` with other owners for some slots.
pub(super) fn with_owners(ring: Ring, owners: &Owners<'_>) -> Ring {
    if owners.iter().all(|(&slot, &owner)| ring.owner(slot) == Some(owner)) {
        return ring;
    }
    Ring::of_owners(|slot| owners.get(&slot).copied().or_else(|| ring.owner(slot)).cloned())
}

impl Facts<'_> {
    /// Returns the ring as it would be after the migrations in progress. The next plan starts from it, so that a slot
    /// does not move to the target of an earlier plan only to move on from there.
    pub(crate) fn projected_ring(&self) -> Ring {
        let mut arriving: BTreeMap<Slot, &NodeId> = BTreeMap::new();
        for batch in
            self.migrations.under_way.values().filter(|it| it.kind != MigrationKind::FullSync)
        {
            arriving.extend(batch.slots.iter().map(|slot| (slot, &batch.target.id)));
        }
        Ring::of_owners(|slot| {
            let owner = || self.cluster.slots.get(slot).owner.as_ref().map(|node| &node.id);
            arriving
                .get(&slot)
                .copied()
                .or_else(owner)
                .or_else(|| self.cluster.ring().owner(slot))
                .cloned()
        })
    }

    /// Returns the nodes that have a copy of a slot or are getting one, the owner first. With the layout of an `earlier` round of the
    /// planner, returns its nodes instead.
    pub(super) fn holders<'a>(
        &'a self,
        earlier: Option<&'a Layout>,
        slot: Slot,
    ) -> Vec<&'a NodeId> {
        if let Some(layout) = earlier {
            return layout.holders(slot).collect();
        }
        let batches = self.migrations.under_way.values();
        let arriving =
            batches.filter(|it| it.kind != MigrationKind::Switchover && it.slots.contains(slot));
        let nodes = self.cluster.slots.get(slot).holders().chain(arriving.map(|it| &it.target));
        nodes.map(|node| &node.id).collect()
    }

    /// Returns whether memory has limited the last plan, and that plan should go on. It has room for all copies and still has migrations,
    /// it has not waited for sizes, the members have not changed, and no target keeps refusing slots.
    pub(super) fn is_limited_plan_current(&self) -> bool {
        let Plan { placement, basis, .. } = self.previous;
        placement.is_limited
            && placement.unplaced.is_empty()
            && !self.previous.is_drain_room_unknown
            && !self.migrations.is_idle()
            && !self.requests.is_rebalance
            && basis.holds(self.cluster)
            && !self.cluster.members.keys().any(|id| self.is_refusing(id))
    }

    /// Returns whether a node keeps refusing slots because it has no room for their unevictable keys.
    pub(super) fn is_refusing(&self, id: &NodeId) -> bool {
        // While new replicas take only free memory, every full cache refuses them. That says nothing about its room for unevictable keys.
        // Back-offs do not record the kind of the migration, so a refused move also gets another target only after the wait.
        self.migrations.backoffs.is_refusing(id) && !self.cluster.takes_only_free_memory(id)
    }

    /// Returns the new owners of the slots that are swapped for their load.
    pub(super) fn swaps(&self) -> Owners<'_> {
        let swaps = self.requests.swaps.iter().filter(|(_, owner)| self.cluster.has_share(owner));
        swaps.map(|(&slot, owner)| (slot, owner)).collect()
    }

    /// Returns the slots whose owner has one of these standings, either now or in the `projected` ring.
    pub(super) fn slots_on(&self, projected: &Ring, standings: &[Standing]) -> SlotSet {
        let members =
            self.cluster.members.iter().filter(|(_, it)| standings.contains(&it.standing()));
        let ids: BTreeSet<&NodeId> = members.map(|(id, _)| id).collect();
        let mut slots = self
            .cluster
            .slots
            .slots_where(|it| it.owner.as_ref().is_some_and(|owner| ids.contains(&owner.id)));
        slots.extend(projected.owners().filter(|(_, id)| ids.contains(id)).map(|(slot, _)| slot));
        slots
    }

    /// Returns whether an administrator's rebalance of the shares begins now, or still has migrations.
    pub(super) fn is_rebalancing(&self) -> bool {
        (self.requests.is_rebalance && self.requests.swaps.is_empty())
            || (self.previous.is_rebalancing && !self.migrations.is_idle())
    }
}
