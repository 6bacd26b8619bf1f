//! Keeps the slots where they are while a node is away, and gives the node its slots back when it returns (docs/internals/replication.md).

use std::collections::BTreeSet;

use annulet_ring::{NodeId, Ring};

use super::facts::{Facts, Owners, with_owners};

/// Returns the shares during absences, and the slots that go back to returned nodes. Returns `None` if there is no absence, or if a join
/// or a drain needs the `balanced` shares anyway.
///
/// The shares are those of the last plan, unless an administrator asks for a rebalance. A slot of an absent node goes to a node that has
/// a copy, or else to its owner in `balanced`.
pub(super) fn during_absences<'a>(
    facts: &Facts<'a>,
    balanced: &Ring,
) -> Option<(Ring, Owners<'a>)> {
    let cluster = facts.cluster;
    if cluster.absences.is_empty() || !cluster.draining().is_empty() {
        return None;
    }
    let last = if facts.requests.is_rebalance { balanced } else { cluster.ring() };
    let targets: BTreeSet<&NodeId> = cluster.drain_targets().map(|(id, _)| id).collect();
    let ring = Ring::of_owners(|slot| {
        let record = cluster.slots.get(slot);
        let owner = record.owner.as_ref().map(|it| &it.id);
        let kept = last.owner(slot).into_iter().chain(owner).find(|id| cluster.has_share(id));
        let replica = || record.replicas.iter().map(|it| &it.id).find(|id| targets.contains(id));
        kept.or_else(replica).or_else(|| balanced.owner(slot)).cloned()
    });
    let returned = cluster.returned_nodes();
    let returns =
        returned.flat_map(|(id, it)| it.owned.iter().map(move |slot| (slot, id))).collect();
    let owners = with_owners(ring.clone(), &returns).nodes();
    let mut sharing = cluster.members.iter().filter(|(_, it)| it.has_share() && !it.clock.is_wrong);
    sharing.all(|(id, _)| owners.contains(id)).then_some((ring, returns))
}
