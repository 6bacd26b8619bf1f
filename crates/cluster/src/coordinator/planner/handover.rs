//! Gives the slots of a restarting node to their replicas.

use annulet_ring::Slot;

use super::facts::Owners;
use crate::coordinator::state::{Cluster, Member};

/// Returns the next owners of the slots of restarting members. A slot without a replica that stays keeps its owner.
pub(super) fn successors(cluster: &Cluster) -> Owners<'_> {
    if !cluster.members.values().any(|member| member.info.is_restarting) {
        return Owners::new();
    }
    let successor = |slot| {
        let record = cluster.slots.get(slot);
        let owner = record.owner.as_ref().filter(|it| cluster.is_restarting(it))?;
        let replicas = record.replicas.iter().filter_map(|it| cluster.members.get(&it.id));
        let best = replicas.filter(|it| it.has_share()).min_by_key(|it| it.is_poor_target());
        Some((slot, &best.map_or(owner, Member::node).id))
    };
    Slot::all().filter_map(successor).collect()
}
